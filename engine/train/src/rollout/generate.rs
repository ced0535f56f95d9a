//! One generation: choice of its prompts, and replacement of groups that teach nothing.

use fleetune_data::{Cursor, epoch_order};
use fleetune_model::Model;

use super::companions::Companions;
use super::context::Context;
use super::report::generation_metrics;
use super::sample::Draw;
use super::score::{Scored, sample_and_score, totals};
use crate::answering::seed_of;
use crate::checkpoint::state::State;
use crate::objective::has_spread;
use crate::step_source::{Halt, Metrics};
use crate::{Observer, Result};

/// Order of the prompts in the epoch that was last read.
#[derive(Debug, Default)]
pub(super) struct PromptOrder {
    epoch: Option<u64>,
    order: Vec<usize>,
}

impl PromptOrder {
    /// Takes `count` prompts at `cursor` for the generation of `step`. As in TRL, an epoch leaves out
    /// its last prompts if they are too few.
    fn take(
        &mut self,
        context: &Context<'_>,
        cursor: &mut Cursor,
        count: usize,
        step: u64,
    ) -> Result<Vec<Draw>> {
        let (prompts, recipe) = (&context.prompts.train, context.recipe);
        if cursor.position + count > prompts.len() {
            *cursor = Cursor { epoch: cursor.epoch + 1, position: 0 };
        }
        let Cursor { epoch, position } = *cursor;
        if self.epoch.replace(epoch) != Some(epoch) {
            self.order = epoch_order(prompts.len(), recipe.data.sampling, recipe.seed, epoch);
        }
        cursor.position += count;
        let draw = |index: &usize| {
            let seed = seed_of([recipe.seed, step, epoch, *index as u64]);
            let expected = prompts.expected_at(*index)?;
            Ok(Draw { prompt: prompts.get(*index)?, expected, seed })
        };
        self.order[position..cursor.position].iter().map(draw).collect()
    }
}

/// Scored answers of a generation.
pub(super) struct Sampled {
    /// Answers to train on.
    pub(super) answers: Vec<Scored>,
    /// Metrics of all answers, replaced ones included.
    pub(super) metrics: Metrics,
    /// Sampled tokens of all answers with their prompts.
    pub(super) tokens: u64,
    /// Position of the next generation.
    pub(super) cursor: Cursor,
}

/// Samples and scores the generation of the step after `state`.
pub(super) fn generate(
    context: &Context<'_>,
    (model, companions): (&mut Model, &mut Companions),
    order: &mut PromptOrder,
    state: &State,
    observer: &mut dyn Observer,
) -> Result<Sampled, Halt> {
    let (settings, mut cursor) = (&context.online.generation, state.cursor);
    let teaches = |group: &[Scored]| has_spread(&totals(group));
    let (mut all, mut missing) = (Vec::new(), settings.prompts());
    for _ in 0..=settings.resample_rounds {
        let draws = order.take(context, &mut cursor, missing, state.step + 1)?;
        let found = sample_and_score(
            context,
            (model, companions),
            (&draws, settings.group),
            state,
            observer,
        )?;
        missing -= found.chunks(settings.group).filter(|group| teaches(group)).count();
        all.extend(found);
        if missing == 0 {
            break;
        }
    }
    let mut metrics = generation_metrics(context, &all, settings.group);
    if settings.resample_rounds > 0 {
        let replaced = (all.len() - settings.batch) / settings.group;
        metrics.insert("dynamic_sampling/replaced_groups".into(), replaced as f64);
    }
    if context.tools.is_some() {
        let computed: usize = all.iter().map(|scored| scored.computed).sum();
        let whole: usize = all.iter().map(|scored| scored.answer.length()).sum();
        metrics.insert("sampling/computed_ratio".into(), computed as f64 / whole as f64);
    }
    let tokens = all.iter().map(|it| (it.answer.prompt.len() + it.answer.sampled()) as u64).sum();
    let kept = kept_groups(all.chunks(settings.group).map(teaches), missing);
    let answers = all.into_iter().enumerate().filter(|(at, _)| kept[at / settings.group]);
    Ok(Sampled { answers: answers.map(|(_, answer)| answer).collect(), metrics, tokens, cursor })
}

/// Returns for each group whether it is kept: all that teach, and the first `missing` others.
fn kept_groups(teach: impl Iterator<Item = bool>, missing: usize) -> Vec<bool> {
    let mut places = 0..missing;
    teach.map(|teaches| teaches || places.next().is_some()).collect()
}
