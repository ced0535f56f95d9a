//! The fleet at one moment, as `top` shows it.

pub mod stored;

use serde::{Deserialize, Serialize};

use crate::booking::BookingView;
use crate::view::{AgentView, JobPage, JobSummary};
use crate::{PipelineView, SweepView};

/// Overview of the fleet. Recordings of `top` store it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    /// All agents.
    pub agents: Vec<AgentView>,
    /// Jobs on GPUs, newest first, then the first waiting jobs in the order of their placement.
    pub jobs: Vec<JobSummary>,
    /// Number of all waiting jobs.
    pub queued: u64,
    /// Number of jobs that have succeeded.
    pub succeeded: u64,
    /// Number of jobs that have failed.
    pub failed: u64,
    /// Last jobs that have succeeded or failed, newest first.
    pub ended: Vec<JobSummary>,
    /// Sweeps that have not ended, and the last one that has, newest first. They may lack their
    /// importances.
    pub sweeps: Vec<SweepView>,
    /// Pipelines that have not ended, newest first.
    #[serde(default)]
    pub pipelines: Vec<PipelineView>,
    /// Name and user of each autoscaler that is failing, as a phrase for a message.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_autoscalers: Vec<String>,
    /// Bookings that wait or have a GPU.
    #[serde(default)]
    pub bookings: Vec<BookingView>,
}

impl Overview {
    /// Maximum number of jobs that have succeeded, and that have failed.
    pub const ENDED_SHOWN: u32 = 24;
    /// Maximum number of waiting jobs.
    pub const QUEUE_SHOWN: u32 = 100;

    /// Returns an overview that has only jobs: those on GPUs, and the first pages of three lists.
    #[must_use]
    pub fn of_jobs(
        mut jobs: Vec<JobSummary>,
        queue: JobPage,
        succeeded: JobPage,
        failed: JobPage,
    ) -> Self {
        // A job that was placed between two requests is not listed twice.
        let is_listed = |id| jobs.iter().any(|job| job.id == id);
        let waiting: Vec<_> = queue.jobs.into_iter().filter(|job| !is_listed(job.id)).collect();
        jobs.extend(waiting);
        let mut ended: Vec<_> = succeeded.jobs.into_iter().chain(failed.jobs).collect();
        ended.sort_by_key(|job| std::cmp::Reverse(job.ended_ms));
        Self {
            jobs,
            queued: queue.total,
            succeeded: succeeded.total,
            failed: failed.total,
            ended,
            ..Self::default()
        }
    }
}
