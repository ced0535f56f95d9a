//! Scores of answers by the rewards of a recipe, for rollouts and for the evaluator.

use fleetune_data::internal::{TokenRow, Tokens};
use fleetune_data::{IGNORED, Prompt, Row, ScoredTexts};
use fleetune_rewards::Builtins;
use fleetune_shared::recipe::TruncationMode;
use fleetune_shared::recipe::reward::{Reward, RewardKind};
use fleetune_shared::{RewardInput, RewardRequest, Scores};

use crate::objective::total_rewards;
use crate::step_source::Halt;
use crate::{EngineError, Observer, Result};

/// Rewards of a recipe, with the built-in ones compiled.
#[derive(Debug)]
pub(crate) struct Scorer {
    rewards: Vec<Reward>,
    builtins: Builtins,
}

/// Rewards of one answer.
#[derive(Debug)]
pub(crate) struct Rewarded {
    /// Score of each reward of the recipe.
    pub(crate) scores: Scores,
    /// Their weighted sum.
    pub(crate) total: Option<f64>,
}

impl Scorer {
    pub(crate) fn new(rewards: &[Reward]) -> Result<Self> {
        Ok(Self { rewards: rewards.to_vec(), builtins: Builtins::new(rewards)? })
    }

    /// Scores each answer. The observer asks programs and servers, and `of_model` the reward model
    /// with that index among the models.
    pub(crate) fn score(
        &self,
        request: &RewardRequest,
        observer: &mut dyn Observer,
        mut of_model: impl FnMut(usize, &dyn Observer) -> Result<Vec<f64>, Halt>,
    ) -> Result<Vec<Rewarded>, Halt> {
        let (rewards, answers) = (&self.rewards, request.answers.len());
        let mut external = Vec::new().into_iter();
        if rewards.iter().any(|reward| reward.external().is_some()) {
            let found = observer.external_rewards(request).map_err(Halt::Reward)?;
            external = found.ok_or(Halt::Stop)?.into_iter();
        }
        let (mut scores, mut models) = (Vec::with_capacity(rewards.len()), 0);
        for (index, reward) in rewards.iter().enumerate() {
            let found = match reward.kind {
                RewardKind::Builtin(_) => self
                    .builtins
                    .score(index, request)
                    .map_err(|error| Halt::Reward(error.into()))?,
                RewardKind::External(_) => external.next().unwrap_or_default(),
                RewardKind::Model(_) => {
                    models += 1;
                    of_model(models - 1, observer)?.into_iter().map(Some).collect()
                }
            };
            scores.push(checked(&reward.name, found, answers)?);
        }
        let totals = checked("sum", total_rewards(rewards, &scores), answers)?;
        let rewarded = |(at, total): (usize, _)| Rewarded {
            scores: scores.iter().map(|it| it[at]).collect(),
            total,
        };
        Ok(totals.into_iter().enumerate().map(rewarded).collect())
    }
}

/// Returns the row that a reward model reads of an answer.
pub(crate) fn model_row(
    texts: &ScoredTexts<'_>,
    prompt: &Prompt,
    answer: &RewardInput,
    max_length: usize,
) -> Result<TokenRow> {
    Ok(scored_row(texts.ids_of(prompt, answer)?.into(), max_length))
}

/// Returns a row without labels that keeps the end: the text of an answer can take more tokens than
/// the model wrote.
pub(crate) fn scored_row(mut tokens: Tokens, max_length: usize) -> TokenRow {
    tokens.truncate(max_length, TruncationMode::KeepEnd);
    tokens.map(|input_ids| Row { labels: vec![IGNORED; input_ids.len()], input_ids })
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
