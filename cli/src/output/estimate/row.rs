//! One GPU of an estimate, with the job as placement would run it there.

use fleetune_estimate::int8::Int8Use;
use fleetune_estimate::streaming::StreamingLevel;
use fleetune_estimate::{Fit, Headroom};
use fleetune_scheduler::state::Obstacle;
use fleetune_scheduler::state::idle_fleet::GpuAnswer;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{ByteSize, GpuTier};

use super::Offloaded;

/// Answers of placement on one GPU.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Placed {
    pub(crate) answer: GpuAnswer,
    /// The answer with `layer_offloading: true`, if the recipe leaves that key open and the GPU is too small.
    pub(crate) with_streaming: Option<GpuAnswer>,
}

/// How the job runs on a GPU.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    /// As the recipe says, or not at all.
    Plain,
    /// At the last level of `gradient_checkpointing: auto`.
    Offloads,
    /// At a level of `layer_offloading`.
    Streams,
}

pub(super) struct Row<'a> {
    pub(super) fit: Fit,
    pub(super) way: Way,
    /// Level of `layer_offloading`, if the job runs at that level or is refused without the key.
    pub(super) streamed: Option<StreamingLevel>,
    /// Reason that keeps the job from the GPU, apart from the GPU's memory.
    pub(super) obstacle: Option<&'a str>,
    /// That reason for the job with `layer_offloading: true`.
    pub(super) streaming_obstacle: Option<&'a str>,
    /// Memory at the level that the job takes, even if that is not enough.
    pub(super) needed: ByteSize,
    /// Whether the job multiplies in INT8, if it has the GPU alone.
    pub(super) is_int8: bool,
    /// Whether the estimate fits, but not with the fleet's correction.
    is_corrected: bool,
}

impl<'a> Row<'a> {
    /// Returns the row of a job that needs `plain` as its recipe stands. `placed` is `None` for another
    /// runtime, which the fleet does not run.
    pub(super) fn of(
        fit: &Fit,
        placed: Option<&'a Placed>,
        plain: ByteSize,
        offloaded: Option<&Offloaded>,
    ) -> Self {
        let least = offloaded.map(|it| it.need.total()).filter(|it| *it > fit.gpu.usable());
        let row = Self {
            fit: fit.clone(),
            way: Way::Plain,
            streamed: None,
            obstacle: None,
            streaming_obstacle: None,
            is_int8: placed.and_then(|it| it.answer.int8).is_some_and(Int8Use::is_in_effect),
            is_corrected: false,
            needed: least.map_or(plain, |least| least.min(plain)),
        };
        // No agent offers a GPU that is too old.
        let Some(placed) = placed.filter(|_| fit.gpu.tier() != GpuTier::Unusable) else {
            return row;
        };
        let Placed { answer, with_streaming } = placed;
        let plan = match answer.plan {
            Ok(plan) => plan,
            Err(obstacle) => {
                let changes = fit.changes.clone().filter(|_| obstacle == Obstacle::TooSmall);
                let corrected = answer.vram_bytes_needed.filter(|it| {
                    obstacle == Obstacle::TooSmall && plain <= fit.gpu.usable() && *it > plain
                });
                return Self {
                    fit: Fit { headroom: Headroom::No, changes, ..row.fit },
                    streamed: with_streaming.as_ref().and_then(|it| it.plan.ok()?.level),
                    needed: corrected.unwrap_or(row.needed),
                    is_corrected: corrected.is_some(),
                    obstacle: answer.reason.as_deref(),
                    streaming_obstacle: with_streaming.as_ref().and_then(|it| it.reason.as_deref()),
                    ..row
                };
            }
        };
        let (way, headroom) = match offloaded {
            _ if !answer.uses_host_memory() => (Way::Plain, fit.headroom),
            Some(it) if answer.streamed_blocks() == 0 => {
                (Way::Offloads, Headroom::of(&it.need, &fit.gpu))
            }
            _ => (Way::Streams, Headroom::Tight),
        };
        Self {
            fit: Fit { headroom: headroom.min(Headroom::Tight), changes: None, ..row.fit },
            way,
            streamed: plan.level.filter(|_| way == Way::Streams),
            needed: plan.vram_bytes,
            ..row
        }
    }

    /// Returns the remaining memory of the GPU, or the missing memory as a negative number.
    pub(super) fn left(&self) -> String {
        let (usable, needed) = (self.fit.gpu.usable().0, self.needed.0);
        match usable.checked_sub(needed) {
            Some(left) => ByteSize(left).to_string(),
            None => format!("−{}", ByteSize(needed - usable)),
        }
    }

    pub(super) fn verdict(&self) -> String {
        let Fit { headroom, gpu, .. } = &self.fit;
        let is_slow = *headroom != Headroom::No && gpu.tier() == GpuTier::Slow;
        let way = match self.way {
            Way::Plain => "",
            Way::Offloads => ", offloads",
            Way::Streams => ", streams",
        };
        format!("{}{way}{}", headroom.as_str(), if is_slow { ", slow" } else { "" })
    }

    /// Returns the changes of the recipe `keys` that make the job fit.
    pub(super) fn advice(&self, keys: &RecipeKeys) -> Option<Vec<String>> {
        Some(self.fit.changes.as_ref()?.iter().map(|change| (*change).advised_keys(keys)).collect())
    }

    /// Returns the recipe keys to change, or what is left if none is sufficient.
    pub(super) fn changes(&self, keys: &RecipeKeys) -> String {
        match (self.advice(keys), self.obstacle) {
            _ if self.fit.gpu.tier() == GpuTier::Unusable => "none: the GPU is too old".into(),
            _ if self.fit.headroom != Headroom::No => String::new(),
            (_, Some(obstacle)) => format!("another agent: this one {obstacle}"),
            _ if self.is_corrected => {
                "a smaller run: similar jobs have exceeded their estimates here".into()
            }
            (Some(changes), None) => changes.join(", "),
            (None, None) if self.streamed.is_some() => "layer_offloading: true".into(),
            (None, None) => "a smaller model or adapter".into(),
        }
    }
}
