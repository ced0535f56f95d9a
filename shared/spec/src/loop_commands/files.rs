//! Names of the files that a loop adds to a checkpoint.

/// Start of the names of these files. None of them belongs to a result.
pub const FILE_PREFIX: &str = "loop.";

/// Returns the name of the loop's state in a checkpoint that includes the commands up to `sequence`.
/// The name has the number, so that a list of files tells checkpoints of one step apart.
#[must_use]
pub fn state_file(sequence: u64) -> String {
    format!("{FILE_PREFIX}sequence-{sequence}")
}

/// Returns the sequence number in a name from [`state_file`].
#[must_use]
pub fn sequence_of_file(name: &str) -> Option<u64> {
    let name = name.strip_prefix(FILE_PREFIX)?;
    name.strip_prefix("sequence-")?.parse().ok()
}
