//! Jobs as lists have them.

use fleetune_shared::view::{JobFilter, JobPage, JobPhase, JobSummary};
use fleetune_shared::{Attempt, ByteSize, JobId};

use super::overview::{agent_name, device};
use super::{ConvertError, enumeration, list, optional};
use crate::v1;

impl From<JobSummary> for v1::JobSummary {
    fn from(job: JobSummary) -> Self {
        Self {
            id: job.id.0,
            name: job.name,
            kind: job.kind,
            user: job.user,
            priority: job.priority,
            sweep: job.sweep,
            sweep_keys: job.sweep_keys.into_iter().collect(),
            phase: v1::JobPhase::from(job.phase).into(),
            attempt: job.attempt.0,
            agent: job.agent.map(Into::into),
            vram_bytes_needed: job.vram_bytes_needed.0,
            vram_bytes_peak: job.vram_bytes_peak.map(|bytes| bytes.0),
            submitted_ms: job.submitted_ms,
            started_ms: job.started_ms,
            ended_ms: job.ended_ms,
            steps: job.steps,
            loss: job.loss,
            eval_loss: job.eval_loss,
            eval_loss_best: job.eval_loss_best,
            rewards: job.rewards.map(Into::into),
            tokens_per_second: job.tokens_per_second,
            steps_total: job.steps_total,
            checkpoint_step: job.checkpoint_step,
            failure: job.failure.map(Into::into),
            waiting: job.waiting,
            expected_start_ms: job.expected_start_ms,
            expected_end_ms: job.expected_end_ms,
            artifact: job.artifact.map(Into::into),
            lineage: job.lineage.map(Into::into),
            stopped: job.stopped,
            gpu_ms: job.gpu_ms,
            device: job.device.map(|device| v1::Device::from(device).into()),
            model_name: job.model_name,
            data_names: job.data_names,
            private: job.private,
            end_reason: job.end_reason,
            results: job.results.into_iter().collect(),
        }
    }
}

impl TryFrom<v1::JobSummary> for JobSummary {
    type Error = ConvertError;
    fn try_from(job: v1::JobSummary) -> Result<Self, ConvertError> {
        Ok(Self {
            id: JobId(job.id),
            name: job.name,
            kind: job.kind,
            user: job.user,
            priority: job.priority,
            sweep: job.sweep,
            sweep_keys: job.sweep_keys.into_iter().collect(),
            phase: enumeration::<v1::JobPhase, _>("phase", job.phase)?,
            attempt: Attempt(job.attempt),
            agent: job.agent.map(|name| agent_name("agent", name)).transpose()?,
            vram_bytes_needed: ByteSize(job.vram_bytes_needed),
            vram_bytes_peak: job.vram_bytes_peak.map(ByteSize),
            submitted_ms: job.submitted_ms,
            started_ms: job.started_ms,
            ended_ms: job.ended_ms,
            steps: job.steps,
            loss: job.loss,
            eval_loss: job.eval_loss,
            eval_loss_best: job.eval_loss_best,
            rewards: job.rewards.map(Into::into),
            tokens_per_second: job.tokens_per_second,
            steps_total: job.steps_total,
            checkpoint_step: job.checkpoint_step,
            failure: optional("failure", job.failure)?,
            waiting: job.waiting,
            expected_start_ms: job.expected_start_ms,
            expected_end_ms: job.expected_end_ms,
            artifact: optional("artifact", job.artifact)?,
            lineage: optional("lineage", job.lineage)?,
            stopped: job.stopped,
            gpu_ms: job.gpu_ms,
            device: device(job.device)?,
            model_name: job.model_name,
            data_names: job.data_names,
            private: job.private,
            end_reason: job.end_reason,
            results: job.results.into_iter().collect(),
        })
    }
}

impl From<JobFilter> for v1::ListJobsRequest {
    fn from(filter: JobFilter) -> Self {
        Self {
            phases: filter.phases.into_iter().map(|p| v1::JobPhase::from(p).into()).collect(),
            sweep: filter.sweep,
            after: filter.after.map(|job| job.0),
            limit: filter.limit,
            results: filter.results,
            own: filter.own,
            user: filter.user,
            name: filter.name,
        }
    }
}

impl TryFrom<v1::ListJobsRequest> for JobFilter {
    type Error = ConvertError;
    fn try_from(request: v1::ListJobsRequest) -> Result<Self, ConvertError> {
        let phase = |number| enumeration::<v1::JobPhase, JobPhase>("phases", number);
        Ok(Self {
            phases: request.phases.into_iter().map(phase).collect::<Result<_, _>>()?,
            sweep: request.sweep,
            after: request.after.map(JobId),
            limit: request.limit,
            results: request.results,
            own: request.own,
            user: request.user,
            name: request.name,
        })
    }
}

impl From<JobPage> for v1::ListJobsReply {
    fn from(page: JobPage) -> Self {
        Self {
            jobs: page.jobs.into_iter().map(Into::into).collect(),
            total: page.total,
            next: page.next.map(|job| job.0),
        }
    }
}

impl TryFrom<v1::ListJobsReply> for JobPage {
    type Error = ConvertError;
    fn try_from(reply: v1::ListJobsReply) -> Result<Self, ConvertError> {
        Ok(Self {
            jobs: list("jobs", reply.jobs)?,
            total: reply.total,
            next: reply.next.map(JobId),
        })
    }
}
