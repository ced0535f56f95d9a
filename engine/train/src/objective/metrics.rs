//! Metric means over an optimizer step, accumulated over its micro-batches.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Sums and counts by TRL's metric name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MetricAccumulator {
    sums: BTreeMap<Cow<'static, str>, (f64, f64)>,
    minima: BTreeMap<Cow<'static, str>, f64>,
    maxima: BTreeMap<Cow<'static, str>, f64>,
}

impl MetricAccumulator {
    /// Adds values to the metric `name`, each with the weight 1.
    pub fn add(&mut self, name: &'static str, values: impl IntoIterator<Item = f64>) {
        for value in values {
            let (sum, count) = self.sums.entry(name.into()).or_default();
            *sum += value;
            *count += 1.0;
        }
    }

    /// Adds a value to a metric that is the smallest of its values.
    pub fn add_to_minimum(&mut self, name: impl Into<Cow<'static, str>>, value: f64) {
        self.minima
            .entry(name.into())
            .and_modify(|least| *least = least.min(value))
            .or_insert(value);
    }

    /// Adds a value to a metric that is the largest of its values.
    pub fn add_to_maximum(&mut self, name: impl Into<Cow<'static, str>>, value: f64) {
        self.maxima.entry(name.into()).and_modify(|most| *most = most.max(value)).or_insert(value);
    }

    /// Adds the sums and counts of another micro-batch.
    pub fn merge(&mut self, other: Self) {
        for (name, (sum, count)) in other.sums {
            let mine = self.sums.entry(name).or_default();
            mine.0 += sum;
            mine.1 += count;
        }
        other.minima.into_iter().for_each(|(name, value)| self.add_to_minimum(name, value));
        other.maxima.into_iter().for_each(|(name, value)| self.add_to_maximum(name, value));
    }

    /// Returns the mean of the metric `name`.
    #[must_use]
    pub fn mean(&self, name: &str) -> Option<f64> {
        self.sums.get(name).map(|(sum, count)| sum / count)
    }

    /// Returns all means, minima and maxima. Without pairs, as in KTO, the margin is the difference of the mean
    /// rewards.
    #[must_use]
    pub fn means(&self) -> BTreeMap<String, f64> {
        let mut means: BTreeMap<String, f64> =
            self.sums.iter().map(|(name, (sum, count))| (name.to_string(), sum / count)).collect();
        let extremes = self.minima.iter().chain(&self.maxima);
        means.extend(extremes.map(|(name, value)| (name.to_string(), *value)));
        let of = |name: &str| self.mean(name);
        if let (Some(chosen), Some(rejected)) = (of("rewards/chosen"), of("rewards/rejected")) {
            means.entry("rewards/margins".into()).or_insert(chosen - rejected);
        }
        means
    }
}
