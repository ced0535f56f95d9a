//! Counter of finished units of work, by which a watchdog tells a long operation from a hang.
//!
//! A unit is one layer's pass, one tensor, one row, one read from a file: seconds at most, minutes on a slow machine.
//! Count a unit when it is done, never in a loop that may not end.

use std::io::{self, Read};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

static UNITS: AtomicU64 = AtomicU64::new(0);

/// Counts one finished unit.
pub fn advance() {
    UNITS.fetch_add(1, Relaxed);
}

/// Units finished by this process so far.
#[must_use]
pub fn units() -> u64 {
    UNITS.load(Relaxed)
}

/// Counts each read that brought bytes: for files that are hashed as a whole.
pub struct ProgressReader<R>(
    /// The reader.
    pub R,
);

impl<R: Read> Read for ProgressReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.0.read(buffer)?;
        if bytes > 0 {
            advance();
        }
        Ok(bytes)
    }
}
