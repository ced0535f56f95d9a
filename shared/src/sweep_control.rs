//! Changes of a sweep besides those of `SweepChange`, and the rule for its lost trials.

use serde::{Deserialize, Serialize};

use crate::recipe::SweepStrategy;
use crate::stop_reason::cut_short_cause;
pub use crate::sweep_view::{RepeatedTrial, TrialLosses};
use crate::view::JobPhase;
use crate::{JobId, SweepPhase, SweepSpec, SweepView, TrialView};

/// Change of a sweep that the closed [`SweepChange`](crate::SweepChange) cannot express.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum SweepAdjustment {
    /// Set the priority of the trials that have not ended, and of all later ones.
    Priority {
        /// New priority.
        priority: i32,
    },
    /// Set `max_concurrent`.
    Concurrency {
        /// Most trials that are queued or run at once.
        trials: u64,
    },
    /// Begin failed and cancelled trials again.
    Retry,
    /// Train the trials that a grid with more values adds.
    AddValues {
        /// The sweep as it would be submitted with all values. Its files are uploaded.
        spec: Box<SweepSpec>,
    },
}

/// Request of `Sweeps/Adjust`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AdjustmentRequest {
    /// Name of the sweep.
    pub sweep: String,
    /// Its change.
    pub adjustment: SweepAdjustment,
}

/// Reply of `Sweeps/Adjust`. It is empty for a request that arrives again.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AdjustmentReply {
    /// Number of trials that begin again, or that were added.
    pub repeated: u64,
    /// Sentences for the user, such as why a trial is left out.
    pub warnings: Vec<String>,
}

impl RepeatedTrial {
    /// Returns the warning about a job that does not fill its trial.
    #[must_use]
    pub fn warning(&self, sweep: &str) -> Option<String> {
        let (job, trial) = (self.job, self.trial + 1);
        let why = self.obstacle.as_ref()?;
        Some(format!("job {job} repeats trial {trial} of `{sweep}`, but is not ranked: {why}"))
    }
}

/// Reason why a trial leaves its place among the results of a sweep empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrialGap {
    /// Its job failed or was cut short, or it got none.
    Failed,
    /// A user cancelled it.
    Cancelled,
}

impl TrialGap {
    /// Returns the gap of a trial whose job has this phase; `None` if the trial counts. Pruned and
    /// diverged trials do, and so does one that succeeded without an evaluation.
    #[must_use]
    pub fn of(trial: &TrialView, phase: Option<JobPhase>) -> Option<Self> {
        trial.excluded.as_ref()?;
        match phase {
            None | Some(JobPhase::Failed) => Some(Self::Failed),
            Some(JobPhase::Cancelled) => Some(Self::Cancelled),
            Some(_) => None,
        }
    }

    /// Returns how many of the `gaps`, one for each trial, no other trial has made up for. Nothing
    /// replaces a combination of a grid.
    #[must_use]
    pub fn count_open(sweep: &SweepView, gaps: &[Option<Self>]) -> usize {
        let count = gaps.iter().flatten().count();
        if sweep.strategy == SweepStrategy::Grid {
            return count;
        }
        count.min((sweep.trials_max as usize).saturating_sub(gaps.len() - count))
    }
}

impl TrialLosses {
    /// Decides how many trials are lost, from the gap of each. A sweep with any is no success.
    /// Proposes `job resume` only for a job that `has_checkpoint`. `name` means the sweep in a command.
    #[must_use]
    pub fn with_checkpoints(
        sweep: &SweepView,
        name: &str,
        gaps: &[Option<TrialGap>],
        has_checkpoint: impl Fn(JobId) -> bool,
    ) -> Self {
        let failed = sweep.trials.iter().zip(gaps).filter(|it| *it.1 == Some(TrialGap::Failed));
        let (mut reasons, mut cut_short) = (Vec::new(), Vec::new());
        for (trial, _) in failed {
            let Some(message) = trial.excluded.as_deref() else { continue };
            let cause = cut_short_cause(message);
            reasons.push(cause.unwrap_or(message));
            let resumable = cause.and(trial.job).filter(|job| has_checkpoint(*job));
            cut_short.extend(resumable.map(|job| job.to_string()));
        }
        let is_grid = sweep.strategy == SweepStrategy::Grid;
        // A sweep that has results ends early only if its budget is spent.
        let is_spent = sweep.note.is_some() && sweep.trials.iter().any(|it| !it.results.is_empty());
        let is_due = match sweep.phase {
            SweepPhase::Cancelled => false,
            // Draws may still be replaced.
            SweepPhase::Running | SweepPhase::Paused => is_grid,
            SweepPhase::Ended => is_grid || !is_spent,
        };
        let lost = reasons.len().min(TrialGap::count_open(sweep, gaps)) as u64;
        if !is_due || lost == 0 {
            return Self::default();
        }
        let asked = sweep.trials_max;
        let what = if is_grid { "combinations" } else { "trials" };
        let which = if reasons.iter().all(|it| *it == reasons[0]) { "" } else { "the first: " };
        let why = reasons[0].lines().next().unwrap_or_default();
        let retry = format!("`fleetune sweep retry {name}` repeats");
        // A repeat from the first step would meet the same time limit.
        let resume = format!("`fleetune job resume {}` continues", cut_short.join(" "));
        let (end, remedy) = match cut_short.len() {
            0 => ("could not run", format!("{retry} them")),
            // Other draws may have replaced the failed ones.
            count if count as u64 >= lost => ("stopped early", format!("{resume} them")),
            _ => ("did not finish", format!("{resume} the stopped ones, then {retry} the others")),
        };
        let message = format!("{lost} of {asked} {what} {end} ({which}{why}); {remedy}");
        Self { lost, message: Some(message), repeats: Vec::new() }
    }

    /// Returns the sentences that belong beside the ranking of the sweep with this name.
    #[must_use]
    pub fn warnings(&self, sweep: &str) -> Vec<String> {
        let unranked = self.repeats.iter().filter_map(|it| it.warning(sweep));
        self.message.iter().cloned().chain(unranked).collect()
    }
}
