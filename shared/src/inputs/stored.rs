//! Inputs that only jobs of earlier releases have.

use crate::{ByteSize, Input};

/// Returns whether a file with a list of scorers holds `[]`. Releases up to 0.8.0 added such a file to
/// keep an evaluation from older agents.
pub(super) fn is_empty_list(scorers: &Input) -> bool {
    scorers.file.bytes == ByteSize("[]".len() as u64)
}
