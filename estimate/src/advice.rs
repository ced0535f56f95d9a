//! Advice on memory: the longest rows and the most rows that fit a GPU, and changes that make a
//! recipe fit. Each change is applied to the recipe file, which is then estimated again.

use fleetune_shared::recipe::{
    CheckpointingChoice, CheckpointingLevel, OptimName, Quantization, RecipeFile,
};
use fleetune_shared::{ByteSize, Recipe};
use serde::{Deserialize, Serialize};

use super::Sizer;
use crate::compat::TorchVariant;

/// Change to a recipe that saves memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Activation checkpointing: only each block's input is kept.
    GradientCheckpointing,
    /// Smaller micro-batches with more gradient accumulation. The optimizer steps stay the same.
    MicroBatch {
        /// Rows per micro-batch.
        rows: u64,
        /// Micro-batches per optimizer step.
        accumulation: u64,
    },
    /// Optimizer with smaller states.
    Optimizer(OptimName),
    /// Optimizer steps during the backward pass, without gradient clipping.
    OptimizerInBackward,
    /// Base model in 4 bits.
    FourBit,
    /// Maximum row length in tokens.
    Length(u64),
}

impl Change {
    /// Returns the change as recipe keys.
    #[must_use]
    pub fn keys(self) -> String {
        match self {
            Self::GradientCheckpointing => "gradient_checkpointing: true".into(),
            Self::MicroBatch { rows, accumulation } => format!(
                "per_device_train_batch_size: {rows}, gradient_accumulation_steps: {accumulation}"
            ),
            Self::Optimizer(name) => {
                let name = serde_json::to_value(name).unwrap_or_default();
                format!("optim: {}", name.as_str().unwrap_or_default())
            }
            Self::OptimizerInBackward => "optimizer_in_backward: true, max_grad_norm: 0".into(),
            Self::FourBit => "load_in_4bit: true".into(),
            Self::Length(tokens) => format!("max_length: {tokens}"),
        }
    }

    fn apply_to(self, mut file: RecipeFile) -> RecipeFile {
        match self {
            Self::GradientCheckpointing => {
                file.gradient_checkpointing = Some(CheckpointingChoice::Switch(true));
            }
            Self::MicroBatch { rows, accumulation } => {
                file.per_device_train_batch_size = Some(rows);
                file.gradient_accumulation_steps = Some(accumulation);
            }
            Self::Optimizer(name) => {
                file.optim = Some(name);
                file.optim_args = None;
            }
            Self::OptimizerInBackward => {
                file.optimizer_in_backward = Some(true);
                file.max_grad_norm = Some(0.0);
            }
            Self::FourBit => {
                file.load_in_4bit = Some(true);
                file.load_in_8bit = None;
            }
            Self::Length(tokens) => file.max_length = Some(tokens),
        }
        file
    }
}

/// Returns the prepared recipe with all changes applied, or `None` if the result is not valid.
#[must_use]
pub fn changed(sizer: &Sizer, recipe: &Recipe, changes: &[Change]) -> Option<Recipe> {
    prepared(
        sizer,
        changes.iter().fold(recipe.file().clone(), |file, change| change.apply_to(file)),
    )
}

fn prepared(sizer: &Sizer, file: RecipeFile) -> Option<Recipe> {
    let recipe = Recipe::try_from(RecipeFile { sweep: None, ..file }).ok()?;
    sizer.prepare(recipe).ok()
}

/// Returns the estimate of a recipe file in bytes, or `None` if the recipe is not valid.
fn need(sizer: &Sizer, variant: TorchVariant, file: RecipeFile) -> Option<ByteSize> {
    Some(sizer.size_as(variant, &prepared(sizer, file)?).total())
}

/// Returns the largest number in `1..=most` for which `fits` is true. `fits` must be monotonic.
fn largest(most: u64, fits: impl Fn(u64) -> bool) -> Option<u64> {
    if most == 0 || !fits(1) {
        return None;
    }
    let (mut low, mut high) = (1, most);
    while low < high {
        let middle = low + (high - low).div_ceil(2);
        if fits(middle) { low = middle } else { high = middle - 1 }
    }
    Some(low)
}

/// Upper limit of the search for a length, if the model has none.
const LENGTH_MAX: u64 = 1 << 20;
/// Upper limit of the search for rows, which is also the limit of a recipe.
const ROWS_MAX: u64 = 65_536;
/// Lengths are multiples of this many tokens.
const LENGTH_STEP: u64 = 64;

/// Returns the longest rows of a prepared recipe that fit `space`, in tokens: a multiple of 64, or
/// the model's limit.
#[must_use]
pub fn longest_length(sizer: &Sizer, recipe: &Recipe, space: ByteSize) -> Option<u64> {
    longest_length_as(sizer, TorchVariant::default(), recipe, space)
}

pub(crate) fn longest_length_as(
    sizer: &Sizer,
    variant: TorchVariant,
    recipe: &Recipe,
    space: ByteSize,
) -> Option<u64> {
    let most = sizer.length_max().unwrap_or(LENGTH_MAX).min(LENGTH_MAX);
    let fits = |length| {
        let file = Change::Length(length).apply_to(recipe.file().clone());
        need(sizer, variant, file).is_some_and(|need| need <= space)
    };
    if fits(most) {
        return Some(most);
    }
    largest(most / LENGTH_STEP, |steps| fits(steps * LENGTH_STEP)).map(|steps| steps * LENGTH_STEP)
}

/// Returns the most rows per micro-batch of a prepared recipe that fit `space`.
#[must_use]
pub fn most_rows(sizer: &Sizer, recipe: &Recipe, space: ByteSize) -> Option<u64> {
    most_rows_as(sizer, TorchVariant::default(), recipe, space)
}

pub(crate) fn most_rows_as(
    sizer: &Sizer,
    variant: TorchVariant,
    recipe: &Recipe,
    space: ByteSize,
) -> Option<u64> {
    largest(ROWS_MAX, |rows| {
        let mut file = recipe.file().clone();
        file.per_device_train_batch_size = Some(rows);
        file.gradient_accumulation_steps = None;
        need(sizer, variant, file).is_some_and(|need| need <= space)
    })
}

/// Returns the cheapest change that makes a prepared recipe fit `space`. If no single change is
/// enough, it returns a combination, or `None` if all changes together are not enough.
///
/// Changes are tried in order of cost: first those that cost time (activation checkpointing,
/// smaller micro-batches), then those that cost some precision (8-bit optimizer states, paged
/// states, no gradient clipping, a 4-bit base), and last those that change the data (shorter rows).
/// `need` returns the memory of a prepared recipe: the sizer's estimate, or a corrected one.
#[must_use]
pub fn changes_to_fit(
    sizer: &Sizer,
    recipe: &Recipe,
    space: ByteSize,
    need: &dyn Fn(&Recipe) -> ByteSize,
) -> Option<Vec<Change>> {
    let search = Search { sizer, need, space, length: recipe.data.max_length as u64 };
    let file = recipe.file();
    let oom_retry = oom_retry(sizer, recipe);
    for change in &oom_retry {
        let change = search.smallest_change(*change, file);
        if let Some(change) = change.filter(|change| search.fits(change.apply_to(file.clone()))) {
            return Some(vec![change]);
        }
    }
    // Combine changes. A later change replaces an earlier one of the same kind.
    let mut made: Vec<Change> = Vec::new();
    let (mut changed, mut before) = (file.clone(), search.need(file.clone()));
    for change in oom_retry {
        let Some(change) = search.smallest_change(change, &changed) else { continue };
        let file_after = change.apply_to(changed.clone());
        let after = search.need(file_after.clone());
        // Skip changes that do not save memory.
        if after < before {
            made.retain(|earlier| kind(*earlier) != kind(change));
            made.push(change);
            (changed, before) = (file_after, after);
        }
        if before <= space {
            return Some(search.only_needed(made, file));
        }
    }
    None
}

/// Parameters of the search for changes.
struct Search<'a> {
    sizer: &'a Sizer,
    need: &'a dyn Fn(&Recipe) -> ByteSize,
    space: ByteSize,
    /// Row length of the recipe in tokens.
    length: u64,
}

impl Search<'_> {
    /// Returns the memory of a recipe file, or the maximum value if the recipe is not valid.
    fn need(&self, file: RecipeFile) -> ByteSize {
        prepared(self.sizer, file).map_or(ByteSize(u64::MAX), |recipe| (self.need)(&recipe))
    }

    fn fits(&self, file: RecipeFile) -> bool {
        self.need(file) <= self.space
    }

    /// For a change of the length, returns the greatest length that fits, if any. Returns other
    /// changes as they are, whether they fit or not.
    fn smallest_change(&self, change: Change, file: &RecipeFile) -> Option<Change> {
        let Change::Length(_) = change else { return Some(change) };
        let length = |steps| Change::Length(steps * LENGTH_STEP);
        let fits = |steps| self.fits(length(steps).apply_to(file.clone()));
        largest(self.length / LENGTH_STEP, fits).map(length)
    }

    /// Removes changes that are not needed, the most expensive first.
    fn only_needed(&self, mut made: Vec<Change>, file: &RecipeFile) -> Vec<Change> {
        for at in (0..made.len()).rev() {
            let others = made.iter().enumerate().filter(|(other, _)| *other != at);
            if self.fits(others.fold(file.clone(), |file, (_, change)| change.apply_to(file))) {
                made.remove(at);
            }
        }
        made
    }
}

fn kind(change: Change) -> std::mem::Discriminant<Change> {
    std::mem::discriminant(&change)
}

/// Returns the changes that apply to a recipe, cheapest first.
fn oom_retry(sizer: &Sizer, recipe: &Recipe) -> Vec<Change> {
    let mut oom_retry = Vec::new();
    let level = recipe.gradient_checkpointing;
    // The estimate for `auto` already assumes the strongest checkpointing.
    if !matches!(level, CheckpointingLevel::Block | CheckpointingLevel::Auto) {
        oom_retry.push(Change::GradientCheckpointing);
    }
    let batching = recipe.batching;
    let step = (batching.micro_batch * batching.accumulation) as u64;
    let mut rows = batching.micro_batch as u64 / 2;
    while rows >= 1 {
        oom_retry.push(Change::MicroBatch { rows, accumulation: step / rows });
        rows /= 2;
    }
    match recipe.optim.name {
        OptimName::AdamwTorch | OptimName::AdamwAnyprecision | OptimName::PagedAdamw32bit => {
            oom_retry.push(Change::Optimizer(OptimName::Adamw8bit));
            oom_retry.push(Change::Optimizer(OptimName::PagedAdamw8bit));
        }
        OptimName::Adamw8bit => oom_retry.push(Change::Optimizer(OptimName::PagedAdamw8bit)),
        OptimName::Lion32bit => oom_retry.push(Change::Optimizer(OptimName::Lion8bit)),
        _ => {}
    }
    let packed = match sizer {
        Sizer::Fleetune { model, .. } => model.stored.is_some(),
        Sizer::Torch { setting, .. } => setting.gptq,
    };
    let adapter = recipe.method.makes_adapter();
    if !adapter && matches!(sizer, Sizer::Fleetune { .. }) && !recipe.optim.in_backward {
        oom_retry.push(Change::OptimizerInBackward);
    }
    if adapter && !packed && !matches!(recipe.quantization, Quantization::FourBit(_)) {
        oom_retry.push(Change::FourBit);
    }
    if recipe.data.max_length as u64 > LENGTH_STEP {
        oom_retry.push(Change::Length(LENGTH_STEP));
    }
    oom_retry
}
