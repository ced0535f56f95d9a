//! Kinds of tasks, and their tokens.

use fleetune_data::{Conversation, Example, Row};
use fleetune_model::generate::TextCodec;
use fleetune_shared::ModelSpec;
use regex::Regex;

use crate::Result;

/// Row of an evaluation file.
#[derive(Debug)]
pub enum Task {
    /// Text whose loss is measured.
    Text(String),
    /// Row in a format of training data. Its loss is measured on the tokens that training learns.
    Example(Example),
    /// Question with several answers, of which the most likely one counts.
    Choice {
        /// The question.
        question: String,
        /// All answers.
        choices: Vec<String>,
        /// Index of the right answer.
        answer: usize,
    },
    /// Question whose generated answer must be equal to this one.
    Exact {
        /// The question.
        question: String,
        /// The right answer.
        answer: String,
    },
    /// Question whose generated answer must match a regular expression.
    Pattern {
        /// The question.
        question: String,
        /// The regular expression.
        pattern: Regex,
    },
    /// Question whose generated answer is only written down.
    Open {
        /// The question.
        question: String,
    },
}

impl Task {
    /// Returns the question, if the task has one.
    #[must_use]
    pub fn question(&self) -> Option<&str> {
        match self {
            Self::Text(_) | Self::Example(_) => None,
            Self::Choice { question, .. }
            | Self::Exact { question, .. }
            | Self::Pattern { question, .. }
            | Self::Open { question } => Some(question),
        }
    }

    /// Returns the expected tokens of the longest task, without a tokenizer: one for every two
    /// bytes, and 64 for a chat template.
    #[must_use]
    pub fn tokens_of_longest(tasks: &[Self]) -> u32 {
        let bytes = |task: &Self| match task {
            Self::Text(text) => text.len(),
            Self::Example(example) => example.text_bytes(),
            Self::Choice { question, choices, .. } => {
                question.len() + choices.iter().map(String::len).max().unwrap_or(0)
            }
            _ => task.question().map_or(0, str::len),
        };
        u32::try_from(tasks.iter().map(bytes).max().unwrap_or(0) / 2 + 64).unwrap_or(u32::MAX)
    }

    /// Returns the rows whose likelihoods the task measures; none if it takes a generated answer.
    pub(super) fn rows(&self, codec: &TextCodec, spec: &ModelSpec) -> Result<Vec<Row>> {
        match self {
            Self::Example(example) => Ok(vec![example.encode(codec.tokenizer(), spec)?]),
            Self::Text(text) => Ok(vec![codec.continuation("", text)?]),
            Self::Choice { question, choices, .. } => choices
                .iter()
                .map(|choice| codec.continuation(question, &format!(" {choice}")))
                .collect(),
            Self::Exact { .. } | Self::Pattern { .. } | Self::Open { .. } => Ok(Vec::new()),
        }
    }

    /// Returns the question if the model has to generate an answer to it.
    pub(super) fn asked(&self) -> Option<Conversation> {
        self.question().filter(|_| !matches!(self, Self::Choice { .. })).map(Conversation::question)
    }
}
