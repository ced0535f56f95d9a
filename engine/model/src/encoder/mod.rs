//! Text encoders that score completions: classifiers, and models of sentence-transformers. They are
//! small and frozen, and run on the CPU in f32, apart from the graph of the models that learn.

mod config;
pub mod files;
mod network;
mod sentence;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::fmt;
use std::path::Path;

use fleetune_data::chat::tokenizer::files::json as json_if_any;
use fleetune_data::encoder_tokenizer::{EncoderText, EncoderTokenizer};
use fleetune_spec::recipe::settings::encoder_score::EncoderMeasure;
use serde_json::Value;

use self::config::EncoderConfig;
use self::files::{Tensors, read_shapes, read_values, shards};
use self::network::Network;
use self::sentence::SentenceSettings;
use crate::weights::files::{CONFIG, invalid_file};
use crate::{EngineError, Result};

/// Most tokens of a batch with its padding, and so of a text. It bounds the memory of attention.
pub const TOKENS_MAX: usize = 512;

/// Loaded encoder with its tokenizer.
pub struct Encoder {
    config: EncoderConfig,
    settings: SentenceSettings,
    tokenizer: EncoderTokenizer,
    network: Network,
    context: usize,
}

/// Result of an encoder for one text.
#[derive(Clone, Debug, Default)]
pub struct EncoderOutput {
    /// Score of each label of a classifier, or else the embedding.
    pub values: Vec<f32>,
    /// Whether the text was longer than the context.
    pub is_cut: bool,
}

impl Encoder {
    /// Checks the text of a `config.json`, before any weights are downloaded.
    ///
    /// # Errors
    /// A message unless it is that of a supported encoder.
    pub fn check_config(text: &str) -> std::result::Result<(), String> {
        let keys: Value = serde_json::from_str(text).map_err(|why| format!("{CONFIG}: {why}"))?;
        EncoderConfig::read(&keys).map(drop)
    }

    /// Says how to name the model with this `config.json`, if it is an encoder with labels.
    #[must_use]
    pub fn label_advice(keys: &Value) -> Option<String> {
        let config = EncoderConfig::read(keys).ok().filter(|it| !it.labels.is_empty())?;
        Some(format!(
            "is a text classifier, which only scores; under `rewards` or `scorers`, write a \
             `label` beside its `model`, one of {}",
            config.label_list()
        ))
    }

    /// Checks all that [`Self::load`] does, but reads only the headers of the weights.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn check(folder: &Path, measure: &EncoderMeasure) -> Result<()> {
        Self::open(folder, measure, read_shapes).map(drop)
    }

    /// Loads the encoder in `folder`. It serves all measures of the kind of `measure`.
    ///
    /// # Errors
    /// [`EngineError::input`] if it is damaged, of another family, or cannot give `measure`.
    pub fn load(folder: &Path, measure: &EncoderMeasure) -> Result<Self> {
        Self::open(folder, measure, read_values)
    }

    fn open(
        folder: &Path,
        measure: &EncoderMeasure,
        read: fn(&Path) -> Result<Tensors>,
    ) -> Result<Self> {
        let invalid = |why: String| invalid_file(folder, &why);
        let shards = shards(folder)?;
        let config = EncoderConfig::read(&json_if_any(&folder.join(CONFIG))?).map_err(invalid)?;
        let settings = match measure {
            EncoderMeasure::Label { label, .. } => {
                config.label_index(label).map_err(invalid)?;
                SentenceSettings::default()
            }
            EncoderMeasure::Similarity(_) => SentenceSettings::read(folder)?,
        };
        let mut tensors = Tensors::new();
        for shard in &shards {
            tensors.extend(read(shard)?);
        }
        let classifies = matches!(measure, EncoderMeasure::Label { .. });
        let network = Network::new(tensors, &config, classifies)
            .map_err(|why| invalid(format!("its weights do not fit {CONFIG}: {why}")))?;
        let tokenizer = EncoderTokenizer::load(folder)?;
        let own = settings.tokens_max.or(tokenizer.tokens_max).map_or(TOKENS_MAX, |it| it as usize);
        let context = own.min(config.bert.max_position_embeddings).min(TOKENS_MAX);
        if context < 3 {
            return Err(invalid(format!("reads {context} tokens, expected at least 3")));
        }
        Ok(Self { config, settings, tokenizer, network, context })
    }

    /// Returns the most tokens that it reads of a text, with its start and end tokens.
    #[must_use]
    pub fn context(&self) -> usize {
        self.context
    }

    /// Returns whether it gives a single score, as rerankers and reward models do, which read pairs.
    #[must_use]
    pub fn has_one_label(&self) -> bool {
        self.config.labels.len() == 1
    }

    /// Returns the place of a label in [`EncoderOutput::values`].
    ///
    /// # Errors
    /// [`EngineError::input`] with the labels that it has.
    pub fn label_index(&self, label: &str) -> Result<usize> {
        self.config.label_index(label).map_err(EngineError::input)
    }

    /// Returns the output for each text. Texts of similar length share a batch.
    ///
    /// # Errors
    /// [`EngineError::input`] if the tokenizer does not fit the weights.
    pub fn outputs(&self, texts: &[EncoderText<'_>]) -> Result<Vec<EncoderOutput>> {
        let mut outputs = vec![EncoderOutput::default(); texts.len()];
        let mut rows = Vec::new();
        for (at, &input) in texts.iter().enumerate() {
            let lowered = self.settings.lowercases.then(|| input.text.to_lowercase());
            let text = lowered.as_deref().unwrap_or(input.text);
            let tokens = self.tokenizer.encode(EncoderText { text, ..input }, self.context)?;
            outputs[at].is_cut = tokens.is_cut;
            rows.push((at, tokens));
        }
        rows.sort_by_key(|(_, tokens)| Reverse(tokens.ids.len()));
        let mut rest = rows.as_slice();
        while let Some((_, longest)) = rest.first() {
            let (batch, later) = rest.split_at((TOKENS_MAX / longest.ids.len()).min(rest.len()));
            let ids = Vec::from_iter(batch.iter().map(|(_, tokens)| tokens));
            let found = self.network.forward(&ids, self.settings.pooling);
            let found = found.map_err(|why| EngineError::input(format!("it failed: {why}")))?;
            for ((at, _), mut values) in batch.iter().zip(found) {
                values.truncate(self.settings.dimensions_max.unwrap_or(usize::MAX));
                outputs[*at].values = values;
            }
            fleetune_spec::progress::advance();
            rest = later;
        }
        Ok(outputs)
    }
}

impl fmt::Debug for Encoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encoder").field("family", &self.config.family).finish_non_exhaustive()
    }
}

impl EncoderOutput {
    /// Returns the cosine of two embeddings; 0 if one is all zeros.
    #[must_use]
    pub fn cosine(&self, other: &Self) -> f64 {
        let dot = |a: &Self, b: &Self| -> f64 {
            a.values.iter().zip(&b.values).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum()
        };
        dot(self, other) / (dot(self, self) * dot(other, other)).sqrt().max(f64::MIN_POSITIVE)
    }
}
