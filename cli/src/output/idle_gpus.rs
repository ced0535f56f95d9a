//! Jobs that run on several GPUs at a time.

use fleetune_shared::recipe::known_metrics::{GPU_SPEEDUP, GPUS};
use fleetune_shared::view::JobView;
use fleetune_shared::{Recipe, StepMetrics};

/// Returns whether a job is a generation with `use_idle_gpus`. Its checkpoint may have rows after its step.
pub(crate) fn generates_in_parts(job: &JobView) -> bool {
    Recipe::read(&job.recipe_json).is_ok_and(|it| it.generates_in_parts())
}

/// Returns whether a job's attempts may overlap. It may then name the agent of attempt 1 while it counts
/// three.
pub(crate) fn attempts_may_overlap(job: &JobView) -> bool {
    job.attempt.0 > 1 && generates_in_parts(job)
}

/// What the workers of a training have done for its steps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GpuUse {
    latest: f64,
    most: f64,
    speedup: f64,
}

impl GpuUse {
    /// Returns `None` for a job without `use_idle_gpus`.
    pub(crate) fn of(steps: &[StepMetrics]) -> Option<Self> {
        let of_step = |it: &StepMetrics| Some((*it.extra.get(GPUS)?, *it.extra.get(GPU_SPEEDUP)?));
        let steps = Vec::from_iter(steps.iter().filter_map(of_step));
        let latest = steps.last()?.0;
        // On one GPU all steps take about the same time, so the mean is the harmonic one.
        let time: f64 = steps.iter().map(|(_, speedup)| speedup.recip()).sum();
        let most = steps.iter().map(|(gpus, _)| *gpus).fold(latest, f64::max);
        Some(Self { latest, most, speedup: steps.len() as f64 / time })
    }

    pub(crate) fn describe(self, is_running: bool) -> String {
        let Self { latest, most, speedup } = self;
        match (most > 1.0, is_running) {
            (false, _) => "1; no other has helped".into(),
            (true, true) => {
                format!(
                    "{latest} in the last step, up to {most}; so far {speedup:.2} times as fast as one"
                )
            }
            (true, false) => {
                format!("up to {most}; the steps were {speedup:.2} times as fast as one")
            }
        }
    }
}
