//! Jobs that run on several GPUs at a time.

use fleetune_shared::Recipe;
use fleetune_shared::view::JobView;

/// Returns whether a job has `use_idle_gpus`. Its checkpoint may have rows after its step.
pub(crate) fn uses_idle_gpus(job: &JobView) -> bool {
    Recipe::read(&job.recipe_json).is_ok_and(|it| it.uses_idle_gpus())
}

/// Returns whether a job's attempts may overlap. It may then name the agent of attempt 1 while it counts
/// three.
pub(crate) fn attempts_may_overlap(job: &JobView) -> bool {
    job.attempt.0 > 1 && uses_idle_gpus(job)
}
