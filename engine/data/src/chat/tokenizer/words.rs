//! Cache of the tokens of frequent words.
//!
//! The `tokenizers` crate spends most of its time on splitting text into words, with several
//! allocations for each. The pre-tokenizers that are accepted here never join text across the
//! places where [`words`] cuts it, and never look back. So a word has the same tokens wherever it
//! stands, and the crate needs to see it only once.

use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokenizers::pre_tokenizers::split::SplitPattern;
use tokenizers::{Encoding, ModelWrapper, PreTokenizerWrapper, SplitDelimiterBehavior, Token};

use super::gguf::{LLAMA3, QWEN2};

/// Number of words that can be stored. A word keeps its slot, so threads read without locks.
const SLOTS: usize = 1 << 16;
/// Slots that are tried for one word.
const TRIES: usize = 4;
/// Longer words rarely occur twice.
const WORD_BYTES_MAX: usize = 32;
/// Text that is tokenised before the slots are allocated, which small files do not repay.
const WARM_UP_BYTES: usize = 64 << 10;

/// A word with the id, first byte and end of each of its tokens.
#[derive(Debug)]
struct Entry {
    word: Box<str>,
    tokens: Box<[(u32, u8, u8)]>,
}

/// The first words that a tokenizer has seen, in a few megabytes.
#[derive(Debug, Default)]
pub(crate) struct WordCache {
    slots: OnceLock<Box<[OnceLock<Entry>]>>,
    hasher: RandomState,
    bytes_seen: AtomicUsize,
}

impl WordCache {
    /// Returns an empty cache, unless the tokens of a word can depend on the text around it.
    pub(super) fn of(tokenizer: &tokenizers::Tokenizer) -> Option<Self> {
        use PreTokenizerWrapper::{ByteLevel, Digits, Sequence, Split};
        let steps = match tokenizer.get_pre_tokenizer()? {
            Sequence(steps) => steps.as_ref(),
            step => std::slice::from_ref(step),
        };
        let is_known = match steps {
            [ByteLevel(bytes)] | [Digits(_), ByteLevel(bytes)] => {
                bytes.use_regex && !bytes.add_prefix_space
            }
            [Split(split), ByteLevel(_)] => {
                matches!(&split.pattern, SplitPattern::Regex(regex) if [LLAMA3, QWEN2].contains(&&**regex))
                    && split.behavior == SplitDelimiterBehavior::Isolated
                    && !split.invert
            }
            _ => false,
        };
        let is_repeatable = matches!(tokenizer.get_model(), ModelWrapper::BPE(bpe) if bpe.dropout.is_none_or(|share| share == 0.0));
        (is_known && is_repeatable).then(Self::default)
    }

    /// Returns the tokens of normalised text without added tokens. They have ids and offsets, but
    /// no text. `tokenise` is called for unknown words.
    pub(super) fn tokens(
        &self,
        text: &str,
        tokenise: impl Fn(&str) -> tokenizers::Result<Encoding>,
    ) -> tokenizers::Result<Vec<Token>> {
        let slots = self.slots(text.len());
        let mut tokens = Vec::with_capacity(text.len() / 4);
        for (at, word) in words(text) {
            let token = |id, start: usize, end: usize| {
                Token::new(id, String::new(), (at + start, at + end))
            };
            let slot = slots.and_then(|slots| self.slot_of(word, slots));
            // Another thread may have filled a free slot since.
            if let Some(entry) = slot.and_then(OnceLock::get).filter(|entry| *entry.word == *word) {
                let known = entry.tokens.iter();
                tokens.extend(known.map(|&(id, start, end)| token(id, start.into(), end.into())));
                continue;
            }
            let encoding = tokenise(word)?;
            let found = encoding.get_ids().iter().zip(encoding.get_offsets());
            tokens.extend(found.clone().map(|(&id, &(start, end))| token(id, start, end)));
            if let Some(slot) = slot {
                let short =
                    |(&id, &(start, end)): (&u32, &(usize, usize))| (id, start as u8, end as u8);
                slot.get_or_init(|| Entry {
                    word: word.into(),
                    tokens: found.map(short).collect(),
                });
            }
        }
        Ok(tokens)
    }

    /// Returns the slots, or counts `bytes` of text if it is too early for them.
    fn slots(&self, bytes: usize) -> Option<&[OnceLock<Entry>]> {
        let is_warm = self.slots.get().is_some()
            || self.bytes_seen.fetch_add(bytes, Relaxed) + bytes > WARM_UP_BYTES;
        is_warm.then(|| &**self.slots.get_or_init(|| (0..SLOTS).map(|_| OnceLock::new()).collect()))
    }

    /// Returns the slot that has `word`, or a free one for it.
    fn slot_of<'s>(&self, word: &str, slots: &'s [OnceLock<Entry>]) -> Option<&'s OnceLock<Entry>> {
        if word.len() > WORD_BYTES_MAX {
            return None;
        }
        let first = self.hasher.hash_one(word) as usize % (SLOTS - TRIES);
        let fits = |slot: &&OnceLock<Entry>| slot.get().is_none_or(|entry| *entry.word == *word);
        slots[first..first + TRIES].iter().find(fits)
    }
}

/// Iterates over the words of a text with their positions. A word ends before a space that follows
/// no white space, and where an ASCII letter or digit meets another ASCII character.
fn words(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let bytes = text.as_bytes();
    let cuts = move |at: &usize| match (bytes[at - 1], bytes[*at]) {
        (before, after) if before.is_ascii_alphanumeric() => {
            after.is_ascii() && !after.is_ascii_alphanumeric()
        }
        (_, after) => after == b' ' && !text[..*at].ends_with(char::is_whitespace),
    };
    let mut start = 0;
    std::iter::from_fn(move || {
        let end = (start + 1..text.len()).find(cuts).unwrap_or(text.len());
        let word = (start, &text[start..end]);
        start = end;
        (!word.1.is_empty()).then_some(word)
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;
    use proptest::test_runner::TestRunner;
    use serde_json::{Value, json};

    use super::*;
    use crate::chat::guard::{Guard, Guarded};
    use crate::chat::tokenizer::{Tokenizer, TokenizerConfig};

    fn tokenizer(pre_tokenizer: Value, normalizer: Value) -> Tokenizer {
        let text = include_str!("../../../tests/fixtures/chat/smollm2/tokenizer.json");
        let mut json: Value = serde_json::from_str(text).unwrap();
        (json["pre_tokenizer"], json["normalizer"]) = (pre_tokenizer, normalizer);
        let inner = tokenizers::Tokenizer::from_bytes(json.to_string()).unwrap();
        Tokenizer::new(inner, Path::new("test"), TokenizerConfig::default()).unwrap()
    }

    fn bytes(add_prefix_space: bool, use_regex: bool) -> Value {
        json!({"type": "ByteLevel", "add_prefix_space": add_prefix_space, "trim_offsets": true, "use_regex": use_regex})
    }

    fn split(regex: &str) -> Value {
        let split = json!({"type": "Split", "pattern": {"Regex": regex}, "behavior": "Isolated", "invert": false});
        json!({"type": "Sequence", "pretokenizers": [split, bytes(false, false)]})
    }

    fn text() -> impl Strategy<Value = String> {
        let parts = "the|The|capital|is|s|ll|a|1|2024|²|'|'s|'LL|.|?|(|_|-|<| | | |  |\n|\r\n|\t|\u{b}|\u{85}|\u{a0}|\
                     \u{3000}|é|e\u{301}|\u{301}|文|🙂|\0|\u{F0000}";
        let parts: Vec<&str> = parts.split('|').chain(["<|im_end|>"]).collect();
        prop::collection::vec(prop::sample::select(parts), 0..24).prop_map(|parts| parts.concat())
    }

    #[test]
    #[ignore = "slow"]
    fn ids_and_offsets_are_those_of_the_whole_text() {
        let digits = json!({"type": "Digits", "individual_digits": true});
        let smollm = json!({"type": "Sequence", "pretokenizers": [digits, bytes(false, true)]});
        for tokenizer in [
            tokenizer(bytes(false, true), Value::Null),
            tokenizer(smollm, Value::Null),
            tokenizer(split(LLAMA3), Value::Null),
            tokenizer(split(QWEN2), json!({"type": "NFC"})),
        ] {
            let cache = tokenizer.word_cache().unwrap();
            cache.slots(WARM_UP_BYTES + 1).unwrap();
            // The reduced vocabulary merges little, so the words are compared too.
            let pieces = |text: &str| -> Vec<String> {
                let mut split = text.into();
                let pre_tokenizer = tokenizer.inner.get_pre_tokenizer().unwrap();
                tokenizers::PreTokenizer::pre_tokenize(pre_tokenizer, &mut split).unwrap();
                let pieces = split.get_splits(
                    tokenizers::OffsetReferential::Original,
                    tokenizers::OffsetType::Byte,
                );
                pieces.into_iter().map(|(piece, ..)| piece.to_owned()).collect()
            };
            let same = |text: String| {
                let of_words: Vec<_> = words(&text).flat_map(|(_, word)| pieces(word)).collect();
                prop_assert_eq!(of_words, pieces(&text));
                let escaped = Guard::text(tokenizer.specials(), &text);
                for guarded in [escaped, Guarded { text, pairs: Vec::new() }] {
                    let cached = tokenizer.encode_with(&guarded, Some(&cache)).unwrap();
                    prop_assert_eq!(cached, tokenizer.encode_guarded(&guarded).unwrap());
                }
                Ok(())
            };
            TestRunner::deterministic().run(&text(), same).unwrap();
            assert!(cache.slots.get().unwrap().iter().any(|slot| slot.get().is_some()));
        }
    }

    #[test]
    fn other_pre_tokenizers_get_no_cache() {
        for other in [Value::Null, bytes(true, true), bytes(false, false), split(r"\w+ \w+")] {
            assert!(tokenizer(other, Value::Null).word_cache().is_none());
        }
    }
}
