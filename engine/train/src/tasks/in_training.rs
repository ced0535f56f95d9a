//! Tasks of a recipe's `eval_tasks`, measured on the weights that are being trained.

use std::collections::BTreeMap;
use std::path::Path;

use fleetune_compute::memory;
use fleetune_data::{MicroBatch, Row, Tokenizer};
use fleetune_model::decode::{Decoder, Event, Request};
use fleetune_model::generate::{Likelihood, Settings, TextCodec};
use fleetune_model::{Model, Policy};
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::{TASK_METRICS, eval_metric_name, is_task_metric};
use fleetune_shared::{DecodeLimits, ModelSpec, Recipe};

use super::read::TaskFile;
use super::scores::Scores;
use super::task::Task;
use crate::step_source::{Halt, Metrics};
use crate::{EngineError, Observer, Result};

/// Checks that the tasks of a file give the recipe's `metric_for_best_model`, if that is one of
/// theirs, and that each of them measures something.
///
/// # Errors
/// [`EngineError::input`] with the row or the metric.
pub fn check_metric(file: &TaskFile, recipe: &Recipe) -> Result<()> {
    let mut scores = Scores::default();
    for (task, place) in file.tasks.iter().zip(&file.places) {
        if matches!(task, Task::Open { .. }) {
            return Err(EngineError::input(format!(
                "{place}: a question without `answer`, `choices` or `pattern` measures nothing"
            )));
        }
        scores.count(task, &[Likelihood { sum: 0.0, tokens: 1 }], "");
    }
    let (measured, metric) = (metrics(&scores), eval_metric_name(&recipe.evaluation.best.metric));
    if is_task_metric(&metric) && !measured.contains_key(&metric) {
        return Err(EngineError::input(format!(
            "the rows of `eval_tasks` give `{}`, but not `{metric}`; choose one of these metrics, or add rows \
             with `choices` for accuracy, or with `answer` or `pattern` for exact match",
            Vec::from_iter(measured.into_keys()).join("`, `")
        )));
    }
    Ok(())
}

/// Returns scores by their names in a training run.
fn metrics(scores: &Scores) -> Metrics {
    let values = BTreeMap::from_iter(scores.values());
    let named = |(name, own): (&str, &str)| Some((name.to_owned(), *values.get(own)?));
    TASK_METRICS.into_iter().filter_map(named).collect()
}

/// Task with its tokens.
struct Encoded {
    task: Task,
    rows: Vec<Row>,
    /// Tokens that its generated answer follows, if it has one.
    prompt: Option<Vec<u32>>,
}

/// Tasks of a run. They give the values of `fleetune eval` for the same weights.
pub(crate) struct TrainingTasks {
    tasks: Vec<Encoded>,
    codec: TextCodec,
    limits: DecodeLimits,
    max_new_tokens: usize,
}

impl TrainingTasks {
    /// Reads and tokenises the recipe's tasks from `path`, so that an unusable row fails the run at
    /// its start. Returns them with notes about rows that are left out.
    ///
    /// # Errors
    /// [`EngineError::input`] for a task that does not fit `max_length`, and as [`check_metric`].
    pub(crate) fn load(
        path: &Path,
        (recipe, max_new_tokens): (&Recipe, usize),
        tokenizer: Tokenizer,
        spec: &ModelSpec,
    ) -> Result<(Self, Vec<String>)> {
        let file = TaskFile::read(path, usize::MAX)?;
        check_metric(&file, recipe)?;
        let (codec, limits) = (TextCodec::new(tokenizer, spec)?, DecodeLimits::for_tasks(recipe));
        let encode = |task: Task| {
            let rows = task.rows(&codec, spec)?;
            let prompt = task.asked().map(|it| codec.chat_prompt(&it)).transpose()?;
            let encoded = Encoded { task, rows, prompt };
            encoded.check(limits.context_tokens, max_new_tokens).map(|()| encoded)
        };
        let tasks = file.tasks.into_iter().zip(&file.places);
        let tasks = tasks.map(|(task, place)| encode(task).map_err(|error| error.at(place)));
        let tasks = tasks.collect::<Result<_>>()?;
        Ok((Self { tasks, codec, limits, max_new_tokens }, file.notes))
    }

    /// Returns the metrics of the model.
    pub(crate) fn evaluate(&self, model: &Model, observer: &dyn Observer) -> Result<Metrics, Halt> {
        let phase = Phase::begin("evaluating tasks", self.tasks.len());
        let answers = self.answers(model, &phase, observer)?;
        let mut scores = Scores::default();
        for (Encoded { task, rows, prompt }, answer) in self.tasks.iter().zip(answers) {
            let likelihood = |row| {
                let logps =
                    model.token_logps(&MicroBatch::of(&[row]), Policy::Learning, false)?.logps;
                Ok(Likelihood { sum: logps.iter().sum(), tokens: logps.len() })
            };
            let likelihoods = rows.iter().map(likelihood).collect::<Result<Vec<_>>>()?;
            scores.count(
                task,
                &likelihoods,
                &self.codec.tokenizer().decode_without_specials(&answer)?,
            );
            if prompt.is_none() {
                phase.advance();
            }
            memory::check()?;
            Halt::if_requested(observer)?;
        }
        Ok(metrics(&scores))
    }

    /// Returns the tokens of the greedy answer to each task; none for a task without a prompt.
    fn answers(
        &self,
        model: &Model,
        phase: &Phase,
        observer: &dyn Observer,
    ) -> Result<Vec<Vec<u32>>, Halt> {
        let mut answers = vec![Vec::new(); self.tasks.len()];
        if self.tasks.iter().all(|task| task.prompt.is_none()) {
            return Ok(answers);
        }
        let mut decoder = Decoder::new(model, self.limits)?;
        decoder.allocate_cache(model)?;
        let mut running = BTreeMap::new();
        for (task, answer) in self.tasks.iter().zip(&mut answers) {
            let Some(prompt) = task.prompt.clone() else { continue };
            let request = Request {
                prompt,
                sampling: Settings::default().sampling(),
                max_new_tokens: self.max_new_tokens,
                stop_ids: self.codec.stop_ids().to_vec(),
                ..Request::default()
            };
            running.insert(decoder.submit(model, request)?, answer);
        }
        while !decoder.is_idle() {
            Halt::if_requested(observer)?;
            for (id, event) in decoder.step(model) {
                match (event, running.get_mut(&id)) {
                    (Event::Token(token), Some(answer)) => answer.push(token.id),
                    (Event::Finished(_), _) => phase.advance(),
                    (Event::Failed(error), _) => return Err(error.into()),
                    _ => {}
                }
            }
            fleetune_shared::progress::advance();
            memory::check()?;
        }
        Ok(answers)
    }
}

impl Encoded {
    /// Checks that the task measures something within `max_length` tokens, for which the run's
    /// memory is estimated.
    fn check(&self, max_length: usize, max_new_tokens: usize) -> Result<()> {
        let longest = self.rows.iter().map(|row| row.input_ids.len()).max().unwrap_or(0);
        let why = match self.prompt.as_ref().map(Vec::len) {
            Some(prompt) if prompt + max_new_tokens > max_length => format!(
                "a question of {prompt} tokens and an answer of {max_new_tokens} exceed `max_length` {max_length}; \
                 raise it, or lower `eval_max_new_tokens`"
            ),
            _ if longest > max_length => {
                format!(
                    "a row of {longest} tokens exceeds `max_length` {max_length}; raise it, or shorten the row"
                )
            }
            _ if self.rows.iter().any(|row| row.supervised() == 0) => {
                "no token of a text or an answer follows another; leave the row out".into()
            }
            _ => return Ok(()),
        };
        Err(EngineError::input(why))
    }
}
