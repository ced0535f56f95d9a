//! Activations that each block keeps from the forward to the backward pass, chosen to fit a memory
//! budget.
//!
//! ```text
//!   top     ▓▓▓▓▓▓  everything          The backward pass starts here and frees activations
//!           ▒▒▒▒▒▒  all but gate, up    block by block. Lower blocks recompute theirs in the
//!   bottom  ░░░░░░  the input only      memory that the upper blocks have freed.
//! ```
//!
//! In f32, all plans give bit-identical results.

use std::fmt::{self, Display};

use fleetune_basics::Device;

use crate::recipe::CheckpointingLevel;
use crate::{Recipe, SavedActivations};

/// Activations kept by each block, counted from the top. Blocks in neither group keep only their
/// input. By default, all blocks keep everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    /// Number of upper blocks that keep everything.
    pub everything: usize,
    /// Number of blocks below them that keep all but gate and up.
    pub all_but_gates: usize,
}

impl Default for MemoryPlan {
    fn default() -> Self {
        Self { everything: usize::MAX, all_but_gates: 0 }
    }
}

impl MemoryPlan {
    /// Returns the plan that uses `level` for every block. `auto` gives the plan with the least
    /// memory.
    #[must_use]
    pub fn uniform(level: CheckpointingLevel) -> Self {
        match level {
            CheckpointingLevel::None => Self::default(),
            CheckpointingLevel::Selective => Self { everything: 0, all_but_gates: usize::MAX },
            CheckpointingLevel::Block | CheckpointingLevel::Auto => {
                Self { everything: 0, all_but_gates: 0 }
            }
        }
    }

    /// Returns what block `index` of `blocks` keeps.
    #[must_use]
    pub fn for_block(&self, index: usize, blocks: usize) -> SavedActivations {
        let from_top = blocks - 1 - index;
        if from_top < self.everything {
            SavedActivations::Everything
        } else if from_top - self.everything < self.all_but_gates {
            SavedActivations::AllButGates
        } else {
            SavedActivations::Input
        }
    }

    /// Describes the plan for a model of `blocks` blocks.
    #[must_use]
    pub fn describe(&self, blocks: usize) -> impl Display {
        Description { everything: self.everything.min(blocks), plan: *self, blocks }
    }
}

struct Description {
    plan: MemoryPlan,
    everything: usize,
    blocks: usize,
}

impl Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { plan, everything, blocks } = *self;
        let all_but_gates = plan.all_but_gates.min(blocks - everything);
        let input = blocks - everything - all_but_gates;
        let levels = [("none", everything), ("selective", all_but_gates), ("block", input)];
        let mut used = levels.into_iter().filter(|(_, count)| *count > 0);
        let (Some((lowest, _)), Some((upper, count))) = (used.next_back(), used.next()) else {
            return f.write_str(levels.iter().find(|it| it.1 > 0).map_or("none", |it| it.0));
        };
        write!(f, "{upper} for the upper {count} of {blocks} blocks, ")?;
        if let Some((middle, count)) = used.next() {
            write!(f, "{middle} for the next {count}, ")?;
        }
        write!(f, "{lowest} for the rest")
    }
}

/// Returns the size of a logits chunk: the number of labelled positions whose logits exist at the
/// same time. Chunks are larger in bf16, because the head's weight is packed again for each chunk.
///
/// The size depends on the recipe only, never on the budget. Sums over positions are split at chunk
/// boundaries, so a run resumed on another machine needs the same boundaries.
#[must_use]
pub const fn logits_chunk_rows(bf16: bool) -> usize {
    if bf16 { 256 } else { 128 }
}

/// Tokens of a sub-batch: enough rows for a GEMM to be worth packing a weight.
const SUB_BATCH_TOKENS: usize = 1024;

/// Returns the maximum tokens of a sub-batch; a single longer sequence still forms one.
/// Micro-batches are processed in sub-batches whose gradients are accumulated, so blocks keep
/// activations for one sub-batch only.
///
/// `None` if the recipe alone does not split micro-batches: on a GPU, which is faster with more rows
/// unless it must recompute more for them; if the loss compares rows of a micro-batch; or if the
/// optimizer uses each gradient during the backward pass.
/// Like [`logits_chunk_rows`], the size depends on the recipe only, because sums are split at these
/// boundaries.
#[must_use]
pub fn sub_batch_tokens(recipe: &Recipe, device: Device) -> Option<usize> {
    let whole = recipe.objective.couples_rows() || recipe.optim.in_backward;
    (device == Device::Cpu && !whole).then_some(SUB_BATCH_TOKENS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_counted_from_the_top() {
        let plan = MemoryPlan { everything: 1, all_but_gates: 2 };
        let kept: Vec<_> = (0..5).map(|index| plan.for_block(index, 5)).collect();
        use SavedActivations::{AllButGates, Everything, Input};
        assert_eq!(kept, [Input, Input, AllButGates, AllButGates, Everything]);
        let words = |plan: MemoryPlan| plan.describe(5).to_string();
        assert_eq!(words(MemoryPlan::default()), "none");
        assert_eq!(words(MemoryPlan::uniform(CheckpointingLevel::Selective)), "selective");
        assert_eq!(words(MemoryPlan::uniform(CheckpointingLevel::Block)), "block");
        let mixed = MemoryPlan { everything: 2, all_but_gates: 3 };
        assert_eq!(words(mixed), "none for the upper 2 of 5 blocks, selective for the rest");
        assert_eq!(
            words(plan),
            "none for the upper 1 of 5 blocks, selective for the next 2, block for the rest"
        );
    }
}
