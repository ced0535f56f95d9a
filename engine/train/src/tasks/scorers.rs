//! Scores of an evaluation's answers by its `scorers`, in `fleetune eval` and in training.

use std::collections::BTreeSet;
use std::path::Path;

use fleetune_analysis::scores::ScoreCounts;
use fleetune_data::{Markup, ModelFormat, Prompt};
use fleetune_rewards::Builtins;
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::episode::Episode;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer, ScorerKind};
use fleetune_shared::{Notice, Recipe, RewardRequest, Scores};

use super::encode::{Encoded, at};
use super::measure::Answered;
use super::options::EvalOptions;
use super::read::TaskSet;
use super::references::{ScorerReferences, expected_of};
use super::scored_rows::scored_row;
use super::survey::Survey;
use crate::encoder_folders::EncoderFolders;
use crate::encoder_scorer::EncoderScorer;
use crate::reward_check::environments::empty_episode;
use crate::reward_check::{References, RewardCheck, SPREAD, check_row, reads_numbers};
use crate::scoring::{Panel, without_reasoning};
use crate::step_source::Halt;
use crate::{EngineError, Observer, Result};

/// Most answers of one request, to which a `timeout` applies.
const BATCH: usize = 32;

/// Tries the built-in scorers on the first question, so that a missing column costs no generation.
pub(super) fn check_scorers(tasks: &Survey, scorers: &[Scorer]) -> Result<()> {
    let Some(first) = &tasks.first_question else { return Ok(()) };
    let row = scored_row(first, &tasks.scored_columns);
    check_row(&Builtins::new(scorers)?, scorers, &row).map_err(at(first))
}

/// Refuses expected numbers with decimal commas. Reads the tasks only if a reward or scorer reads numbers.
pub(super) fn check_numbers(tasks: &TaskSet, options: &EvalOptions) -> Result<()> {
    let scorers = Vec::from_iter(options.all_scorers().filter(|it| reads_numbers(it)));
    if scorers.is_empty() || !tasks.defaults.refuses_decimal_commas {
        return Ok(());
    }
    let mut references = References::default();
    tasks.for_each(|item| {
        if item.question.is_some() && !item.is_calling_turn {
            let row = scored_row(&item, &tasks.survey.scored_columns);
            for scorer in &scorers {
                references.add(scorer, &row, &item.place, true);
            }
        }
        Ok(())
    })?;
    references.refuse_decimal_commas()
}

/// Tries the environment on the first question of an evaluation. Returns `None` without either.
///
/// # Errors
/// If `reset` or `get_reward` fails.
pub fn try_environment_on_tasks(tasks: &TaskSet, toolbox: &Toolbox) -> Result<Option<Episode>> {
    let first =
        toolbox.description().environment.as_ref().and(tasks.survey.first_question.as_ref());
    let first = first.map(|item| scored_row(item, &tasks.survey.scored_columns));
    first.map(|Prompt { prompt, columns, .. }| empty_episode(toolbox, prompt, columns)).transpose()
}

/// Tries a recipe's built-in scorers on made-up answers to the first questions among `limit` rows at
/// `path`, and keeps the scores of `shown` rows.
pub(crate) fn try_scorers(
    (path, limit): (&Path, Option<usize>),
    recipe: &Recipe,
    format: &ModelFormat,
    shown: usize,
) -> Result<RewardCheck> {
    let tasks = TaskSet::read(path, format, &EvalOptions::of_training(recipe, path, limit)?)?;
    let mut prompts = Vec::new();
    tasks.for_each(|item| {
        if item.is_scored && prompts.len() < SPREAD {
            prompts.push((scored_row(&item, &tasks.survey.scored_columns), expected_of(&item)));
        }
        Ok(())
    })?;
    if prompts.is_empty() && limit != Some(tasks.survey.rows_of_file()) {
        return Err(EngineError::input(
            "`scorers` need prompts to answer, and the validation rows have only texts or tokens; \
             name rows with questions in `eval_tasks`",
        ));
    }
    RewardCheck::of_tasks(recipe.eval_scorers(), &prompts, format.tokenizer(), shown)
}

/// Results of one scorer for some answers, in their order.
pub(super) struct Scored {
    pub(super) name: String,
    pub(super) scores: Scores,
    /// Their parts in its metric, if that is no mean.
    pub(super) counts: Vec<Option<ScoreCounts>>,
}

impl Scored {
    /// Compares the replies in `request`, which are those of `answers`, with their references.
    fn of_texts(
        by: &ScorerReferences,
        tasks: &[Encoded],
        answers: &[&Answered],
        request: &RewardRequest,
    ) -> Result<Self> {
        let (mut scores, mut counts) = (Scores::new(), Vec::new());
        for (answer, sent) in answers.iter().zip(&request.answers) {
            let item = &tasks[answer.task].item;
            let found =
                by.of(item, answer.is_first)?.map(|it| it.score(by.score.measure, sent.reply()));
            let found = found.transpose().map_err(EngineError::input).map_err(at(item))?;
            scores.push(found.as_ref().map(|it| it.value));
            counts.push(found.and_then(|it| it.counts));
        }
        Ok(Self { name: by.name.clone(), scores, counts })
    }

    /// Does the same by the embeddings of an `encoder`.
    fn of_embeddings(
        (by, encoder): (&ScorerReferences, &EncoderScorer),
        tasks: &[Encoded],
        answers: &[&Answered],
        request: &RewardRequest,
        observer: &mut dyn Observer,
    ) -> Result<Self, Halt> {
        let references = answers.iter().map(|it| by.of(&tasks[it.task].item, it.is_first));
        let references = references.collect::<Result<Vec<_>>>()?;
        let scores = encoder.similarities(&request.answers, &references, observer)?;
        Ok(Self { name: by.name.clone(), scores, counts: vec![None; answers.len()] })
    }
}

/// Scorers of an evaluation.
pub(super) struct Scorers(Panel);

impl Scorers {
    pub(super) fn new(scorers: &[Scorer], folders: &EncoderFolders) -> Result<Self> {
        Panel::new(scorers, folders).map(Self)
    }

    /// Returns what each scorer gives the `answers` of a model with `markup`. `steps` has the
    /// completed optimizer steps and those of the whole run.
    pub(super) fn score(
        &self,
        (tasks, columns): (&[Encoded], &BTreeSet<String>),
        answers: &[Answered],
        (references, markup): (&[ScorerReferences], Markup),
        (step, steps_total): (u64, u64),
        observer: &mut dyn Observer,
    ) -> Result<Vec<Scored>, Halt> {
        let named = |scorer: &Scorer| Scored {
            name: scorer.name.clone(),
            scores: Scores::new(),
            counts: Vec::new(),
        };
        let mut all = Vec::from_iter(self.0.scorers().iter().map(named));
        if all.is_empty() {
            return Ok(all);
        }
        let answer = |Answered { task, response, .. }: &Answered| {
            let Prompt { prompt, columns, .. } = scored_row(&tasks[*task].item, columns);
            response.reply.reward_input(prompt, columns, response.ids.clone())
        };
        let reply = |it: &Answered| without_reasoning(&expected_of(&tasks[it.task].item), markup);
        // The columns of a row are about its last answer, so its other turns get only their verdicts.
        let is_turn = |it: &Answered| tasks[it.task].item.is_calling_turn;
        for batch in Vec::from_iter(answers.iter().filter(|it| !is_turn(it))).chunks(BATCH) {
            Halt::if_requested(observer)?;
            let verdicts = batch.iter().map(|it| it.is_correct.map(f64::from));
            let answers = batch.iter().copied().map(answer).collect();
            let expected = Vec::from_iter(batch.iter().copied().map(reply));
            let request =
                RewardRequest { step, steps_total, answers, expected, ..RewardRequest::default() };
            let mut texts = Vec::new();
            for by in references {
                texts.push(match self.0.encoder(&by.name) {
                    Some(it) => Scored::of_embeddings((by, it), tasks, batch, &request, observer)?,
                    None => Scored::of_texts(by, tasks, batch, &request)?,
                });
            }
            let found = self.0.by_scorer(&request, observer, |scorer, _| {
                let own = texts.iter().find(|it| it.name == scorer.name);
                Ok(own.map_or_else(|| verdicts.clone().collect(), |it| it.scores.clone()))
            })?;
            for (scored, found) in all.iter_mut().zip(found) {
                scored.scores.extend(found);
                match texts.iter_mut().find(|it| it.name == scored.name) {
                    Some(own) => scored.counts.append(&mut own.counts),
                    None => scored.counts.resize(scored.scores.len(), None),
                }
            }
        }
        for (at, turn) in answers.iter().enumerate().filter(|(_, it)| is_turn(it)) {
            for (scored, scorer) in all.iter_mut().zip(self.0.scorers()) {
                let verdict = turn.is_correct.filter(|_| scorer.kind == ScorerKind::Verdict);
                scored.scores.insert(at, verdict.map(f64::from));
                scored.counts.insert(at, None);
            }
        }
        Ok(all)
    }

    /// Returns the scorers that have no metric among `values`.
    pub(super) fn unmeasured(&self, values: &[(String, f64)]) -> Vec<&Scorer> {
        let lacks = |scorer: &&Scorer| values.iter().all(|(name, _)| *name != scorer.name);
        self.0.scorers().iter().filter(lacks).collect()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.scorers().iter().map(|scorer| scorer.name.as_str())
    }
}

/// Returns the warning about a scorer without a metric.
pub(super) fn unmeasured_warning(scorer: &Scorer) -> Notice {
    Notice::warning(format!("{} scored no row, so it has no value", scorer.title()))
}
