//! Tokenizers of text encoders. Many were published before `tokenizer.json`, with BERT's `vocab.txt`
//! or RoBERTa's `vocab.json` and `merges.txt`.

use std::path::Path;

use fleetune_spec::model_files::{TOKENIZER_CONFIG, VOCABULARY};
use serde_json::{Map, Value, json};

use crate::chat::tokenizer::files::json as json_if_any;
use crate::chat::tokenizer::folder::TOKENIZER_BYTES_MAX;
use crate::file::{refusal, text, text_if_any};
use crate::{BasicError, Result};

/// Tokenizer that puts a text between a start token and an end token.
pub struct EncoderTokenizer {
    inner: tokenizers::Tokenizer,
    /// `model_max_length`, if the folder sets it.
    pub tokens_max: Option<u64>,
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
        let tokenizer = Self { inner, tokens_max: config["model_max_length"].as_u64() };
        if tokenizer.encode("")?.len() != 2 {
            return Err(refusal(folder, "its tokenizer does not add one start and one end token"));
        }
        Ok(tokenizer)
    }

    /// Returns all tokens of a text, which are at least two.
    ///
    /// # Errors
    /// If the vocabulary lacks a token that the tokenizer's rules name.
    pub fn encode(&self, text: &str) -> Result<Vec<u32>> {
        match self.inner.encode(text, true) {
            Ok(encoding) => Ok(encoding.get_ids().to_vec()),
            Err(why) => Err(BasicError::input(format!("its tokenizer failed: {why}"))),
        }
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
            let merges = text(&folder.join("merges.txt"), TOKENIZER_BYTES_MAX)?;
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
    tokenizer["post_processor"] =
        json!({"type": "BertProcessing", "cls": tokens[0], "sep": tokens[1]});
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
