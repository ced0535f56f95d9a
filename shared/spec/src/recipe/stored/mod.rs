//! Recipes in stored work, as modules for `#[serde(with)]`.

mod fixed_keys;

/// Recipe of a sweep.
pub mod keys {
    use serde::{Deserialize, Deserializer, de};
    use serde_json::Value;

    use super::fixed_keys::with_fixed_keys;
    use crate::recipe::RecipeKeys;

    /// Reads the keys that any version has stored.
    ///
    /// # Errors
    /// If the value is no recipe.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<RecipeKeys, D::Error> {
        RecipeKeys::from_json(with_fixed_keys(Value::deserialize(from)?)).map_err(de::Error::custom)
    }
}
