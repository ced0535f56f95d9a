//! Sweeps that earlier releases have stored.

use fleetune_shared::SweepView;
use fleetune_shared::stored::LISTED_SWEEP_METRIC;
use fleetune_shared::sweep_ranking::single_trials;
use fleetune_shared::view::JobSummary;

/// Sorts the jobs of a sweep that release 7ebb097 submitted as it printed them: best first.
pub(crate) fn sort_listed_jobs(sweep: &SweepView, jobs: &mut [&JobSummary]) {
    if sweep.metric == LISTED_SWEEP_METRIC {
        let ranked: Vec<_> =
            single_trials(sweep).into_iter().map(|at| sweep.trials[at].job).collect();
        jobs.sort_by_cached_key(|job| ranked.iter().position(|id| *id == Some(job.id)));
    }
}
