//! Scores of an evaluation's answers by the rewards of a recipe.

use std::collections::BTreeSet;
use std::path::Path;

use fleetune_data::{MicroBatch, Prompt, ScoredTexts};
use fleetune_model::generate::{End, TextCodec};
use fleetune_model::{AdapterSlot, Model};
use fleetune_rewards::Builtins;
use fleetune_shared::recipe::reward::Reward;
use fleetune_shared::recipe::{DataSettings, Online};
use fleetune_shared::{RewardRequest, Scores};
use serde_json::Value;

use super::encode::{Encoded, at};
use super::item::Item;
use super::measure::Answered;
use super::options::EvalOptions;
use crate::reward_check::check_row;
use crate::reward_model::{check_folders, reward_model};
use crate::scoring::{Scorer, model_row};
use crate::step_source::Halt;
use crate::{Observer, Result};

/// Scores of all answers.
pub(super) struct RewardScores {
    pub(super) by_name: Vec<(String, Scores)>,
    /// Weighted sums, less the penalty for a missing end.
    pub(super) totals: Scores,
}

/// Returns an item as rewards get it. Those of the columns `names` that it lacks are null.
fn row_of(item: &Item, names: &BTreeSet<&String>) -> Prompt {
    let (prompt, mut columns) = (item.prompt.clone(), item.columns.clone());
    for name in names {
        columns.entry(*name).or_insert(Value::Null);
    }
    Prompt { prompt, columns, ..Prompt::default() }
}

/// Tries the built-in rewards on the first question, so that a missing column costs no generation.
pub(super) fn check_columns(items: &[Item], rewards: &[Reward]) -> Result<()> {
    let Some(first) = items.iter().find(|item| item.question.is_some()) else { return Ok(()) };
    let names = BTreeSet::from_iter(items.iter().flat_map(|item| item.columns.keys()));
    check_row(&Builtins::new(rewards)?, rewards, &row_of(first, &names)).map_err(at(first))
}

/// Rewards of a recipe, with their models.
pub(super) struct Rewards<'a> {
    online: &'a Online,
    data: &'a DataSettings,
    scorer: Scorer,
    models: Vec<AdapterSlot>,
}

impl<'a> Rewards<'a> {
    /// Prepares the rewards, if there are any. `model` was loaded from `base`.
    pub(super) fn load(
        options: &'a EvalOptions,
        model: &Model,
        base: &Path,
    ) -> Result<Option<Self>> {
        let Some((recipe, online)) = options.recipe.as_ref().zip(options.online()) else {
            return Ok(None);
        };
        check_folders(&options.reward_models, online)?;
        let models = options.reward_models.iter().map(|folder| reward_model(model, folder, base));
        let (scorer, models) = (Scorer::new(&online.rewards)?, models.collect::<Result<_>>()?);
        Ok(Some(Self { online, data: &recipe.data, scorer, models }))
    }

    /// Scores the answers in batches as large as those of training, which the timeouts are chosen for.
    pub(super) fn score(
        &mut self,
        model: &mut Model,
        codec: &TextCodec,
        tasks: &[Encoded],
        answers: &[Answered],
        observer: &mut dyn Observer,
    ) -> Result<RewardScores, Halt> {
        let settings = self.data.inheriting(codec.format().prompting());
        let max_length = settings.max_length.min(model.spec().max_position_embeddings);
        let texts = || ScoredTexts::new(&settings, Some(codec.tokenizer()), model.spec());
        let texts = (!self.models.is_empty()).then(texts).transpose()?;
        let names = BTreeSet::from_iter(tasks.iter().flat_map(|task| task.item.columns.keys()));
        let mut rewarded = Vec::with_capacity(answers.len());
        for batch in answers.chunks(self.online.generation.batch) {
            // A reward that changes during a run sees its end.
            let mut request = RewardRequest { step: 1, steps_total: 1, answers: Vec::new() };
            let mut rows = Vec::new();
            for Answered { task, response, .. } in batch {
                let Prompt { prompt, columns, .. } = row_of(&tasks[*task].item, &names);
                let input = response.reply.reward_input(prompt, columns, response.ids.clone());
                if let Some(texts) = &texts {
                    let (prompt, columns) = (input.prompt.clone(), input.columns.clone());
                    let prompt = Prompt { input_ids: response.prompt.clone(), prompt, columns };
                    rows.push(model_row(texts, &prompt, &input, max_length)?);
                }
                request.answers.push(input);
            }
            rewarded.extend(self.scorer.score(&request, observer, |index, observer| {
                let mut scores = Vec::with_capacity(rows.len());
                for row in &rows {
                    Halt::if_requested(observer)?;
                    let score = |model: &mut Model| model.scores(&MicroBatch::of(&[row]));
                    scores.extend(model.with_slot(&mut self.models[index], score)?);
                }
                Ok(scores)
            })?);
        }
        let scores_of = |at: usize| rewarded.iter().map(|it| it.scores[at]).collect();
        let by_name = self.online.rewards.iter().enumerate();
        let totals = rewarded.iter().zip(answers).map(|(it, answer)| match answer.response.end {
            End::Stop => it.total,
            End::Length => it.total.map(|total| total - self.online.missing_eos_penalty),
        });
        Ok(RewardScores {
            by_name: by_name.map(|(at, reward)| (reward.name.clone(), scores_of(at))).collect(),
            totals: totals.collect(),
        })
    }
}
