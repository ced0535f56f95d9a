//! Names and refusals that sweeps and pipelines share.

use std::path::Path;

use fleetune_shared::ending::Status;

use crate::Failure;
use crate::fleet::Awaited;
use crate::output::sanitize_line;

/// Sweep or pipeline, as commands name it. Hints need the `name_in_command` of its view.
#[derive(Clone, Copy)]
pub(super) struct Group<'a> {
    noun: &'static str,
    name: &'a str,
}

impl<'a> Group<'a> {
    pub(super) fn sweep(name: &'a str) -> Self {
        Self { noun: "sweep", name }
    }

    pub(super) fn pipeline(name: &'a str) -> Self {
        Self { noun: "pipeline", name }
    }

    pub(super) fn awaited(self) -> Awaited<'a> {
        Awaited::Group { noun: self.noun, name: self.name }
    }

    /// Returns the error of a command that needs the group to have ended.
    pub(super) fn not_ended(self) -> Failure {
        let Self { noun, name } = self;
        Failure::new("refused", format!("{noun} `{name}` has not ended"))
            .hint(format!("`fleetune {noun} cancel {name}` ends it"))
    }

    /// Returns the note on how the group has ended. A group that is not stored has no status.
    pub(super) fn ended(self, status: Option<&Status>) -> String {
        let Self { noun, name } = self;
        let clause = status.map_or_else(|| "has ended".into(), Status::clause);
        sanitize_line(&format!(
            "the {noun} {clause}; `fleetune {noun} show {name}` has its results"
        ))
    }
}

/// Points to the verbs of `noun` if the file that it could not read may be a mistyped one.
pub(super) fn with_verb_hint(failure: Failure, noun: &str, file: &Path) -> Failure {
    if file.exists() || !file.to_string_lossy().chars().all(char::is_alphabetic) {
        return failure;
    }
    failure.hint(format!("check the path, or see `fleetune {noun} -h` for its verbs"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_file_of_one_word_may_be_a_verb() {
        for (file, expected) in [("ls", true), ("ls.yaml", false), ("-", false), ("src", false)] {
            let failure = with_verb_hint(Failure::new("io", "missing"), "sweep", Path::new(file));
            let Failure::Error(report) = failure else { panic!("{file}") };
            assert_eq!(report.hint.is_some(), expected, "{file}");
        }
    }
}
