//! Settings of the scorers that ask a text encoder, such as BERT. `fleetune_model` runs it.

use serde_json::Value;

use super::text_score::TextScore;

/// Files of an encoder besides its configuration and weights. Each can be absent.
pub const ENCODER_FILES: [&str; 10] = [
    "tokenizer.json",
    "tokenizer_config.json",
    "added_tokens.json",
    "vocab.txt",
    "vocab.json",
    "merges.txt",
    "modules.json",
    "sentence_bert_config.json",
    "config_sentence_transformers.json",
    "1_Pooling/config.json",
];

/// Score that a text encoder gives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncoderScore {
    /// Folder or repository of the hub, as written.
    pub model: String,
    /// Meaning of the score.
    pub measure: EncoderMeasure,
}

/// Kind of an [`EncoderScore`], with its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EncoderMeasure {
    /// Probability of a classifier's label.
    Label {
        /// Name or index of the label.
        label: String,
        /// Input of the classifier.
        text: ClassifiedText,
    },
    /// Cosine of the embeddings of the reply and its nearest reference.
    Similarity(TextScore),
}

/// Input of a classifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClassifiedText {
    /// The reply alone.
    Reply,
    /// The prompt and the reply as one text (`with_prompt`).
    Joined,
    /// The prompt and the reply as the two texts of a pair (`text_pair`).
    Pair,
}

impl EncoderScore {
    /// Returns the encoder that an entry of `rewards` or `scorers` names, before its validation.
    #[must_use]
    pub fn name_in(entry: &Value) -> Option<&str> {
        entry[if entry["label"].is_null() { "similarity" } else { "model" }].as_str()
    }

    /// Returns the key of its entry that has [`Self::model`].
    #[must_use]
    pub fn key(&self) -> &'static str {
        match self.measure {
            EncoderMeasure::Label { .. } => "model",
            EncoderMeasure::Similarity(_) => "similarity",
        }
    }
}
