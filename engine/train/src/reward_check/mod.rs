//! Trial of a recipe's rewards or scorers on its prompts, with made-up answers, before a model
//! samples any.

mod answers;
mod dropout;
pub mod environments;
mod held_out;
mod references;

use fleetune_data::{BasicError, ChatTemplate, Markup, Prompt, PromptSets, Prompts, Tokenizer};
use fleetune_rewards::Builtins;
use fleetune_shared::recipe::reward::{Builtin, Extract};
use fleetune_shared::recipe::settings::scorer::{Scorer, ScorerKind, ScorerRole};
use fleetune_shared::{RewardRequest, Scores};
use serde_json::Value;

pub use self::answers::MadeUp;
use self::answers::made_up;
pub(crate) use self::dropout::noise_warnings;
pub(crate) use self::held_out::{check_held_out, try_held_out};
pub(crate) use self::references::{References, reads_numbers};
use crate::scoring::{is_pure, pure_scores, relayed, without_reasoning};
use crate::{EngineError, Result};

/// Most rows whose answers are shown, and sent to programs and servers.
const SHOWN_MAX: usize = 20;
/// Number of rows of each set, evenly spread, on which built-ins are tried too.
pub(crate) const SPREAD: usize = 200;

/// Result of trying all rewards of a recipe.
#[derive(Clone, Debug)]
pub struct RewardCheck {
    /// Answers to the first prompts, each with the number of its row, counted from 1.
    pub answers: Vec<(usize, MadeUp)>,
    /// All scorers in the recipe's order, each with its outcome.
    pub outcomes: Vec<(Scorer, Outcome)>,
    /// Expected reply for each of `answers`.
    expected: Vec<Value>,
    references: References,
    /// Warnings from trials that the caller has made.
    added_warnings: Vec<String>,
}

/// Result of trying one reward.
#[derive(Clone, Debug)]
pub enum Outcome {
    NotTried,
    /// Scores of the shown answers, and whether any answer got one, shown or not.
    Scored {
        scores: Scores,
        applies: bool,
    },
    Failed(String),
}

/// Prompt on which the built-ins are tried.
struct Trial {
    prompt: Prompt,
    /// Reply that its row expects, or null.
    expected: Value,
    place: String,
    /// Number of its row, if its answers are shown.
    shown_as: Option<usize>,
}

impl RewardCheck {
    /// Tries the built-ins on rows from all parts of `sets`, and keeps the scores of the first
    /// `rows`. A reward that fails is part of the result.
    pub(crate) fn of_builtins(
        rewards: &[Scorer],
        sets: &PromptSets,
        tokenizer: Option<&Tokenizer>,
        rows: usize,
    ) -> Result<Self> {
        let shown = rows.clamp(1, SHOWN_MAX).min(sets.train.len());
        let first = (0..shown).map(|i| ("row", &sets.train, i, true));
        let train = spread(&sets.train).map(|i| ("row", &sets.train, i, false));
        let held_out = sets.held_out.iter();
        let held_out =
            held_out.flat_map(|set| spread(set).map(move |i| ("validation row", set, i, false)));
        let trials = first.chain(train).chain(held_out).map(|(title, prompts, i, is_shown)| {
            let place = format!("{title} {}", i + 1);
            let expected = prompts.expected_at(i)?;
            Ok(Trial {
                prompt: prompts.get(i)?.into_holder(),
                expected,
                place,
                shown_as: is_shown.then_some(i + 1),
            })
        });
        Self::of_trials(rewards, trials, tokenizer)
    }

    /// Does the same on the `prompts` of an evaluation, each with its expected reply.
    pub(crate) fn of_tasks(
        scorers: &[Scorer],
        prompts: &[(Prompt, Value)],
        tokenizer: &Tokenizer,
        rows: usize,
    ) -> Result<Self> {
        let first = (1..).zip(prompts).take(rows.clamp(1, SHOWN_MAX)).map(|it| (it, true));
        let all = (1..).zip(prompts).map(|it| (it, false));
        let trials =
            first.chain(all).map(|((row, asked), is_shown): ((usize, &(Prompt, Value)), bool)| {
                let (prompt, expected) = asked.clone();
                let place = format!("validation row {row}");
                Ok(Trial { prompt, expected, place, shown_as: is_shown.then_some(row) })
            });
        Self::of_trials(scorers, trials, Some(tokenizer))
    }

    fn of_trials(
        rewards: &[Scorer],
        trials: impl Iterator<Item = Result<Trial>>,
        tokenizer: Option<&Tokenizer>,
    ) -> Result<Self> {
        let builtins = Builtins::new(rewards)?;
        let template = tokenizer.map(ChatTemplate::of).transpose()?.flatten();
        let markup = template.as_ref().map(ChatTemplate::reply_markup).unwrap_or_default();
        let untried = |reward: &Scorer| {
            if is_pure(reward) {
                Outcome::Scored { scores: Scores::new(), applies: false }
            } else {
                Outcome::NotTried
            }
        };
        let outcomes = rewards.iter().map(|reward| (reward.clone(), untried(reward)));
        let (answers, expected, references, added_warnings) = Default::default();
        let mut check =
            Self { answers, expected, outcomes: outcomes.collect(), references, added_warnings };
        for trial in trials {
            let Trial { prompt, expected, place, shown_as } = trial?;
            let is_shown = shown_as.is_some();
            let answers = made_up(&prompt, rewards, tokenizer, markup)?;
            let expected = vec![without_reasoning(&expected, markup); answers.len()];
            let request = RewardRequest { expected, ..request(answers.iter()) };
            for (index, (reward, outcome)) in check.outcomes.iter_mut().enumerate() {
                let Outcome::Scored { scores, applies } = outcome else { continue };
                match pure_scores(&builtins, (index, &*reward), &request) {
                    Ok(own) => {
                        let is_scored = own.iter().any(Option::is_some);
                        *applies |= is_scored;
                        if !is_shown {
                            check.references.add(reward, &prompt, &place, is_scored);
                        }
                        scores.extend(own.into_iter().filter(|_| is_shown));
                    }
                    Err(error) => *outcome = Outcome::Failed(format!("{error} ({place})")),
                }
            }
            if let Some(row) = shown_as {
                check.answers.extend(answers.into_iter().map(|answer| (row, answer)));
                check.expected.extend(request.expected);
            }
        }
        Ok(check)
    }

    /// Adds a warning from a trial that the caller has made.
    pub fn add_warning(&mut self, text: String) {
        self.added_warnings.push(text);
    }

    /// Adds the scores that `ask` gets for the shown answers from the external rewards at `positions`.
    pub fn add_externals(
        &mut self,
        positions: &[usize],
        ask: impl FnOnce(&RewardRequest) -> Result<Option<Vec<Scores>>, BasicError>,
    ) {
        let answers = self.answers.iter().map(|(_, answer)| answer);
        let request = RewardRequest { expected: self.expected.clone(), ..request(answers) };
        let scorers = positions.iter().map(|position| &self.outcomes[*position].0);
        let asked = relayed(&request, scorers).and_then(|it| ask(&it));
        for (index, position) in positions.iter().enumerate() {
            self.outcomes[*position].1 = match &asked {
                Ok(all) => {
                    let scores = all.iter().flatten().nth(index).cloned().unwrap_or_default();
                    Outcome::Scored { applies: scores.iter().any(Option::is_some), scores }
                }
                Err(error) => Outcome::Failed(error.to_string()),
            };
        }
    }

    /// Returns a warning for each reward that gave no score at all, or none for a row that has
    /// an answer to compare with, or that needs a box for which no prompt asks.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let idle =
            |(_, outcome): &&(_, _)| matches!(outcome, Outcome::Scored { applies: false, .. });
        let idle = self.outcomes.iter().filter(idle).map(|(scorer, _)| {
            let verb = match scorer.role {
                ScorerRole::Reward => "teach",
                ScorerRole::Metric => "measure",
            };
            format!(
                "{} gave no score for any answer that was tried, so it would {verb} nothing; \
                 does it read the right column?",
                scorer.title()
            )
        });
        let asks = |(_, answer): &(_, MadeUp)| answer.input.prompt.to_string().contains("boxed");
        let is_asked = self.answers.iter().any(asks);
        let unasked = self.outcomes.iter().filter(move |(it, _)| needs_box(it) && !is_asked);
        let unasked = unasked.map(|(scorer, _)| {
            let title = scorer.title();
            format!(
                "{title} counts only results in `\\boxed{{…}}`, which the first prompts do \
                 not mention; ask for it in `system_prompt`, or set `extract: last_number`"
            )
        });
        idle.chain(self.references.warnings())
            .chain(unasked)
            .chain(self.added_warnings.iter().cloned())
    }

    /// Returns the cause of each reward that failed.
    fn failures(&self) -> impl Iterator<Item = &str> {
        self.outcomes.iter().filter_map(|(_, outcome)| match outcome {
            Outcome::Failed(cause) => Some(cause.as_str()),
            _ => None,
        })
    }

    /// Refuses a column of numbers with decimal commas, which a scorer would read as lists.
    pub(crate) fn refuse_decimal_commas(&self) -> Result<()> {
        self.references.refuse_decimal_commas()
    }

    /// Checks that no reward failed.
    ///
    /// # Errors
    /// [`EngineError::input`] with the causes.
    pub fn require_success(&self) -> Result<()> {
        let mut causes = Vec::from_iter(self.failures());
        // The functions of one file fail together.
        causes.dedup();
        match causes.join("\n") {
            causes if causes.is_empty() => Ok(()),
            causes => Err(EngineError::input(causes)),
        }
    }
}

fn needs_box(reward: &Scorer) -> bool {
    matches!(&reward.kind,
        ScorerKind::Builtin(Builtin::Numeric(numeric) | Builtin::CosineScaled { numeric, .. })
            if numeric.extract == Extract::Boxed)
}

/// Refuses a built-in reward that fails on `prompt` whatever the answer is.
pub(crate) fn check_row(builtins: &Builtins, rewards: &[Scorer], prompt: &Prompt) -> Result<()> {
    let answers = made_up(prompt, rewards, None, Markup::default())?;
    for (index, reward) in rewards.iter().enumerate() {
        if is_pure(reward) {
            let tried = answers.chunks(1).map(|one| {
                let request = request(one.iter());
                pure_scores(builtins, (index, reward), &request)
            });
            tried.reduce(Result::or).transpose()?;
        }
    }
    Ok(())
}

/// Returns the indices of up to [`SPREAD`] prompts, with the first and the last.
fn spread(prompts: &Prompts) -> impl Iterator<Item = usize> + use<> {
    let (len, count) = (prompts.len(), prompts.len().min(SPREAD));
    (0..count).map(move |i| i * (len - 1) / (count - 1).max(1))
}

fn request<'a>(answers: impl Iterator<Item = &'a MadeUp>) -> RewardRequest {
    let answers = answers.map(|answer| answer.input.clone()).collect();
    RewardRequest { steps_total: 1, answers, ..RewardRequest::default() }
}
