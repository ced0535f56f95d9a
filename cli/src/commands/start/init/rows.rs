//! Keys that follow from the data: task, columns, row length and held-out rows.

use std::path::PathBuf;

use fleetune_data::{
    DataCheck, Next, RowFiles, check_data, fold_column_names, format_with_preferences,
    question_and_answer,
};
use fleetune_shared::Device;
use fleetune_shared::recipe::{DataFormat, OverLength, RecipeFile};
use serde_json::{Map, Value, json};

use super::draft::Draft;
use super::tasks;
use crate::Failure;
use crate::commands::check::data::unusable;
use crate::output::{Output, Progress, sanitize_line, thousands};
use crate::recipe::{RecipeOnDisk, ResolvedRecipe};

/// Number of rows that are tokenised to measure lengths.
const MEASURED_MAX: u64 = 5_000;
/// Number of rows at which counting ends.
const COUNTED_MAX: u64 = 1_000_000;
/// Number of held-out rows above which evaluations would take much of the run.
const HELD_OUT_MAX: u64 = 500;
/// Unit of `max_length`, in tokens.
const LENGTH_UNIT: u64 = 64;
/// Usual names of a column with the class of a text.
const LABELS: [&str; 6] = ["label", "labels", "category", "class", "sentiment", "target"];
/// Keys by which the user chooses the held-out rows.
pub(super) const HELD_OUT_KEYS: [&str; 2] = ["test_split_size", "eval_dataset"];

/// Measurements of the training rows.
#[derive(Debug)]
pub(super) struct Rows {
    /// Number of rows that are trained on.
    pub(super) trained: u64,
    /// Whether all rows were counted.
    pub(super) is_counted: bool,
    /// Whether the lengths of all rows were measured.
    pub(super) is_measured: bool,
    /// Whether some have more tokens than the model has positions.
    pub(super) exceed_model: bool,
    /// Tokens of the longest measured row.
    pub(super) longest: u64,
    /// Value of `max_length` if memory does not limit it.
    pub(super) max_length: u64,
    /// Whether `eval_tasks` decides that value.
    pub(super) has_longer_tasks: bool,
}

impl Rows {
    /// Adds `max_length`, and what becomes of longer rows if there may be any.
    pub(super) fn describe_length(&self, draft: &mut Draft, length: u64) {
        let longest = self.longest;
        let comment = match self.is_measured {
            _ if length < self.max_length => "memory allows no more".into(),
            _ if self.has_longer_tasks => {
                "room for the questions and answers of `eval_tasks`".into()
            }
            _ if length == longest && self.exceed_model => "the model allows no more".into(),
            _ if length < longest => "a few rows are far longer than the rest".into(),
            true => format!("the longest row has {longest} tokens"),
            false => {
                format!("the first {} rows have up to {longest} tokens", thousands(MEASURED_MAX))
            }
        };
        draft.put("max_length", length, &comment);
        if length < longest || self.exceed_model || !self.is_measured {
            draft.put("over_length", "truncate", "`drop` leaves longer rows out");
        }
    }
}

/// Reads the data, and adds the keys that say how to read it and which rows to hold out.
pub(super) fn describe(
    draft: &mut Draft,
    disk: &mut RecipeOnDisk,
    planned: &ResolvedRecipe,
    output: &Output,
) -> Result<Rows, Failure> {
    let files = planned.data.sets.concat();
    let mut reader = RowFiles::new(planned.recipe.data.encoding.as_deref())?;
    let (first, count) = count(&mut reader, &files, COUNTED_MAX, output)?;
    if let Some(label) = first.and_then(|first| describe_columns(draft, first)) {
        output.note(&sanitize_line(&format!(
            "warning: the rows are learned as plain text, without the column `{label}`; to learn it \
             as the answer, add --set 'completion_template={{{{ {label} }}}}'"
        )));
    }
    let recipe = draft.recipe()?;
    let count = recipe.data.rows_max.map_or(count, |most| count.min(most));
    let mut trained = count;
    if !draft.is_given(&HELD_OUT_KEYS) {
        draft.remove("test_split_size");
        if let Some(split) = disk.data.held_out_split(&recipe)? {
            draft.put("eval_dataset", split.set, "");
            let is_large =
                self::count(&mut reader, &split.files, HELD_OUT_MAX + 1, output)?.1 > HELD_OUT_MAX;
            let slice = if is_large { format!("[:{HELD_OUT_MAX}]") } else { String::new() };
            draft.put("eval_dataset_split", split.name + &slice, "rows that are not trained on");
        } else if count > 1 {
            let held_out = (count / 10).clamp(1, HELD_OUT_MAX);
            trained -= held_out;
            let of = if count < COUNTED_MAX {
                format!(", of {}", thousands(count))
            } else {
                String::new()
            };
            draft.put("test_split_size", held_out, &format!("rows that are not trained on{of}"));
        } else if count == 1 {
            output.note("warning: the data has one row, so none is held out");
        }
    }
    reader.into_notes().iter().for_each(|note| output.note(note));
    let limit = planned.spec.max_position_embeddings as u64;
    let over_length = Some(OverLength::Truncate);
    disk.file = RecipeFile { max_length: Some(limit), over_length, ..draft.file()? };
    let DataCheck { stats, lengths, .. } = measure(disk)?;
    let (longest, is_measured) = (stats.longest as u64, count <= MEASURED_MAX);
    let exceed_model = stats.truncated + stats.dropped > 0;
    let for_rows = max_length(&lengths, is_measured.then_some(longest)).min(limit);
    let max_length = tasks::fitting_length(disk, for_rows, limit)?;
    Ok(Rows {
        trained,
        is_counted: count < COUNTED_MAX,
        is_measured,
        exceed_model,
        longest,
        max_length,
        has_longer_tasks: max_length > for_rows,
    })
}

/// Returns a length for all rows but rare ones that are far longer than the rest. `lengths` are in
/// ascending order, and `longest` is known if they are those of all rows.
pub(super) fn max_length(lengths: &[usize], longest: Option<u64>) -> u64 {
    let usual = lengths.get(lengths.len() * 99 / 100).map_or(1, |length| *length as u64);
    (2 * usual).min(longest.unwrap_or(u64::MAX)).max(1).next_multiple_of(LENGTH_UNIT)
}

/// Reads the data by the finished recipe if it shortens rows, and says how many.
pub(super) fn confirm(disk: &RecipeOnDisk, rows: &Rows, output: &Output) -> Result<(), Failure> {
    let length = ResolvedRecipe::new(disk, disk.recipe()?)?.recipe.data.max_length as u64;
    if length > rows.longest {
        return Ok(());
    }
    let stats = measure(disk)?.stats;
    let (longer, read) = (stats.truncated + stats.dropped, stats.rows + stats.dropped);
    if longer > 0 {
        output.note(&format!("warning: {longer} of {read} rows have more than {length} tokens"));
    }
    Ok(())
}

/// Tokenises the first rows, and refuses unusable ones.
fn measure(disk: &RecipeOnDisk) -> Result<DataCheck, Failure> {
    let planned = ResolvedRecipe::new(disk, disk.recipe()?)?;
    let order = planned.order(PathBuf::new(), Device::Cpu)?;
    let checked = check_data(&order, &planned.spec, Some(MEASURED_MAX), 0)?;
    unusable(&checked.problems).map_err(|failure| {
        failure.hint("correct the rows, or give a key of the recipe with --set KEY=VALUE")
    })?;
    Ok(checked)
}

type Row = Map<String, Value>;

/// Returns the first row of some files, and their number of rows up to `most`.
fn count(
    reader: &mut RowFiles,
    files: &[PathBuf],
    most: u64,
    output: &Output,
) -> Result<(Option<Row>, u64), Failure> {
    let (mut first, mut rows) = (None, 0);
    let mut progress = None;
    for file in files {
        let next = reader.for_each_row(file, |row| {
            first.get_or_insert(row.columns);
            rows += 1;
            if rows % 20_000 == 0 {
                let begin = || Progress::steps(output, "counting rows");
                progress.get_or_insert_with(begin).at(rows, most, "at most");
            }
            Ok(if rows < most { Next::Row } else { Next::Stop })
        })?;
        if next == Next::Stop {
            break;
        }
    }
    Ok((first, rows))
}

/// Adds the task for the format of a row, or the names of its columns if it has no known format.
/// Returns a column of labels that the recipe does not read.
pub(super) fn describe_columns(draft: &mut Draft, mut row: Row) -> Option<String> {
    let label = row.keys().find(|name| LABELS.contains(&&*name.to_lowercase())).cloned();
    // The check of the data reports columns whose names cannot be told apart.
    fold_column_names(&mut row).ok()?;
    let names_answer = draft.is_given(&["completion_template", "id2label"]);
    let is_named = names_answer
        || draft.is_given(&[
            "dataset_columns",
            "dataset_format",
            "dataset_text_field",
            "prompt_template",
        ]);
    match format_with_preferences(&row) {
        Some(DataFormat::Preference) => draft.put("task", "dpo", "the rows are preference pairs"),
        Some(DataFormat::Kto) if !names_answer => {
            draft.put("task", "kto", "the rows are labelled good or bad");
        }
        Some(DataFormat::Text) if !is_named && !draft.is_given(&["init_adapter"]) => return label,
        None if !is_named => {
            if let Some((question, answer)) = question_and_answer(&row) {
                let mut columns = json!({"instruction": question, "output": answer});
                if row.contains_key("context") && !row.contains_key("input") {
                    columns["input"] = "context".into();
                }
                draft.put("dataset_columns", columns, "the user's turn, and the answer to learn");
            } else if let [only] = row.keys().collect::<Vec<_>>()[..] {
                draft.put("dataset_text_field", only.as_str(), "learned as plain text");
            }
        }
        _ => {}
    }
    None
}
