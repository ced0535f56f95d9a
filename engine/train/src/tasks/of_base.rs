//! Rows that the evaluation of a base alone leaves out, so that it has the rows of a result's evaluation.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_data::rows::options::FileOptions;
use fleetune_data::{Next, RowReader};
use fleetune_shared::recipe::Prompting;

use super::cells::Row;
use super::item::{Item, Scoring};
use super::options::EvalOptions;
use super::read::TaskSet;
use crate::Result;
use crate::trained_prompts::TrainedPrompts;

/// Leaves out the rows of `test` that a training has learned, whose hashes of prompts are in `folder`.
///
/// # Errors
/// If the hashes or the rows cannot be read.
pub fn leave_out_learned(
    folder: &Path,
    (test, trained): (&Path, &Prompting),
    options: &mut EvalOptions,
) -> Result<()> {
    let prompts = TrainedPrompts::read([folder])?;
    leave_out(&TaskSet::preview(test, trained, options)?, |id| prompts.has(id), options)
}

/// Leaves out the rows of `test` that a training will learn from these files.
///
/// # Errors
/// If a file cannot be read.
pub fn leave_out_planned(
    (training, of_file): (&[PathBuf], &FileOptions),
    (test, trained): (&Path, &Prompting),
    options: &mut EvalOptions,
) -> Result<()> {
    let tasks = TaskSet::preview(test, trained, options)?;
    let tested: HashSet<PromptId> = tasks.row_ids.all().collect();
    let prompting = options.request().over(trained);
    let reader = RowReader::new(&prompting, true)?;
    // A row that an evaluation would refuse is no test row.
    let ids_of = |row: &Row| {
        Item::read(&reader, row, Scoring::default()).map(|it| it.ids()).unwrap_or_default()
    };
    let mut found = HashSet::new();
    for path in training {
        of_file.for_layout(&prompting.layout).reader()?.for_each_row(path, |row| {
            found.extend(ids_of(&row.columns).into_iter().filter(|id| tested.contains(id)));
            Ok(Next::Row)
        })?;
    }
    leave_out(&tasks, |id| found.contains(&id), options)
}

fn leave_out(
    tasks: &TaskSet,
    is_trained: impl Fn(PromptId) -> bool,
    options: &mut EvalOptions,
) -> Result<()> {
    let mut positions = tasks.positions_of(&is_trained);
    positions.extend(
        tasks.prompts_as_written()?.into_iter().filter(|it| is_trained(it.1)).map(|it| it.0),
    );
    if options.leaves_out_trained_rows() && tasks.has_rows_besides(&positions) {
        options.rows_of_training = positions;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_base_loses_the_rows_of_a_planned_and_of_a_finished_training_alike() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, questions: &[&str]| {
            let line = |it: &&str| format!("{}\n", json!({"instruction": it, "output": "a"}));
            let path = folder.path().join(name);
            std::fs::write(&path, questions.iter().map(line).collect::<String>()).unwrap();
            path
        };
        let (training, test) =
            ([write("train.jsonl", &["b", "c"])], write("test.jsonl", &["a", "b"]));
        let (trained, of_file) = (Prompting::default(), FileOptions::default());
        let [mut planned, mut learned, mut whole] = [(); 3].map(|()| EvalOptions::default());
        let tasks = TaskSet::preview(&training[0], &trained, &planned).unwrap();
        TrainedPrompts::of(tasks.row_ids.all()).write(folder.path()).unwrap();
        leave_out_planned((&training, &of_file), (&test, &trained), &mut planned).unwrap();
        leave_out_learned(folder.path(), (&test, &trained), &mut learned).unwrap();
        leave_out_learned(folder.path(), (&training[0], &trained), &mut whole).unwrap();
        assert_eq!(planned, learned);
        assert_eq!(json!([learned.rows_of_training, whole.rows_of_training]), json!([[1], []]));
    }
}
