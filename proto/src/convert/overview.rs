//! Conversions of views for front ends: jobs, agents, explanations.

use fleetune_shared::view::{
    AgentView, Explanation, FailureView, GpuVerdict, JobPhase, JobView, Verdict,
};
use fleetune_shared::{AgentName, Attempt, ByteSize, Device, FailureKind, JobId, Stop, Weights};

use super::accounting::job_limits;
use super::job::{model_from_json, model_to_json};
use super::{ConvertError, Field, enumeration, list, optional, required};
use crate::v1;

super::convert_enum!(
    JobPhase, JobPhase, Queued, Assigned, Running, Paused, Succeeded, Failed, Cancelled, Pruned
);
super::convert_enum!(
    Verdict,
    Verdict,
    Fits,
    Busy,
    Full,
    Unsuitable,
    TooSmall,
    Disconnected,
    Draining,
    Unavailable
);

super::convert_enum!(Weights, Weights, Latest, Best);

pub(super) fn device(number: Option<i32>) -> Result<Option<Device>, ConvertError> {
    number.map(|number| enumeration::<v1::Device, _>("device", number)).transpose()
}

impl From<Stop> for v1::EarlyStop {
    fn from(stop: Stop) -> Self {
        Self { weights: v1::Weights::from(stop.weights).into(), reason: stop.reason }
    }
}

impl TryFrom<v1::EarlyStop> for Stop {
    type Error = ConvertError;
    fn try_from(stop: v1::EarlyStop) -> Result<Self, ConvertError> {
        let weights = enumeration::<v1::Weights, _>("weights", stop.weights)?;
        Ok(Self { weights, reason: stop.reason })
    }
}

pub(super) fn agent_name(field: &str, name: String) -> Result<AgentName, ConvertError> {
    AgentName::try_from(name)
        .map_err(|error| ConvertError::new(format!("is refused: {error}")))
        .field(field)
}

impl From<FailureView> for v1::Failure {
    fn from(failure: FailureView) -> Self {
        Self {
            kind: failure.kind.map_or(v1::FailureKind::Unspecified, v1::FailureKind::from).into(),
            message: failure.message,
            attempt: failure.attempt.0,
        }
    }
}

impl TryFrom<v1::Failure> for FailureView {
    type Error = ConvertError;
    fn try_from(failure: v1::Failure) -> Result<Self, ConvertError> {
        // Unspecified is valid here: the attempt was lost.
        let kind: Option<FailureKind> = match failure.kind {
            0 => None,
            number => Some(enumeration::<v1::FailureKind, _>("kind", number)?),
        };
        Ok(Self { kind, message: failure.message, attempt: Attempt(failure.attempt) })
    }
}

impl From<JobView> for v1::Job {
    fn from(job: JobView) -> Self {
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
            estimate: Some(job.estimate.into()),
            submitted_ms: job.submitted_ms,
            started_ms: job.started_ms,
            ended_ms: job.ended_ms,
            steps_total: job.steps_total,
            latest: job.latest.map(Into::into),
            checkpoint_step: job.checkpoint_step,
            rewards: job.rewards.map(Into::into),
            summary: job.summary.map(Into::into),
            artifact: job.artifact.map(Into::into),
            lineage: job.lineage.map(Into::into),
            failure: job.failure.map(Into::into),
            waiting: job.waiting,
            recipe_json: job.recipe_json,
            inputs: job.inputs.into_iter().map(Into::into).collect(),
            model_json: model_to_json(&job.model),
            attempts: job.attempts.into_iter().map(Into::into).collect(),
            oom_retry: job.oom_retry.map(Into::into),
            expected_start_ms: job.expected_start_ms,
            files_removed_ms: job.files_removed_ms,
            checkpoint: job.checkpoint.map(Into::into),
            stop: job.stop.map(Into::into),
            resumed_from: job.resumed_from.map(|job| job.0),
            gpu_ms: job.gpu_ms,
            device: job.device.map(|device| v1::Device::from(device).into()),
            evaluations: job.evaluations.iter().map(|job| job.0).collect(),
        }
    }
}

impl TryFrom<v1::Job> for JobView {
    type Error = ConvertError;
    fn try_from(job: v1::Job) -> Result<Self, ConvertError> {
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
            estimate: required("estimate", job.estimate)?,
            submitted_ms: job.submitted_ms,
            started_ms: job.started_ms,
            ended_ms: job.ended_ms,
            steps_total: job.steps_total,
            latest: optional("latest", job.latest)?,
            checkpoint_step: job.checkpoint_step,
            rewards: job.rewards.map(Into::into),
            summary: optional("summary", job.summary)?,
            artifact: optional("artifact", job.artifact)?,
            lineage: optional("lineage", job.lineage)?,
            failure: optional("failure", job.failure)?,
            waiting: job.waiting,
            recipe_json: job.recipe_json,
            inputs: list("inputs", job.inputs)?,
            model: model_from_json(&job.model_json).field("model_json")?,
            attempts: list("attempts", job.attempts)?,
            oom_retry: optional("oom_retry", job.oom_retry)?,
            expected_start_ms: job.expected_start_ms,
            files_removed_ms: job.files_removed_ms,
            checkpoint: optional("checkpoint", job.checkpoint)?,
            stop: optional("stop", job.stop)?,
            resumed_from: job.resumed_from.map(JobId),
            gpu_ms: job.gpu_ms,
            device: device(job.device)?,
            evaluations: job.evaluations.into_iter().map(JobId).collect(),
        })
    }
}

impl From<AgentView> for v1::Agent {
    fn from(agent: AgentView) -> Self {
        Self {
            name: agent.name.into(),
            version: agent.version,
            connected: agent.connected,
            draining: agent.draining,
            offer: Some(agent.offer.into()),
            telemetry: agent.telemetry.map(Into::into),
            vram_bytes_reserved: agent.vram_bytes_reserved.0,
            vram_bytes_available: agent.vram_bytes_available.0,
            jobs: agent.jobs.iter().map(|job| job.0).collect(),
            accuracy: Some(agent.accuracy.into()),
        }
    }
}

impl TryFrom<v1::Agent> for AgentView {
    type Error = ConvertError;
    fn try_from(agent: v1::Agent) -> Result<Self, ConvertError> {
        Ok(Self {
            name: agent_name("name", agent.name)?,
            version: agent.version,
            connected: agent.connected,
            draining: agent.draining,
            offer: required("offer", agent.offer)?,
            telemetry: optional("telemetry", agent.telemetry)?,
            vram_bytes_reserved: ByteSize(agent.vram_bytes_reserved),
            vram_bytes_available: ByteSize(agent.vram_bytes_available),
            jobs: agent.jobs.into_iter().map(JobId).collect(),
            accuracy: agent.accuracy.map(Into::into).unwrap_or_default(),
        })
    }
}

impl From<GpuVerdict> for v1::GpuVerdict {
    fn from(gpu: GpuVerdict) -> Self {
        Self {
            agent: gpu.agent.into(),
            gpu: Some(gpu.gpu.into()),
            vram_bytes_needed: gpu.vram_bytes_needed.0,
            vram_bytes_reserved: gpu.vram_bytes_reserved.0,
            vram_bytes_foreign: gpu.vram_bytes_foreign.0,
            vram_bytes_margin: gpu.vram_bytes_margin.0,
            vram_bytes_available: gpu.vram_bytes_available.0,
            jobs: gpu.jobs,
            jobs_max: gpu.jobs_max,
            verdict: v1::Verdict::from(gpu.verdict).into(),
            reason: gpu.reason,
        }
    }
}

impl TryFrom<v1::GpuVerdict> for GpuVerdict {
    type Error = ConvertError;
    fn try_from(gpu: v1::GpuVerdict) -> Result<Self, ConvertError> {
        Ok(Self {
            agent: agent_name("agent", gpu.agent)?,
            gpu: required("gpu", gpu.gpu)?,
            vram_bytes_needed: ByteSize(gpu.vram_bytes_needed),
            vram_bytes_reserved: ByteSize(gpu.vram_bytes_reserved),
            vram_bytes_foreign: ByteSize(gpu.vram_bytes_foreign),
            vram_bytes_margin: ByteSize(gpu.vram_bytes_margin),
            vram_bytes_available: ByteSize(gpu.vram_bytes_available),
            jobs: gpu.jobs,
            jobs_max: gpu.jobs_max,
            verdict: enumeration::<v1::Verdict, _>("verdict", gpu.verdict)?,
            reason: gpu.reason,
        })
    }
}

impl From<Explanation> for v1::Explanation {
    fn from(explanation: Explanation) -> Self {
        Self {
            summary: explanation.summary,
            estimate: Some(explanation.estimate.into()),
            ahead: explanation.ahead.iter().map(|job| job.0).collect(),
            gpus: explanation.gpus.into_iter().map(Into::into).collect(),
            hint: explanation.hint,
            expected_start_ms: explanation.expected_start_ms,
            start_note: explanation.start_note,
            oom_retry: explanation.oom_retry.map(Into::into),
            limits: explanation.limits.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::Explanation> for Explanation {
    type Error = ConvertError;
    fn try_from(explanation: v1::Explanation) -> Result<Self, ConvertError> {
        Ok(Self {
            summary: explanation.summary,
            estimate: required("estimate", explanation.estimate)?,
            ahead: explanation.ahead.into_iter().map(JobId).collect(),
            gpus: list("gpus", explanation.gpus)?,
            hint: explanation.hint,
            expected_start_ms: explanation.expected_start_ms,
            start_note: explanation.start_note,
            oom_retry: optional("oom_retry", explanation.oom_retry)?,
            limits: job_limits(explanation.limits),
        })
    }
}
