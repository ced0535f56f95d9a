//! Tokenizers from the `tokenizer.ggml.*` keys of a GGUF file: byte-level BPE (`gpt2`) in the
//! variants of `tokenizer.ggml.pre`, or SentencePiece BPE (`llama`). The reference is llama.cpp's
//! `llama-vocab.cpp`. The results are compared with the original `tokenizer.json` files.

use std::collections::BTreeMap;
use std::path::Path;

use fleetune_spec::GgufValue;
use tokenizers::decoders::byte_fallback::ByteFallback;
use tokenizers::decoders::fuse::Fuse;
use tokenizers::decoders::sequence::Sequence as Decoders;
use tokenizers::decoders::strip::Strip;
use tokenizers::models::bpe::{BPE, Vocab};
use tokenizers::normalizers::prepend::Prepend;
use tokenizers::normalizers::replace::Replace;
use tokenizers::normalizers::unicode::NFC;
use tokenizers::normalizers::utils::Sequence as Normalizers;
use tokenizers::pre_tokenizers::byte_level::ByteLevel;
use tokenizers::pre_tokenizers::digits::Digits;
use tokenizers::pre_tokenizers::sequence::Sequence;
use tokenizers::pre_tokenizers::split::{Split, SplitPattern};
use tokenizers::{
    AddedToken, DecoderWrapper, NormalizerWrapper, PreTokenizerWrapper, SplitDelimiterBehavior,
};

use super::{Tokenizer, TokenizerConfig, to_error};
use crate::{BasicError, Result, gguf_header};

/// ggml's `LLAMA_TOKEN_TYPE_NORMAL`, `_UNKNOWN`, `_CONTROL` and `_USER_DEFINED`.
const NORMAL: u64 = 1;
const UNKNOWN: u64 = 2;
const CONTROL: u64 = 3;
const USER_DEFINED: u64 = 4;

pub(super) const LLAMA3: &str = r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}{1,3}| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+";
pub(super) const QWEN2: &str = r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+|\p{N}| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+";
const QWEN35: &str = r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?[\p{L}\p{M}]+|\p{N}| ?[^\s\p{L}\p{M}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+";
const GPT4O: &str = r"[^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]*[\p{Ll}\p{Lm}\p{Lo}\p{M}]+(?i:'s|'t|'re|'ve|'m|'ll|'d)?|[^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]+[\p{Ll}\p{Lm}\p{Lo}\p{M}]*(?i:'s|'t|'re|'ve|'m|'ll|'d)?|\p{N}{1,3}| ?[^\s\p{L}\p{N}]+[\r\n/]*|\s*[\r\n]+|\s+(?!\S)|\s+";
const TEKKEN: &str = r"[^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]*[\p{Ll}\p{Lm}\p{Lo}\p{M}]+|[^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]+[\p{Ll}\p{Lm}\p{Lo}\p{M}]*|\p{N}| ?[^\s\p{L}\p{N}]+[\r\n/]*|\s*[\r\n]+|\s+(?!\S)|\s+";

impl Tokenizer {
    /// Returns llama.cpp's name of the byte-level pre-tokenizer that splits text by `regex`.
    #[must_use]
    pub fn gguf_split_name(regex: &str) -> Option<&'static str> {
        match regex {
            LLAMA3 => Some("llama-bpe"),
            QWEN2 => Some("qwen2"),
            QWEN35 => Some("qwen35"),
            GPT4O => Some("gpt-4o"),
            TEKKEN => Some("tekken"),
            _ => None,
        }
    }
}

pub(super) fn load(path: &Path) -> Result<Tokenizer> {
    let metadata = Metadata { values: gguf_header(path)?.metadata, path };
    let tokens = metadata.list("tokenizer.ggml.tokens", "strings", GgufValue::as_str)?;
    let kinds = metadata.list("tokenizer.ggml.token_type", "integers", GgufValue::as_u64)?;
    let mut inner = match metadata.text("tokenizer.ggml.model")? {
        "gpt2" => byte_level(&metadata, &tokens)?,
        "llama" => sentence_piece(&metadata, &tokens, &kinds)?,
        other => return Err(metadata.unsupported("tokenizer.ggml.model", other, "gpt2, llama")),
    };
    let of_kind = |kind: u64, special: bool| -> Vec<AddedToken> {
        let kinds = kinds.iter().zip(&tokens).filter(|(found, _)| **found == kind);
        kinds.map(|(_, token)| AddedToken::from(*token, special).normalized(false)).collect()
    };
    inner.add_special_tokens(of_kind(CONTROL, true)).map_err(|e| to_error(path, e))?;
    inner.add_tokens(of_kind(USER_DEFINED, false)).map_err(|e| to_error(path, e))?;
    let saved = metadata.values.get(PROMPTING).and_then(GgufValue::as_str).unwrap_or("null");
    let saved = serde_json::from_str(saved).map_err(|e| super::to_error(path, e))?;
    let saved = super::prompt_file::of_json(saved, false, path)?;
    Tokenizer::new(inner, path, tokenizer_config(&metadata, &tokens).with_prompting(saved))
}

fn ids(tokens: &[&str]) -> Vocab {
    tokens.iter().enumerate().map(|(id, token)| ((*token).to_owned(), id as u32)).collect()
}

fn byte_level(metadata: &Metadata<'_>, tokens: &[&str]) -> Result<tokenizers::Tokenizer> {
    let path = metadata.path;
    let merges = metadata.list("tokenizer.ggml.merges", "strings", GgufValue::as_str)?;
    let merges = merges
        .into_iter()
        .map(|merge| {
            let pair = merge.split_once(' ').map(|(a, b)| (a.to_owned(), b.to_owned()));
            pair.ok_or_else(|| {
                metadata.bad("tokenizer.ggml.merges", &format!("`{merge}` is no pair"))
            })
        })
        .collect::<Result<Vec<_>>>()?;
    let pre = metadata.values.get("tokenizer.ggml.pre").and_then(GgufValue::as_str);
    let flavour = PreTokenizerKind::of(pre.unwrap_or("default")).ok_or_else(|| {
        metadata.unsupported("tokenizer.ggml.pre", pre.unwrap_or_default(), PreTokenizerKind::KNOWN)
    })?;
    let model = BPE::builder()
        .vocab_and_merges(ids(tokens), merges)
        .ignore_merges(matches!(flavour, PreTokenizerKind::Llama3 | PreTokenizerKind::Tekken))
        .build()
        .map_err(|e| to_error(path, e))?;
    let mut inner = tokenizers::Tokenizer::new(model);
    inner.with_pre_tokenizer(Some(flavour.pre_tokenizer().map_err(|e| to_error(path, e))?));
    inner.with_decoder(Some(ByteLevel::default()));
    if let PreTokenizerKind::Qwen2 | PreTokenizerKind::Qwen35 = flavour {
        inner.with_normalizer(Some(NFC)).map_err(|e| to_error(path, e))?;
    }
    Ok(inner)
}

/// Creates SentencePiece BPE (arXiv 1808.06226) as BPE with merges. Of all neighbours whose
/// concatenation is in the vocabulary, those with the highest score are merged first. Spaces become
/// `▁`, and text outside the vocabulary falls back to bytes.
fn sentence_piece(
    metadata: &Metadata<'_>,
    tokens: &[&str],
    kinds: &[u64],
) -> Result<tokenizers::Tokenizer> {
    let path = metadata.path;
    let wrong = |e| to_error(path, e);
    let scores = metadata.list("tokenizer.ggml.scores", "numbers", GgufValue::as_f64)?;
    if scores.len() != tokens.len() {
        let why = format!("has {} numbers, expected {}, one per token", scores.len(), tokens.len());
        return Err(metadata.bad("tokenizer.ggml.scores", &why));
    }
    let pieces = tokens.iter().zip(&scores).zip(kinds);
    let pieces =
        pieces.filter(|(_, kind)| **kind == NORMAL).map(|((token, score), _)| (*token, *score));
    let unknown = kinds.iter().position(|kind| *kind == UNKNOWN);
    let vocab = ids(tokens);
    let merges = merges(pieces, &vocab);
    let mut model =
        BPE::builder().vocab_and_merges(vocab, merges).byte_fallback(true).fuse_unk(true);
    if let Some(unknown) = unknown {
        model = model.unk_token(tokens[unknown].to_owned());
    }
    let mut inner = tokenizers::Tokenizer::new(model.build().map_err(wrong)?);
    let begins = metadata.values.get("tokenizer.ggml.add_space_prefix");
    let begins = begins != Some(&GgufValue::Bool(false));
    let spaces: NormalizerWrapper = Replace::new(" ", "▁").map_err(wrong)?.into();
    let mut normalizers = vec![spaces];
    let mut decoders: Vec<DecoderWrapper> = vec![
        Replace::new("▁", " ").map_err(wrong)?.into(),
        ByteFallback::new().into(),
        Fuse::new().into(),
    ];
    if begins {
        normalizers.insert(0, Prepend::new("▁".to_owned()).into());
        decoders.push(Strip::new(' ', 1, 0).into());
    }
    inner.with_normalizer(Some(Normalizers::new(normalizers))).map_err(wrong)?;
    inner.with_decoder(Some(Decoders::new(decoders)));
    Ok(inner)
}

/// Returns every pair of tokens whose concatenation is a token, sorted by descending score.
fn merges<'t>(
    pieces: impl Iterator<Item = (&'t str, f64)>,
    vocab: &Vocab,
) -> Vec<(String, String)> {
    let mut merges = Vec::new();
    for (piece, score) in pieces {
        for (at, _) in piece.char_indices().skip(1) {
            let (left, right) = piece.split_at(at);
            if let (Some(a), Some(b)) = (vocab.get(left), vocab.get(right)) {
                merges.push((score, *a, *b, left, right));
            }
        }
    }
    merges.sort_by(|x, y| y.0.total_cmp(&x.0).then((x.1, x.2).cmp(&(y.1, y.2))));
    merges.into_iter().map(|(.., left, right)| (left.to_owned(), right.to_owned())).collect()
}

/// Key of the JSON text that a folder has as `prompt_format.json`.
pub const PROMPTING: &str = "tokenizer.fleetune.prompt_format";

fn tokenizer_config(metadata: &Metadata<'_>, tokens: &[&str]) -> TokenizerConfig {
    let value = |key: &str| metadata.values.get(&format!("tokenizer.{key}"));
    let text = |key: &str| value(key).and_then(GgufValue::as_str);
    // Defaults of llama.cpp for keys that old files do not have.
    let sentence_piece = text("ggml.model") == Some("llama");
    let id = |key: &str, assumed: Option<u64>| {
        let assumed = assumed.filter(|_| sentence_piece);
        value(&format!("ggml.{key}")).map_or(assumed, GgufValue::as_u64)
    };
    let flavour = text("ggml.pre").and_then(PreTokenizerKind::of);
    let begins = sentence_piece
        || matches!(flavour, Some(PreTokenizerKind::Llama3 | PreTokenizerKind::Tekken));
    let mut configured = TokenizerConfig {
        add_bos: value("ggml.add_bos_token").map_or(begins, |on| *on == GgufValue::Bool(true)),
        ..TokenizerConfig::default()
    };
    for (name, id) in [
        ("bos_token", id("bos_token_id", Some(1))),
        ("eos_token", id("eos_token_id", Some(2))),
        ("pad_token", id("padding_token_id", None)),
        ("unk_token", id("unknown_token_id", Some(0))),
    ] {
        if let Some(text) = id.and_then(|id| tokens.get(id as usize)) {
            configured.names.push((name.to_owned(), (*text).to_owned()));
        }
    }
    let ends = [id("eos_token_id", Some(2)), id("eot_token_id", None)];
    configured.stop_ids =
        ends.into_iter().flatten().filter_map(|id| u32::try_from(id).ok()).collect();
    let template = |key| text(key).map(|text| (text.to_owned(), metadata.path.to_owned()));
    configured.chat_template = template("chat_template");
    configured.tool_template = template("chat_template.tool_use");
    configured
}

/// Pre-tokenizer, which splits text into words before BPE.
#[derive(Clone, Copy, Debug)]
enum PreTokenizerKind {
    Gpt2,
    SmolLm,
    Llama3,
    /// Llama 3's split, with all tokens reached by merges.
    Dbrx,
    Qwen2,
    Qwen35,
    Gpt4o,
    Tekken,
}

impl PreTokenizerKind {
    const KNOWN: &'static str =
        "gpt-2, smollm, llama-bpe, lfm2, dbrx, qwen2, qwen35, gpt-4o, tekken";

    fn of(name: &str) -> Option<Self> {
        Some(match name {
            "gpt-2" | "phi-2" | "gigachat" | "a.x-4.0" | "mellum" => Self::Gpt2,
            "smollm" => Self::SmolLm,
            "llama-bpe" | "llama3" | "llama-v3" | "falcon3" | "midm-2.0" | "lfm2" => Self::Llama3,
            "dbrx" | "smaug-bpe" => Self::Dbrx,
            "qwen2" | "deepseek-r1-qwen" | "megrez" => Self::Qwen2,
            "qwen35" => Self::Qwen35,
            "gpt-4o" | "llama4" => Self::Gpt4o,
            "tekken" => Self::Tekken,
            _ => return None,
        })
    }

    fn pre_tokenizer(self) -> tokenizers::Result<PreTokenizerWrapper> {
        let words = ByteLevel::new(false, true, true);
        let regex = match self {
            Self::Gpt2 => return Ok(words.into()),
            Self::SmolLm => {
                return Ok(Sequence::new(vec![Digits::new(true).into(), words.into()]).into());
            }
            Self::Llama3 | Self::Dbrx => LLAMA3,
            Self::Qwen2 => QWEN2,
            Self::Qwen35 => QWEN35,
            Self::Gpt4o => GPT4O,
            Self::Tekken => TEKKEN,
        };
        let pattern = SplitPattern::Regex(regex.to_owned());
        let split = Split::new(pattern, SplitDelimiterBehavior::Isolated, false)?;
        Ok(Sequence::new(vec![split.into(), ByteLevel::new(false, true, false).into()]).into())
    }
}

struct Metadata<'a> {
    values: BTreeMap<String, GgufValue>,
    path: &'a Path,
}

impl Metadata<'_> {
    fn bad(&self, key: &str, why: &str) -> BasicError {
        BasicError::input(format!("{}: key `{key}` {why}", self.path.display()))
    }

    fn unsupported(&self, key: &str, found: &str, known: &str) -> BasicError {
        let why = format!(
            "is `{found}`, expected one of: {known}; use the model's safetensors folder with its tokenizer.json"
        );
        self.bad(key, &why)
    }

    fn text(&self, key: &str) -> Result<&str> {
        let value = self.values.get(key).and_then(GgufValue::as_str);
        value.ok_or_else(|| self.bad(key, "is missing, expected a string"))
    }

    /// Returns a list whose items `read` accepts. `kind` names them.
    fn list<'m, T>(
        &'m self,
        key: &str,
        kind: &str,
        read: fn(&'m GgufValue) -> Option<T>,
    ) -> Result<Vec<T>> {
        let Some(GgufValue::Array(items)) = self.values.get(key) else {
            return Err(self.bad(key, "is missing, expected a list"));
        };
        let items: Option<_> = items.iter().map(read).collect();
        items.ok_or_else(|| self.bad(key, &format!("contains values that are not {kind}")))
    }
}

#[cfg(test)]
mod tests {
    use tokenizers::{OffsetReferential, OffsetType, PreTokenizedString, PreTokenizer as _};

    use super::*;

    #[test]
    fn each_name_splits_words_in_its_own_way() {
        for (name, expected) in [
            ("llama-bpe", "McCoy|'s|123|4"),
            ("deepseek-r1-qwen", "McCoy|'s|1|2|3|4"),
            ("gpt-4o", "Mc|Coy's|123|4"),
            ("tekken", "Mc|Coy|'s|1|2|3|4"),
        ] {
            let mut text = PreTokenizedString::from("McCoy's1234");
            let splitter = PreTokenizerKind::of(name).unwrap().pre_tokenizer().unwrap();
            splitter.pre_tokenize(&mut text).unwrap();
            let words = text.get_splits(OffsetReferential::Original, OffsetType::Byte);
            let words: Vec<&str> = words.into_iter().map(|(word, ..)| word).collect();
            assert_eq!(words.join("|"), expected, "{name}");
        }
    }
}
