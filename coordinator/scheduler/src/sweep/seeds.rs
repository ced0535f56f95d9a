//! Seeds with which each configuration of a sweep is trained, if it ranks by their mean.

use fleetune_shared::recipe::{RecipeKeys, SweepFile, SweepSampler, SweepStrategy, SweepValues};
use fleetune_shared::trial_label::SEED;
use serde_json::Value;

use super::SweepError;
use crate::state::Values;

/// Listed seeds; none if the sweep ranks single trials.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Seeds(Vec<Value>);

impl Seeds {
    /// Returns the seeds of a recipe with this `sweep`.
    pub(super) fn of(file: &RecipeKeys, sweep: &SweepFile) -> Result<Self, SweepError> {
        let seeds = file.averaged_seeds();
        if seeds.is_empty() && file.sweep_mean_over_seeds != Some(true) {
            return Ok(Self(Vec::new()));
        }
        let repeats = (1..seeds.len()).any(|index| seeds[..index].contains(&seeds[index]));
        let mut conditions = sweep.parameters.values().filter_map(SweepValues::when);
        let is_conditional = file.swept(SEED).and_then(SweepValues::when).is_some()
            || conditions.any(|when| when.contains_key(SEED));
        if seeds.len() < 2 || repeats || is_conditional {
            let expected = "two or more different seeds outside any `when`, such as \
                            `seed: [1, 2, 3]`, or `sweep_mean_over_seeds: false`";
            let found = "has no plain list of seeds".into();
            return Err(SweepError::setting("parameters", found, expected));
        }
        if let Some(strategy) = sweep.strategy
            && !matches!(strategy, SweepStrategy::Grid | SweepStrategy::Random)
        {
            let found = format!("is {strategy:?}").to_lowercase();
            let expected =
                "grid or random for a mean over seeds, or `sweep_mean_over_seeds: false`";
            return Err(SweepError::setting("strategy", found, expected));
        }
        if sweep.sampler == Some(SweepSampler::Tpe) {
            let expected = "random for a mean over seeds, or `sweep_mean_over_seeds: false`";
            return Err(SweepError::setting("sampler", "is tpe".into(), expected));
        }
        if let Some(trials) = sweep.max_trials
            && !trials.is_multiple_of(seeds.len() as u64)
        {
            let found = format!("is {trials} with {} seeds", seeds.len());
            let expected = "a multiple of the seeds, or `sweep_mean_over_seeds: false`";
            return Err(SweepError::setting("max_trials", found, expected));
        }
        Ok(Self(seeds.to_vec()))
    }

    pub(super) fn are_averaged(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns the number of trials of each configuration.
    pub(super) fn group_size(&self) -> u64 {
        self.0.len().max(1) as u64
    }

    /// Returns how many trials the last group lacks after `begun` trials.
    pub(super) fn left_after(&self, begun: usize) -> u64 {
        (begun as u64).next_multiple_of(self.group_size()) - begun as u64
    }

    /// Returns the values of the trial after those `taken`: the last configuration with its next
    /// seed, or else the one that `draw` gives for the earlier configurations. Needs seeds.
    pub(super) fn next(
        &self,
        taken: &[&Values],
        draw: impl FnOnce(&[&Values]) -> Option<Values>,
    ) -> Option<Values> {
        let position = taken.len() % self.0.len();
        let mut values = if position > 0 {
            taken[taken.len() - 1].clone()
        } else {
            let configuration = |trial: &&Values| {
                let mut values = (*trial).clone();
                values.remove(SEED);
                values
            };
            let earlier = Vec::from_iter(taken.iter().step_by(self.0.len()).map(configuration));
            draw(&Vec::from_iter(&earlier))?
        };
        values.insert(SEED.into(), self.0[position].clone());
        Some(values)
    }
}
