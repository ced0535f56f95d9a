//! Recipes in stored work, as modules for `#[serde(with)]`. They record the edition of their
//! defaults, and those of releases that recorded none get the first.

mod fixed_keys;

/// Keys of a sweep or a checkpoint.
pub mod keys {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
    use serde_json::Value;

    use super::fixed_keys::with_fixed_keys;
    use crate::recipe::RecipeKeys;
    use crate::recipe::defaults::Edition;

    /// Writes the keys with the edition of their defaults.
    ///
    /// # Errors
    /// Those of the serialiser.
    pub fn serialize<S: Serializer>(keys: &RecipeKeys, to: S) -> Result<S::Ok, S::Error> {
        RecipeKeys { defaults_edition: Some(keys.edition().0), ..keys.clone() }.serialize(to)
    }

    /// Reads the keys that any version has stored.
    ///
    /// # Errors
    /// If the value is no recipe, or has the defaults of a later version.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<RecipeKeys, D::Error> {
        let mut value = Value::deserialize(from)?;
        if value.get("defaults_edition").is_none() {
            value = with_fixed_keys(value);
        }
        let keys = RecipeKeys::from_json(value).map_err(<D::Error as de::Error>::custom)?;
        let edition = keys.defaults_edition.map_or(Edition::FIRST, Edition);
        keys.with_edition(edition).map_err(de::Error::custom)
    }
}

/// Recipe of a job.
pub mod recipe {
    use serde::{Deserializer, Serializer, de};

    use super::keys;
    use crate::Recipe;

    /// Writes the recipe as [`keys::serialize`] does.
    ///
    /// # Errors
    /// Those of the serialiser.
    pub fn serialize<S: Serializer>(recipe: &Recipe, to: S) -> Result<S::Ok, S::Error> {
        keys::serialize(recipe.keys(), to)
    }

    /// Reads the recipe that any version has accepted.
    ///
    /// # Errors
    /// As [`keys::deserialize`], and if a value has no meaning in this version.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Box<Recipe>, D::Error> {
        keys::deserialize(from)?.into_accepted().map(Box::new).map_err(de::Error::custom)
    }
}
