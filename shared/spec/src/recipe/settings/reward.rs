//! Functions that score answers, as the recipe's `rewards` names them.

use std::time::Duration;

use serde_json::Value;

use crate::secret::Secret;

/// Pure function of an answer and its row.
#[derive(Clone, Debug, PartialEq)]
pub enum Builtin {
    /// 1 if the answer equals the text of a column, else 0.
    ExactMatch {
        /// Column with the expected text.
        column: String,
        /// Regular expression that finds the part of the answer to compare.
        extract: Option<String>,
        /// Whether upper and lower case are equal.
        ignore_case: bool,
    },
    /// 1 if the answer has the number of a column, else 0.
    Numeric(Numeric),
    /// 1 if this regular expression matches anywhere in the answer, else 0.
    Regex(String),
    /// 1 if the whole answer is JSON that satisfies the schema, 0 if it is no JSON.
    Json {
        /// JSON Schema, if any.
        schema: Option<Value>,
        /// Score of JSON that violates the schema.
        partial: f64,
    },
    /// Penalty that falls from 0 to −1 over the last `soft` of `max` tokens (arXiv 2503.14476,
    /// equation 13).
    Length {
        /// Tokens from which the score is −1.
        max: usize,
        /// Tokens over which the score falls.
        soft: usize,
    },
    /// Penalty in proportion to the repeated n-grams of tokens (arXiv 2502.03373, appendix C.2).
    Repetition {
        /// Tokens of an n-gram.
        ngram: usize,
        /// Score that an answer of nothing but repetitions approaches.
        penalty: f64,
    },
    /// Score for a correct or wrong number that follows a cosine of the answer's length
    /// (arXiv 2502.03373, appendix C.1).
    CosineScaled {
        /// Test of correctness.
        numeric: Numeric,
        /// Tokens from which an answer counts as longest.
        max: usize,
        /// Scores of the shortest and the longest correct answer.
        correct: [f64; 2],
        /// Scores of the shortest and the longest wrong answer.
        wrong: [f64; 2],
    },
    /// 1 if the answer begins with its only `<think>` and closes it, else 0.
    ThinkFormat,
    /// Jinja expression.
    Expression(String),
}

/// Comparison of a number in the answer with a column.
#[derive(Clone, Debug, PartialEq)]
pub struct Numeric {
    /// Column with the expected number.
    pub column: String,
    /// Place of the number in the answer.
    pub extract: Extract,
    /// Largest absolute difference of equal numbers.
    pub tolerance: f64,
    /// Texts that end the reasoning. If there are any, only what follows one of them counts.
    pub reasoning_delimiters: Vec<String>,
}

impl Numeric {
    /// Default of `tolerance`.
    pub const TOLERANCE: f64 = 1e-6;
}

/// Place of a number in an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extract {
    /// Last number of the text.
    LastNumber,
    /// Content of the last `\boxed{…}`.
    Boxed,
    /// Last match of a regular expression, or its first group.
    Regex(String),
}

/// Program or server that scores answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct External {
    /// Receiver of the answers.
    pub target: Target,
    /// Longest wait for the scores of a generation.
    pub timeout: Duration,
}

impl External {
    pub(super) fn python(&self) -> Option<&PythonFunction> {
        match &self.target {
            Target::Python(function) => Some(function),
            Target::Command(_) | Target::Http(_) => None,
        }
    }
}

/// Receiver of the answers of an [`External`] reward.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// Program and its arguments; not empty.
    Command(Secret<Vec<String>>),
    /// URL that takes POST requests.
    Http(Secret<String>),
    /// Function in a file that travels with the job.
    Python(PythonFunction),
}

/// Python function with the signature of TRL's rewards.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PythonFunction {
    /// Path of its file, as the recipe names it.
    pub file: String,
    /// Name in that file.
    pub name: String,
    /// Files and folders that it reads, as the option `files` names them.
    pub(crate) files: Vec<String>,
}

impl PythonFunction {
    /// Maximum size of its file.
    pub const FILE_BYTES_MAX: u64 = 4 << 20;

    /// Reads `FILE.py:FUNCTION`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (file, name) = text.trim_start_matches("./").rsplit_once(':')?;
        let stem = file.strip_suffix(".py")?.rsplit('/').next()?;
        let is_valid = !stem.is_empty()
            && !file.contains(char::is_control)
            && name.starts_with(|c: char| !c.is_numeric())
            && name.chars().all(|c| c.is_alphanumeric() || c == '_');
        is_valid.then(|| Self { file: file.into(), name: name.into(), files: Vec::new() })
    }
}
