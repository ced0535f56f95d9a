//! Phase and place of a job, and the colour of an ending, which are the same in all views.

use fleetune_shared::ending::Ending;
use fleetune_shared::view::{JobPhase, JobSummary};
use fleetune_shared::{Device, Gpu};

use super::job_ending::shortfall;
use super::{Colour, Field, sanitize_line, shortened};

/// Returns the phase of a job, or that it ends before its last step.
pub(crate) fn phase_word(job: &JobSummary) -> String {
    sanitize_line(job.status())
}

pub(super) fn phase_colour(phase: JobPhase) -> Colour {
    match phase {
        JobPhase::Queued | JobPhase::Paused => Colour::Waiting,
        JobPhase::Assigned | JobPhase::Running => Colour::Active,
        JobPhase::Succeeded => Colour::Good,
        JobPhase::Failed => Colour::Bad,
        JobPhase::Cancelled | JobPhase::Pruned => Colour::Quiet,
    }
}

/// Returns the colour of [`phase_word`].
pub(super) fn word_colour(job: &JobSummary) -> Colour {
    if shortfall(job.ending()).is_some() { Colour::Bad } else { phase_colour(job.phase) }
}

/// Returns the colour for the word of a sweep or pipeline.
pub(crate) fn ending_colour(ending: Option<Ending>) -> Colour {
    match ending {
        None => Colour::Active,
        Some(Ending::Cancelled) => Colour::Quiet,
        Some(ending) if ending.is_success() => Colour::Good,
        Some(_) => Colour::Bad,
    }
}

pub(super) fn phase_field(job: &JobSummary) -> Field {
    Field::new(phase_word(job), word_colour(job))
}

/// Returns the agent of a job, and whether its CPU computes in place of a GPU.
pub(crate) fn placement(job: &JobSummary) -> Option<String> {
    match (&job.agent, job.device == Some(Device::Cpu)) {
        (Some(agent), true) => Some(format!("{agent} (CPU)")),
        (Some(agent), false) => Some(agent.to_string()),
        // A cancelled job has no agent.
        (None, true) if job.phase.is_final() && job.started_ms.is_some() => Some("(CPU)".into()),
        (None, _) => None,
    }
}

/// Returns the name of a GPU in at most `width` characters, and whether a CPU computes in its place.
pub(super) fn gpu_name(gpu: &Gpu, width: usize) -> String {
    let cpu = if gpu.device == Device::Cpu { " (on CPU)" } else { "" };
    format!("{}{cpu}", shortened(&sanitize_line(&gpu.name), width))
}

/// Labels a memory estimate with its device, which changes it.
pub(crate) fn estimated_for(device: Option<Device>) -> &'static str {
    match device {
        Some(Device::Cpu) => "estimated for a CPU",
        Some(Device::Cuda) => "estimated for a GPU",
        None => "estimated",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::views;

    #[test]
    fn a_job_that_never_ran_has_no_placement() {
        let mut job = views::summaries().remove(0);
        job.phase = JobPhase::Cancelled;
        job.device = Some(Device::Cpu);
        assert_eq!(placement(&job), None);
        job.started_ms = Some(1);
        assert_eq!(placement(&job).as_deref(), Some("(CPU)"));
    }
}
