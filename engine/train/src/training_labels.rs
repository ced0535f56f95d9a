//! Training rows that a classifier answers at the end of its run, if its validation rows leave doubt whether it has
//! learned. A model that fails on its own training rows fails on others too.

use std::fs;
use std::path::Path;

use fleetune_data::{Datasets, ModelFormat};
use fleetune_model::Model;
use fleetune_shared::Recipe;
use fleetune_shared::internal::{HasKeys, TRAINING_ANSWERS_FILE};
use fleetune_shared::recipe::Objective;
use serde_json::{Map, Value};

use crate::sample_answers::SampleAnswers;
use crate::step_source::Halt;
use crate::tasks::{TaskSizing, TrainingTasks};
use crate::{EngineError, Observer, Result};

/// Most rows. With labels at 9 to 1, six of them have the rare label.
const ROWS_MAX: usize = 64;
/// Keys of an answer that are kept. The question is left out, because a coordinator before 0.8.0 does not know the
/// file and passes it on to later jobs.
const KEPT_KEYS: [&str; 7] =
    ["row", "expected", "answer", "raw", "ended", "trained", "sample_correct"];

/// Returns whether a run may ask training rows: the recipe wants the check, and the run answers its held-out rows
/// greedily, so that the answers to both kinds of rows can be counted together.
pub(crate) fn may_ask_training_rows(recipe: &Recipe) -> bool {
    recipe.keys().check_result == Some(true)
        && recipe.keys().eval_do_sample != Some(true)
        && matches!(recipe.objective, Objective::Sft(_))
        && recipe.evaluation.tasks.as_ref().is_some_and(|tasks| tasks.file().is_none())
}

/// Prompts of training rows whose expected answers are labels.
pub(crate) struct TrainingLabels(SampleAnswers);

impl TrainingLabels {
    /// Returns `None` unless the rows expect labels. They are decoded within the limits of `tasks`.
    pub(crate) fn new(
        data: &Datasets,
        format: ModelFormat,
        sizing: TaskSizing<'_>,
        tasks: &TrainingTasks,
    ) -> Result<Option<Self>> {
        let samples = SampleAnswers::of_rows([(&data.train, true)], ROWS_MAX, format, sizing)?;
        Ok(samples.are_labels().then(|| Self(samples.within(tasks.limits()))))
    }

    /// Returns the answers of the model as JSON lines.
    pub(crate) fn answer(&self, model: &Model, observer: &dyn Observer) -> Result<String, Halt> {
        Ok(self.0.records(model, observer)?.iter().map(line_without_question).collect())
    }

    /// Writes the lines of [`Self::answer`] into a result, unless there are none.
    pub(crate) fn write(lines: &str, folder: &Path) -> Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        let path = folder.join(TRAINING_ANSWERS_FILE);
        fs::write(&path, lines).map_err(|error| EngineError::io(&path, error))
    }
}

fn line_without_question(record: &Value) -> String {
    let kept = Map::from_iter(KEPT_KEYS.map(|key| (key.to_owned(), record[key].clone())));
    format!("{}\n", Value::from(kept))
}
