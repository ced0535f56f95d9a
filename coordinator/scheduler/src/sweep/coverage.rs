//! Whether the trials of a sweep count for another specification. Reuse, continuation and extension ask here.

use std::collections::BTreeSet;

use fleetune_shared::SweepSpec;
use fleetune_shared::inputs::JobInputs;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::Key;

use super::search::Search;
use super::trial_job::fitted;
use crate::same_result::{is_changed, keys_of_result};
use crate::state::{Sweep, Values};

/// Reason why the trials of a sweep do not count.
#[derive(Debug)]
pub(super) enum Difference {
    Key(&'static str),
    /// The seeds of a mean differ.
    Seeds,
    /// The new grid has other keys, or lacks values.
    Grid,
    /// A search other than a grid has other parameters.
    Space,
    /// The new search has fewer trials.
    Size,
    /// Name of a file that differs.
    File(String),
}

/// Specification of a sweep with its validated search.
pub(super) struct Searched<'a> {
    pub(super) spec: &'a SweepSpec,
    pub(super) recipe: RecipeKeys,
    pub(super) search: Search,
}

impl<'a> Searched<'a> {
    pub(super) fn of(spec: &'a SweepSpec) -> Result<Self, String> {
        let recipe = spec.recipe.clone();
        let search = Search::of_keys(&recipe).map_err(|error| error.to_string())?;
        Ok(Self { spec, recipe, search })
    }

    /// Returns the `keys` whose values differ in `later`, apart from the searched values and the spelling of
    /// paths. A key without an effect in the recipe may have one in a trial, so keys count as written.
    pub(super) fn changed_keys(
        &self,
        later: &Self,
        keys: impl Iterator<Item = &'static Key>,
    ) -> Vec<&'static Key> {
        let [mut then, now] = [self, later].map(|it| without_values(it.recipe.clone()));
        // The leader fills in this key only in an upgraded fleet, and an upgrade repeats no work.
        if then.sweep_prune_by_loss.is_none() || now.sweep_prune_by_loss.is_none() {
            then.sweep_prune_by_loss = now.sweep_prune_by_loss;
        }
        let [before, after] =
            [self, later].map(|it| it.spec.inputs.first().map_or(&[][..], |it| &it.files));
        let differing = then.keys_written_differently(&now);
        keys.filter(|key| {
            is_changed(key, differing.contains(key.name()), (&then, before), (&now, after))
        })
        .collect()
    }

    /// Checks that `later` would train the trials of `sweep`, which has this specification, in the same way.
    pub(super) fn require_same_trials(
        &self,
        sweep: &Sweep,
        later: &Self,
    ) -> Result<(), Difference> {
        if let Some(key) = self.changed_keys(later, keys_of_result()).first() {
            return Err(Difference::Key(key.name()));
        }
        if !has_search_defaults_of(self.spec, later.spec) {
            return Err(Difference::Key("sweep"));
        }
        // Most trials share their files.
        let mut compared = BTreeSet::new();
        for trial in &sweep.trials {
            if let Some(name) = changed_default(self.spec, later.spec, &trial.values) {
                return Err(Difference::Key(name));
            }
            let [then, now] = [self, later]
                .map(|it| it.spec.inputs_of(&trial.values).map_or(&[][..], |it| &it.files));
            if compared.insert([then, now].map(std::ptr::from_ref))
                && let Some(input) = JobInputs(then).difference(JobInputs(now))
            {
                let name = input.file.name.as_str().rsplit('/').next().unwrap_or_default();
                return Err(Difference::File(name.into()));
            }
        }
        Ok(())
    }

    /// Checks that the search of `wider` has all of this one.
    pub(super) fn require_covered_by(&self, wider: &Self) -> Result<(), Difference> {
        let (before, after) = (&self.search, &wider.search);
        let is_grid = before.grid_size().is_some() && after.grid_size().is_some();
        let [then, now] = [self, wider].map(|it| it.recipe.sweep.as_ref().map(|it| &it.parameters));
        if !is_grid && then != now {
            Err(Difference::Space)
        } else if before.seeds != after.seeds {
            Err(Difference::Seeds)
        } else if !after.covers(before) {
            Err(Difference::Grid)
        } else if after.trials_max < before.trials_max {
            Err(Difference::Size)
        } else {
            Ok(())
        }
    }

    /// Returns the search with the begun trials of `sweep` at the start of its grid.
    pub(super) fn search_after(&self, sweep: &Sweep) -> Search {
        let mut search = self.search.clone();
        search.begin_grid_with(sweep.trials.iter().map(|trial| &trial.values));
        search
    }

    /// Returns how many trials `sweep` has at its end with this specification and `added` further trials.
    pub(super) fn count_trials(&self, sweep: &Sweep, added: u64) -> u64 {
        let search = self.search_after(sweep);
        search.trials_wanted(added).min(search.grid_size().unwrap_or(u64::MAX))
    }
}

/// Returns whether two sweeps write the same keys, and their searches and first trials have the same defaults.
pub(crate) fn has_same_keys(spec: &SweepSpec, other: &SweepSpec) -> bool {
    spec.recipe.keys_written_differently(&other.recipe).is_empty()
        && has_search_defaults_of(spec, other)
        && Search::of_keys(&spec.recipe).is_ok_and(|search| {
            let first = search.next_values(&[], 1);
            first.iter().all(|values| changed_default(spec, other, values).is_none())
        })
}

/// Returns whether the search of `spec` is the same in the edition of `later`.
fn has_search_defaults_of(spec: &SweepSpec, later: &SweepSpec) -> bool {
    let (own, defaults_edition) = (&spec.recipe, later.recipe.defaults_edition);
    own.defaults_edition == defaults_edition
        || Search::of_keys(own).ok()
            == Search::of_keys(&RecipeKeys { defaults_edition, ..own.clone() }).ok()
}

/// Returns a key whose default would give the trial with `values` another result in the edition of
/// `later`. The recipe of a sweep may lack keys of its trials, so only a trial has values in effect.
fn changed_default(spec: &SweepSpec, later: &SweepSpec, values: &Values) -> Option<&'static str> {
    if spec.recipe.defaults_edition == later.recipe.defaults_edition {
        return None;
    }
    let Ok((trial, _)) = fitted(spec, 0, values) else { return Some("defaults_edition") };
    let changed = trial.keys().keys_with_other_defaults(&later.recipe);
    keys_of_result().map(Key::name).find(|name| changed.contains(name))
}

/// Removes all that more values or trials may change from the recipe of a sweep.
fn without_values(mut recipe: RecipeKeys) -> RecipeKeys {
    if let Some(sweep) = &mut recipe.sweep {
        sweep.parameters.clear();
        (sweep.max_trials, sweep.max_concurrent) = (None, None);
    }
    recipe.with_visions(Vec::new())
}

#[cfg(test)]
mod tests {
    use fleetune_shared::{ModelSpec, SweepInputs};
    use serde_json::json;

    use super::*;

    fn sweep(keys: &str) -> SweepSpec {
        let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
            "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
            "max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        let inputs = vec![SweepInputs { values: Values::new(), files: Vec::new(), model }];
        let text = format!(
            "dataset_name: d\ntest_split_size: 0.1\n{keys}\n\
             sweep: {{parameters: {{model_name_or_path: [a, b]}}}}"
        );
        let recipe = RecipeKeys::read(&text).unwrap();
        SweepSpec { name: "s".into(), user: "ann".into(), recipe, inputs, dtype_for: None }
    }

    #[test]
    fn editions_are_compared_by_the_recipes_of_trials() {
        let (old, new) = (sweep("defaults_edition: 1"), sweep(""));
        let values = Values::from_iter([("model_name_or_path".to_owned(), json!("a"))]);
        assert_eq!(changed_default(&old, &new, &values), Some("split_seed"));
        let named = sweep("defaults_edition: 1\nsplit_seed: 42\nload_best_model_at_end: false");
        assert_eq!(changed_default(&named, &new, &values), None);
        assert_eq!(changed_default(&old, &new, &Values::new()), Some("defaults_edition"));
        assert_eq!(changed_default(&old, &old, &Values::new()), None);
    }

    #[test]
    fn a_sweep_may_name_the_encoding_that_it_guessed() {
        let changed = |name: &str| {
            let specs = [sweep("defaults_edition: 1"), sweep(&format!("dataset_encoding: {name}"))];
            let [old, new] = specs.each_ref().map(|it| Searched::of(it).unwrap());
            old.changed_keys(&new, keys_of_result()).len()
        };
        assert_eq!(["windows-1252", "windows-1250"].map(changed), [0, 1]);
    }
}
