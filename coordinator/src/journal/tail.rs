//! Reading of a file that still grows.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::iter;
use std::marker::PhantomData;
use std::path::PathBuf;

use serde::de::DeserializeOwned;

/// Maximum number of lines in a batch.
const BATCH_LINES: usize = 512;

/// Number of bytes at the end of a file that are searched first for its last line.
const SPAN_BYTES: u64 = 16 << 10;

/// Reader that remembers its position.
#[derive(Debug)]
pub(crate) struct Tail<T> {
    path: PathBuf,
    offset: u64,
    /// Line that ends at `offset`. It moves if lines of another member are inserted before it.
    previous: Vec<u8>,
    kind: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Tail<T> {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, offset: 0, previous: Vec::new(), kind: PhantomData }
    }

    /// Returns the lines since the last call, at most one batch; empty if there are none. Skips
    /// lines that cannot be decoded, such as partial lines or NaN values, which JSON does not
    /// support.
    pub(crate) fn next(&mut self) -> Vec<T> {
        self.next_before(u64::MAX)
    }

    /// Returns lines like [`Self::next`], but only those that begin before the byte `end`.
    pub(super) fn next_before(&mut self, end: u64) -> Vec<T> {
        let mut lines = Vec::new();
        if self.offset >= end {
            return lines;
        }
        let Ok(mut reader) = self.open() else { return lines };
        let mut line = Vec::new();
        while lines.len() < BATCH_LINES && self.offset < end {
            line.clear();
            match reader.read_until(b'\n', &mut line) {
                Ok(read) if line.last() == Some(&b'\n') => {
                    self.offset += read as u64;
                    lines.extend(serde_json::from_slice::<T>(&line));
                    std::mem::swap(&mut self.previous, &mut line);
                }
                _ => break,
            }
        }
        lines
    }

    /// Opens the file behind the line that was read last.
    fn open(&mut self) -> io::Result<BufReader<File>> {
        let mut reader = BufReader::new(File::open(&self.path)?);
        let mut end = reader.seek(SeekFrom::Start(self.offset - self.previous.len() as u64))?;
        let mut line = Vec::new();
        while line != self.previous {
            line.clear();
            match reader.read_until(b'\n', &mut line)? {
                0 => {
                    self.previous.clear();
                    return reader.seek(SeekFrom::Start(self.offset)).map(|_| reader);
                }
                read => end += read as u64,
            }
        }
        self.offset = end;
        Ok(reader)
    }

    /// Returns all lines since the last call.
    pub(crate) fn read_new(&mut self) -> impl Iterator<Item = T> {
        iter::from_fn(|| Some(self.next()).filter(|lines| !lines.is_empty())).flatten()
    }

    /// Returns the last line that can be decoded. Searches from the end, because files can be long.
    pub(super) fn last(&self) -> Option<T> {
        let mut file = File::open(&self.path).ok()?;
        let length = file.metadata().ok()?.len();
        let mut span = SPAN_BYTES;
        loop {
            let start = length.saturating_sub(span);
            let mut text = Vec::new();
            file.seek(SeekFrom::Start(start)).ok()?;
            (&mut file).take(length - start).read_to_end(&mut text).ok()?;
            // The text after the last line break is empty or a partial line.
            let lines = text.rsplit(|byte| *byte == b'\n').skip(1);
            let found = lines.map(serde_json::from_slice).find_map(Result::ok);
            if found.is_some() || start == 0 {
                return found;
            }
            span *= 4;
        }
    }
}
