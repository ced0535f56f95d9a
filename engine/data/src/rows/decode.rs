//! Conversion of files of rows to UTF-8. The first bytes decide the encoding, or else `charset`.

use std::fmt;
use std::io::{self, BufRead, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::HEAD_BYTES;
use super::charset::ADVICE;

/// The byte-order mark in UTF-8.
pub(super) const MARK: &[u8] = "\u{FEFF}".as_bytes();

/// Returns the text of `reader` in UTF-8, without a byte-order mark. Unless the first bytes show the
/// encoding, `choose` is asked once when the text stops being ASCII. UTF-8 is passed on unchecked.
pub(super) fn utf8(
    mut reader: impl BufRead,
    named: Option<&'static Encoding>,
    choose: impl FnOnce() -> io::Result<&'static Encoding>,
) -> io::Result<impl Read> {
    let head = reader.fill_buf()?;
    let marked = Encoding::for_bom(head).map(|(encoding, _)| encoding);
    let shown = marked.or_else(|| unmarked_utf16(head, named));
    // The decoder of UTF-16 removes its own mark.
    if marked == Some(UTF_8) {
        reader.consume(MARK.len());
    }
    Ok(Decoded {
        inner: reader,
        choose: shown.is_none().then_some(choose),
        decoder: shown.and_then(decoder_of),
        decoded: Cursor::default(),
        bytes_read: 0,
    })
}

/// Returns the byte order of UTF-16 without a mark, whose zero bytes occur in no other text.
fn unmarked_utf16(head: &[u8], named: Option<&'static Encoding>) -> Option<&'static Encoding> {
    match head {
        [1..=0x7F, 0, 1..=0x7F, 0, ..] => Some(UTF_16LE),
        [0, 1..=0x7F, 0, 1..=0x7F, ..] => Some(UTF_16BE),
        _ => named.filter(|named| !named.is_ascii_compatible() && head.contains(&0)),
    }
}

fn decoder_of(encoding: &'static Encoding) -> Option<Decoder> {
    (encoding != UTF_8).then(|| encoding.new_decoder_with_bom_removal())
}

/// Returns whether an error means that a file is not valid in its encoding.
pub(super) fn is_malformed(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Malformed>())
}

#[derive(Debug)]
struct Malformed {
    encoding: &'static Encoding,
    byte: usize,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, byte) = (self.encoding.name(), self.byte);
        if self.encoding.is_ascii_compatible() {
            write!(f, "no character of {name} near byte {byte}; {ADVICE}")
        } else {
            write!(f, "half a character of UTF-16 near byte {byte}; is the file complete?")
        }
    }
}

impl std::error::Error for Malformed {}

/// A reader that fails at a damaged character, which the reader of `encoding_rs_io` would replace.
struct Decoded<R, C> {
    inner: R,
    /// `None` once the encoding is known.
    choose: Option<C>,
    /// `None` for ASCII and UTF-8, and after the end of the text.
    decoder: Option<Decoder>,
    decoded: Cursor<Vec<u8>>,
    bytes_read: usize,
}

impl<R: BufRead, C: FnOnce() -> io::Result<&'static Encoding>> Read for Decoded<R, C> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.choose.is_some()
            && !self.inner.fill_buf()?.is_ascii()
            && let Some(choose) = self.choose.take()
        {
            self.decoder = decoder_of(choose()?);
        }
        while self.decoded.fill_buf()?.is_empty() {
            let Some(decoder) = &mut self.decoder else {
                let count = self.inner.read(into)?;
                self.bytes_read += count;
                return Ok(count);
            };
            let encoding = decoder.encoding();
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
                return Err(io::Error::other(Malformed { encoding, byte: self.bytes_read }));
            }
            text.truncate(written);
            self.decoded = Cursor::new(text);
        }
        self.decoded.read(into)
    }
}
