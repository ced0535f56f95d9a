//! Scores of an evaluation's answers by the rewards of a recipe.

use std::collections::BTreeSet;
use std::path::Path;

use fleetune_data::batch::TokenBatch;
use fleetune_data::{Prompt, ScoredTexts};
use fleetune_model::Model;
use fleetune_model::generate::{End, Response, TextCodec};
use fleetune_rewards::Builtins;
use fleetune_shared::recipe::settings::scorer::{HasScorers, ScorerRole};
use fleetune_shared::recipe::{DataSettings, Online};
use fleetune_shared::{RewardRequest, Scores};
use serde_json::Value;

use super::encode::{Encoded, at};
use super::measure::Answered;
use super::options::EvalOptions;
use super::references::expected_of;
use super::scored_rows::row_of;
use super::survey::Survey;
use crate::reward_check::check_row;
use crate::reward_model::{RewardModel, Scorable, check_folders, refuse_for_images};
use crate::scoring::{Panel, Rewarded, model_row, without_reasoning};
use crate::step_source::Halt;
use crate::{Observer, Result};

/// Scores of all answers.
pub(super) struct RewardScores {
    pub(super) by_name: Vec<(String, Scores)>,
    /// Weighted sums, less the penalty for a missing end.
    pub(super) totals: Scores,
}

/// Tries the built-in rewards on the first question, so that a missing column costs no generation.
/// Refuses reward models for tasks with images.
pub(super) fn check_columns(tasks: &Survey, options: &EvalOptions) -> Result<()> {
    if tasks.has_images {
        options.online().map_or(Ok(()), refuse_for_images)?;
    }
    let rewards = options.reward_scorers();
    let Some(first) = &tasks.first_question else { return Ok(()) };
    check_row(&Builtins::new(rewards)?, rewards, &row_of(first, &tasks.columns)).map_err(at(first))
}

/// Rewards of a recipe, with their models.
pub(crate) struct Rewards<'a> {
    online: &'a Online,
    data: &'a DataSettings,
    panel: Panel,
    models: Vec<RewardModel>,
}

impl<'a> Rewards<'a> {
    /// Prepares the rewards, if there are any. `model` was loaded from `base`.
    pub(crate) fn load(
        options: &'a EvalOptions,
        model: &Model,
        base: &Path,
    ) -> Result<Option<Self>> {
        let rewards = &options.scoring_as(ScorerRole::Reward);
        let (Some(recipe), Some(online), false) =
            (&options.recipe, options.online(), rewards.is_empty())
        else {
            return Ok(None);
        };
        check_folders(&options.reward_models, online)?;
        let models = options
            .reward_models
            .iter()
            .map(|folder| RewardModel::load(model, folder, base, recipe));
        let panel = Panel::new(rewards, &options.encoders)?;
        let models = models.collect::<Result<_>>()?;
        Ok(Some(Self { online, data: &recipe.data, panel, models }))
    }

    /// Scores the answers in batches as large as those of training, which the timeouts are chosen for.
    pub(super) fn score(
        &mut self,
        model: &mut Model,
        codec: &TextCodec,
        (tasks, columns): (&[Encoded], &BTreeSet<String>),
        answers: &[Answered],
        observer: &mut dyn Observer,
    ) -> Result<RewardScores, Halt> {
        let mut rewarded = Vec::with_capacity(answers.len());
        for batch in answers.chunks(self.online.generation.batch) {
            let with_row =
                batch.iter().map(|it| (row_of(&tasks[it.task].item, columns), &it.response));
            let with_row = Vec::from_iter(with_row);
            let expected = Vec::from_iter(batch.iter().map(|it| expected_of(&tasks[it.task].item)));
            rewarded.extend(self.score_batch(model, codec, &with_row, &expected, observer)?);
        }
        let scores_of = |at: usize| rewarded.iter().map(|it| it.scores[at]).collect();
        let by_name = self.panel.scorers().iter().enumerate();
        Ok(RewardScores {
            by_name: by_name.map(|(at, reward)| (reward.name.clone(), scores_of(at))).collect(),
            totals: rewarded.iter().map(|it| it.total).collect(),
        })
    }

    /// Scores answers with their rows in one request. A total has the penalty for a missing end.
    /// `expected` has the reply that each row expects.
    pub(crate) fn score_batch(
        &mut self,
        model: &mut Model,
        codec: &TextCodec,
        batch: &[(Prompt, &Response)],
        expected: &[Value],
        observer: &mut dyn Observer,
    ) -> Result<Vec<Rewarded>, Halt> {
        let settings = self.data.inheriting(codec.format().prompting());
        let max_length = settings.max_length.min(model.spec().max_position_embeddings);
        let texts = || ScoredTexts::new(&settings, Some(codec.tokenizer()), model.spec());
        let texts = (!self.models.is_empty()).then(texts).transpose()?;
        // A reward that changes during a run sees its end.
        let mut request = RewardRequest { step: 1, steps_total: 1, ..RewardRequest::default() };
        let mut batches = Vec::new();
        for (row, response) in batch {
            let Prompt { prompt, columns, .. } = row.clone();
            let input = response.reply.reward_input(prompt, columns, response.ids.clone());
            if let Some(texts) = &texts {
                let asked = (&row.prompt, &response.prompt[..]);
                batches.push(TokenBatch::of(&[model_row(texts, asked, &input, max_length)?]));
            }
            request.answers.push(input);
        }
        let markup = codec.markup();
        request.expected = Vec::from_iter(expected.iter().map(|it| without_reasoning(it, markup)));
        let mut rewarded = self.panel.score(&request, observer, |index, observer| {
            self.models[index].scores(
                model,
                &Scorable { answers: &request.answers, batches: &batches },
                observer,
            )
        })?;
        for (it, _) in rewarded.iter_mut().zip(batch).filter(|(_, (_, it))| it.end == End::Length) {
            it.total = it.total.map(|total| total - self.online.missing_eos_penalty);
        }
        Ok(rewarded)
    }
}
