//! Typed access to the keys of a tower's or a processor's file, with transformers' defaults.

use serde_json::Value;

use crate::ModelSpecError;

/// Largest width, side or count in a configuration. Products of three cannot overflow.
pub(super) const COUNT_MAX: usize = 1 << 20;

/// An object in a file. A key that is null counts as absent, and an absent object as empty.
#[derive(Clone)]
pub(super) struct Section<'a> {
    value: &'a Value,
    file: &'static str,
    /// Prefix of its keys in messages, such as `vision_config.`.
    path: String,
}

impl<'a> Section<'a> {
    pub(super) fn of_file(file: &'static str, value: &'a Value) -> Self {
        Self { value, file, path: String::new() }
    }

    pub(super) fn file(&self) -> &'static str {
        self.file
    }

    /// Returns the value of a key that the object has, even if that is null.
    pub(super) fn written(&self, key: &str) -> Option<&Value> {
        self.value.get(key)
    }

    pub(super) fn is_absent(&self) -> bool {
        self.value.is_null()
    }

    pub(super) fn inner(&self, key: &str) -> Result<Self, ModelSpecError> {
        self.optional(key, "an object", |value| value.is_object().then_some(()))?;
        let outer: &'a Value = self.value;
        Ok(Self { value: &outer[key], file: self.file, path: format!("{}{key}.", self.path) })
    }

    pub(super) fn optional<T>(
        &self,
        key: &str,
        expected: &'static str,
        read: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<Option<T>, ModelSpecError> {
        match &self.value[key] {
            Value::Null => Ok(None),
            value => read(value).map(Some).ok_or_else(|| self.invalid(key, expected)),
        }
    }

    pub(super) fn invalid(&self, key: &str, expected: &'static str) -> ModelSpecError {
        let found = match &self.value[key] {
            Value::Null => "is missing".to_owned(),
            value => format!("is {}", shown(value)),
        };
        ModelSpecError::Key {
            place: self.file,
            key: format!("{}{key}", self.path),
            found,
            expected,
        }
    }

    pub(super) fn count(&self, key: &str, default: usize) -> Result<usize, ModelSpecError> {
        let read = |value: &Value| index(value).filter(|count| *count > 0);
        Ok(self.optional(key, "a whole number from 1 to 1048576", read)?.unwrap_or(default))
    }

    pub(super) fn indices(&self, key: &str) -> Result<Option<Vec<usize>>, ModelSpecError> {
        let read = |value: &Value| value.as_array()?.iter().map(index).collect::<Option<Vec<_>>>();
        self.optional(key, "a list of whole numbers up to 1048576", read)
    }

    pub(super) fn number(&self, key: &str, default: f64) -> Result<f64, ModelSpecError> {
        let read = |value: &Value| value.as_f64().filter(|number| *number > 0.0);
        Ok(self.optional(key, "a positive number", read)?.unwrap_or(default))
    }

    pub(super) fn flag(&self, key: &str, default: bool) -> Result<bool, ModelSpecError> {
        Ok(self.optional(key, "true or false", Value::as_bool)?.unwrap_or(default))
    }

    /// Refuses any value but `only`, because no other is implemented.
    pub(super) fn fixed(&self, key: &str, only: impl Into<Value>) -> Result<(), ModelSpecError> {
        self.require(key, &only.into(), |only| format!("only {only} is implemented"))
    }

    /// Refuses any value but the one that follows from the model's `config.json`.
    pub(super) fn agrees(&self, key: &str, of_model: usize) -> Result<(), ModelSpecError> {
        self.require(key, &Value::from(of_model), |it| format!("the vision tower needs {it}"))
    }

    fn require(
        &self,
        key: &str,
        only: &Value,
        reason: impl FnOnce(&Value) -> String,
    ) -> Result<(), ModelSpecError> {
        let found = &self.value[key];
        let is_same_number = found.is_number() && found.as_f64() == only.as_f64();
        if found.is_null() || found == only || is_same_number {
            return Ok(());
        }
        let why = format!("key `{}{key}` is {}, but {}", self.path, shown(found), reason(only));
        Err(ModelSpecError::Shape { place: self.file, why })
    }
}

fn index(value: &Value) -> Option<usize> {
    usize::try_from(value.as_u64()?).ok().filter(|index| *index <= COUNT_MAX)
}

fn shown(value: &Value) -> String {
    crate::abridge::abridged(&value.to_string(), 60)
}
