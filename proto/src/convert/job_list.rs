//! Jobs as lists have them.

use fleetune_shared::view::{JobFilter, JobPage, JobSummary};

use super::convert_struct;
use super::wire::or_default;

convert_struct! {
    JobSummary, JobSummary:
    id, name, kind, user, priority, sweep, sweep_keys, phase, attempt, agent, vram_bytes_needed,
    vram_bytes_peak, submitted_ms, started_ms, ended_ms, steps, loss, eval_loss, eval_loss_best,
    rewards, tokens_per_second, steps_total, checkpoint_step, failure, waiting, expected_start_ms,
    expected_end_ms, artifact, lineage, stopped, gpu_ms, device, model_name, data_names, private,
    end_reason, results, annotation: or_default,
}

convert_struct! {
    JobFilter, ListJobsRequest:
    phases, sweep, after, limit, results, own, user, name, tags,
}

convert_struct! { JobPage, ListJobsReply: jobs, total, next }
