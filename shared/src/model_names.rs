//! Names of registered models and of their aliases.

use std::fmt;
use std::str::FromStr;

use fleetune_spec::abridge::quoted;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Maximum length of a model's name. A whole reference then fits the name of a job.
pub const MODEL_NAME_CHARS_MAX: usize = 60;
/// Maximum length of an alias. No alias can thus look like the 40 digits of a commit.
pub const ALIAS_CHARS_MAX: usize = 32;
/// Words for the newest version: that of MLflow and W&B, and the hub's default revision.
pub(crate) const NEWEST: [&str; 2] = ["latest", "main"];

/// Text that is no name, alias or reference of a model.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct ModelNameError(pub(crate) String);

/// Name of a registered model. The hub's clients accept it as the name of a repository.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ModelName(String);

/// Word such as `prod` that stands for one version of a model at a time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Alias(String);

/// Returns whether a text is letters and digits with single `-`, `_` or `.` between them.
fn is_word(text: &str, chars_max: usize) -> bool {
    let is_part =
        |part: &str| !part.is_empty() && part.bytes().all(|it| it.is_ascii_alphanumeric());
    text.len() <= chars_max && text.split(['-', '_', '.']).all(is_part)
}

fn not_a_word(text: &str, noun: &str, chars_max: usize) -> ModelNameError {
    ModelNameError(format!(
        "{} is not {noun}, expected 1 to {chars_max} ASCII letters and digits, with a single `-`, \
         `_` or `.` between them",
        quoted(text)
    ))
}

/// Returns the digits of a text such as `2` or `v2`.
pub(crate) fn version_digits(text: &str) -> Option<&str> {
    let digits = text.strip_prefix(['v', 'V']).unwrap_or(text);
    (!digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit())).then_some(digits)
}

impl TryFrom<String> for ModelName {
    type Error = ModelNameError;

    fn try_from(text: String) -> Result<Self, ModelNameError> {
        if !is_word(&text, MODEL_NAME_CHARS_MAX) {
            return Err(not_a_word(&text, "the name of a model", MODEL_NAME_CHARS_MAX));
        }
        if text.rsplit_once('.').is_some_and(|(_, ending)| ending == "git") {
            let why = "ends with `.git`, which the clients of the hub refuse; choose another name";
            return Err(ModelNameError(format!("`{text}` {why}")));
        }
        Ok(Self(text))
    }
}

impl TryFrom<String> for Alias {
    type Error = ModelNameError;

    fn try_from(text: String) -> Result<Self, ModelNameError> {
        if !is_word(&text, ALIAS_CHARS_MAX) {
            return Err(not_a_word(&text, "an alias", ALIAS_CHARS_MAX));
        }
        let meaning = if NEWEST.iter().any(|word| word.eq_ignore_ascii_case(&text)) {
            "always means the newest version"
        } else if version_digits(&text).is_some() {
            "is the number of a version"
        } else {
            return Ok(Self(text));
        };
        Err(ModelNameError(format!("`{text}` {meaning}; choose another alias, such as `prod`")))
    }
}

macro_rules! as_text {
    ($($name:ident),*) => {$(
        impl $name {
            /// Returns the text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = ModelNameError;

            fn from_str(text: &str) -> Result<Self, ModelNameError> {
                text.to_owned().try_into()
            }
        }

        impl From<$name> for String {
            fn from(word: $name) -> Self {
                word.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    )*};
}

as_text!(ModelName, Alias);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_safe_in_a_path_an_address_and_a_command() {
        for good in ["qtype", "7", "Llama-3.2_1B", "git", &"a".repeat(MODEL_NAME_CHARS_MAX)] {
            assert!(good.parse::<ModelName>().is_ok(), "{good}");
        }
        let long = "a".repeat(MODEL_NAME_CHARS_MAX + 1);
        for bad in
            "|.|..|a..b|a--b|-a|a.|a/b|a b|a@1|a:b|é|<b>|=1|a\n|a.git".split('|').chain([&*long])
        {
            let error = bad.parse::<ModelName>().unwrap_err().to_string();
            assert!(!error.contains('\n'), "{error}");
        }
    }

    #[test]
    fn an_alias_never_reads_as_a_version_or_a_commit() {
        for good in ["prod", "best", "v", "v2b", "2026-03"] {
            assert!(good.parse::<Alias>().is_ok(), "{good}");
        }
        for bad in ["latest", "Latest", "main", "2", "v2", "V02", "", &"0a".repeat(20)] {
            assert!(bad.parse::<Alias>().is_err(), "{bad}");
        }
    }
}
