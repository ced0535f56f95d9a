//! Conversions of submissions and their dry runs.

use fleetune_shared::{
    AnnotatedSubmission, Annotation, DryRun, JobId, JobPlan, JobSpec, Prospect, Submission,
};

use super::{ConvertError, checked, convert_enum, enumeration, list, message_field, required};
use crate::v1::{self, submission_request::Submission as Message};

convert_enum!(Prospect, Prospect, Queued, AwaitsPermission, FitsNoGpu, AbovePriorityLimit);

message_field!(Annotation, Annotation);

impl From<Annotation> for v1::Annotation {
    fn from(Annotation { tags, note, .. }: Annotation) -> Self {
        Self { tags: tags.into_iter().collect(), note }
    }
}

impl From<v1::Annotation> for Annotation {
    fn from(v1::Annotation { tags, note }: v1::Annotation) -> Self {
        Self::new(tags, note)
    }
}

impl From<AnnotatedSubmission> for v1::SubmissionRequest {
    fn from(AnnotatedSubmission { submission, annotations }: AnnotatedSubmission) -> Self {
        let annotations = annotations.into_iter().map(Into::into).collect();
        Self { submission: Some(submission.into()), annotations }
    }
}

impl From<Submission> for Message {
    fn from(submission: Submission) -> Self {
        let request_id = String::new();
        match submission {
            Submission::Jobs(specs) => {
                let specs = specs.into_iter().map(Into::into).collect();
                Self::Jobs(v1::SubmitRequest { request_id, specs })
            }
            Submission::Resume { from, spec, priority } => {
                let spec = spec.map(|spec| (*spec).into());
                Self::Resume(v1::ResumeJobRequest { job: from.0, request_id, spec, priority })
            }
            Submission::ResumeSaved { path, spec } => {
                let (path, spec) = (path.into(), Some((*spec).into()));
                Self::ResumeSaved(v1::ResumeSavedRequest { request_id, path, spec })
            }
            Submission::Sweep(spec) => {
                Self::Sweep(v1::StartSweepRequest { request_id, spec: Some((*spec).into()) })
            }
            Submission::Pipeline(spec) => {
                Self::Pipeline(v1::StartPipelineRequest { request_id, spec: Some((*spec).into()) })
            }
        }
    }
}

impl TryFrom<Message> for Submission {
    type Error = ConvertError;
    fn try_from(message: Message) -> Result<Self, ConvertError> {
        Ok(match message {
            Message::Jobs(v1::SubmitRequest { specs, .. }) => {
                Self::Jobs(specs.into_iter().map(JobSpec::try_from).collect::<Result<_, _>>()?)
            }
            Message::Resume(v1::ResumeJobRequest { job, spec, priority, .. }) => {
                let spec = spec.map(JobSpec::try_from).transpose()?.map(Box::new);
                Self::Resume { from: JobId(job), spec, priority }
            }
            Message::ResumeSaved(v1::ResumeSavedRequest { path, spec, .. }) => {
                let spec = Box::new(required("spec", spec)?);
                Self::ResumeSaved { path: checked("path", path)?, spec }
            }
            Message::Sweep(request) => Self::Sweep(Box::new(required("spec", request.spec)?)),
            Message::Pipeline(request) => Self::Pipeline(Box::new(required("spec", request.spec)?)),
        })
    }
}

impl From<DryRun> for v1::DryRun {
    fn from(DryRun { jobs, warnings, .. }: DryRun) -> Self {
        let job = |JobPlan { name, prospect, plan, .. }| v1::JobPlan {
            name,
            prospect: v1::Prospect::from(prospect).into(),
            plan: Some(plan.into()),
        };
        Self { jobs: jobs.into_iter().map(job).collect(), warnings }
    }
}

impl TryFrom<v1::DryRun> for DryRun {
    type Error = ConvertError;
    fn try_from(message: v1::DryRun) -> Result<Self, ConvertError> {
        let mut run = Self::default();
        (run.jobs, run.warnings) = (list("jobs", message.jobs)?, message.warnings);
        Ok(run)
    }
}

impl TryFrom<v1::JobPlan> for JobPlan {
    type Error = ConvertError;
    fn try_from(job: v1::JobPlan) -> Result<Self, ConvertError> {
        let prospect = enumeration::<v1::Prospect, _>("prospect", job.prospect)?;
        Ok(Self::new(job.name, prospect, required("plan", job.plan)?))
    }
}
