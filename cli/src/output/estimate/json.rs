//! Estimate as JSON.

use fleetune_estimate::{Headroom, HostMemory};
use fleetune_shared::{Device, Estimate, GpuTier};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::EstimateReport;
use super::row::{Row, Way};
use crate::output::Section;

pub(crate) const ESTIMATES: Section = Section::of::<EstimatesJson<'_>>("## Memory estimates");

/// `estimate` prints one object.
#[derive(Serialize, JsonSchema)]
pub(super) struct EstimatesJson<'a> {
    #[serde(flatten)]
    pub(super) report: ReportJson<'a>,
    /// [The keys above](#memory-estimates) for the fleet's own device and GPUs, or `null`. Only
    /// this key and the next two depend on a fleet.
    pub(super) fleet: Option<ReportJson<'a>>,
    /// [How long the job would take](#durations).
    pub(super) durations: Value,
    /// [What idle GPUs would gain](#gain-of-idle-gpus).
    pub(super) idle_gpus: Value,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ReportJson<'a> {
    /// `name`, `about`: The job's name, and its model, runtime and micro-batch in one line.
    name: &'a str,
    about: &'a str,
    /// `estimate`, `vram_bytes_needed`: [The parts of the estimate](#parts-of-an-estimate), and
    /// their sum.
    estimate: Estimate,
    vram_bytes_needed: u64,
    /// `vram_bytes_low`, `vram_bytes_high`: The interval around it.
    vram_bytes_low: u64,
    vram_bytes_high: u64,
    /// The most memory that the job can use, if it keeps more activations where memory is free.
    vram_bytes_useful: u64,
    /// `host.activations`, `host.embedding`, `host.optimizer`, `host.layers`: The parts of
    /// `host_bytes_locked`.
    #[schemars(with = "Value")]
    host: &'a HostMemory,
    /// The host memory that offloading and paged optimizers lock.
    host_bytes_locked: u64,
    /// `cuda` or `cpu`, for which the estimate holds.
    #[schemars(with = "Value")]
    device: Device,
    gpus: Vec<GpuJson<'a>>,
    /// `vram_bytes_rollout`, `vram_bytes_step`: For a task that generates completions, the memory
    /// of the rollout and of the training step.
    #[serde(skip_serializing_if = "Option::is_none")]
    vram_bytes_step: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    vram_bytes_rollout: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rollout: Option<RolloutJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    int8_matmul: Option<Int8Json<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    offloaded: Option<OffloadedJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct GpuJson<'a> {
    /// `name`, `vram_bytes_total`, `vram_bytes_usable`: Each GPU, with its memory and the part that
    /// jobs can use.
    name: String,
    vram_bytes_total: u64,
    vram_bytes_usable: u64,
    /// `fits`, `verdict`: Whether the job fits, and `comfortable`, `tight` or `no`.
    fits: bool,
    #[schemars(with = "Value")]
    verdict: Headroom,
    /// `fast`, `slow` (no tensor cores) or `unusable` (too old).
    #[schemars(with = "Value")]
    tier: GpuTier,
    /// `max_length_fits`, `max_length_fits_offloaded`, `micro_batch_fits`: The longest row that
    /// fits, the longest with offloading, and the most rows at a time.
    max_length_fits: Option<u64>,
    max_length_fits_offloaded: Option<u64>,
    /// Whether the job fits only by offloading.
    offloads: bool,
    /// Whether it fits only by streaming blocks, with `layer_offloading`.
    streams: bool,
    layer_offloading: Option<StreamingJson>,
    /// Whether the job multiplies in INT8 if it has the GPU alone.
    int8_matmul: bool,
    micro_batch_fits: Option<u64>,
    /// The changes of the recipe that would make it fit.
    changes_to_fit: Option<Vec<String>>,
    /// What keeps the job from an agent apart from its GPU's memory, such as a missing label or too
    /// little host memory; else `null`.
    obstacle: Option<&'a str>,
}

#[derive(Serialize, JsonSchema)]
struct StreamingJson {
    /// `blocks`, `vram_bytes_needed`, `host_bytes_locked`, `added_time_percent`: What the job
    /// streams there, or would stream with that key, and what that costs. `gpus.layer_offloading`
    /// is `null` if the job fits without streaming, or not even with it.
    blocks: usize,
    vram_bytes_needed: u64,
    host_bytes_locked: u64,
    added_time_percent: u32,
}

#[derive(Serialize, JsonSchema)]
struct RolloutJson {
    /// `estimate`, `cache_bytes`, `max_num_seqs`: [The parts](#parts-of-an-estimate) of the
    /// rollout, its KV cache, and the completions that it decodes at a time.
    estimate: Estimate,
    cache_bytes: u64,
    max_num_seqs: usize,
}

#[derive(Serialize, JsonSchema)]
struct Int8Json<'a> {
    /// `vram_bytes_needed`, `notes`: For a recipe with that key, the least memory with which it has
    /// an effect, and sentences on where it has none. The memory is `null` if the task, method,
    /// base or data type rules the key out.
    vram_bytes_needed: Option<u64>,
    notes: &'a [String],
}

#[derive(Serialize, JsonSchema)]
struct OffloadedJson<'a> {
    /// `vram_bytes_needed`, `host`, `host_bytes_locked`: The same keys for the last level of
    /// `gradient_checkpointing: auto`.
    vram_bytes_needed: u64,
    #[schemars(with = "Value")]
    host: &'a HostMemory,
    host_bytes_locked: u64,
}

impl<'a> ReportJson<'a> {
    pub(super) fn of(report: &'a EstimateReport) -> Self {
        let EstimateReport { need, host, int8, .. } = report;
        let gpu = |(index, row): (usize, &Row<'a>)| GpuJson::of(report, index, row);
        let phases = report.phases.as_ref();
        Self {
            name: &report.name,
            about: &report.about,
            estimate: need.estimate,
            vram_bytes_needed: need.total().0,
            vram_bytes_low: need.low.0,
            vram_bytes_high: need.high.0,
            vram_bytes_useful: report.useful.0,
            host,
            host_bytes_locked: host.locked().0,
            device: report.device,
            gpus: report.rows().iter().enumerate().map(gpu).collect(),
            vram_bytes_step: phases.map(|(_, step)| step.0),
            vram_bytes_rollout: phases.map(|(rollout, _)| rollout.estimate.total().0),
            rollout: phases.map(|(it, _)| RolloutJson {
                estimate: it.estimate,
                cache_bytes: it.cache.0,
                max_num_seqs: it.sequences,
            }),
            int8_matmul: (report.keys.int8_matmul == Some(true)).then(|| Int8Json {
                vram_bytes_needed: int8.need.map(|it| it.0),
                notes: &int8.notes,
            }),
            offloaded: report.offloaded.as_ref().map(|it| OffloadedJson {
                vram_bytes_needed: it.need.total().0,
                host: &it.host,
                host_bytes_locked: it.host.locked().0,
            }),
        }
    }
}

impl<'a> GpuJson<'a> {
    fn of(report: &EstimateReport, index: usize, row: &Row<'a>) -> Self {
        let fit = &row.fit;
        Self {
            name: fit.gpu.name.clone(),
            vram_bytes_total: fit.gpu.vram_bytes_total.0,
            vram_bytes_usable: fit.gpu.usable().0,
            fits: fit.headroom != Headroom::No,
            verdict: fit.headroom,
            tier: fit.gpu.tier(),
            max_length_fits: fit.length,
            max_length_fits_offloaded: report.length_offloaded(index),
            offloads: row.way == Way::Offloads,
            streams: row.way == Way::Streams,
            layer_offloading: row.streamed.map(|level| StreamingJson {
                blocks: level.blocks,
                vram_bytes_needed: level.need.0,
                host_bytes_locked: level.host.locked().0,
                added_time_percent: level.added_percent,
            }),
            int8_matmul: row.is_int8,
            micro_batch_fits: fit.rows,
            changes_to_fit: row.advice(&report.keys),
            obstacle: row.obstacle,
        }
    }
}
