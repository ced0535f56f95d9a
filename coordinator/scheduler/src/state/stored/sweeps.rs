//! Sweeps of release 7ebb097. Its client submitted all trials at once, so such a sweep is only a
//! name on jobs. It was ranked by the loss of the last step.

use fleetune_shared::recipe::{SweepGoal, SweepStrategy};
use fleetune_shared::stored::LISTED_SWEEP_METRIC;
use fleetune_shared::{FailureKind, RungResult, SweepPhase, SweepView, TrialView};

use crate::state::{Job, Phase, State};

/// Returns the view of the jobs with this sweep name. `None` if there are none, or if the
/// coordinator runs the sweep.
#[must_use]
pub fn listed_sweep(state: &State, name: &str) -> Option<SweepView> {
    if state.sweep(name).is_some() {
        return None;
    }
    let jobs: Vec<&Job> = state.in_sweep(name).iter().filter_map(|id| state.job(*id)).collect();
    let (first, has_ended) = (jobs.first()?, jobs.iter().all(|job| job.is_final()));
    let attempts = jobs.iter().flat_map(|job| &job.attempts);
    let phase = if has_ended { SweepPhase::Ended } else { SweepPhase::Running };
    Some(SweepView {
        user: first.spec.user.clone(),
        submitted_ms: first.submitted_ms,
        ended_ms: jobs.iter().filter_map(|job| job.ended_ms).max().filter(|_| has_ended),
        strategy: SweepStrategy::Grid,
        metric: LISTED_SWEEP_METRIC.into(),
        goal: SweepGoal::Minimize,
        trials_max: jobs.len() as u64,
        rungs: vec![1.0],
        gpu_ms: attempts.map(|attempt| attempt.ended_ms.saturating_sub(attempt.started_ms)).sum(),
        trials: jobs.iter().map(|job| trial(job)).collect(),
        ..SweepView::new(name.to_owned(), phase)
    })
}

fn trial(job: &Job) -> TrialView {
    let result = |step, value| (vec![RungResult { rung: 0, step, value, eval_loss: None }], None);
    let (results, excluded) = match (&job.phase, &job.failure) {
        (Phase::Succeeded { summary, .. }, _) => result(summary.steps, Some(summary.loss_last)),
        (Phase::Failed, Some(failure)) => match failure.kind {
            Some(FailureKind::Diverged) => result(0, None),
            _ => (Vec::new(), Some(failure.message.clone())),
        },
        (Phase::Cancelled, _) => (Vec::new(), Some("cancelled by a user".into())),
        _ => (Vec::new(), None),
    };
    TrialView { job: Some(job.id), values: job.spec.sweep_keys.clone(), results, excluded }
}
