//! Roles of the columns of rows that training reads as they are: those of a known format, and those
//! that the user's keys or an adapter describe.

use fleetune_data::column_names::ExamplePart;
use fleetune_data::{RowReader, part_in_layout_of_calls, question_and_answer};
use fleetune_shared::recipe::{DataFormat, FinetuningTask, RecipeKeys, RowLayout};
use serde_json::json;

use super::answer::{Answer, Kind};
use super::choice::{Choice, Role, Usage};
use super::table::{Column, Row, Table};
use super::words;

/// Columns that a format reads beside the prompt.
pub(super) const RESERVED: &str = "system system_prompt history tools chat_template_kwargs";

/// Column that marks a row of batch inference.
const FINISH_REASON: &str = "finish_reason";

/// Describes the columns as `reader` reads them. `format` is that of the first row.
pub(super) fn choice<'a>(
    table: &'a Table,
    format: Option<DataFormat>,
    given: &RecipeKeys,
    reader: &RowReader,
) -> Choice<'a> {
    let mut choice = Choice { format, ..Choice::default() };
    let mut layout = reader.layout().clone();
    let names_answer = given.completion_template.is_some() || given.id2label.is_some();
    let is_described = names_answer
        || given.dataset_format.is_some()
        || reader.read(&table.first).is_ok_and(|it| it.by_layout)
        || given.dataset_columns.is_some();
    match (format, question_and_answer(&table.first)) {
        (Some(DataFormat::Preference), _) => {
            choice.keys.push(("task", json!("dpo"), "the rows are preference pairs"));
        }
        (Some(DataFormat::Kto), _) if !names_answer => {
            choice.keys.push(("task", json!("kto"), "the rows are labelled good or bad"));
        }
        (None, Some((question, answer))) if !is_described => {
            let columns = json!({"instruction": question, "output": answer});
            choice.keys.push(("dataset_columns", columns, "the user's turn, and its answer"));
            layout.dataset_columns.insert("instruction".into(), question.clone());
            layout.dataset_columns.insert("output".into(), answer.clone());
        }
        _ => {}
    }
    for column in &table.columns {
        let (role, reason) = usage(column, &layout, reader);
        if role == Role::Prompt && column.is_called(RESERVED) {
            choice.reserved.push(column.name.clone());
        }
        choice.columns.push(Usage { name: column.name.clone(), role, reason: reason.into() });
    }
    let answers = choice.columns.iter().filter(|it| it.role == Role::Answer);
    let answers = Vec::from_iter(answers.filter_map(|it| table.column(&it.name)));
    for it in choice.columns.iter_mut().filter(|it| it.role == Role::Text && !answers.is_empty()) {
        it.role = Role::Prompt;
    }
    if let [column] = answers[..]
        && given.task.unwrap_or_default() == FinetuningTask::Sft
        && choice.keys.is_empty()
    {
        let answer = Answer::of(column, false);
        let is_scored = match &given.completion_template {
            Some(template) => answer.is_written_by(template),
            None if given.init_adapter.is_some() => is_inherited_class(&answer, &layout),
            None => answer.kind == Kind::Class,
        };
        choice.answer = is_scored.then_some(answer);
    }
    choice
}

/// Returns whether an adapter's `layout` writes a class just as the rows spell it. Codes and other spellings would need
/// keys that change the adapter's format.
fn is_inherited_class(answer: &Answer<'_>, layout: &RowLayout) -> bool {
    answer.kind == Kind::Class
        && !answer.has_codes()
        && !answer.columns[0].is_irregular
        && layout.completion_template.as_ref().is_some_and(|it| answer.is_written_by(it))
}

/// Gives preference rows the prompt that flags have `asked` for.
pub(super) fn add_prompt(
    choice: &mut Choice<'_>,
    table: &Table,
    given: &RecipeKeys,
    asked: &[&Column],
    reader: &RowReader,
) {
    if given.prompt_template.is_some() || asked.is_empty() {
        return;
    }
    let mut is_changed = false;
    for it in choice.columns.iter_mut().filter(|it| !choice.reserved.contains(&it.name)) {
        let (role, reason) = match (it.role, asked.iter().any(|column| column.name == it.name)) {
            (Role::LeftOut, true) => (Role::Prompt, "named with a flag"),
            (Role::Prompt, false) => (Role::LeftOut, "not among the columns that you chose"),
            _ => continue,
        };
        (it.role, it.reason, is_changed) = (role, reason.into(), true);
    }
    let lines = asked.iter().map(|it| it.template(table, asked.len()));
    choice.prompt = is_changed.then(|| Vec::from_iter(lines).join("\n"));
    if is_changed {
        add_reserved(choice, table, reader);
    }
}

/// Adds the columns that pairs read only once they have a question, such as `system`.
fn add_reserved(choice: &mut Choice<'_>, table: &Table, reader: &RowReader) {
    for it in choice.columns.iter_mut().filter(|it| it.role == Role::LeftOut) {
        let Some(column) = table.column(&it.name).filter(|it| it.is_called(RESERVED)) else {
            continue;
        };
        let Some(mut row) = column.example.as_deref().cloned() else { continue };
        row.insert("instruction".into(), json!("Why?"));
        if reads_column(reader, &row, column) == Some(true) {
            (it.role, it.reason) = (Role::Prompt, "the format of the rows reads it".into());
            choice.reserved.push(it.name.clone());
        }
    }
}

/// Returns whether `reader` uses a column of `row`; `None` if it refuses the row.
fn reads_column(reader: &RowReader, row: &Row, column: &Column) -> Option<bool> {
    let asked = reader.read(row).ok()?;
    Some(asked.unread.iter().all(|name| words::key(name) != column.key()))
}

fn usage(column: &Column, layout: &RowLayout, reader: &RowReader) -> (Role, &'static str) {
    let Some(row) = &column.example else { return (Role::LeftOut, "empty") };
    let of_calls = part_in_layout_of_calls(row, &column.name);
    let of_calls = of_calls.map(|it| (role_of(it), "data sets of calls have this column"));
    let named = named_role(column, layout).or(of_calls);
    // A reader does not report the unread columns of a generated row if they describe or repeat its example.
    let mut row = Row::clone(row);
    if row.contains_key(FINISH_REASON)
        && named.is_none()
        && column.is_called("finish_reason reward rewards")
    {
        return (Role::LeftOut, "it describes a generated answer");
    }
    if row.contains_key("messages") {
        row.shift_remove(FINISH_REASON);
    }
    // The check of the data reports a refused row, if training cannot read it either.
    let is_read = reads_column(reader, &row, column).unwrap_or(named.is_some());
    match named {
        _ if !is_read => (Role::LeftOut, "the format of the rows does not read it"),
        Some(named) => named,
        None => (Role::Prompt, "the format of the rows reads it"),
    }
}

fn role_of(part: ExamplePart) -> Role {
    match part {
        ExamplePart::Prompt => Role::Prompt,
        ExamplePart::Answer => Role::Answer,
        ExamplePart::Whole => Role::Conversation,
    }
}

fn named_role(column: &Column, layout: &RowLayout) -> Option<(Role, &'static str)> {
    let is_in = |template: &Option<String>| {
        template.as_ref().is_some_and(|it| words::is_in_template(&column.name, it))
    };
    let standard = |name: &str| ExamplePart::of_column(name).map(role_of);
    let renamed = layout.dataset_columns.iter().find(|(_, name)| words::key(name) == column.key());
    if is_in(&layout.prompt_template) {
        Some((Role::Prompt, "`prompt_template` reads it"))
    } else if is_in(&layout.completion_template) {
        Some((Role::Answer, "`completion_template` reads it"))
    } else if let Some((name, _)) = renamed {
        Some((standard(name)?, "`dataset_columns` names it"))
    } else if words::key(layout.dataset_text_field.as_deref().unwrap_or("text")) == column.key() {
        Some((Role::Text, "the text of the row"))
    } else {
        Some((standard(&column.key())?, "it has a standard name"))
    }
}
