//! Rewards of sampled answers.

use fleetune_data::{IGNORED, MicroBatch, Row, ScoredTexts};
use fleetune_model::Model;
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::reward::RewardKind;
use fleetune_shared::{RewardInput, RewardRequest, Scores};

use super::answer::Answer;
use super::companions::Companions;
use super::context::Context;
use super::sample::{Draw, sample};
use crate::checkpoint::State;
use crate::objective::total_rewards;
use crate::step_source::Halt;
use crate::{EngineError, Observer, Result};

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
    let mut request =
        RewardRequest { step: state.step, steps_total: state.steps_total, answers: Vec::new() };
    for (prompt, answer) in prompts().zip(&answers) {
        request.answers.push(RewardInput {
            prompt: match &prompt.prompt {
                serde_json::Value::Null => context.text(&prompt.input_ids)?.into(),
                written => written.clone(),
            },
            completion: context.text(&answer.tokens)?,
            completion_ids: answer.tokens.clone(),
            columns: prompt.columns.clone(),
        });
    }

    let (rewards, mut rows) = (&context.online.rewards, Vec::new());
    if context.online.reward_models().next().is_some() {
        let texts = ScoredTexts::new(&context.recipe.data, context.tokenizer, model.spec())?;
        for (prompt, input) in prompts().zip(&request.answers) {
            let ids = texts.ids(prompt, &input.completion, &input.completion_ids)?;
            // The text of an answer can take more tokens than the model wrote.
            rows.push(unlabelled(&ids[ids.len().saturating_sub(context.recipe.data.max_length)..]));
        }
    }
    let mut external = Vec::new().into_iter();
    if rewards.iter().any(|reward| reward.external().is_some()) {
        let found = observer.external_rewards(&request).map_err(Halt::Reward)?;
        external = found.ok_or(Halt::Stop)?.into_iter();
    }
    let (mut scores, mut models) = (Vec::with_capacity(rewards.len()), 0);
    for (index, reward) in rewards.iter().enumerate() {
        let found = match reward.kind {
            RewardKind::Builtin(_) => context
                .builtins
                .score(index, &request)
                .map_err(|error| Halt::Reward(error.into()))?,
            RewardKind::External(_) => external.next().unwrap_or_default(),
            RewardKind::Model(_) => {
                models += 1;
                let mut found = Vec::with_capacity(rows.len());
                for batch in scoring_batches(context, &rows) {
                    Halt::if_requested(observer)?;
                    found
                        .extend(companions.score(model, models - 1, &batch)?.into_iter().map(Some));
                }
                found
            }
        };
        scores.push(checked(&reward.name, found, answers.len())?);
    }

    let totals = checked("sum", total_rewards(rewards, &scores), answers.len())?;
    let scored = |(at, (answer, input)): (usize, (Answer, RewardInput))| {
        let penalty = if answer.ended { 0.0 } else { context.online.missing_eos_penalty };
        let scores = scores.iter().map(|scores| scores[at]).collect();
        Scored { answer, input, scores, reward: totals[at].map(|total| total - penalty) }
    };
    Ok(answers.into_iter().zip(request.answers).enumerate().map(scored).collect())
}

pub(super) fn unlabelled(ids: &[u32]) -> Row {
    Row { input_ids: ids.to_vec(), labels: vec![IGNORED; ids.len()] }
}

/// Splits rows into the passes of a reward model.
pub(super) fn scoring_batches(context: &Context<'_>, rows: &[Row]) -> Vec<MicroBatch> {
    let longest = rows.iter().map(|row| row.input_ids.len()).max().unwrap_or(1);
    let count =
        (context.limits.tokens / longest.max(1)).clamp(1, context.recipe.batching.micro_batch);
    rows.chunks(count).map(|rows| MicroBatch::of(&Vec::from_iter(rows))).collect()
}

/// Largest size of a score, beyond which squares and gradients overflow.
const SCORE_MAX: f64 = 1e15;

/// Returns the scores of the reward `name` if there is a usable one, or none, for each answer.
fn checked(name: &str, scores: Scores, answers: usize) -> Result<Scores, Halt> {
    let usable = -SCORE_MAX..=SCORE_MAX;
    let found = match scores.iter().flatten().find(|score| !usable.contains(*score)) {
        Some(score) => format!("the score {score:e}, expected a number within ±{SCORE_MAX:e}"),
        None if scores.len() != answers => format!("{} scores for {answers} answers", scores.len()),
        None => return Ok(scores),
    };
    Err(Halt::Reward(EngineError::input(format!("reward `{name}`: it gave {found}"))))
}
