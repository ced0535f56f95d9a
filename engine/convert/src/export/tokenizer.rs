//! Conversion of BPE tokenizers, byte-level or SentencePiece, to `tokenizer.ggml.*` keys.

use std::collections::HashMap;

use fleetune_data::{Boundaries, GGUF_PROMPTING, ModelFormat, Tokenizer};
use fleetune_shared::ModelSpec;
use fleetune_shared::recipe::PromptStyle;
use serde_json::Value as Json;

use super::file::Value;
use super::metadata::Metadata;
use crate::{EngineError, Result};

/// Token types of ggml.
const NORMAL: i32 = 1;
const UNKNOWN: i32 = 2;
const CONTROL: i32 = 3;
const USER_DEFINED: i32 = 4;
const UNUSED: i32 = 5;
const BYTE: i32 = 6;

/// Special tokens of Gemma 4 that llama.cpp's parser of reasoning and tool calls must see in the text.
const GEMMA4_MARKS: [&str; 7] = [
    "<|channel>",
    "<channel|>",
    "<|tool_call>",
    "<tool_call|>",
    "<|tool_response>",
    "<tool_response|>",
    "<|\"|>",
];

/// Returns the metadata keys of `tokenizer`, whose `tokenizer.json` is `json`.
pub(super) fn for_model(tokenizer: &Tokenizer, json: &Json, spec: &ModelSpec) -> Result<Metadata> {
    let wrong = |why: String| EngineError::input(format!("{}: {why}", tokenizer.path().display()));
    let other = "convert the model with llama.cpp's convert_hf_to_gguf.py";
    let byte_level = steps(&json["decoder"]).iter().any(|step| step["type"] == "ByteLevel");
    let mut keys = match json["model"]["type"].as_str() {
        Some("BPE") if byte_level => {
            let Some(pre) = pre_tokenizer_name(json, spec) else {
                let why = "has a pre-tokenizer without a known name in llama.cpp";
                return Err(wrong(format!("{why}; {other}")));
            };
            byte_level_keys(json, pre, spec.vocab_size)
        }
        Some("BPE") if json["model"]["byte_fallback"] == true => sentence_piece_keys(json, spec),
        _ => {
            let why = "is neither byte-level BPE nor SentencePiece, so it cannot be exported here";
            return Err(wrong(format!("{why}; {other}")));
        }
    };
    let Boundaries { begin, text_end, turn_end, .. } = Boundaries::of(tokenizer, spec);
    if begin.len() > 1 {
        let why = format!("begins texts with {} tokens, but GGUF can name only one", begin.len());
        return Err(wrong(format!("{why}; {other}")));
    }
    let id = |name: &str| tokenizer.named(name);
    let bos = begin.first().copied().or(id("bos_token")).or(spec.bos_token_id);
    for (key, id) in [
        ("bos_token_id", bos),
        ("eos_token_id", text_end),
        // llama.cpp stops at either.
        ("eot_token_id", turn_end.filter(|end| Some(*end) != text_end)),
        ("padding_token_id", id("pad_token").or(spec.pad_token_id)),
        ("unknown_token_id", id("unk_token")),
    ] {
        if let Some(id) = id.filter(|id| (*id as usize) < spec.vocab_size) {
            keys.push((format!("tokenizer.ggml.{key}"), Value::U32(id)));
        }
    }
    keys.push(("tokenizer.ggml.add_bos_token".into(), Value::Bool(!begin.is_empty())));
    if let Some((template, _)) = tokenizer.chat_template() {
        keys.push(("tokenizer.chat_template".into(), as_trained(template, tokenizer, bos)));
    }
    if let Some((template, _)) = tokenizer.tool_template() {
        let names = Value::Texts(vec!["tool_use".into()]);
        keys.push(("tokenizer.chat_templates".into(), names));
        let key = "tokenizer.chat_template.tool_use";
        keys.push((key.into(), as_trained(template, tokenizer, bos)));
    }
    Ok(keys)
}

/// Returns whether a model was trained without the chat template that other programs apply.
pub(super) fn ignores_template(format: &ModelFormat) -> bool {
    format.tokenizer().chat_template().is_some()
        && format.prompting().style.is_some_and(|style| style != PromptStyle::Chat)
}

pub(super) fn style_warning(format: &ModelFormat) -> Option<String> {
    let warning = "it was trained without its chat template; ask it for a completion of plain \
                   text, not in a chat";
    ignores_template(format).then(|| warning.into())
}

/// Returns the key from which Fleetune reads how the model is asked, if it has such settings.
pub(super) fn prompting(format: &ModelFormat) -> Option<(String, Value)> {
    let saved = format.prompting_json().to_string();
    (saved != "{}").then(|| (GGUF_PROMPTING.into(), Value::Text(saved)))
}

/// Returns a template that writes the same `bos_token` as in training. Readers of the file take
/// that variable from its id `bos`, which can differ from the token that the tokenizer names.
fn as_trained(template: &str, tokenizer: &Tokenizer, bos: Option<u32>) -> Value {
    let named = tokenizer.bos();
    if named.map(|token| token.id) == bos || !template.contains("bos_token") {
        return Value::Text(template.to_owned());
    }
    let text = Json::from(named.map_or("", |token| &token.text));
    // Chat templates drop the line break after a tag.
    Value::Text(format!("{{% set bos_token = {text} %}}\n{template}"))
}

fn byte_level_keys(json: &Json, pre: &str, rows: usize) -> Metadata {
    let (tokens, kinds) = vocabulary(json, rows);
    vec![
        ("tokenizer.ggml.model".to_owned(), Value::Text("gpt2".into())),
        ("tokenizer.ggml.pre".to_owned(), Value::Text(pre.into())),
        ("tokenizer.ggml.tokens".to_owned(), Value::Texts(tokens)),
        ("tokenizer.ggml.token_type".to_owned(), Value::I32s(kinds)),
        ("tokenizer.ggml.merges".to_owned(), Value::Texts(merges(&json["model"]["merges"]))),
    ]
}

/// Returns the keys of a SentencePiece tokenizer.
///
/// SentencePiece merges the adjacent pair with the highest score first. The score of a token is
/// therefore the negative rank of the first merge that produces it. Gemma 4's variant has the
/// merges themselves.
fn sentence_piece_keys(json: &Json, spec: &ModelSpec) -> Metadata {
    let (tokens, mut kinds) = vocabulary(json, spec.vocab_size);
    let begins = steps(&json["normalizer"]).iter().any(|step| step["type"] == "Prepend")
        || steps(&json["pre_tokenizer"])
            .iter()
            .any(|step| step["type"] == "Metaspace" && step["prepend_scheme"] != "never");
    let is_gemma4 = spec.gguf_architecture() == "gemma4" && !begins;
    let mut rank = HashMap::new();
    let merges = merges(&json["model"]["merges"]);
    for (at, merge) in merges.iter().enumerate() {
        rank.entry(merge.replacen(' ', "", 1)).or_insert(at);
    }
    let last = merges.len();
    let score = |token: &String| -(rank.get(token).copied().unwrap_or(last) as f32);
    let scores = tokens.iter().map(score).collect();
    for (kind, token) in kinds.iter_mut().zip(&tokens) {
        let byte = token.strip_prefix("<0x").and_then(|rest| rest.strip_suffix('>'));
        if json["model"]["unk_token"] == token.as_str() {
            *kind = UNKNOWN;
        } else if byte.is_some_and(|hex| hex.len() == 2 && u8::from_str_radix(hex, 16).is_ok()) {
            *kind = BYTE;
        } else if is_gemma4 && GEMMA4_MARKS.contains(&token.as_str()) {
            *kind = USER_DEFINED;
        }
    }
    let (model, pre) = if is_gemma4 { ("gemma4", "gemma4") } else { ("llama", "default") };
    let mut keys = vec![
        ("tokenizer.ggml.model".to_owned(), Value::Text(model.into())),
        ("tokenizer.ggml.pre".to_owned(), Value::Text(pre.into())),
        ("tokenizer.ggml.tokens".to_owned(), Value::Texts(tokens)),
        ("tokenizer.ggml.scores".to_owned(), Value::F32s(scores)),
        ("tokenizer.ggml.token_type".to_owned(), Value::I32s(kinds)),
        ("tokenizer.ggml.add_space_prefix".to_owned(), Value::Bool(begins)),
    ];
    if is_gemma4 {
        keys.push(("tokenizer.ggml.merges".to_owned(), Value::Texts(merges)));
    }
    keys
}

/// Returns tokens and token types by id, one for each of the `rows` of the embedding.
fn vocabulary(json: &Json, rows: usize) -> (Vec<String>, Vec<i32>) {
    let id = |value: &Json| value.as_u64().map(|id| id as usize);
    let mut named = Vec::new();
    for (token, value) in json["model"]["vocab"].as_object().into_iter().flatten() {
        named.extend(id(value).map(|id| (id, token.as_str(), NORMAL)));
    }
    for token in json["added_tokens"].as_array().into_iter().flatten() {
        let kind = if token["special"] == true { CONTROL } else { USER_DEFINED };
        named.extend(id(&token["id"]).zip(token["content"].as_str()).map(|(i, t)| (i, t, kind)));
    }
    named.retain(|(id, ..)| *id < rows);
    let mut tokens: Vec<String> = (0..rows).map(|id| format!("[PAD{id}]")).collect();
    let mut kinds = vec![UNUSED; rows];
    // Added tokens come last, so that they set the type of tokens that are also in the vocabulary.
    for (id, token, kind) in named {
        tokens[id] = token.to_owned();
        kinds[id] = kind;
    }
    (tokens, kinds)
}

/// Returns the merges as space-separated pairs. Older files store each pair as one string.
fn merges(json: &Json) -> Vec<String> {
    let pair = |merge: &Json| match merge {
        Json::Array(pair) => pair.iter().filter_map(Json::as_str).collect::<Vec<_>>().join(" "),
        other => other.as_str().unwrap_or_default().to_owned(),
    };
    json.as_array().into_iter().flatten().map(pair).collect()
}

/// Returns the steps of a sequence, or the single step.
fn steps(json: &Json) -> Vec<&Json> {
    let parts = ["pretokenizers", "decoders", "normalizers"];
    let parts = parts.into_iter().find_map(|parts| json[parts].as_array());
    parts.map_or_else(|| vec![json], |parts| parts.iter().flat_map(steps).collect())
}

/// Returns llama.cpp's name of the pre-tokenizer.
fn pre_tokenizer_name(json: &Json, spec: &ModelSpec) -> Option<&'static str> {
    let steps = steps(&json["pre_tokenizer"]);
    let kinds: Vec<&str> = steps.iter().filter_map(|step| step["type"].as_str()).collect();
    match kinds[..] {
        ["ByteLevel"] if steps[0]["use_regex"] != false => Some("gpt-2"),
        ["Digits", "ByteLevel"] if steps[0]["individual_digits"] == true => Some("smollm"),
        ["Split", "ByteLevel"] => {
            let takes_whole_words = json["model"]["ignore_merges"] == true;
            Some(match Tokenizer::gguf_split_name(steps[0]["pattern"]["Regex"].as_str()?)? {
                // Granite and Olmo split as Llama 3 does, but reach each token by merges.
                "llama-bpe" if !takes_whole_words && !spec.reads_gguf() => "dbrx",
                "llama-bpe" if spec.gguf_architecture().starts_with("lfm2") => "lfm2",
                name => name,
            })
        }
        _ => None,
    }
}
