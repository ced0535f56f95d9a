//! Axis of a swept key.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::SweepView;

use super::axis::Axis;
use crate::output::Wording;

/// Number of different numbers from which an axis is continuous.
const NUMBERS_MIN: usize = 6;
/// Ratio of the largest to the smallest number from which an axis is logarithmic.
const LOGARITHMIC_FROM: f64 = 20.0;

/// Key or metric with the value of each trial on its axis.
pub(super) struct Parameter {
    pub(super) key: String,
    pub(super) axis: Axis,
    /// Values by the index of their trial.
    pub(super) values: BTreeMap<usize, f64>,
}

impl Parameter {
    pub(super) fn new(key: &str, view: &SweepView) -> Self {
        let trials = view.trials.iter().enumerate();
        Self::of(key, trials.filter_map(|(index, it)| Some((index, it.values.get(key)?))).collect())
    }

    /// Gives the key and its values the user's labels.
    pub(super) fn worded(mut self, wording: &Wording) -> Self {
        let texts = Vec::from_iter(self.axis.ticks.iter().map(|(_, text)| text.clone()));
        for (tick, text) in self.axis.ticks.iter_mut().zip(wording.values(&self.key, &texts)) {
            tick.1 = text;
        }
        Self { key: wording.name(&self.key), ..self }
    }

    /// Places the `texts` of a key, by the index of their trial or configuration.
    pub(super) fn of(key: &str, texts: BTreeMap<usize, &String>) -> Self {
        let number = |text: &str| text.parse::<f64>().ok().filter(|it| it.is_finite());
        let different: BTreeSet<&String> = texts.values().copied().collect();
        let numbers: Option<BTreeMap<usize, f64>> =
            texts.iter().map(|(trial, text)| Some((*trial, number(text)?))).collect();
        if let Some(values) = numbers.filter(|_| different.len() >= NUMBERS_MIN) {
            let axis = Axis::of(values.values().copied(), 5, LOGARITHMIC_FROM);
            return Self { key: key.to_owned(), axis, values };
        }
        let mut names: Vec<String> = different.into_iter().cloned().collect();
        // Numbers come first. The other names stay in the order of the alphabet.
        let order = |name: &str| number(name).unwrap_or(f64::INFINITY);
        names.sort_by(|a, b| order(a).total_cmp(&order(b)));
        let index = |text: &String| names.iter().position(|name| name == text).unwrap_or(0) as f64;
        let values = texts.into_iter().map(|(trial, text)| (trial, index(text))).collect();
        Self { key: key.to_owned(), axis: Axis::named(&names), values }
    }
}
