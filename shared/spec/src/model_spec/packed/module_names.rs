//! Sets of modules, as the libraries of quantisation name them.

use std::collections::BTreeSet;

use fancy_regex::Regex;

use crate::abridge::quoted;
use crate::model_spec::keys::Keys;
use crate::model_spec::{CONFIG, ModelSpecError};

/// Whole names, parts of names and regular expressions.
#[derive(Debug, Default)]
pub(super) struct ModuleNames {
    whole: BTreeSet<String>,
    parts: Vec<String>,
    patterns: Vec<Regex>,
}

impl ModuleNames {
    pub(super) fn add_name(&mut self, name: String) {
        self.whole.insert(name);
    }

    /// Adds the modules that have `part` anywhere in their names.
    pub(super) fn add_part(&mut self, part: String) {
        self.parts.push(part);
    }

    /// Adds the modules whose names begin with a match of `pattern`, as in Python's `re.match`. Errors
    /// name `key` of `keys`.
    pub(super) fn add_pattern(
        &mut self,
        keys: Keys<'_>,
        key: &str,
        pattern: &str,
    ) -> Result<(), ModelSpecError> {
        let found = |error| format!("has {}, which is unusable ({error})", quoted(pattern));
        let regex = Regex::new(&format!("^(?:{pattern})"))
            .map_err(|error| keys.invalid(key, found(error), "regular expressions"))?;
        self.patterns.push(regex);
        Ok(())
    }

    /// Returns whether the set has the module with one of these `spellings`.
    pub(super) fn has_any(&self, spellings: &[String]) -> Result<bool, ModelSpecError> {
        let failure = |error| ModelSpecError::Shape {
            place: CONFIG,
            why: format!("a regular expression in `quantization_config` fails: {error}"),
        };
        for name in spellings {
            if self.whole.contains(name) || self.parts.iter().any(|part| name.contains(part)) {
                return Ok(true);
            }
            for pattern in &self.patterns {
                if pattern.is_match(name).map_err(failure)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
