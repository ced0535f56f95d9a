//! Expected ends of sweeps and pipelines, and durations of work that is not submitted yet.
//!
//! ```text
//!   sweeps, stages ─▶ workload ─▶ trials  ── queue jobs ──▶ Forecast     × draws ─▶ ends
//!                                    ▲──── starts and ends ────┘
//! ```
//!
//! This module only knows which jobs the work will bring. [`Forecast`](crate::placement::Forecast)
//! decides when and where they run, for the whole fleet at once, because sweeps compete. Neither
//! knows of later submissions and moves, owners who return, later failures and early stopping.

pub mod length;
pub mod live;
pub mod outcomes;
pub mod planned;
mod simulated_work;
mod workload;

use std::collections::BTreeMap;

use fleetune_shared::{JobId, SweepPhase};

use crate::Liveness;
use crate::calibration::SpeedSummary;
use crate::state::sweep_control::count_repairs;
use crate::state::{State, Sweep};
use outcomes::EndForecast;
use workload::WorkloadBuilder;

/// Maximum number of running sweeps that get an expected end, and the same of pipelines.
pub const FORECASTS_MAX: usize = 32;
/// Reason why a stopped sweep or pipeline has no expected end.
const STOPPED: &str = "it was stopped, and ends with its last job";

/// Expected ends of all sweeps and pipelines that have not ended, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpectedEnds {
    /// Those of sweeps.
    pub sweeps: BTreeMap<String, EndForecast>,
    /// Those of pipelines.
    pub pipelines: BTreeMap<String, EndForecast>,
}

/// Returns the speeds of the fleet's GPU models and the costs of its work, from which a client computes durations.
#[must_use]
pub fn measured_speeds(state: &State) -> SpeedSummary {
    state.speed_model().summary()
}

/// Sweeps and pipelines that a forecast covers. An earlier forecast of other subjects lacks one, or
/// ignores a user's change of a sweep.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForecastSubjects {
    /// Sweeps that have not ended.
    pub sweeps: Vec<SweepSubject>,
    /// Pipelines that run and were not stopped.
    pub pipelines: Vec<String>,
}

impl ForecastSubjects {
    /// Returns those of a state.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let names = state.running_pipelines().map(|it| it.spec.name.clone());
        Self {
            sweeps: state.unfinished_sweeps().map(|it| SweepSubject::of(state, it)).collect(),
            pipelines: names.filter(|name| !state.is_stopping_pipeline(name)).collect(),
        }
    }
}

/// Name of a sweep, and all that a user can change of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SweepSubject {
    name: String,
    phase: SweepPhase,
    is_stopped: bool,
    priority: Option<i32>,
    concurrent_max: Option<u64>,
    trials_added: u64,
    repairs: u64,
}

impl SweepSubject {
    fn of(state: &State, sweep: &Sweep) -> Self {
        let recipe = &sweep.spec.recipe;
        Self {
            name: sweep.spec.name.clone(),
            phase: sweep.phase,
            is_stopped: state.is_stopped_sweep(&sweep.spec.name),
            priority: recipe.priority,
            concurrent_max: recipe.sweep.as_ref().and_then(|section| section.max_concurrent),
            trials_added: sweep.trials_added,
            repairs: count_repairs(state, &sweep.spec.name),
        }
    }
}

/// Forecasts the ends. `step_of` gives the latest step of a running job, which the state lacks.
/// The cost does not grow with the jobs and sweeps that have ended.
#[must_use]
pub fn expected_ends(
    state: &State,
    liveness: &Liveness,
    step_of: &dyn Fn(JobId) -> Option<u64>,
    now_ms: u64,
) -> ExpectedEnds {
    let mut builder = WorkloadBuilder::new(state, liveness, step_of, now_ms);
    let too_many = || {
        Err(format!(
            "only {FORECASTS_MAX} sweeps and {FORECASTS_MAX} pipelines at a time get a forecast"
        ))
    };
    let mut sweeps = Vec::new();
    let mut running = 0;
    for sweep in state.unfinished_sweeps() {
        running += usize::from(sweep.phase == SweepPhase::Running);
        let goal = match sweep.phase {
            _ if state.is_stopped_sweep(&sweep.spec.name) => Err(STOPPED.to_owned()),
            SweepPhase::Running if running > FORECASTS_MAX => too_many(),
            SweepPhase::Running => builder.add_sweep(sweep),
            _ => Err("it is paused".to_owned()),
        };
        sweeps.push((sweep.spec.name.clone(), goal));
    }
    let mut pipelines = Vec::new();
    for (number, pipeline) in state.running_pipelines().enumerate() {
        let spec = &pipeline.spec;
        let goal = if state.is_stopping_pipeline(&spec.name) {
            Err(STOPPED.to_owned())
        } else if number < FORECASTS_MAX {
            builder.add_stages(&spec.user, spec.working_stages(), &pipeline.stages)
        } else {
            too_many()
        };
        pipelines.push((spec.name.clone(), goal));
    }
    let outcomes = builder.simulate();
    ExpectedEnds {
        sweeps: sweeps.into_iter().map(|(name, goal)| (name, outcomes.forecast(goal))).collect(),
        pipelines: pipelines
            .into_iter()
            .map(|(name, goal)| (name, outcomes.forecast(goal)))
            .collect(),
    }
}
