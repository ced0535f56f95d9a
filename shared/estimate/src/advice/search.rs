//! Search for the cheapest changes that make a recipe fit.

use fleetune_shared::recipe::{
    CheckpointingLevel, KtoLoss, Objective, OptimName, Quantization, RecipeKeys,
};
use fleetune_shared::{BatchChange, ByteSize, Recipe};

use super::change::{Change, CompletionKey, applied, prepared};
use super::limits::LENGTH_STEP;
use crate::Sizer;
use crate::bisect::largest;

/// Need of a recipe that cannot run.
const INVALID: ByteSize = ByteSize(u64::MAX);

/// Returns the cheapest change that makes a prepared recipe fit `space`. If no single change is
/// enough, it returns a combination, or `None` if it finds none.
///
/// Changes are tried in order of cost: first those that cost time (activation checkpointing,
/// smaller micro-batches, fewer answers at a time, offloading), then those that cost some precision (8-bit optimizer states, paged
/// states, no gradient clipping, a 4-bit base), and last those that change the data (shorter rows).
/// Combinations that keep rows whole precede shorter rows.
/// `need` returns the memory of a prepared recipe: the sizer's estimate, or a corrected one.
#[must_use]
pub fn changes_to_fit(
    sizer: &Sizer,
    recipe: &Recipe,
    space: ByteSize,
    need: &dyn Fn(&Recipe) -> ByteSize,
) -> Option<Vec<Change>> {
    let search = Search { sizer, need, space };
    let file = recipe.keys();
    let (slower, lengths) = (slower(sizer, recipe), Vec::from_iter(lengths(recipe)));
    let savers = [slower.clone(), less_exact(sizer, recipe)].concat();
    let sets = sets_of(slower, &savers);
    let kept = |made: &[Change]| made.iter().find_map(|it| tokens(*it)).unwrap_or(u64::MAX);
    let shorter = |length: &Change| {
        let cuts = sets.iter().filter_map(|set| search.cut(*length, set, file));
        // A later, less exact set must at least double the length.
        cuts.reduce(|exact, other| if kept(&other) / 2 >= kept(&exact) { other } else { exact })
    };
    let made = search
        .single(&savers, file)
        .or_else(|| search.combined(savers.clone(), file))
        .or_else(|| search.combined(sets.last().filter(|it| **it != savers)?.clone(), file))
        .or_else(|| lengths.iter().find_map(shorter))
        .or_else(|| search.combined([&savers[..], &lengths].concat(), file))?;
    Some(search.mildest(made, &savers, file))
}

/// Returns the parts of `savers` that are tried together, from the most exact one.
fn sets_of(slower: Vec<Change>, savers: &[Change]) -> Vec<Vec<Change>> {
    let without = |is_out: fn(&Change) -> bool| {
        Vec::from_iter(savers.iter().copied().filter(|it| !is_out(it)))
    };
    let same_optimizer =
        without(|it| matches!(it, Change::Optimizer(_) | Change::OptimizerInBackward));
    let mut sets = vec![slower, same_optimizer, savers.to_vec()];
    // `optimizer_in_backward` excludes gradient accumulation.
    if savers.contains(&Change::OptimizerInBackward) {
        sets.push(without(|it| matches!(it, Change::MicroBatch { .. })));
    }
    sets.dedup();
    sets
}

/// Parameters of the search for changes.
struct Search<'a> {
    sizer: &'a Sizer,
    need: &'a dyn Fn(&Recipe) -> ByteSize,
    space: ByteSize,
}

impl Search<'_> {
    /// Returns the memory of a recipe file, or [`INVALID`].
    fn need(&self, file: RecipeKeys) -> ByteSize {
        prepared(self.sizer, file).map_or(INVALID, |recipe| (self.need)(&recipe))
    }

    fn fits(&self, file: RecipeKeys) -> bool {
        self.need(file) <= self.space
    }

    /// Returns the first of `changes` that is enough by itself.
    fn single(&self, changes: &[Change], file: &RecipeKeys) -> Option<Vec<Change>> {
        changes.iter().find(|it| self.fits(it.apply_to(file.clone()))).map(|it| vec![*it])
    }

    /// Combines changes until they are enough. A later change replaces an earlier one of the same kind.
    fn combined(&self, mut unused: Vec<Change>, file: &RecipeKeys) -> Option<Vec<Change>> {
        let mut made: Vec<Change> = Vec::new();
        let (mut changed, mut before) = (file.clone(), self.need(file.clone()));
        while before > self.space {
            // A change that saved nothing can help once another phase is the peak.
            let (at, change, after) = unused.iter().enumerate().find_map(|(at, change)| {
                let change = self.smallest_change(*change, &changed);
                let after = self.need(change.apply_to(changed.clone()));
                (after < before).then_some((at, change, after))
            })?;
            unused.remove(at);
            made.retain(|earlier| kind(*earlier) != kind(change));
            made.push(change);
            (changed, before) = (change.apply_to(changed), after);
        }
        Some(self.only_needed(made, file))
    }

    /// Shortens `length` as far as `savers` leave it necessary. Returns it after those that it needs.
    fn cut(&self, length: Change, savers: &[Change], file: &RecipeKeys) -> Option<Vec<Change>> {
        let apply = |made: &[Change]| applied(made, file);
        let shortest = Search { space: ByteSize(0), ..*self }.smallest_change(length, file);
        // Some savers help only with shorter rows: fewer rows on a CPU, offloading with little host memory.
        let needs =
            |made: &[Change]| [apply(made), shortest.apply_to(apply(made))].map(|it| self.need(it));
        let (mut made, mut before) = (Vec::new(), needs(&[]));
        // A saver that was left out gets a second try, since another phase may be the peak by then.
        for (at, saver) in savers.iter().chain(savers).enumerate() {
            if at >= savers.len() && made.iter().any(|it| kind(*it) == kind(*saver)) {
                continue;
            }
            let others = made.iter().copied().filter(|it| kind(*it) != kind(*saver));
            let more = Vec::from_iter(others.chain([*saver]));
            let after = needs(&more);
            if after.iter().zip(before).any(|(after, before)| *after <= before && *after != INVALID)
            {
                (made, before) = (more, after);
            }
        }
        // The second round is without a saver that limits the length instead of raising it.
        for _ in 0..2 {
            made.retain(|it| kind(*it) != kind(length));
            made.push(self.smallest_change(length, &apply(&made)));
            let tried = made.len();
            made = self.only_needed(made, file);
            if made.len() == tried {
                break;
            }
        }
        self.fits(apply(&made)).then_some(made)
    }

    /// For a change of a length, returns the greatest length up to its own that fits, or else the shortest.
    /// Returns other changes as they are, whether they fit or not.
    fn smallest_change(&self, change: Change, file: &RecipeKeys) -> Change {
        let shortened = |most: u64, taken: u64, change: &dyn Fn(u64) -> Change| {
            let length = |steps| change((taken + steps) * LENGTH_STEP);
            let fits = |steps| self.fits(length(steps).apply_to(file.clone()));
            length(largest((most / LENGTH_STEP).saturating_sub(taken), fits).unwrap_or(1))
        };
        match change {
            Change::Length(most) => {
                // A row must be longer than its answer.
                let recipe = prepared(self.sizer, file.clone());
                let online = recipe.as_ref().and_then(|recipe| recipe.objective.online());
                let answer = online.map_or(0, |it| it.generation.max_completion_length as u64);
                shortened(most, answer / LENGTH_STEP, &Change::Length)
            }
            Change::PromptLength(most) => shortened(most, 0, &Change::PromptLength),
            Change::CompletionLength(key, most) => {
                shortened(most, 0, &|tokens| Change::CompletionLength(key, tokens))
            }
            other => other,
        }
    }

    /// Replaces each change by the first of its kind in `savers` that is enough beside the others.
    fn mildest(&self, mut made: Vec<Change>, savers: &[Change], file: &RecipeKeys) -> Vec<Change> {
        for (at, change) in made.clone().into_iter().enumerate().rev() {
            for milder in savers.iter().filter(|it| kind(**it) == kind(change)) {
                made[at] = *milder;
                if *milder == change || self.fits(applied(&made, file)) {
                    break;
                }
            }
        }
        made
    }

    /// Removes changes that are not needed, the most expensive first.
    fn only_needed(&self, mut made: Vec<Change>, file: &RecipeKeys) -> Vec<Change> {
        for at in (0..made.len()).rev() {
            if self.fits(applied(&[&made[..at], &made[at + 1..]].concat(), file)) {
                made.remove(at);
            }
        }
        made
    }
}

/// Returns the length that a change sets.
fn tokens(change: Change) -> Option<u64> {
    match change {
        Change::Length(tokens)
        | Change::PromptLength(tokens)
        | Change::CompletionLength(_, tokens) => Some(tokens),
        _ => None,
    }
}

fn kind(change: Change) -> std::mem::Discriminant<Change> {
    std::mem::discriminant(&change)
}

/// Returns the changes that apply to a recipe and cost only time, cheapest first.
fn slower(sizer: &Sizer, recipe: &Recipe) -> Vec<Change> {
    let mut changes = Vec::new();
    let level = recipe.gradient_checkpointing;
    // The estimate for `auto` already assumes the strongest checkpointing.
    if !matches!(level, CheckpointingLevel::Block | CheckpointingLevel::Auto) {
        changes.push(Change::GradientCheckpointing);
    }
    changes.extend(smaller_batches(recipe));
    if matches!(sizer, Sizer::Fleetune { device, .. } if recipe.may_offload(*device)) {
        changes.push(Change::ActivationOffloading);
    }
    changes
}

/// Returns the changes that apply to a recipe and cost some precision, cheapest first.
fn less_exact(sizer: &Sizer, recipe: &Recipe) -> Vec<Change> {
    let mut changes = Vec::new();
    match recipe.optim.name {
        OptimName::AdamwTorch | OptimName::AdamwAnyprecision | OptimName::PagedAdamw32bit => {
            changes.push(Change::Optimizer(OptimName::Adamw8bit));
            changes.push(Change::Optimizer(OptimName::PagedAdamw8bit));
        }
        OptimName::Adamw8bit => changes.push(Change::Optimizer(OptimName::PagedAdamw8bit)),
        OptimName::Lion32bit => changes.push(Change::Optimizer(OptimName::Lion8bit)),
        _ => {}
    }
    let packed = match sizer {
        Sizer::Fleetune { model, .. } => model.stored.is_some(),
        Sizer::Torch { setting, .. } => setting.gptq,
    };
    let adapter = recipe.method.makes_adapter();
    if !adapter && matches!(sizer, Sizer::Fleetune { .. }) && !recipe.optim.in_backward {
        changes.push(Change::OptimizerInBackward);
    }
    if adapter && !packed && !matches!(recipe.quantization, Quantization::FourBit(_)) {
        changes.push(Change::FourBit);
    }
    changes
}

/// Iterates over half of `count`, half of that, and so on down to 1.
fn halves(count: usize) -> impl Iterator<Item = u64> {
    (1..=count.ilog2()).map(move |times| count as u64 >> times)
}

/// Returns the fewest rows of a micro-batch to propose. KTO's KL term compares each row with the others.
#[must_use]
pub fn micro_batch_min(recipe: &Recipe) -> u64 {
    if matches!(&recipe.objective, Objective::Kto(kto) if kto.loss == KtoLoss::Kto) { 2 } else { 1 }
}

/// Returns smaller micro-batches of the same step, then smaller numbers of answers that are decoded at a time.
fn smaller_batches(recipe: &Recipe) -> impl Iterator<Item = Change> {
    let generation = recipe.objective.online().map(|online| online.generation);
    let counted = if recipe.keys().steps_per_generation.is_some() { generation } else { None };
    let micro_batch = move |BatchChange { micro_batch: rows, accumulation, .. }| match counted {
        None => Change::MicroBatch { rows, accumulation },
        Some(generation) => Change::MicroBatchOfGeneration {
            rows,
            accumulation,
            steps_per_generation: generation.batch as u64 / rows,
        },
    };
    let waves = halves(recipe.max_num_seqs().unwrap_or(1));
    let fewest = micro_batch_min(recipe);
    std::iter::successors(BatchChange::none(recipe).halved(), |it| it.halved())
        .take_while(move |it| it.micro_batch >= fewest)
        .map(micro_batch)
        .chain(waves.map(Change::Sequences))
}

/// Returns the lengths that can be shortened, with their present values.
fn lengths(recipe: &Recipe) -> impl Iterator<Item = Change> {
    let file = recipe.keys();
    let row = recipe.data.max_length as u64;
    let answer = recipe.objective.online().map(|it| it.generation.max_completion_length as u64);
    let of_answer =
        answer.map(|tokens| (tokens, Change::CompletionLength(CompletionKey::of(file), tokens)));
    let of_rest = match answer {
        Some(answer) if file.max_length.is_none() => {
            (row - answer, Change::PromptLength(row - answer))
        }
        _ => (row, Change::Length(row)),
    };
    let all = of_answer.into_iter().chain([of_rest]);
    all.filter_map(|(tokens, change)| (tokens > LENGTH_STEP).then_some(change))
}
