//! Bytes of single tokens. A token may hold a part of a character, so its text cannot be decoded
//! alone.

use tokenizers::{Decoder as _, DecoderWrapper};

use super::{Tokenizer, to_error};
use crate::Result;

/// Token before the one that is decoded, because decoders treat the first one differently.
const BEFORE: &str = "a";

impl Tokenizer {
    /// Returns the bytes that a token adds in the middle of a text; none for an id outside the
    /// vocabulary.
    ///
    /// # Errors
    /// If the decoder fails.
    pub fn token_bytes(&self, id: u32) -> Result<Vec<u8>> {
        let Some(token) = self.inner.id_to_token(id) else { return Ok(Vec::new()) };
        let Some(decoder) = self.inner.get_decoder() else {
            return Ok(format!(" {token}").into_bytes());
        };
        if has_step(decoder, |step| matches!(step, DecoderWrapper::ByteLevel(_))) {
            let added = self.inner.get_added_vocabulary().get_added_tokens_decoder();
            let bytes: Option<Vec<u8>> = token.chars().map(byte_of).collect();
            return Ok(bytes.filter(|_| !added.contains_key(&id)).unwrap_or(token.into_bytes()));
        }
        let falls_back = has_step(decoder, |step| matches!(step, DecoderWrapper::ByteFallback(_)));
        if let Some(byte) = fallback_byte(&token).filter(|_| falls_back) {
            return Ok(vec![byte]);
        }
        let text = decoder.decode(vec![BEFORE.into(), token]);
        let text = text.map_err(|e| to_error(&self.path, e))?;
        Ok(text.strip_prefix(BEFORE).unwrap_or(&text).into())
    }

    /// Returns whether decoding removes the space at the start of a text, which SentencePiece adds
    /// when it encodes.
    #[must_use]
    pub fn strips_first_space(&self) -> bool {
        let decode = |decoder: &DecoderWrapper| decoder.decode(vec![format!("▁{BEFORE}")]).ok();
        self.inner.get_decoder().is_none_or(|decoder| decode(decoder).as_deref() == Some(BEFORE))
    }
}

fn has_step(decoder: &DecoderWrapper, is_wanted: fn(&DecoderWrapper) -> bool) -> bool {
    match decoder {
        DecoderWrapper::Sequence(steps) => {
            steps.get_decoders().iter().any(|step| has_step(step, is_wanted))
        }
        step => is_wanted(step),
    }
}

/// Returns the byte of a character in GPT-2's alphabet. Printable bytes stand for themselves, and
/// the others are numbered in their order from U+0100 on.
fn byte_of(letter: char) -> Option<u8> {
    let code = match u32::from(letter) {
        code @ (0x21..=0x7E | 0xA1..=0xAC | 0xAE..=0xFF) => code,
        code @ 0x100..=0x120 => code - 0x100,
        code @ 0x121..=0x142 => code - 0x121 + 0x7F,
        0x143 => 0xAD,
        _ => return None,
    };
    u8::try_from(code).ok()
}

/// Returns the byte of a token such as `<0x0A>`.
fn fallback_byte(token: &str) -> Option<u8> {
    let digits = token.strip_prefix("<0x")?.strip_suffix('>').filter(|it| it.len() == 2)?;
    u8::from_str_radix(digits, 16).ok()
}
