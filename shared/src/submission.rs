//! Work that a user submits, and what a coordinator would do with it.

use serde::{Deserialize, Serialize};

use crate::view::Explanation;
use crate::{Annotation, JobId, JobSpec, PipelineSpec, SavedPath, SweepSpec};

/// Work of one request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Submission {
    /// Jobs, each of which is accepted or refused by itself.
    Jobs(Vec<JobSpec>),
    /// Job that continues from the checkpoint of another one.
    Resume {
        /// Job that has ended.
        from: JobId,
        /// New job; `None` for the recipe and inputs of `from`.
        spec: Option<Box<JobSpec>>,
        /// Priority without `spec`; `None` for that of `from`.
        priority: Option<i32>,
    },
    /// Loop that continues from a named checkpoint, with its optimizer state.
    ResumeSaved {
        /// The checkpoint. Its job need not have ended.
        path: SavedPath,
        /// New job.
        spec: Box<JobSpec>,
    },
    /// Sweep, whose trials the coordinator submits.
    Sweep(Box<SweepSpec>),
    /// Pipeline, whose stages the coordinator submits.
    Pipeline(Box<PipelineSpec>),
}

/// Work of one request, with the tags and notes of its jobs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AnnotatedSubmission {
    /// The work.
    pub submission: Submission,
    /// None, one for all jobs, or one for each of [`Submission::Jobs`]. Without any, a resumption
    /// has those of the job that it continues.
    pub annotations: Vec<Annotation>,
}

impl From<Submission> for AnnotatedSubmission {
    fn from(submission: Submission) -> Self {
        Self { submission, annotations: Vec::new() }
    }
}

/// Verdict on a valid submission that was only checked.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DryRun {
    /// One plan for each job and each stage with a job, in their order. A sweep has one for its
    /// first trial, and for the first few others that would not be queued.
    pub jobs: Vec<JobPlan>,
    /// Sentences for the user, such as the number of trials that fit no GPU.
    pub warnings: Vec<String>,
    /// Indices of a pipeline's stages that would reuse an earlier result.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reused_stages: Vec<u32>,
}

/// What would become of a job, a trial or a stage if it were submitted now.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobPlan {
    /// Name of the job.
    pub name: String,
    /// Outcome by its cause.
    pub prospect: Prospect,
    /// Place in the queue, or the refusal.
    pub plan: Explanation,
}

impl JobPlan {
    /// Creates a plan from its fields.
    #[must_use]
    pub fn new(name: String, prospect: Prospect, plan: Explanation) -> Self {
        Self { name, prospect, plan }
    }
}

/// Outcome of a valid job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Prospect {
    /// Accepted. It starts now or waits for a GPU.
    Queued,
    /// Accepted. It waits until an agent's owner allows its rewards.
    AwaitsPermission,
    /// Refused, because no agent of the fleet can ever run it.
    FitsNoGpu,
    /// Refused, because its priority is above its user's limit.
    AbovePriorityLimit,
}

impl Prospect {
    /// Returns whether the job would be refused. A sweep is accepted if any of its trials is not.
    #[must_use]
    pub fn is_refusal(self) -> bool {
        matches!(self, Self::FitsNoGpu | Self::AbovePriorityLimit)
    }
}
