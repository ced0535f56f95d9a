//! Rewards of sampled answers.

use std::sync::Arc;

use fleetune_data::batch::{TokenBatch, TokenRow};
use fleetune_model::Model;
use fleetune_model::generate::TextCodec;
use fleetune_shared::phase::Phase;
use fleetune_shared::tool_use::ToolCounts;
use fleetune_shared::{RewardInput, RewardRequest, Scores};

use super::answer::Answer;
use super::companions::Companions;
use super::context::{Context, steps_per_epoch};
use super::sample::{Draw, Drawn, sample};
use crate::answering::tools::counts_of;
use crate::checkpoint::state::State;
use crate::reward_model::Scorable;
use crate::scoring::{Rewarded, model_row, without_reasoning};
use crate::step_source::{Halt, Metrics};
use crate::{Observer, Result};

/// An answer with its rewards.
#[derive(Debug)]
pub(super) struct Scored {
    pub(super) answer: Answer,
    /// Its text and its row.
    pub(super) input: RewardInput,
    /// Score of each reward of the recipe.
    pub(super) scores: Scores,
    /// Their weighted sum, less the penalty for a missing end.
    pub(super) reward: Option<f64>,
    /// Metrics that the rewards logged in the call that scored it.
    pub(super) logged: Arc<Metrics>,
    /// Calls and turns, in a run with tools.
    pub(super) tool_counts: ToolCounts,
    /// Tokens that the decoder has computed for all turns, in a run with tools.
    pub(super) computed: usize,
}

/// Returns the scores of each reward for all `answers`.
pub(super) fn by_reward(answers: &[Scored]) -> Vec<Scores> {
    let rewards = answers.first().map_or(0, |first| first.scores.len());
    (0..rewards).map(|at| answers.iter().map(|answer| answer.scores[at]).collect()).collect()
}

/// Returns the reward of each answer.
pub(super) fn totals(answers: &[Scored]) -> Scores {
    answers.iter().map(|answer| answer.reward).collect()
}

/// Samples and scores `group` answers to each prompt.
pub(super) fn sample_and_score(
    context: &Context<'_>,
    (model, companions): (&mut Model, &mut Companions),
    (draws, group): (&[Draw], usize),
    state: &State,
    observer: &mut dyn Observer,
) -> Result<Vec<Scored>, Halt> {
    let answers = sample(context, model, draws, group, observer)?;
    let _phase = Phase::begin("scoring answers", 0);
    let prompts = || draws.iter().flat_map(|draw| std::iter::repeat_n(&draw.prompt, group));
    let mut request = RewardRequest {
        step: state.step,
        steps_total: state.steps_total,
        ..RewardRequest::default()
    };
    for (prompt, Drawn { answer, reply, .. }) in prompts().zip(&answers) {
        request.answers.push(context.reward_input(prompt, &answer.tokens, reply)?);
    }

    let mut rows = Vec::new();
    if let Some(texts) = &context.scored_texts {
        for ((prompt, drawn), input) in prompts().zip(&answers).zip(&request.answers) {
            let asked = (&prompt.prompt, drawn.answer.prompt.ids());
            rows.push(model_row(texts, asked, input, context.data.max_length)?);
        }
    }
    let batches = scoring_batches(context, &rows);
    observer.set_epoch(state.step as f64 / steps_per_epoch(context.prompts).max(1) as f64);
    let markup = context.codec.as_ref().map(TextCodec::markup).unwrap_or_default();
    let expected = draws.iter().map(|draw| without_reasoning(&draw.expected, markup));
    request.expected = Vec::from_iter(expected.flat_map(|it| std::iter::repeat_n(it, group)));
    let rewarded = context.rewards.score(&request, observer, |index, observer| {
        let (rewards, base) = companions.rewards(model);
        rewards[index].scores(
            base,
            &Scorable { answers: &request.answers, batches: &batches },
            observer,
        )
    })?;

    let logged = Arc::new(observer.reward_metrics());
    let scored = |((drawn, input), Rewarded { scores, total }): ((Drawn, _), _)| {
        let Drawn { answer, reply, computed } = drawn;
        let penalty = if answer.ended { 0.0 } else { context.online.missing_eos_penalty };
        Scored {
            answer,
            input,
            scores,
            reward: total.map(|total| total - penalty),
            logged: Arc::clone(&logged),
            tool_counts: counts_of(&reply),
            computed,
        }
    };
    Ok(answers.into_iter().zip(request.answers).zip(rewarded).map(scored).collect())
}

/// Splits rows into the passes of a reward model.
pub(super) fn scoring_batches(context: &Context<'_>, rows: &[TokenRow]) -> Vec<TokenBatch> {
    let longest = rows.iter().map(|row| row.input_ids.len()).max().unwrap_or(1);
    let count =
        (context.limits.tokens / longest.max(1)).clamp(1, context.recipe.batching.micro_batch);
    rows.chunks(count).map(TokenBatch::of).collect()
}
