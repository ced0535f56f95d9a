//! Roles of the columns of rows that have their prompt ready, as TRL's data sets for GRPO do.

use fleetune_shared::recipe::{DataFormat, RecipeKeys};
use serde_json::json;

use super::super::answer::Answer;
use super::super::as_written::RESERVED;
use super::super::choice::{Choice, Role, Usage};
use super::super::column_args::ColumnArgs;
use super::super::table::{Column, Table};
use super::super::turns::has_messages;
use super::super::words;
use crate::Failure;

/// Columns that are a prompt by their name, in the order in which a run looks for them.
const PROMPTS: [(&str, DataFormat); 5] = [
    ("prompt", DataFormat::PromptCompletion),
    ("messages", DataFormat::Messages),
    ("conversations", DataFormat::Sharegpt),
    ("instruction", DataFormat::Alpaca),
    ("question", DataFormat::Alpaca),
];
/// Columns that a run takes for the expected reply, unless a conversation ends with one.
const EXPECTED: &str = "chosen completion output answer";
/// Columns with the expected reply, of which the first counts. A result comes before a worked solution.
const ANSWERS: &str =
    "answer answers ground_truth final_answer label target output completion response solution";

/// Describes rows whose prompts are messages, or any standard prompts if the user `has_rewards`. Returns `None`
/// if the rows are a table, whose columns are chosen as for SFT.
pub(in super::super) fn choice<'a>(
    table: &'a Table,
    args: &ColumnArgs,
    given: &RecipeKeys,
    has_rewards: bool,
) -> Result<Option<Choice<'a>>, Failure> {
    let is_described = args.names_prompt()
        || given.prompt_template.is_some()
        || given.dataset_columns.is_some()
        || given.dataset_text_field.is_some();
    let found = PROMPTS.iter().find_map(|(name, format)| Some((table.column(name)?, *format)));
    let Some((prompt, format)) = found else { return Ok(None) };
    if is_described || !(has_rewards || has_messages(prompt)) {
        return Ok(None);
    }
    let is_conversation = matches!(format, DataFormat::Messages | DataFormat::Sharegpt);
    let (answer, reason) = answer_of(table, args, given, is_conversation)?.unzip();
    let mut choice = Choice { format: Some(format), ..Choice::default() };
    for column in &table.columns {
        let is_input = format == DataFormat::Alpaca && column.is_called("input");
        let (role, reason) = if column.name == prompt.name {
            let role = if is_conversation { Role::Conversation } else { Role::Prompt };
            (role, "it has a standard name")
        } else if column.is_among(answer.as_slice()) {
            (Role::Answer, reason.unwrap_or_default())
        } else if is_input || column.is_called(RESERVED) {
            choice.reserved.push(column.name.clone());
            (Role::Prompt, "the format of the rows reads it")
        } else {
            (Role::LeftOut, "only a reward can read it")
        };
        choice.columns.push(Usage { name: column.name.clone(), role, reason: reason.into() });
    }
    // The user's rewards read the columns as they are.
    let is_free =
        given.completion_template.is_none() && (!has_rewards || args.answers().count() > 0);
    if let Some(column) = answer.filter(|_| is_free) {
        let answer = Answer::of(column, args.label_column.is_some());
        let template = match has_messages(column) {
            true => format!("{{{{ {}[-1].content }}}}", column.nested_variable()),
            false => answer.template(),
        };
        let rivals = table.those(|it| it.is_called(EXPECTED) && it.name != column.name);
        let is_found = column.is_called(EXPECTED) && rivals.is_empty() && !is_conversation;
        if !is_found || answer.expression != column.variable {
            choice.keys.push(("completion_template", json!(template), "the expected reply"));
        }
        choice.answer = (!has_messages(column)).then_some(answer);
    }
    Ok(Some(choice))
}

/// Finds the column with the expected reply, and gives the reason. Beside a conversation, which can end with
/// the reply, only `answer` is taken by its name.
fn answer_of<'a>(
    table: &'a Table,
    args: &ColumnArgs,
    given: &RecipeKeys,
    is_conversation: bool,
) -> Result<Option<(&'a Column, &'static str)>, Failure> {
    if let Some(template) = &given.completion_template {
        let read = table.columns.iter().find(|it| words::is_in_template(&it.name, template));
        return Ok(read.map(|it| (it, "`completion_template` reads it")));
    }
    match args.named_answers(table)?[..] {
        [] => {}
        [column] => return Ok(Some((column, "named with a flag"))),
        _ => {
            let message = "prompts of this format have one column with their answer";
            return Err(Failure::usage(message).hint("give --answer-column once"));
        }
    }
    let names = if is_conversation { "answer" } else { ANSWERS };
    let mut named = names.split_whitespace().filter_map(|name| table.column(name));
    Ok(named.find(|it| it.cells > 0).map(|it| (it, "named as an answer")))
}
