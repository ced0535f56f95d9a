//! Encodings of text files: UTF-8 and UTF-16, each with or without a byte-order mark.

use std::fmt;
use std::io::{self, BufRead, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_16BE, UTF_16LE};

use super::HEAD_BYTES;

/// The byte-order mark in UTF-8.
pub(super) const MARK: &[u8] = "\u{FEFF}".as_bytes();

/// Returns the text of `reader` without a byte-order mark. UTF-16 is converted to UTF-8; all other
/// bytes are passed on unchecked.
pub(super) fn utf8<'a>(mut reader: impl BufRead + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let encoding = match reader.fill_buf()? {
        [0xFF, 0xFE, ..] | [1..=0x7F, 0, 1..=0x7F, 0, ..] => UTF_16LE,
        [0xFE, 0xFF, ..] | [0, 1..=0x7F, 0, 1..=0x7F, ..] => UTF_16BE,
        head => {
            let marked = if head.starts_with(MARK) { MARK.len() } else { 0 };
            reader.consume(marked);
            return Ok(Box::new(reader));
        }
    };
    let decoder = Some(encoding.new_decoder_with_bom_removal());
    Ok(Box::new(Utf16 { inner: reader, decoder, decoded: Cursor::default(), bytes_read: 0 }))
}

/// Returns whether an error means that a file is not valid in its encoding.
pub(super) fn is_malformed(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Malformed>())
}

#[derive(Debug)]
struct Malformed {
    byte: usize,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "half a character of UTF-16 near byte {}; is the file complete?", self.byte)
    }
}

impl std::error::Error for Malformed {}

/// A reader of UTF-16 that fails at a damaged character instead of replacing it.
struct Utf16<R> {
    inner: R,
    /// `None` after the end of the text.
    decoder: Option<Decoder>,
    decoded: Cursor<Vec<u8>>,
    bytes_read: usize,
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.decoded.fill_buf()?.is_empty() {
            let Some(decoder) = &mut self.decoder else { break };
            let source = self.inner.fill_buf()?;
            let last = source.is_empty();
            let mut text = vec![0; HEAD_BYTES];
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(source, &mut text, last);
            self.inner.consume(read);
            self.bytes_read += read;
            if last {
                self.decoder = None;
            }
            if matches!(result, DecoderResult::Malformed(..)) {
                return Err(io::Error::other(Malformed { byte: self.bytes_read }));
            }
            text.truncate(written);
            self.decoded = Cursor::new(text);
        }
        self.decoded.read(into)
    }
}
