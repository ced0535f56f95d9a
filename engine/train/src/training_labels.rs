//! Training rows that a classifier answers at the end of its run, if its validation rows leave doubt whether it has
//! learned. A model that fails on its own training rows fails on others too.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use fleetune_data::{Datasets, ModelFormat};
use fleetune_model::Model;
use fleetune_shared::Recipe;
use fleetune_shared::labels::Label;
use fleetune_shared::recipe::Objective;
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::result_files::TRAINING_ANSWERS_FILE;
use serde_json::{Value, json};

use crate::sample_answers::SampleAnswers;
use crate::step_source::Halt;
use crate::tasks::{TaskSizing, TrainingTasks};
use crate::{EngineError, Observer, Result};

/// Most rows. With labels at 9 to 1, six of them have the rare label.
const ROWS_MAX: usize = 64;

/// Returns whether a run may ask training rows: the recipe wants the check, and the run answers its held-out rows
/// greedily and without tools, so that the answers to both kinds of rows can be counted together.
pub(crate) fn may_ask_training_rows(recipe: &Recipe) -> bool {
    recipe.keys().check_result == Some(true)
        && recipe.keys().eval_do_sample != Some(true)
        && recipe.tools().is_none()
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
        let records = self.0.records(model, observer)?;
        let labels = BTreeSet::from_iter(records.iter().map(|it| label_in(it, "expected")));
        Ok(records.iter().map(|record| line_of(record, &labels)).collect())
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

fn label_in(record: &Value, key: &str) -> Label {
    Label::of(record[key].as_str().unwrap_or_default())
}

/// Returns the line of an answer, which has no other text than `labels`. An answer that is no label may
/// repeat its question.
fn line_of(record: &Value, labels: &BTreeSet<Label>) -> String {
    let is_label = labels.contains(&label_in(record, "answer"));
    let line = json!({
        "row": record["row"],
        "expected": record["expected"],
        "answer": if is_label { record["answer"].clone() } else { json!("") },
        "ended": record["ended"],
        "trained": true,
        "sample_correct": record["sample_correct"],
    });
    format!("{line}\n")
}
