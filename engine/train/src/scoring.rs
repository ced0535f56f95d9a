//! Scores of answers by the rewards or the scorers of a recipe, for rollouts and for the evaluator.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use fleetune_data::batch::TokenRow;
use fleetune_data::tokens::Tokens;
use fleetune_data::{IGNORED, Markup, Prompt, Reply, Row, ScoredTexts};
use fleetune_rewards::Builtins;
use fleetune_rewards::text_scores::text_scores;
use fleetune_shared::recipe::TruncationMode;
use fleetune_shared::recipe::settings::scorer::{Scorer, ScorerKind, ScorerRole};
use fleetune_shared::{BasicError, Notice, RewardInput, RewardRequest, Scores};
use serde_json::{Value, json};

use crate::encoder_folders::EncoderFolders;
use crate::encoder_scorer::EncoderScorer;
use crate::objective::weighted_sums;
use crate::scored_images::ScoredImages;
use crate::step_source::Halt;
use crate::{EngineError, Observer, Result};

/// One list of scorers, with the built-in ones compiled.
#[derive(Debug)]
pub(crate) struct Panel {
    scorers: Vec<Scorer>,
    builtins: Builtins,
    encoders: BTreeMap<String, EncoderScorer>,
    /// Warnings that the user has got.
    given: Mutex<Vec<Notice>>,
}

/// Rewards of one answer.
#[derive(Debug)]
pub(crate) struct Rewarded {
    /// Score of each reward of the recipe.
    pub(crate) scores: Scores,
    /// Their weighted sum.
    pub(crate) total: Option<f64>,
}

impl Panel {
    pub(crate) fn new(scorers: &[Scorer], folders: &EncoderFolders) -> Result<Self> {
        Ok(Self {
            scorers: scorers.to_vec(),
            builtins: Builtins::new(scorers)?,
            encoders: EncoderScorer::all(scorers, folders)?,
            given: Mutex::default(),
        })
    }

    pub(crate) fn scorers(&self) -> &[Scorer] {
        &self.scorers
    }

    /// Returns the scorer of this name if it asks an encoder.
    pub(crate) fn encoder(&self, name: &str) -> Option<&EncoderScorer> {
        self.encoders.get(name)
    }

    /// Returns the scores of each scorer. The observer asks programs and servers. `of_caller` gets
    /// each scorer that needs more than the input: a reward model, or the evaluator's verdict or
    /// references.
    pub(crate) fn by_scorer(
        &self,
        input: &RewardRequest,
        observer: &mut dyn Observer,
        mut of_caller: impl FnMut(&Scorer, &dyn Observer) -> Result<Scores, Halt>,
    ) -> Result<Vec<Scores>, Halt> {
        let mut external = Vec::new().into_iter();
        if let Some(first) = self.scorers.iter().find(|scorer| scorer.is_relayed()) {
            self.warn_once(ScoredImages::of(input).warnings(&self.scorers), observer);
            let request = relayed(input, self.scorers.iter());
            let request = request.map_err(|error| Halt::Reward(error.into()))?;
            let found = match first.role {
                ScorerRole::Reward => observer.external_rewards(&request),
                ScorerRole::Metric => observer.external_scorers(&request),
            };
            external = found.map_err(Halt::Reward)?.ok_or(Halt::Stop)?.into_iter();
        }
        let mut scores = Vec::with_capacity(self.scorers.len());
        for (index, scorer) in self.scorers.iter().enumerate() {
            let found = match scorer.kind {
                _ if scorer.text_score().is_some() && scorer.role == ScorerRole::Metric => {
                    of_caller(scorer, observer)?
                }
                ScorerKind::Builtin(_) | ScorerKind::Text(_) => {
                    pure_scores(&self.builtins, (index, scorer), input).map_err(Halt::Reward)?
                }
                ScorerKind::External(_) | ScorerKind::Judge(_) => {
                    external.next().unwrap_or_default()
                }
                ScorerKind::Encoder(_) => self.encoders[&scorer.name].scores(input, observer)?,
                ScorerKind::Environment => {
                    input.answers.iter().map(|it| it.episode()?.reward).collect()
                }
                ScorerKind::Model(_) | ScorerKind::Verdict => of_caller(scorer, observer)?,
            };
            scores.push(checked(&scorer.title(), found, input.answers.len())?);
        }
        Ok(scores)
    }

    fn warn_once(&self, warnings: Vec<Notice>, observer: &mut dyn Observer) {
        let mut given = self.given.lock().unwrap_or_else(PoisonError::into_inner);
        for warning in warnings {
            if !given.contains(&warning) {
                given.push(warning.clone());
                observer.notice(warning);
            }
        }
    }

    /// Returns the rewards of each answer. `of_model` asks the reward model with that index among
    /// the models.
    pub(crate) fn score(
        &self,
        input: &RewardRequest,
        observer: &mut dyn Observer,
        mut of_model: impl FnMut(usize, &dyn Observer) -> Result<Vec<f64>, Halt>,
    ) -> Result<Vec<Rewarded>, Halt> {
        let mut models = 0;
        let scores = self.by_scorer(input, observer, |_, observer| {
            models += 1;
            Ok(of_model(models - 1, observer)?.into_iter().map(Some).collect())
        })?;
        let totals = weighted_sums(&self.scorers, &scores);
        let totals = checked("reward `sum`", totals, input.answers.len())?;
        let rewarded = |(at, total): (usize, _)| Rewarded {
            scores: scores.iter().map(|it| it[at]).collect(),
            total,
        };
        Ok(totals.into_iter().enumerate().map(rewarded).collect())
    }
}

/// Returns the request for the externals among `scorers`. It has the expected replies only for a
/// judge, and the files of the images only for a function, a program or a server.
pub(crate) fn relayed<'a>(
    request: &RewardRequest,
    scorers: impl Iterator<Item = &'a Scorer>,
) -> Result<RewardRequest, BasicError> {
    let scorers = Vec::from_iter(scorers);
    let mut sent = request.clone();
    if !scorers.iter().any(|scorer| scorer.judge().is_some()) {
        sent.expected.clear();
    }
    if scorers.iter().any(|scorer| scorer.external().is_some()) {
        sent.images = ScoredImages::of(request).files()?;
    }
    Ok(sent)
}

/// Returns whether a scorer reads only an answer and its row.
pub(crate) fn is_pure(scorer: &Scorer) -> bool {
    matches!(scorer.kind, ScorerKind::Builtin(_) | ScorerKind::Text(_))
}

/// Returns the scores of such a scorer, which has this index in the list of `builtins`.
pub(crate) fn pure_scores(
    builtins: &Builtins,
    (index, scorer): (usize, &Scorer),
    input: &RewardRequest,
) -> Result<Scores> {
    let Some(score) = scorer.text_score() else {
        return Ok(builtins.score(index, input)?);
    };
    let scores = text_scores(&scorer.title(), score, input)?;
    Ok(scores.into_iter().map(|it| Some(it?.value)).collect())
}

/// Returns the cell that a reply is compared with, given the message or the cell that its row
/// expects from a model with `markup`.
pub(crate) fn without_reasoning(expected: &Value, markup: Markup) -> Value {
    match expected {
        Value::Object(_) => Reply::of_message(expected, markup).content.into(),
        Value::String(text) => {
            without_reasoning(&json!({"role": "assistant", "content": text}), markup)
        }
        other => other.clone(),
    }
}

/// Returns the row that a reward model reads of an answer. `asked` is the prompt of its row, and
/// `prompt_ids` are the tokens that the model got, with the observation of an environment.
pub(crate) fn model_row(
    texts: &ScoredTexts<'_>,
    (asked, prompt_ids): (&Value, &[u32]),
    answer: &RewardInput,
    max_length: usize,
) -> Result<TokenRow> {
    let prompt = match answer.episode() {
        Some(episode) => episode.observed(asked.clone()),
        None => asked.clone(),
    };
    let prompt = Prompt { input_ids: prompt_ids.to_vec(), prompt, columns: answer.columns.clone() };
    Ok(scored_row(texts.ids_of(&prompt, answer)?.into(), max_length))
}

/// Returns a row without labels that keeps the end: the text of an answer can take more tokens than
/// the model wrote.
pub(crate) fn scored_row(mut tokens: Tokens, max_length: usize) -> TokenRow {
    tokens.truncate(max_length, TruncationMode::KeepEnd);
    tokens.map(|input_ids| Row { labels: vec![IGNORED; input_ids.len()], input_ids })
}

/// Largest size of a score, beyond which squares and gradients overflow.
const SCORE_MAX: f64 = 1e15;

/// Returns the scores of the scorer `title` if there is a usable one, or none, for each answer.
fn checked(title: &str, scores: Scores, answers: usize) -> Result<Scores, Halt> {
    let usable = -SCORE_MAX..=SCORE_MAX;
    let found = match scores.iter().flatten().find(|score| !usable.contains(*score)) {
        Some(score) => format!("the score {score:e}, expected a number within ±{SCORE_MAX:e}"),
        None if scores.len() != answers => format!("{} scores for {answers} answers", scores.len()),
        None => return Ok(scores),
    };
    Err(Halt::Reward(EngineError::input(format!("{title}: it gave {found}"))))
}

#[cfg(test)]
mod tests {
    use fleetune_shared::recipe::validate::scorers::ScorerList;

    use super::*;

    #[test]
    fn expected_replies_are_relayed_only_to_a_judge() {
        let entries = vec![json!({"command": ["score"]}), json!({"judge": "job:7", "rubric": "a"})];
        let list = ScorerList::read(entries).unwrap();
        let (answers, expected) = (vec![RewardInput::default()], vec![json!("x")]);
        let input = RewardRequest { answers, expected, ..RewardRequest::default() };
        let to_program = relayed(&input, list.scorers().iter().take(1)).unwrap();
        assert_eq!((&to_program.answers, to_program.expected.len()), (&input.answers, 0));
        let to_both = relayed(&input, list.scorers().iter()).unwrap();
        assert_eq!(to_both, input);
    }
}
