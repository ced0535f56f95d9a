//! Lines of a file of answers, one in memory at a time.

use std::fmt::Display;
use std::io::{self, BufRead, Read};

use serde::de::DeserializeOwned;

const LINE_BYTES_MAX: u64 = 16 << 20;

pub(crate) struct Lines<R> {
    file: R,
    /// Number of the current line, from 1.
    pub(crate) number: usize,
    pub(crate) text: Vec<u8>,
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(file: R) -> Self {
        Self { file, number: 0, text: Vec::new() }
    }

    /// Moves to the next line that is not blank. Returns `false` at the end.
    pub(crate) fn advance(&mut self) -> io::Result<bool> {
        loop {
            self.text.clear();
            self.number += 1;
            match (&mut self.file).take(LINE_BYTES_MAX).read_until(b'\n', &mut self.text)? as u64 {
                0 => return Ok(false),
                LINE_BYTES_MAX => return Err(self.error("has 16 MiB or more")),
                _ if self.content().is_empty() => {}
                _ => return Ok(true),
            }
        }
    }

    fn content(&self) -> &[u8] {
        self.text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.text).trim_ascii()
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self) -> io::Result<T> {
        const EXPECTED: &str = "expected a JSON object in UTF-8, as `fleetune eval` writes it";
        if !self.content().starts_with(b"{") {
            return Err(self.error(EXPECTED));
        }
        serde_json::from_slice(self.content()).map_err(|error| {
            let why = error.to_string().replace(" at line 1 ", " at ");
            self.error(format!("{why:.200}; {EXPECTED}"))
        })
    }

    pub(crate) fn error(&self, why: impl Display) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, format!("line {}: {why}", self.number))
    }
}
