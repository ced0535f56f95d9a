//! A training run in progress.

use std::rc::Rc;

use fleetune_model::Model;
use fleetune_shared::TrainOrder;

use super::summary::Timing;
use crate::checkpoint::state::State;
use crate::checkpoint::{Inputs, Rotation};
use crate::initial_weights::InitialWeights;
use crate::kept_answers::KeptAnswers;
use crate::metrics::StepLog;
use crate::optim::Optimizer;
use crate::result_cache::ResultCache;
use crate::setup::Setup;
use crate::step_source::{Metrics, StepSource};

/// Everything that steps change. `state` always describes the last completed step.
pub(super) struct Run<'a> {
    pub(super) order: &'a TrainOrder,
    pub(super) setup: &'a Setup,
    pub(super) model: Model,
    /// Present with `eval_do_sample`.
    pub(super) initial: Option<InitialWeights>,
    /// Results of earlier runs with the same initial weights.
    pub(super) cache: Option<Rc<ResultCache>>,
    pub(super) source: Box<dyn StepSource + 'a>,
    pub(super) optimizer: Optimizer,
    pub(super) state: State,
    pub(super) inputs: Inputs,
    pub(super) log: StepLog,
    pub(super) answers: KeptAnswers,
    /// Metrics from before the first step, which that step reports.
    pub(super) first_metrics: Metrics,
    /// Step at which the run pauses.
    pub(super) pause_step: Option<u64>,
    pub(super) rotation: Rotation,
    pub(super) timing: Timing,
}

impl Run<'_> {
    /// Returns whether another step follows.
    pub(super) fn has_next_step(&self) -> bool {
        self.state.step < self.pause_step.unwrap_or(self.state.steps_total) && !self.stops_early()
    }

    /// Returns whether a run without further steps is to continue later.
    pub(super) fn pauses(&self) -> bool {
        self.pause_step.is_some_and(|pause| pause <= self.state.step)
            && self.state.step < self.state.steps_total
            && !self.stops_early()
    }

    fn stops_early(&self) -> bool {
        self.state.best_metric.should_stop_early(&self.setup.recipe.evaluation)
    }

    /// Returns the step of the best model, if that gets a checkpoint of its own. By default it gets
    /// none, since every later checkpoint has its weights.
    pub(super) fn best_step(&self) -> Option<u64> {
        let is_asked = self.setup.recipe.keys().load_best_model_at_end == Some(true);
        self.state.best_metric.best.filter(|_| is_asked).map(|mark| mark.step)
    }
}
