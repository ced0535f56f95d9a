//! The choice of columns: a pure decision that gives every column a role and a reason.
//!
//! ```text
//!   flags, keys ─▶ a known format? ─▶ as_written
//!                        └─▶ the answer (known) ─▶ each other column (roles) ─▶ keys
//!                                  └─ uncertain ─▶ a question (readings) ◀─┘
//! ```

use fleetune_data::{RowReader, fold_column_names, format_with_preferences};
use fleetune_shared::Notice;
use fleetune_shared::recipe::FinetuningTask::{Grpo, Rloo, Sft};
use fleetune_shared::recipe::{DataFormat, RecipeKeys};
use serde_json::json;

use super::answer::Answer;
use super::choice::{Choice, Role, Usage, unclear};
use super::column_args::{ColumnArgs, named};
use super::known::{self, Found};
use super::question::Undecided;
use super::readings::{self, Readings};
use super::roles::Task;
use super::table::{Column, Row, Table, is_list};
use super::{as_written, header, raw_data, words};
use crate::Failure;

impl ColumnArgs {
    /// Decides how the rows are read. `given` has the user's keys, and `reader` reads rows by those
    /// and by the keys of an adapter.
    pub(super) fn choose<'a>(
        &self,
        table: &'a Table,
        given: &RecipeKeys,
        reader: &RowReader,
    ) -> Result<Choice<'a>, Undecided> {
        let mut choice =
            self.roles(table, given, reader).map_err(|why| match header::doubt(table, None) {
                Some(doubt) => why.and(&doubt),
                None => why,
            })?;
        let doubt = header::doubt(table, choice.answer.as_ref());
        choice.notices.extend(doubt.map(Notice::warning));
        Ok(choice)
    }

    fn roles<'a>(
        &self,
        table: &'a Table,
        given: &RecipeKeys,
        reader: &RowReader,
    ) -> Result<Choice<'a>, Undecided> {
        let mut texts = self.prompt_column.clone();
        texts
            .retain(|name| table.image_columns.iter().all(|it| words::key(it) != words::key(name)));
        let mut asked = named(table, "--prompt-column", &texts)?;
        asked.extend(named(table, "--text-column", &self.text_column)?);
        let answers = self.named_answers(table)?;
        let has_flags = self.names_prompt() || !answers.is_empty();
        let has_answers = matches!(given.task.unwrap_or_default(), Sft | Grpo | Rloo);
        if !answers.is_empty() && !has_answers {
            let message = "the flags that name the answer are for `task: sft`, `grpo` and `rloo`";
            return Err(Failure::usage(message).into());
        }
        if let Some(both) = asked.iter().find(|it| it.is_among(&answers)) {
            let message = format!("the column `{}` is named as prompt and as answer", both.name);
            return Err(Failure::usage(&message).into());
        }
        let mut first = Row::clone(&table.first);
        // The check of the data reports columns whose names cannot be told apart.
        let is_unreadable = fold_column_names(&mut first).is_err() || table.rows == 0;
        let format = format_with_preferences(&first);
        if is_unreadable || !has_answers || !has_flags && is_complete(table, format, given, reader)
        {
            let mut choice = as_written::choice(table, format, given, reader);
            as_written::add_prompt(&mut choice, table, given, &asked, reader);
            return Ok(choice);
        }

        let read_by = |template: &Option<String>| {
            let template = template.as_deref().unwrap_or_default();
            table.those(|it| words::is_in_template(&it.name, template))
        };
        let mut asked_by = "named with a flag";
        if given.prompt_template.is_some() {
            asked = read_by(&given.prompt_template);
            asked_by = "`prompt_template` reads it";
        }
        let templated = read_by(&given.completion_template);
        let readings = Readings { table, args: self, given };
        let (answer, reason) = match (&answers[..], &templated[..]) {
            ([], []) => match known::answer(table, &asked) {
                Found::Answer(answer, reason) => match readings.of_part(&answer) {
                    Some(question) => return Err(Undecided::Open(question)),
                    None => (answer, reason),
                },
                Found::Text(text) => return plain_text(table, text),
                Found::Open(doubt) => return Err(open_answer(readings, &asked, doubt)),
            },
            ([], [column, ..]) => (Answer::of(column, false), "`completion_template` reads it"),
            ([column], _) if self.label_column.is_some() => {
                (Answer::of(column, true), "named with a flag")
            }
            ([column], _) => (known::read(table, column), "named with a flag"),
            _ if answers.iter().all(|it| it.is_binary(table)) => {
                (Answer::of_binary(answers.clone()), "named with a flag")
            }
            _ => {
                let message = "several columns are one answer only if every row has 0 or 1 in each";
                return Err(Failure::usage(message).hint("give --answer-column once").into());
            }
        };
        let is_scored = templated.len() < 2
            && given.completion_template.as_ref().is_none_or(|it| answer.is_written_by(it));
        let prompt = readings.is_prompt_chosen().then_some((asked, asked_by));
        let task = Task::new(table, answer, templated, prompt);
        let mut choice = task.roles(reason)?;
        // The user's `dataset_columns` for the images would replace that for the texts.
        let may_stay =
            !has_flags && given.prompt_template.is_none() && given.dataset_columns.is_none();
        if given.prompt_template.is_none() && task.has_chat_prompt(&choice) {
            task.describe_chat(&mut choice);
        } else {
            task.describe(&mut choice, format, may_stay);
        }
        if !is_scored {
            choice.answer = None;
        }
        Ok(choice)
    }
}

/// Returns whether the rows need no choice: they are no table of texts, or keys describe them.
fn is_complete(
    table: &Table,
    format: Option<DataFormat>,
    given: &RecipeKeys,
    reader: &RowReader,
) -> bool {
    let has_layout = given.prompt_template.is_some()
        || given.completion_template.is_some()
        || given.init_adapter.is_some();
    let is_table = match format {
        Some(DataFormat::PromptCompletion) => {
            table.column("prompt").is_some_and(|it| !it.mostly(is_list))
        }
        other => matches!(other, None | Some(DataFormat::Text | DataFormat::Alpaca)),
    };
    let renamed = given.dataset_columns.as_ref();
    let names_only_images =
        table.has_images() && renamed.is_some_and(|all| all.values().eq(&table.image_columns));
    !is_table
        || renamed.is_some() && !names_only_images
        || given.dataset_format.is_some()
        || given.dataset_text_field.is_some()
        || has_layout
            && reader.read(&table.first).is_ok_and(|it| it.by_layout && it.example.is_some())
}

/// Returns the question about the answer, or a refusal if no column can be it.
fn open_answer(readings: Readings<'_, '_>, asked: &[&Column], doubt: String) -> Undecided {
    let question = readings.of_answer(asked, doubt);
    if !question.candidates.is_empty() {
        Undecided::Open(question)
    } else if readings.table.has_images() {
        Failure::new("input", "the images have no label, caption or answer")
            .hint("put each class into a folder, or see `fleetune docs images`")
            .into()
    } else {
        unclear("answer", &readings.table.those(|it| !it.is_split())).into()
    }
}

/// Describes a table that has only a `text`.
fn plain_text<'a>(table: &Table, text: &Column) -> Result<Choice<'a>, Undecided> {
    if let Some(doubt) = raw_data::text_doubt(text) {
        return Err(Undecided::Open(readings::of_plain_text(text, doubt)));
    }
    let mut choice = Choice::default();
    if !text.is_called("text") {
        choice.keys.push(("dataset_text_field", json!(text.name), "learned as plain text"));
    }
    for column in &table.columns {
        let (role, reason) = match column {
            _ if column.name == text.name => (Role::Text, "the only text"),
            _ if column.is_metadata() => (Role::LeftOut, "metadata"),
            _ => (Role::LeftOut, "plain text has no prompt and no answer"),
        };
        choice.columns.push(Usage { name: column.name.clone(), role, reason: reason.into() });
    }
    Ok(choice)
}
