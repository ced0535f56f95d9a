//! Marker files among the inputs of evaluations of releases up to 0.8.0.
//!
//! Reading such a job turns its markers into fields. The files stay as [records](super::InputKind::Record),
//! because a lineage has their hashes, and an agent of that release may still fetch them.

use fleetune_spec::input_names::EvalFile;

use crate::{ByteSize, Input, InputRole};

/// File of the adapter that made a job skip the base.
pub const NO_BASE_FILE: &str = "eval_no_base.json";
/// Data file by which version 0.7.0 let a job stream blocks.
const STREAMING_FILE: &str = "eval_layer_offloading.json";

/// Returns whether an input made its job skip the base.
#[must_use]
pub fn is_no_base_marker(input: &Input) -> bool {
    input.role == InputRole::Adapter && input.file.name.as_str() == NO_BASE_FILE
}

/// Returns whether an input let its job stream blocks.
#[must_use]
pub fn is_streaming_marker(input: &Input) -> bool {
    input.role == InputRole::Data && input.file.name.as_str() == STREAMING_FILE
}

/// Returns whether an input is an empty list of scorers, which kept its job from older agents.
fn is_empty_scorers(input: &Input) -> bool {
    input.role == InputRole::Data
        && input.file.bytes == ByteSize("[]".len() as u64)
        && input.file.name.as_str() == EvalFile::Scorers.name()
}

pub(super) fn is_marker(input: &Input) -> bool {
    is_no_base_marker(input) || is_streaming_marker(input) || is_empty_scorers(input)
}
