//! The released functions of [`RecipeFile`]. Each converts it, and calls that of [`RecipeKeys`].

mod convert;

use std::fmt;

use serde::{Deserializer, de};
use serde_json::{Map, Value};

use super::keys::{ChangedKey, Key};
use super::{
    InputSlot, Ranking, Recipe, RecipeError, RecipeFile, RecipeKeys, SurplusKey, SweepValues,
};
use crate::{ModelSpec, NotifyUrl};

/// Declares methods that only read the recipe.
macro_rules! readers {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        #[doc = concat!("See [`RecipeKeys::", stringify!($name), "`].")]
        pub fn $name(&self, $($argument: $type),*) -> $result {
            RecipeKeys::from_released(self).$name($($argument),*)
        }
    )*};
}

impl fmt::Debug for RecipeFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        RecipeKeys::from_released(self).fmt(f)
    }
}

impl RecipeFile {
    readers! {
        fn adds_tokens() -> bool;
        fn can_measure(metric: &str) -> bool;
        fn check_received() -> Result<(), RecipeError>;
        fn data_sets() -> Vec<(InputSlot, String)>;
        fn default_metric() -> &'static str;
        fn eval_metrics() -> Vec<&'static str>;
        fn has_rewards() -> bool;
        fn holds_out_rows() -> bool;
        fn names_dtype() -> bool;
        fn notify_url() -> Result<Option<NotifyUrl>, RecipeError>;
        fn require_standalone() -> Result<(), &'static str>;
        fn surplus_key() -> Option<SurplusKey>;
        fn values_of(is_wanted: impl Fn(&Key) -> bool) -> Map<String, Value>;
    }

    /// Reads a recipe from YAML or JSON. In a sweep, a key or word that came after version 0.4.0
    /// becomes a parameter with one value.
    ///
    /// # Errors
    /// If the text is no recipe, or has such a key outside a sweep; [`Recipe::read`] takes it.
    pub fn read(text: &str) -> Result<Self, RecipeError> {
        RecipeKeys::read(text)?.to_released()
    }

    /// Reads a JSON value, as [`Self::read`] reads text.
    pub fn from_value(value: Value) -> Result<Self, RecipeError> {
        RecipeKeys::from_value(value)?.to_released()
    }

    /// Deserialises a recipe inside another value. Later keys are treated as by [`Self::read`],
    /// and a serialised recipe comes back unchanged.
    pub fn deserialize_nested<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let keys = RecipeKeys::deserialize_nested(from)?.with_fixed_keys();
        keys.to_released().map_err(de::Error::custom)
    }

    /// Returns whether recipes have a key of this name, even if this type lacks it.
    pub fn is_key(key: &str) -> bool {
        RecipeKeys::is_key(key)
    }

    /// Returns the values that the recipe's sweep gives to a key.
    pub fn swept(&self, key: &str) -> Option<&SweepValues> {
        self.sweep.as_ref()?.parameters.get(key)
    }

    /// See [`RecipeKeys::check_resumes`].
    pub fn check_resumes(
        &self,
        earlier: &Self,
        model: Option<&ModelSpec>,
    ) -> Result<(), ChangedKey> {
        RecipeKeys::from_released(self).check_resumes(&RecipeKeys::from_released(earlier), model)
    }

    /// See [`RecipeKeys::for_trials`]. Leaves out the keys that came after version 0.4.0.
    pub fn for_trials(&self) -> Self {
        RecipeKeys::from_released(self).for_trials().to_released_lossy()
    }

    /// See [`RecipeKeys::into_stored`].
    pub fn into_stored(self) -> Self {
        RecipeKeys::from_released(&self).into_stored().to_released_lossy()
    }

    /// See [`RecipeKeys::without`].
    pub fn without(self, is_removed: impl Fn(&Key) -> bool) -> Self {
        RecipeKeys::from_released(&self).without(is_removed).to_released_lossy()
    }

    /// See [`RecipeKeys::without_secrets`].
    pub fn without_secrets(self) -> Self {
        RecipeKeys::from_released(&self).without_secrets().to_released_lossy()
    }

    /// See [`RecipeKeys::fill_group`].
    pub fn fill_group(&mut self) -> Option<u64> {
        let mut keys = RecipeKeys::from_released(self);
        let filled = keys.fill_group();
        *self = keys.to_released_lossy();
        filled
    }
}

impl TryFrom<RecipeFile> for Recipe {
    type Error = RecipeError;
    fn try_from(file: RecipeFile) -> Result<Self, RecipeError> {
        RecipeKeys::from_released(&file).try_into()
    }
}

impl Recipe {
    /// See [`RecipeKeys::into_accepted`].
    pub fn accepted(file: RecipeFile) -> Result<Self, RecipeError> {
        RecipeKeys::from_released(&file).into_accepted()
    }
}

impl Key {
    /// Returns the value that a recipe writes out.
    pub fn written(&self, file: &RecipeFile) -> Option<Value> {
        RecipeKeys::from_released(file).written(self)
    }

    /// Returns whether two recipes write different values, or only one of them writes any.
    pub fn is_rewritten(&self, a: &RecipeFile, b: &RecipeFile) -> bool {
        RecipeKeys::from_released(a).differs_in(&RecipeKeys::from_released(b), self)
    }
}

impl Ranking {
    /// Returns the ranking that a recipe asks for.
    pub fn requested(file: &RecipeFile) -> Self {
        RecipeKeys::from_released(file).requested_ranking()
    }

    /// Returns the ranking of the values that trials report.
    pub fn of(file: &RecipeFile) -> Self {
        RecipeKeys::from_released(file).ranking()
    }
}
