//! Conversions of views for front ends: jobs, agents, explanations.

use fleetune_shared::view::{
    AgentView, Explanation, FailureView, GpuVerdict, JobPhase, JobView, Verdict,
};
use fleetune_shared::{FailureKind, ModelSpec, Stop, Weights};

use super::job::{model_from_json, model_to_json};
use super::wire::Wire;
use super::{ConvertError, convert_field, convert_struct, or_default};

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

convert_struct! { Stop, EarlyStop: weights, reason }

// The kind is unspecified if the attempt was lost.
convert_field! {
    Option<FailureKind>, i32, ConvertError, |kind| kind.map_or(0, Wire::into_wire),
    |number| (number != 0).then(|| FailureKind::from_wire(number)).transpose()
}
convert_struct! { FailureView, Failure: kind, message, attempt }

convert_field! {
    ModelSpec, String, ConvertError, |it| model_to_json(&it), |it| model_from_json(&it)
}
convert_struct! {
    JobView, Job:
    id, name, kind, user, priority, sweep, sweep_keys, phase, attempt, agent, estimate,
    submitted_ms, started_ms, ended_ms, steps_total, latest, checkpoint_step, rewards, summary,
    artifact, lineage, failure, waiting, recipe_json, inputs, model as model_json, attempts,
    oom_retry, expected_start_ms, files_removed_ms, checkpoint, stop, resumed_from, gpu_ms, device,
    evaluations, annotation: super::wire::or_default,
}

convert_struct! {
    AgentView, Agent:
    name, version, connected, draining, offer, telemetry, vram_bytes_reserved, vram_bytes_available,
    jobs, accuracy: or_default,
}

convert_struct! {
    GpuVerdict, GpuVerdict:
    agent, gpu, vram_bytes_needed, vram_bytes_reserved, vram_bytes_foreign, vram_bytes_margin,
    vram_bytes_available, jobs, jobs_max, verdict, reason,
}

convert_struct! {
    Explanation, Explanation:
    summary, estimate, ahead, gpus, hint, expected_start_ms, start_note, oom_retry, limits,
}
