//! Division of the prompts into parts, each with one file of rows. Stored checkpoints depend on it.

use std::ops::Range;

use crate::Recipe;

/// Most parts. Each becomes an input file of a later job.
pub const PARTS_MAX: u64 = 128;
/// Fewest prompts of a part that one GPU writes after another.
const PROMPTS_MIN: u64 = 1024;
/// Fewest batches of a part that can go to any GPU. Two fill a decoder of the default size.
const BATCHES_MIN: u64 = 2;

/// Bounds of the parts of a run. Only the last part can be shorter than the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartSize {
    prompts: u64,
    each: u64,
}

impl PartSize {
    /// Divides the `prompts` of a run on one GPU.
    #[must_use]
    pub fn on_one_gpu(prompts: u64) -> Self {
        Self { prompts, each: prompts.div_ceil(PARTS_MAX).max(1).next_multiple_of(PROMPTS_MIN) }
    }

    /// Divides the `prompts` of a job with `use_idle_gpus`. A part consists of whole batches, so rewards
    /// get the same requests as on one GPU.
    #[must_use]
    pub fn on_idle_gpus(prompts: u64, recipe: &Recipe) -> Self {
        let batch = recipe.objective.online().map_or(1, |it| it.generation.prompts() as u64);
        Self { prompts, each: prompts.div_ceil(PARTS_MAX * batch).max(BATCHES_MIN) * batch }
    }

    /// Returns the number of parts.
    #[must_use]
    pub fn count(self) -> u64 {
        self.prompts.div_ceil(self.each)
    }

    /// Returns the part of the prompt with this index.
    #[must_use]
    pub fn part_of(self, prompt: u64) -> u64 {
        prompt / self.each
    }

    /// Returns the number of prompts before a part, which may lie beyond the last.
    #[must_use]
    pub fn start(self, part: u64) -> u64 {
        part.saturating_mul(self.each).min(self.prompts)
    }

    /// Returns the number of prompts in some parts.
    #[must_use]
    pub fn prompts_in(self, parts: Range<u64>) -> u64 {
        self.start(parts.end) - self.start(parts.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_for_idle_gpus_are_whole_batches() {
        let size = |prompts: u64, answers: u64| {
            let keys = "task: generate\nmodel_name_or_path: m\ndataset_name: d\nnum_generations";
            let recipe = Recipe::read(&format!("{keys}: {answers}")).unwrap();
            let size = PartSize::on_idle_gpus(prompts, &recipe);
            (size.start(1), size.count())
        };
        assert_eq!([size(100_000, 1), size(100, 1), size(5, 1)], [(800, 125), (64, 2), (5, 1)]);
        assert_eq!([size(100_000, 3), size(100, 3)], [(792, 127), (22, 5)]);
    }
}
