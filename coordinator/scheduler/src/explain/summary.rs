//! Phase of a job in one line.

use fleetune_shared::JobId;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::view::GpuVerdict;

use super::ExplainContext;
use crate::state::Role;
use crate::state::{Job, Lease, Phase};

impl ExplainContext<'_> {
    /// Summarizes the current phase of a job in one line.
    pub(super) fn summary(&self, job: &Job, gpus: &[GpuVerdict], ahead: &[JobId]) -> String {
        if let Some(reason) = job.stop_reason() {
            let end = match job.is_final() {
                false => " and saves its weights",
                true if job.spec.kind().is_scripted() => "",
                true => " before its last step",
            };
            return format!("was {reason}{end}");
        }
        match &job.phase {
            _ if matches!(job.caps.role, Role::Whole(_)) => self.workers_summary(job),
            Phase::Queued => self.waiting_reason(job, gpus, ahead),
            Phase::Assigned(lease) if job.spec.kind().serves() => {
                format!("assigned to `{}`, which loads the model", lease.agent)
            }
            Phase::Assigned(lease) => {
                format!("assigned to `{}`, its trainer is starting", lease.agent)
            }
            Phase::Running(lease) => self.running_summary(job, lease) + &self.other_gpus(job),
            Phase::Succeeded { agent, .. } => format!("succeeded on `{agent}`"),
            Phase::Failed => {
                format!("failed: {}", job.failure.as_ref().map_or("", |f| f.message.as_str()))
            }
            Phase::Paused { .. } if job.spec.kind().is_scripted() => {
                "idle without a GPU; the next command of its script queues it".into()
            }
            Phase::Paused { .. } => "paused until more trials of its sweep have results".into(),
            Phase::Pruned { .. } => {
                "ended early, because other trials of its sweep were better".into()
            }
            Phase::Cancelled if job.spec.kind().serves() => {
                "ended; the next request for its model starts another server".into()
            }
            Phase::Cancelled => "cancelled by a user".into(),
        }
    }

    /// Names the GPUs of a generation with `use_idle_gpus`.
    fn workers_summary(&self, job: &Job) -> String {
        let rule = if job.spec.has_judge() {
            "; with a judge, other GPUs join only after its first grade"
        } else {
            ""
        };
        match self.agents_of_workers(job) {
            agents if agents.is_empty() => "has all its rows, which become its result".into(),
            agents => {
                format!("running on {agents}, and on any other GPU that is idle and helps{rule}")
            }
        }
    }

    /// Describes a running job: whether it has to stop, and why.
    fn running_summary(&self, job: &Job, lease: &Lease) -> String {
        let Lease { agent: name, vram_bytes, preempted_by, .. } = lease;
        let leaves =
            self.state.agent(name).filter(|agent| agent.owner_availability().evicts_jobs());
        if let Some(why) = leaves.and_then(|agent| self.unavailable_reason(agent)) {
            return format!("writes a checkpoint on `{name}` and leaves ({why})");
        }
        if let Some(pending) = self.state.pending_move(job) {
            return format!("writes a checkpoint and moves {pending}");
        }
        match preempted_by {
            Some(urgent) => format!(
                "writes a checkpoint on `{name}` to free memory for job {urgent}, which is more urgent"
            ),
            None => format!("running on `{name}` with {vram_bytes} reserved"),
        }
    }
}
