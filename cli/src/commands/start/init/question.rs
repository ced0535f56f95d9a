//! An open question about the data. Each of its answers is a list of flags.

use std::fmt;

use fleetune_shared::Notice;

/// Most alternatives that a warning lists.
const LISTED_MAX: usize = 8;
/// Name of a candidate that counts only if no other is chosen.
pub(super) const NOTHING_ELSE: &str = "(nothing else)";

/// Flag of `init` with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Flag {
    Prompt(String),
    Answer(String),
    Score(String),
    /// With `KEY=VALUE`.
    Set(String),
}

impl fmt::Display for Flag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, value) = match self {
            Self::Prompt(value) => ("prompt-column", value),
            Self::Answer(value) => ("answer-column", value),
            Self::Score(value) => ("score", value),
            Self::Set(value) => ("set", value),
        };
        let joint = if value.starts_with('-') { '=' } else { ' ' };
        write!(f, "--{name}{joint}{}", shell_words::quote(value))
    }
}

/// Returns flags as they are typed in a shell.
pub(super) fn typed(flags: &[Flag]) -> String {
    Vec::from_iter(flags.iter().map(Flag::to_string)).join(" ")
}

#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) name: String,
    /// Cells that it stands for, or its description.
    pub(super) sample: String,
    pub(super) flags: Vec<Flag>,
    /// Whether the recipe follows it if nobody answers.
    pub(super) is_guess: bool,
}

#[derive(Debug)]
pub(super) struct Question {
    /// Sentence that a terminal asks.
    pub(super) text: &'static str,
    /// Reason for asking, which begins the warning.
    pub(super) doubt: String,
    pub(super) candidates: Vec<Candidate>,
    pub(super) takes_several: bool,
}

impl Question {
    /// Returns the flags of the candidates at some positions, each once.
    pub(super) fn flags(&self, chosen: &[usize]) -> Vec<Flag> {
        let mut flags = Vec::new();
        let all = chosen.iter().map(|at| &self.candidates[*at]);
        let counted = all.filter(|it| chosen.len() == 1 || it.name != NOTHING_ELSE);
        for flag in counted.flat_map(|it| &it.flags) {
            if !flags.contains(flag) {
                flags.push(flag.clone());
            }
        }
        flags
    }

    /// Returns the positions of the guessed candidates.
    pub(super) fn guess(&self) -> Vec<usize> {
        (0..self.candidates.len()).filter(|at| self.candidates[*at].is_guess).collect()
    }

    /// Returns the warning that stands for it if nobody answers.
    pub(super) fn warning(&self) -> Notice {
        let mut parts = vec![self.doubt.clone()];
        let guess = self.flags(&self.guess());
        if !guess.is_empty() {
            parts.push(format!("confirm that with {}", typed(&guess)));
        }
        if self.takes_several && self.guess().len() > 1 {
            parts.push("omit a flag to leave its column out".into());
        }
        let others = self.candidates.iter().filter(|it| !it.is_guess);
        let mut others = Vec::from_iter(others.map(|it| typed(&it.flags)));
        if others.len() > LISTED_MAX {
            others.truncate(LISTED_MAX);
            others.push("…".into());
        }
        if !others.is_empty() {
            let verb = if self.takes_several { "you can add" } else { "you can choose" };
            parts.push(format!("{verb} {}", others.join(", or ")));
        }
        Notice::warning(parts.join("; "))
    }
}
