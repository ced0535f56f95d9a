//! Names and forms of earlier releases in stored data.

pub mod prompting;

/// Release whose stored data this version opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Commit 7ebb097, with format 1.
    First,
    /// Commit 1ada988, with format 2.
    Second,
}

/// Metric of the sweeps of release 7ebb097, which are lists of jobs. No other sweep has it.
pub const LISTED_SWEEP_METRIC: &str = "train_loss";

/// Flattened field that is read under its old name, its new one or both. An alias refuses both.
pub(crate) mod measured_batch {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Deserialize)]
    struct Names<T> {
        measured_batch: Option<T>,
        as_run: Option<T>,
    }

    pub(crate) fn serialize<S: Serializer>(
        batch: &impl Serialize,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_map([("measured_batch", batch)])
    }

    pub(crate) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<T>, D::Error> {
        Names::deserialize(from).map(|names| names.measured_batch.or(names.as_run))
    }
}

#[cfg(test)]
mod tests {
    use crate::Recipe;
    use crate::recipe::{RecipeKeys, schema};

    #[test]
    fn every_reader_of_recipes_accepts_card() {
        let text = r#"{"model_name_or_path": "m", "dataset_name": "d", "card": "A"}"#;
        let file = RecipeKeys::read(text).unwrap();
        assert_eq!(file.gpu.as_deref(), Some("A"));
        assert_eq!(serde_json::from_str::<RecipeKeys>(text).unwrap(), file);
        assert_eq!(*serde_json::from_str::<Recipe>(text).unwrap().keys(), file);
        assert!(schema()["properties"].get("card").is_none());
        assert_eq!(RecipeKeys::read("gpu: A\ncard: B").unwrap().gpu.as_deref(), Some("B"));

        // Releases up to 0.8.0 printed both names.
        let both = r#"{"model_name_or_path": "m", "dataset_name": "d", "card": "A", "gpu": "B"}"#;
        let edited: Recipe = serde_json::from_str(both).unwrap();
        assert_eq!(edited.keys().gpu.as_deref(), Some("B"));
    }
}
