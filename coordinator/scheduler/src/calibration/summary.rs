//! The part of a fit that clients get, to compute the durations of planned work.

use std::collections::BTreeSet;

use fleetune_shared::GpuFamily;
use serde::{Deserialize, Serialize};

use super::card_speeds::{CardSpeeds, FittedSpeed};
use super::speed_fit::SpeedFit;
use super::work_costs::{FittedCost, WorkCosts};
use super::work_kind::WorkKey;

/// Speeds of a fleet's GPU models, and costs of its kinds of work. It names no agent, job or data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SpeedSummary {
    /// See [`CardSpeeds::families`].
    families: Vec<(GpuFamily, FittedSpeed)>,
    /// See [`CardSpeeds::members`].
    members: BTreeSet<(usize, GpuFamily)>,
    /// See [`WorkCosts::summary`].
    costs: Vec<(WorkKey, FittedCost)>,
}

impl SpeedSummary {
    pub(crate) fn of(fit: &SpeedFit) -> Self {
        Self {
            families: fit.speeds.families.iter().map(|(family, it)| (*family, *it)).collect(),
            members: fit.speeds.members.clone(),
            costs: fit.costs.summary(),
        }
    }

    /// Returns the fit in which each card has the speed of its GPU model, times that model's `factor`.
    pub(crate) fn fit(&self, factor: impl Fn(GpuFamily) -> f64) -> SpeedFit {
        let scaled = |&(family, it): &(GpuFamily, FittedSpeed)| {
            (family, FittedSpeed { speed: it.speed * factor(family), ..it })
        };
        let speeds = CardSpeeds {
            families: self.families.iter().map(scaled).collect(),
            members: self.members.clone(),
            ..CardSpeeds::default()
        };
        SpeedFit { speeds, costs: WorkCosts::of_summary(&self.costs) }
    }
}
