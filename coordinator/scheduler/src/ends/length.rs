//! Steps of runs that count epochs, and lengths of rows, from what checks and other runs have found in the same data.

use std::collections::BTreeMap;

use fleetune_shared::Recipe;
use fleetune_shared::recipe::Duration;

/// Names of the data, its split, its limit of rows, and the length to which rows are packed.
type DataKey = (Vec<String>, String, Option<u64>, Option<usize>);

/// Rows of an epoch, by data.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EpochRows {
    counted: BTreeMap<DataKey, f64>,
    /// Mean tokens of a row, also by the limit of its length.
    tokens: BTreeMap<(DataKey, usize), f64>,
    /// Rows to assume for other data.
    pub assumed: Option<u64>,
}

impl EpochRows {
    /// Records that a recipe has `steps` steps in all.
    pub fn record(&mut self, recipe: &Recipe, steps: u64) {
        if let Duration::Epochs(epochs) = recipe.duration {
            self.counted.insert(data_key(recipe), steps as f64 * step_rows(recipe) / epochs);
        }
    }

    /// Records the mean tokens of a recipe's rows.
    pub fn record_tokens(&mut self, recipe: &Recipe, tokens: f64) {
        self.tokens.insert((data_key(recipe), recipe.data.max_length), tokens);
    }

    /// Returns the mean tokens of a recipe's rows, if they are known.
    #[must_use]
    pub fn tokens(&self, recipe: &Recipe) -> Option<f64> {
        self.tokens.get(&(data_key(recipe), recipe.data.max_length)).copied()
    }

    /// Returns the steps of a recipe, if it names them or its rows are known.
    #[must_use]
    pub fn steps(&self, recipe: &Recipe) -> Option<u64> {
        match recipe.duration {
            Duration::Steps(steps) => Some(steps),
            Duration::Epochs(epochs) => {
                let counted = self.counted.get(&data_key(recipe)).copied();
                let rows = counted.or(self.assumed.map(|rows| rows as f64))?;
                Some((epochs * rows / step_rows(recipe)).round().max(1.0) as u64)
            }
        }
    }
}

fn data_key(recipe: &Recipe) -> DataKey {
    let data = &recipe.data;
    let packed = data.packing.0.map(|_| data.max_length);
    (data.paths.clone(), data.split.clone(), data.rows_max, packed)
}

fn step_rows(recipe: &Recipe) -> f64 {
    recipe.batching.micro_batch as f64 * recipe.batching.accumulation as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recipe(data: &str, rows: u64, epochs: u64) -> Recipe {
        let keys = format!(
            "model_name_or_path: m\ndataset_name: {data}\nnum_train_epochs: {epochs}\n\
             per_device_train_batch_size: {rows}\ngradient_accumulation_steps: 1"
        );
        Recipe::read(&keys).unwrap()
    }

    #[test]
    fn steps_follow_epochs_and_batches_on_the_same_data() {
        let mut rows = EpochRows::default();
        rows.record(&recipe("a", 4, 2), 50);
        assert_eq!(rows.steps(&recipe("a", 2, 3)), Some(150));
        assert_eq!(rows.steps(&recipe("b", 2, 3)), None);
        rows.assumed = Some(1_000);
        assert_eq!(rows.steps(&recipe("b", 2, 3)), Some(1_500));
    }
}
