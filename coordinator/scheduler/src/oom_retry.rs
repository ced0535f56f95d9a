//! Retries after a job ran out of memory.
//!
//! ```text
//!   original ─▶ half the micro-batch, twice the accumulation ─▶ … ─▶ one row
//!            ─▶ more checkpointing ─▶ … ─▶ blocks keep only their inputs ─▶ those in host memory
//!            ─▶ a larger GPU, with a larger reservation ─▶ … ─▶ refused, with the numbers
//! ```
//!
//! A stage is skipped if its estimate saves less than the missing memory. A retry does not change
//! the training run: each optimizer step uses the same rows in the same order, and the job resumes
//! from its last checkpoint.
//!
//! A run that generates answers also decodes fewer of them at a time, at any stage at which the rollout
//! is its peak.
//!
//! A retry replaces `gradient_checkpointing: auto` by `block`, under which online RL no longer divides its
//! work by memory. So every stage of such a run has micro-batches and rollouts that its reservation holds.

use std::collections::BTreeMap;

use fleetune_shared::recipe::{CheckpointingLevel, Objective};
use fleetune_shared::view::{OomRetryKind, OomRetryView};
use fleetune_shared::{
    AgentName, BatchChange, ByteSize, Device, Estimate, Gpu, JobSpec, ModelSpec, Recipe, Work,
};
use serde::{Deserialize, Serialize};

/// Divisor of the increase for a larger GPU: the new reservation is 1/8 larger.
const INCREASE_DIVISOR: u64 = 8;

/// Retry stage of a job, with the changes it needs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(tag = "oom_retry", rename_all = "snake_case")]
pub enum OomRetry {
    /// Settings of the recipe, unchanged.
    #[default]
    Original,
    /// Smaller micro-batches with more accumulation steps, or fewer answers at a time in a rollout.
    SmallerMicroBatch(AdjustedRun),
    /// More gradient checkpointing, or offloading.
    MoreCheckpointing(AdjustedRun),
    /// A larger reservation than the last attempt had.
    BiggerGpu(AdjustedRun),
}

/// Changed settings of a job that ran out of memory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AdjustedRun {
    /// Change of the recipe; `None` for merges.
    pub change: Option<BatchChange>,
    /// Memory estimates with the change, by device.
    pub estimates: BTreeMap<Device, Estimate>,
    /// Minimum reservation, regardless of the estimates: the size that was insufficient before the
    /// change, or more.
    #[serde(alias = "vram_bytes_least")]
    pub vram_bytes_min: ByteSize,
    /// Device on which that size was insufficient.
    pub tried_on: Device,
}

impl AdjustedRun {
    /// Returns the reservation on a GPU with `device`: the minimum, plus the difference between the
    /// estimates if the job needs more there.
    #[must_use]
    pub fn vram_bytes_needed(&self, device: Device) -> Option<ByteSize> {
        let estimate = |device| self.estimates.get(device).map(|estimate| estimate.total().0);
        let more = estimate(&device)?.saturating_sub(estimate(&self.tried_on)?);
        Some(ByteSize(self.vram_bytes_min.0.saturating_add(more)))
    }
}

impl OomRetry {
    /// Returns the changed settings; `None` for the original recipe.
    #[must_use]
    pub fn adapted(&self) -> Option<&AdjustedRun> {
        match self {
            Self::Original => None,
            Self::SmallerMicroBatch(adapted)
            | Self::MoreCheckpointing(adapted)
            | Self::BiggerGpu(adapted) => Some(adapted),
        }
    }

    /// Converts the stage for clients.
    #[must_use]
    pub fn view(&self) -> Option<OomRetryView> {
        let kind = match self {
            Self::Original => return None,
            Self::SmallerMicroBatch(_) => OomRetryKind::SmallerMicroBatch,
            Self::MoreCheckpointing(_) => OomRetryKind::MoreCheckpointing,
            Self::BiggerGpu(_) => OomRetryKind::BiggerGpu,
        };
        let AdjustedRun { change, vram_bytes_min, .. } = self.adapted()?;
        Some(OomRetryView { kind, change: *change, vram_bytes_min: *vram_bytes_min })
    }
}

/// Attempt that ran out of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OomAttempt {
    /// Device of the attempt.
    pub device: Device,
    /// Size of the reservation.
    pub reserved: ByteSize,
    /// Uncorrected estimate of the run. With automatic checkpointing it is an upper bound.
    pub estimated: ByteSize,
    /// Memory in use when the attempt was stopped, if known. The run may have needed more.
    pub peak: Option<ByteSize>,
}

/// GPU with the most usable memory among those that meet the job's requirements.
#[derive(Clone, Copy, Debug)]
pub struct LargestGpu<'a> {
    /// Agent of the GPU.
    pub agent: &'a AgentName,
    /// Properties of the GPU.
    pub gpu: &'a Gpu,
}

/// Decision after a job ran out of memory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RetryDecision {
    /// Retry at this stage.
    Try(OomRetry),
    /// Fail the job with this message: no stage is left.
    Refuse(String),
}

/// Function that estimates a training run.
pub(crate) type Estimator<'a> = &'a dyn Fn(&ModelSpec, &Recipe, Device) -> Estimate;

/// Returns the decision for a job that ran out of memory at stage `oom_retry`. It never begins to
/// offload, which depends on the fleet.
#[must_use]
pub fn next(
    spec: &JobSpec,
    oom_retry: &OomRetry,
    tried: OomAttempt,
    largest: Option<LargestGpu<'_>>,
) -> RetryDecision {
    next_with(&fleetune_estimate::estimate_training, &|_| false, spec, oom_retry, tried, largest)
}

/// Decides as [`next`] does, with the given estimator. `can_offload` tells whether the fleet could run
/// a recipe that offloads.
pub(crate) fn next_with(
    estimator: Estimator<'_>,
    can_offload: &dyn Fn(&Recipe) -> bool,
    spec: &JobSpec,
    oom_retry: &OomRetry,
    tried: OomAttempt,
    largest: Option<LargestGpu<'_>>,
) -> RetryDecision {
    let runs = match &spec.work {
        Work::Train { recipe } => {
            Some(SmallerRuns { estimator, can_offload, model: &spec.model, recipe })
        }
        Work::Merge(_) | Work::Eval(_) | Work::Serve(_) => None,
    };
    let smaller = runs.as_ref().and_then(|runs| runs.smaller_than(oom_retry, tried));
    let larger_gpu = || request_larger_gpu(runs.as_ref(), spec, oom_retry, tried, largest);
    smaller.map_or_else(larger_gpu, RetryDecision::Try)
}

/// Search for settings that need less memory.
struct SmallerRuns<'a> {
    estimator: Estimator<'a>,
    can_offload: &'a dyn Fn(&Recipe) -> bool,
    model: &'a ModelSpec,
    recipe: &'a Recipe,
}

impl SmallerRuns<'_> {
    fn smaller_than(&self, oom_retry: &OomRetry, tried: OomAttempt) -> Option<OomRetry> {
        let now = current(self.recipe, oom_retry);
        // The run exceeded its reservation by at least this much.
        let lacking = tried.peak.map_or(0, |peak| peak.0.saturating_sub(tried.reserved.0)).max(1);
        let fewer_answers = self.with_fewer_answers(pinned(now), tried.device).skip(1);
        let others = self
            .changes(now, tried.device)
            .flat_map(|it| self.with_fewer_answers(it, tried.device));
        let (change, changed, _) = fewer_answers
            .chain(others)
            .find(|(.., needed)| tried.estimated.0.saturating_sub(needed.0) >= lacking)?;
        let needs = |device| (device, (self.estimator)(self.model, &changed, device));
        let adapted = AdjustedRun {
            change: Some(change),
            estimates: [Device::Cpu, Device::Cuda].map(needs).into(),
            vram_bytes_min: tried.reserved,
            tried_on: tried.device,
        };
        let is_smaller =
            change.micro_batch < now.micro_batch || change.max_num_seqs != now.max_num_seqs;
        let level = |it: BatchChange| (it.checkpointing, it.activation_offloading);
        Some(if is_smaller && level(change) == level(pinned(now)) {
            OomRetry::SmallerMicroBatch(adapted)
        } else {
            OomRetry::MoreCheckpointing(adapted)
        })
    }

    /// Returns the first pinned settings that need no more than the attempt did; `None` if all need more.
    fn no_larger_than(&self, now: BatchChange, tried: OomAttempt) -> Option<BatchChange> {
        let (.., before) = self.with_fewer_answers(now, tried.device).next()?;
        let mut settings = std::iter::once(pinned(now))
            .chain(self.changes(now, tried.device))
            .flat_map(|it| self.with_fewer_answers(it, tried.device));
        Some(settings.find(|(.., needed)| *needed <= before.max(tried.estimated))?.0)
    }

    /// Iterates over `change` and its halvings of the answers at a time, as long as they save memory. Each
    /// comes with its recipe and its estimate on `device`.
    fn with_fewer_answers(
        &self,
        change: BatchChange,
        device: Device,
    ) -> impl Iterator<Item = (BatchChange, Recipe, ByteSize)> {
        let sized = move |change: BatchChange| {
            let changed = change.of(self.recipe).ok()?;
            let needed = (self.estimator)(self.model, &changed, device).total();
            Some((change, changed, needed))
        };
        std::iter::successors(sized(change), move |(change, _, before)| {
            let half = sized(change.with_half_the_sequences(self.recipe)?);
            half.filter(|(.., needed)| needed < before)
        })
    }

    /// Returns smaller settings in order: first fewer rows, then more checkpointing.
    fn changes(&self, now: BatchChange, device: Device) -> impl Iterator<Item = BatchChange> {
        let divisible = match &self.recipe.objective {
            // KTO exchanges completions between the rows of a micro-batch: fewer rows would change the
            // data.
            Objective::Kto(_) => false,
            Objective::Online(online) => !online.couples_rows(),
            _ => true,
        };
        let halves: Vec<_> = std::iter::successors(pinned(now).halved(), |change| change.halved())
            .take_while(|change| divisible && change.of(self.recipe).is_ok())
            .collect();
        let fewest = halves.last().copied().unwrap_or(now);
        let kept = BatchChange { checkpointing: now.checkpointing, ..fewest }
            .keeping_less(self.recipe, device)
            .filter(move |change| {
                change.activation_offloading == now.activation_offloading
                    || change.of(self.recipe).is_ok_and(|recipe| (self.can_offload)(&recipe))
            });
        halves.into_iter().chain(kept)
    }
}

/// Returns the settings of the current stage.
fn current(recipe: &Recipe, oom_retry: &OomRetry) -> BatchChange {
    let changed = oom_retry.adapted().and_then(|adapted| adapted.change);
    changed.unwrap_or_else(|| BatchChange::none(recipe))
}

/// Replaces automatic checkpointing by the highest level, as the automatic choice ran out of
/// memory.
fn pinned(now: BatchChange) -> BatchChange {
    match now.checkpointing {
        CheckpointingLevel::Auto => BatchChange { checkpointing: CheckpointingLevel::Block, ..now },
        _ => now,
    }
}

/// Requests more memory than the last attempt had, if a GPU has it. Only a training has `runs`.
fn request_larger_gpu(
    runs: Option<&SmallerRuns<'_>>,
    spec: &JobSpec,
    oom_retry: &OomRetry,
    tried: OomAttempt,
    largest: Option<LargestGpu<'_>>,
) -> RetryDecision {
    let took = tried.peak.unwrap_or(tried.reserved).max(tried.reserved);
    let mut raised = ByteSize(took.0.saturating_add(took.0 / INCREASE_DIVISOR));
    let (change, estimates) = match runs {
        Some(runs) => {
            let now = current(runs.recipe, oom_retry);
            let no_larger = runs.no_larger_than(now, tried);
            let change = no_larger.unwrap_or_else(|| pinned(now));
            let changed = change.of(runs.recipe).unwrap_or_else(|_| runs.recipe.clone());
            let estimate = |device| (runs.estimator)(runs.model, &changed, device);
            if no_larger.is_none() {
                raised = raised.max(estimate(tried.device).total());
            }
            (Some(change), [Device::Cpu, Device::Cuda].map(|it| (it, estimate(it))).into())
        }
        None => (None, spec.estimates.clone()),
    };
    if largest.is_some_and(|largest| raised <= largest.gpu.usable()) {
        let (vram_bytes_min, tried_on) = (raised, tried.device);
        let adapted = AdjustedRun { change, estimates, vram_bytes_min, tried_on };
        return RetryDecision::Try(OomRetry::BiggerGpu(adapted));
    }
    let how = change.map_or_else(String::new, |change| format!(" with {change}"));
    let gpus = match largest {
        Some(LargestGpu { agent, gpu }) => format!(
            "the largest suitable GPU, {} on `{agent}`, can give {}: {} too little",
            gpu.name,
            gpu.usable(),
            ByteSize(raised.0.saturating_sub(gpu.usable().0))
        ),
        None => "no GPU is suitable".into(),
    };
    RetryDecision::Refuse(format!(
        "out of memory, and nothing is left to try: `{}`{how} took {took} of {} reserved; the next \
         attempt would need {raised}, and {gpus}; lower max_length, choose a smaller model, or add a larger GPU and \
         submit it again",
        spec.name, tried.reserved
    ))
}
