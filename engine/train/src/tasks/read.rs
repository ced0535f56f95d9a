//! Tasks from the rows of a file, which `fleetune_data` reads as it reads training data.

use std::collections::BTreeMap;
use std::path::Path;

use fleetune_data::{BasicError, Example, Next, fold_column_names, for_each_row, parse_literal};
use regex::Regex;
use serde_json::{Map, Value};

use super::task::Task;
use crate::{EngineError, Result};

/// The tasks of an evaluation file.
#[derive(Debug)]
pub struct TaskFile {
    /// Tasks in the order of the file, at least one.
    pub tasks: Vec<Task>,
    /// Location of each task, such as `rows.csv: line 3`.
    pub places: Vec<String>,
    /// Notes for the user about rows that are left out.
    pub notes: Vec<String>,
}

impl TaskFile {
    /// Reads the first `limit` tasks of a file of any kind that training reads.
    ///
    /// # Errors
    /// [`EngineError::input`] with the line of an invalid row.
    pub fn read(path: &Path, limit: usize) -> Result<Self> {
        let (mut tasks, mut places) = (Vec::new(), Vec::new());
        let mut left_out = BTreeMap::new();
        let next = |count: usize| if count < limit { Next::Row } else { Next::Stop };
        for_each_row(path, |row| {
            let task = task(row.columns);
            let task = task.map_err(|why| BasicError::input(format!("{}: {why}", row.place)))?;
            if let Task::Example(example) = &task
                && let Some(why) = example.left_out()
            {
                left_out.entry(why).or_insert((0, row.place)).0 += 1;
            } else if tasks.len() < limit {
                tasks.push(task);
                places.push(row.place);
            }
            Ok(next(tasks.len()))
        })?;
        let note = |(why, (count, first))| {
            format!("rows with {why} are left out: {count} (first: {first})")
        };
        let notes: Vec<String> = left_out.into_iter().map(note).collect();
        if tasks.is_empty() {
            let notes: String = notes.iter().map(|note| format!("; {note}")).collect();
            return Err(EngineError::input(format!("{}: has no rows{notes}", path.display())));
        }
        Ok(Self { tasks, places, notes })
    }
}

impl Task {
    /// Reads a row. Its columns select the kind of task.
    ///
    /// # Errors
    /// A message with the column that is missing or invalid.
    pub fn read(row: &Value) -> std::result::Result<Self, String> {
        task(row.as_object().ok_or("expected a JSON object")?.clone())
    }

    /// Reads the first `limit` rows of a file, as [`TaskFile::read`] does.
    ///
    /// # Errors
    /// [`EngineError::input`] with the line of an invalid row.
    pub fn read_file(path: &Path, limit: usize) -> Result<Vec<Self>> {
        TaskFile::read(path, limit).map(|file| file.tasks)
    }
}

type Row = Map<String, Value>;

/// Selects the task by the columns of a row. An empty cell counts as a missing column, so one table
/// can hold tasks of several kinds.
pub(super) fn task(mut row: Row) -> Result<Task, String> {
    fold_column_names(&mut row)?;
    if let Some(text) = text(&row, "text")? {
        return Ok(Task::Text(text));
    }
    let is_graded = ["choices", "pattern", "answer"].iter().any(|name| cell(&row, name).is_some());
    let asked = ["question", "prompt"].into_iter().find(|name| cell(&row, name).is_some());
    let is_asked = asked.is_some_and(|name| !row[name].is_array());
    if !(is_graded && is_asked)
        && let Some(example) = Example::read(&row)?
    {
        return Ok(Task::Example(example));
    }
    let Some(question) = asked.map(|name| text(&row, name)).transpose()?.flatten() else {
        let names: Vec<&str> = row.keys().map(String::as_str).collect();
        return Err(format!(
            "columns are `{}`, expected `text` or `question` with a value, or the columns of a \
             training format, such as `messages`",
            names.join("`, `")
        ));
    };
    if let Some(choices) = cell(&row, "choices") {
        let (choices, answer) =
            choice(choices, cell(&row, "answer").ok_or("`answer` is missing or empty")?)?;
        return Ok(Task::Choice { question, choices, answer });
    }
    if let Some(pattern) = text(&row, "pattern")? {
        let pattern = Regex::new(&pattern).map_err(|error| format!("`pattern`: {error}"))?;
        return Ok(Task::Pattern { question, pattern });
    }
    Ok(match text(&row, "answer")? {
        Some(answer) => Task::Exact { question, answer },
        None => Task::Open { question },
    })
}

/// Returns a column unless it is missing, null or blank.
fn cell<'a>(row: &'a Row, name: &str) -> Option<&'a Value> {
    let is_blank = |value: &Value| value.as_str().is_some_and(|text| text.trim().is_empty());
    row.get(name).filter(|value| !value.is_null() && !is_blank(value))
}

fn text(row: &Row, name: &str) -> Result<Option<String>, String> {
    cell(row, name).map(|value| as_text(value, name)).transpose()
}

/// Returns a text, or a number as JSON writes it.
fn as_text(value: &Value, name: &str) -> Result<String, String> {
    let found = match value {
        Value::String(text) => return Ok(text.clone()),
        Value::Number(number) => return Ok(number.to_string()),
        Value::Null => "null",
        Value::Bool(_) => "true or false",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    };
    Err(format!("`{name}` is {found}, expected text or a number"))
}

/// Returns the choices and the index of the right one. `answer` is that index or the choice itself.
fn choice(choices: &Value, answer: &Value) -> Result<(Vec<String>, usize), String> {
    let parsed = choices.as_str().map(parse_literal).transpose();
    let parsed = parsed.map_err(|why| format!("`choices` is no list: {why}"))?;
    let items = parsed.as_ref().unwrap_or(choices).as_array().ok_or("`choices` is no list")?;
    let texts = items.iter().enumerate().map(|(i, item)| as_text(item, &format!("choices[{i}]")));
    let texts = texts.collect::<Result<Vec<_>, _>>()?;
    let said = as_text(answer, "answer")?;
    let named = texts.iter().position(|choice| *choice == said);
    // pandas writes the index 1 as 1.0 if other rows have none.
    let index = said.trim().strip_suffix(".0").unwrap_or(said.trim()).parse::<usize>().ok();
    let index = index.filter(|index| *index < texts.len());
    // In JSON the type tells an index from a choice. The cells of a table are all text.
    let is_typed = |named: usize| parsed.is_none() && items[named].is_string();
    let answer = match (named, index) {
        (Some(named), Some(index)) if is_typed(named) => {
            if answer.is_string() {
                named
            } else {
                index
            }
        }
        (Some(named), Some(index)) if texts[named] != texts[index] => {
            return Err(format!(
                "`answer` is {said}, which can be the choice {said} or the index of the choice {}; \
                 use JSONL with choices in quotation marks, where a number is an index",
                texts[index]
            ));
        }
        (None, Some(index)) if answer.is_number() || parsed.is_some() => index,
        (Some(named), _) if answer.is_string() || !is_typed(named) => named,
        _ => return Err("`answer` is neither a choice nor its index, counted from 0".into()),
    };
    Ok((texts, answer))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_answer_is_a_choice_or_its_index() {
        for (choices, answer, right) in [
            (json!([7, "dry", "wet"]), json!(1), Some(1)),
            (json!([7, "dry", "wet"]), json!(7), Some(0)),
            (json!(["1", "2", "3"]), json!(1), Some(1)),
            (json!(["1", "2", "3"]), json!("1"), Some(0)),
            (json!(["1", "2", "3"]), json!(3), None),
            (json!(["a", "b"]), json!("1"), None),
            (json!("['a' 'b']"), json!("1"), Some(1)),
            (json!("['a', 'b']"), json!("1.0"), Some(1)),
            (json!("[\"a\", \"b\"]"), json!("a"), Some(0)),
            // Two readings that differ.
            (json!([1, 2, 3]), json!(1), None),
            (json!("['1', '2', '3']"), json!("1"), None),
            (json!("['0', '1']"), json!("1"), Some(1)),
            (json!(["a", null]), json!(0), None),
        ] {
            let found = choice(&choices, &answer).map(|(_, index)| index);
            assert_eq!(found.clone().ok(), right, "{choices} {answer}: {found:?}");
        }
    }
}
