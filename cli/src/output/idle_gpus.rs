//! Jobs that run on several GPUs at a time.

use fleetune_shared::Recipe;
use fleetune_shared::internal::{JobDetails, UsesIdleGpus};

/// Returns whether a job has `use_idle_gpus`. Its attempts overlap, so it may name the agent of attempt 1
/// while it counts three. Its checkpoint may have rows after its step.
pub(crate) fn uses_idle_gpus(job: &JobDetails) -> bool {
    Recipe::read(&job.recipe_json).is_ok_and(|it| it.uses_idle_gpus())
}
