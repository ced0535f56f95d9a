//! Tokenizers of text encoders. Many were published before `tokenizer.json`, with BERT's `vocab.txt`
//! or RoBERTa's `vocab.json` and `merges.txt`.

use std::path::Path;

use fleetune_spec::model_files::{TOKENIZER_CONFIG, VOCABULARY};
use serde_json::{Map, Value, json};
use tokenizers::NormalizerWrapper;

use crate::chat::tokenizer::files::json as json_if_any;
use crate::chat::tokenizer::folder::TOKENIZER_BYTES_MAX;
use crate::file::{read_text, refusal, text_if_any};
use crate::{BasicError, Result};

/// Tokenizer that puts a text between a start token and an end token.
pub struct EncoderTokenizer {
    inner: tokenizers::Tokenizer,
    /// `model_max_length`, if the folder sets it.
    pub tokens_max: Option<u64>,
    /// Whether a long text loses its start (`truncation_side: left`).
    keeps_end: bool,
}

/// Input of an encoder: a text, and a prompt before it, which may be empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EncoderText<'a> {
    /// It loses its start before `text` loses anything.
    pub prompt: &'a str,
    pub text: &'a str,
    /// Whether the two are the texts of a pair. Otherwise they are joined directly.
    pub is_pair: bool,
}

impl<'a> From<&'a str> for EncoderText<'a> {
    fn from(text: &'a str) -> Self {
        Self { text, ..Self::default() }
    }
}

/// Tokens of an [`EncoderText`], at least two.
#[derive(Clone, Debug, Default)]
pub struct EncoderTokens {
    pub ids: Vec<u32>,
    /// Segment of each token: 1 in the second text of a pair for BERT, else 0.
    pub type_ids: Vec<u32>,
    /// Whether tokens were left out.
    pub is_cut: bool,
}

impl EncoderTokenizer {
    /// Reads the tokenizer in `folder`, without its padding and truncation.
    ///
    /// # Errors
    /// If its files are missing or damaged, or it is of another kind and has no `tokenizer.json`.
    pub fn load(folder: &Path) -> Result<Self> {
        let config = json_if_any(&folder.join(TOKENIZER_CONFIG))?;
        let source = match text_if_any(&folder.join(VOCABULARY), TOKENIZER_BYTES_MAX)? {
            Some(source) => source,
            None => converted(folder, &config)?.to_string(),
        };
        let invalid = |why: tokenizers::Error| refusal(folder, format!("invalid tokenizer: {why}"));
        let mut inner = tokenizers::Tokenizer::from_bytes(source).map_err(invalid)?;
        inner.with_padding(None).with_truncation(None).map_err(invalid)?;
        // transformers lets the configuration override `tokenizer.json`.
        if let Some(NormalizerWrapper::BertNormalizer(own)) = inner.get_normalizer()
            && let Some(lowercase) = config["do_lower_case"].as_bool()
        {
            let mut normalizer = *own;
            normalizer.lowercase = lowercase;
            inner.with_normalizer(Some(normalizer)).map_err(invalid)?;
        }
        let tokens_max = config["model_max_length"].as_u64();
        let tokenizer = Self { inner, tokens_max, keeps_end: config["truncation_side"] == "left" };
        if tokenizer.encode("".into(), usize::MAX)?.ids.len() != 2 {
            return Err(refusal(folder, "its tokenizer does not add one start and one end token"));
        }
        Ok(tokenizer)
    }

    /// Returns at most `context` tokens of a text. Its start, end and separator tokens always stay.
    ///
    /// # Errors
    /// If the vocabulary lacks a token that the tokenizer's rules name.
    pub fn encode(&self, input: EncoderText<'_>, context: usize) -> Result<EncoderTokens> {
        let EncoderText { prompt, text, is_pair } = input;
        let encoding = if is_pair {
            self.inner.encode((prompt, text), true)
        } else {
            self.inner.encode(format!("{prompt}{text}"), true)
        };
        let encoding =
            encoding.map_err(|why| BasicError::input(format!("its tokenizer failed: {why}")))?;
        let (mut of_prompt, mut of_text) = (Vec::new(), Vec::new());
        for (at, sequence) in encoding.get_sequence_ids().into_iter().enumerate() {
            let is_in_prompt = match sequence {
                None => continue,
                Some(sequence) if is_pair => sequence == 0,
                Some(_) => !prompt.is_empty() && encoding.get_offsets()[at].1 <= prompt.len(),
            };
            if is_in_prompt { of_prompt.push(at) } else { of_text.push(at) }
        }
        if !self.keeps_end {
            of_text.reverse();
        }
        let excess = encoding.len().saturating_sub(context);
        let mut is_kept = vec![true; encoding.len()];
        for at in of_prompt.into_iter().chain(of_text).take(excess) {
            is_kept[at] = false;
        }
        let kept =
            |all: &[u32]| all.iter().zip(&is_kept).filter(|it| *it.1).map(|it| *it.0).collect();
        let (ids, type_ids) = (kept(encoding.get_ids()), kept(encoding.get_type_ids()));
        Ok(EncoderTokens { ids, type_ids, is_cut: excess > 0 })
    }
}

/// Returns the `tokenizer.json` that stands for the older files in `folder`.
fn converted(folder: &Path, config: &Value) -> Result<Value> {
    let read = |name: &str| text_if_any(&folder.join(name), TOKENIZER_BYTES_MAX);
    let class = config["tokenizer_class"].as_str().map(|it| it.trim_end_matches("Fast"));
    let (mut tokenizer, specials) = match (class, read("vocab.txt")?, read("vocab.json")?) {
        (None | Some("BertTokenizer" | "DistilBertTokenizer"), Some(vocab), _) => {
            (word_piece(&vocab, config), ["[CLS]", "[SEP]", "[UNK]", "[PAD]", "[MASK]"])
        }
        (None | Some("RobertaTokenizer"), _, Some(vocab)) => {
            let vocab: Value = serde_json::from_str(&vocab)
                .map_err(|why| refusal(&folder.join("vocab.json"), why))?;
            let merges = read_text(&folder.join("merges.txt"), TOKENIZER_BYTES_MAX)?;
            (byte_level(&vocab, &merges, config), ["<s>", "</s>", "<unk>", "<pad>", "<mask>"])
        }
        _ => {
            let why = "has no tokenizer.json, nor the vocabulary of BERT's or RoBERTa's tokenizer; \
                       write that file with `save_pretrained` of transformers' tokenizer";
            return Err(refusal(folder, why));
        }
    };
    let mut tokens = Vec::new();
    for token in specials {
        let id = tokenizer["model"]["vocab"][token].as_u64();
        let id = id.ok_or_else(|| refusal(folder, format!("its vocabulary lacks `{token}`")))?;
        tokens.push((token, id));
    }
    tokenizer["post_processor"] = match tokenizer["model"]["type"].as_str() {
        Some("WordPiece") => json!({"type": "BertProcessing", "cls": tokens[0], "sep": tokens[1]}),
        _ => json!({
            "type": "RobertaProcessing", "cls": tokens[0], "sep": tokens[1],
            "trim_offsets": false, "add_prefix_space": false,
        }),
    };
    let added = json_if_any(&folder.join("added_tokens.json"))?;
    for (token, id) in added.as_object().into_iter().flatten() {
        tokens.extend(id.as_u64().map(|id| (token.as_str(), id)));
    }
    tokens.sort_by_key(|(_, id)| *id);
    tokens.dedup();
    let entry = |(token, id): (&str, u64)| {
        let is_special = specials.contains(&token);
        json!({
            "id": id, "content": token, "special": is_special, "normalized": !is_special,
            "single_word": false, "lstrip": false, "rstrip": false,
        })
    };
    tokenizer["added_tokens"] = tokens.into_iter().map(entry).collect();
    Ok(tokenizer)
}

fn word_piece(vocab: &str, config: &Value) -> Value {
    let numbered = vocab.lines().enumerate().map(|(id, token)| (token.to_owned(), json!(id)));
    let vocab: Map<String, Value> = numbered.collect();
    let is_on = |key: &str| config[key].as_bool().unwrap_or(true);
    json!({
        "normalizer": {
            "type": "BertNormalizer", "clean_text": true, "lowercase": is_on("do_lower_case"),
            "handle_chinese_chars": is_on("tokenize_chinese_chars"),
            "strip_accents": config["strip_accents"],
        },
        "pre_tokenizer": {"type": "BertPreTokenizer"},
        "model": {
            "type": "WordPiece", "vocab": vocab, "unk_token": "[UNK]",
            "continuing_subword_prefix": "##", "max_input_chars_per_word": 100,
        },
    })
}

fn byte_level(vocab: &Value, merges: &str, config: &Value) -> Value {
    let merges = merges.lines().filter(|line| !line.is_empty() && !line.starts_with("#version"));
    let adds_space = config["add_prefix_space"] == true;
    json!({
        "pre_tokenizer": {"type": "ByteLevel", "add_prefix_space": adds_space, "trim_offsets": true},
        "model": {"type": "BPE", "vocab": vocab, "merges": Vec::from_iter(merges)},
    })
}
