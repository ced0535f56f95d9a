//! An open question about the data. Each of its answers is a list of flags.

use std::fmt;

use serde_json::{Value, json};

use super::choice::FLAGS;
use super::table::text_of;
use crate::Failure;
use crate::output::{sanitize_line, shortened};

/// Most commands that a refusal lists.
const READINGS_MAX: usize = 20;
/// Number of cells that a candidate shows, and the characters of each.
const SAMPLES: usize = 3;
const SAMPLE_CHARS: usize = 60;
pub(super) const WHICH_ANSWER: &str = "What should the model learn to write?";
pub(super) const WHICH_PROMPT: &str = "What should the model read?";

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

/// Returns the beginnings of the first cells.
pub(super) fn sample<'a>(cells: impl Iterator<Item = &'a Value>) -> String {
    Vec::from_iter(cells.take(SAMPLES).map(|it| shortened(&text_of(it), SAMPLE_CHARS))).join(" | ")
}

/// Reason why rows get no recipe.
#[derive(Debug)]
pub(super) enum Undecided {
    Open(Question),
    Refused(Failure),
}

impl From<Failure> for Undecided {
    fn from(failure: Failure) -> Self {
        Self::Refused(failure)
    }
}

impl Undecided {
    /// Appends a `remark` to its reason.
    pub(super) fn and(self, remark: &str) -> Self {
        match self {
            Self::Open(it) => {
                Self::Open(Question { doubt: format!("{}; {remark}", it.doubt), ..it })
            }
            Self::Refused(it) => Self::Refused(it.reworded(|own| format!("{own}; {remark}"))),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Candidate {
    pub(super) name: String,
    /// Cells that it stands for, or its description.
    pub(super) sample: String,
    pub(super) flags: Vec<Flag>,
    /// Whether every reading has it, in a question that takes several.
    pub(super) is_sure: bool,
    /// Whether it is free text, in a question that takes several.
    pub(super) is_text: bool,
    /// Whether only a menu offers it, because its command could give a wrong run.
    pub(super) is_unlisted: bool,
    /// Readings of the question that follows it, if one does.
    pub(super) sequels: Vec<Vec<Flag>>,
}

impl Candidate {
    pub(super) fn new(name: &str, sample: impl Into<String>, flags: Vec<Flag>) -> Self {
        Self { name: name.into(), sample: sample.into(), flags, ..Self::default() }
    }

    /// Adds the question that its flags leave open.
    pub(super) fn followed_by(self, next: Option<&Question>) -> Self {
        Self { sequels: next.map(Question::readings).unwrap_or_default(), ..self }
    }
}

#[derive(Debug)]
pub(super) struct Question {
    /// Sentence that a terminal asks.
    pub(super) text: &'static str,
    /// Reason for asking, which is the message of the refusal.
    pub(super) doubt: String,
    pub(super) candidates: Vec<Candidate>,
    pub(super) takes_several: bool,
}

impl Question {
    pub(super) fn one_of(text: &'static str, doubt: String, candidates: Vec<Candidate>) -> Self {
        Self { text, doubt, candidates, takes_several: false }
    }

    /// Adds a question that each of its answers leaves open.
    pub(super) fn followed_by(self, next: &Self) -> Self {
        let candidates = self.candidates.into_iter().map(|it| it.followed_by(Some(next))).collect();
        Self::one_of(self.text, format!("{}; {}", self.doubt, next.doubt), candidates)
    }

    /// Returns the flags of the candidates at some positions.
    pub(super) fn flags(&self, chosen: &[usize]) -> Vec<Flag> {
        let all = self.candidates.iter().enumerate().filter(|(at, _)| chosen.contains(at));
        all.flat_map(|(_, it)| it.flags.clone()).collect()
    }

    /// Returns lists of flags, each of which leaves no question open.
    pub(super) fn readings(&self) -> Vec<Vec<Flag>> {
        let mut readings = Vec::new();
        if self.takes_several {
            let mut all = Vec::from_iter(0..self.candidates.len());
            all.retain(|at| !self.candidates[*at].is_unlisted);
            let (sure, open): (Vec<usize>, Vec<usize>) =
                all.iter().partition(|at| self.candidates[**at].is_sure);
            let mut texts = all.clone();
            texts.retain(|at| self.candidates[*at].is_sure || self.candidates[*at].is_text);
            readings.extend([self.flags(&sure), self.flags(&texts), self.flags(&all)]);
            if open.len() > 1 {
                readings.extend(open.iter().map(|at| self.flags(&[&sure[..], &[*at]].concat())));
            }
            let mut seen: Vec<Vec<Flag>> = Vec::new();
            readings.retain(|flags: &Vec<Flag>| {
                let is_new = !flags.is_empty() && !seen.contains(flags);
                seen.push(flags.clone());
                is_new
            });
        } else {
            let each = (READINGS_MAX / self.candidates.len().max(1)).max(1);
            for Candidate { flags, sequels, .. } in
                self.candidates.iter().filter(|it| !it.is_unlisted)
            {
                readings.extend(sequels.is_empty().then(|| flags.clone()));
                readings.extend(sequels.iter().take(each).map(|it| [&flags[..], &it[..]].concat()));
            }
        }
        readings.truncate(READINGS_MAX);
        readings
    }

    /// Returns the error for a command whose user does not answer. `arguments` follow the program's name, and
    /// `answered` are the flags of earlier answers.
    pub(super) fn refusal(&self, arguments: &[String], answered: &[Flag]) -> Failure {
        // What follows `--` is no flag.
        let end = arguments.iter().position(|it| it == "--").unwrap_or(arguments.len());
        let [before, after] = [&arguments[..end], &arguments[end..]].map(shell_words::join);
        let commands = Vec::from_iter(self.readings().iter().map(|flags| {
            let flags = typed(&[answered, &flags[..]].concat());
            format!("fleetune {before} {flags} {after}").trim_end().to_owned()
        }));
        if commands.is_empty() {
            return Failure::new("input", self.doubt.as_str()).hint(FLAGS);
        }
        let lines = commands.iter().map(|it| format!("  {}", sanitize_line(it)));
        Failure::new("input", self.doubt.as_str())
            .detail(Vec::from_iter(lines).join("\n"), "commands", json!(commands))
            .hint(format!("run the command that reads the rows as you mean them; {FLAGS}"))
    }
}
