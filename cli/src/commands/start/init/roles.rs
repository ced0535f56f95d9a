//! Roles of the columns beside a known answer, and the keys that give them these roles.

use fleetune_shared::Notice;
use fleetune_shared::recipe::DataFormat;
use serde_json::{Value, json};

use super::answer::{Answer, Kind};
use super::choice::{Choice, Role, Usage, unclear};
use super::table::{Column, Table, contains, is_list};
use super::{giveaway, guess, options, words};
use crate::Failure;

/// A column that one of so many rows fills is too sparse for a prompt.
const SPARSE_RATIO: u64 = 10;

/// A table whose answer is known.
pub(super) struct Task<'a> {
    pub(super) table: &'a Table,
    pub(super) answer: Answer<'a>,
    /// Columns that the user's `completion_template` reads.
    pub(super) templated: Vec<&'a Column>,
    /// Column with the question, if it and the answer have the usual names.
    pub(super) question: Option<&'a Column>,
    pub(super) options: Vec<&'a Column>,
    /// Columns that the user has put into the prompt, and the means.
    pub(super) asked: Vec<&'a Column>,
    pub(super) asked_by: &'static str,
    /// Whether the user has chosen the prompt. It may have only images, and so no column is `asked`.
    pub(super) is_prompt_chosen: bool,
}

impl<'a> Task<'a> {
    /// Gives every column its role. `found_by` is the reason for the answer.
    pub(super) fn roles(&self, found_by: &str) -> Result<Choice<'a>, Failure> {
        let is_answer =
            |it: &Column| it.is_among(&self.answer.columns) || it.is_among(&self.templated);
        let others = self.table.those(|it| !is_answer(it));
        let is_main = |it: &Column| {
            self.role(it).0 == Role::Prompt && self.evidence(it).is_none() && !self.is_doubtful(it)
        };
        // Without a usual prompt, the one column that remains is it, whatever it holds.
        let mut only: Vec<&Column> = Vec::new();
        let has_input = !self.asked.is_empty() || self.table.has_images();
        if !has_input && !others.iter().any(|it| is_main(it) && !self.is_reserved(it)) {
            only.extend(others.iter().copied().filter(|it| guess::can_be_only_input(it)));
            if only.iter().any(|it| self.role(it).0.is_asked()) {
                only.retain(|it| self.role(it).0.is_asked());
            } else if only.len() > 1 {
                only.retain(|it| !it.has_classes() && !it.has_codes());
            }
            if only.len() != 1 && !only.iter().any(|it| self.role(it).0.is_asked()) {
                return Err(unclear("prompt", &self.table.those(|_| true)));
            }
        }
        let mut choice = Choice::default();
        for column in &self.table.columns {
            let (mut role, reason) = self.role(column);
            let mut reason = reason.to_owned();
            if is_answer(column) {
                role = Role::Answer;
                reason = format!("{}; {found_by}", self.answer.title());
            } else if column.is_among(&only) && role == Role::LeftOut {
                role = Role::Prompt;
                reason = "the only column that is left".into();
            }
            let is_judged = match role {
                Role::LeftOut => !column.is_metadata() && !column.is_named(words::LABELS),
                other => other == Role::Prompt && !self.is_reserved(column),
            };
            let is_needed = column.is_among(&only) || role == Role::Prompt && self.is_sure(column);
            if is_judged && let Some(evidence) = self.evidence(column) {
                let fate = if is_needed {
                    "validation scores will be too high unless new rows have this column too"
                } else {
                    role = Role::LeftOut;
                    reason = format!("gives the label away: {evidence}");
                    "the column is left out, unless --prompt-column names it"
                };
                choice.notices.push(Notice::warning(format!(
                    "the column `{}` may give the label away: {evidence}; {fate}",
                    column.name
                )));
            } else if is_judged && role == Role::Prompt && !is_needed && self.is_doubtful(column) {
                role = Role::LeftOut;
                reason = "empty in many rows, and in all rows of some classes".into();
            }
            if self.is_reserved(column) {
                choice.reserved.push(column.name.clone());
            }
            choice.columns.push(Usage { name: column.name.clone(), role, reason });
        }
        Ok(choice)
    }

    fn evidence(&self, column: &Column) -> Option<String> {
        giveaway::evidence(column, self.answer.class()?)
    }

    /// Returns whether a column of the prompt is there by its name or by the user's choice.
    fn is_sure(&self, column: &Column) -> bool {
        column.is_among(&self.asked) || self.question.is_some() || column.is_called("text")
    }

    /// Returns whether a column of the prompt is a guess, and its empty cells could tell the class.
    fn is_doubtful(&self, column: &Column) -> bool {
        !self.is_sure(column)
            && self.answer.class().is_some_and(|label| giveaway::has_doubtful_gaps(column, label))
    }

    /// Returns whether training reads a column by its name, beside any prompt.
    fn is_reserved(&self, column: &Column) -> bool {
        // A `prompt` with its `completion` is plain text, which has no system message.
        if self.is_instruction() && self.answer.columns[0].is_called("completion") {
            return false;
        }
        let is_system =
            column.is_called("system") && (column.has_sentences() || self.question.is_some());
        !column.is_among(&self.asked)
            && (is_system
                || column.is_called("system_prompt chat_template_kwargs")
                || column.is_called("history tools") && column.mostly(is_list))
    }

    /// Returns whether a column has lists and is named after the answer, as `query_toks` is.
    fn is_form_of_answer(&self, column: &Column) -> bool {
        column.key().starts_with(&format!("{}_", self.answer.columns[0].key()))
            && column.mostly(is_list)
    }

    /// Returns whether a column only repeats a part of another one of the prompt.
    fn is_part(&self, column: &Column) -> bool {
        self.table.columns.iter().any(|whole| {
            is_part_of(column, whole)
                && !whole.is_among(&self.answer.columns)
                && self.role(whole).0 == Role::Prompt
        })
    }

    fn is_instruction(&self) -> bool {
        self.question.is_some_and(|it| it.is_called("instruction prompt"))
    }

    /// Returns the role of a column that is not the answer, by its own name and values.
    fn role(&self, column: &Column) -> (Role, &'static str) {
        let is_option = column.is_among(&self.options);
        let is_label = matches!(self.answer.kind, Kind::Class | Kind::Labels(_));
        let reason = if column.is_among(&self.asked) {
            return (if is_option { Role::Options } else { Role::Prompt }, self.asked_by);
        } else if column.cells == 0 {
            "empty"
        } else if self.is_reserved(column) {
            return (Role::Prompt, "it has a standard name");
        } else if self.is_prompt_chosen {
            "not among the columns that you chose"
        } else if is_option {
            return (Role::Options, "named as options");
        } else if self.question.is_some_and(|it| it.name == column.name) {
            return (Role::Prompt, "named as a question");
        } else if column.is_language() && self.answer.columns[0].is_language() {
            return (Role::Prompt, "another language");
        } else if column.is_metadata()
            || self.table.has_images() && column.is_named(words::FILE_FACTS)
        {
            "metadata"
        } else if column.is_named(words::EXPLANATIONS) {
            "it explains the answer"
        } else if column.is_named("label")
            || column.is_named(words::LABELS) && !column.is_named("text sentence")
            || !is_label && column.is_named(words::ANSWERS) && !column.is_named(words::INPUTS)
            || !is_label && self.is_form_of_answer(column)
        {
            "named as another answer"
        } else if let Some(question) = self.question {
            let is_passage = if self.is_instruction() {
                column.is_called("input context passage")
            } else {
                column.is_called(words::PASSAGES)
                    || column.is_named(words::PASSAGES) && column.has_phrases()
            };
            if !is_passage {
                "not named as a passage of the question"
            } else if column.is_called("text") && contains(column, question) {
                "it repeats the question"
            } else {
                return (Role::Prompt, "named as a passage of the question");
            }
        } else if column.is_called("text") {
            return (Role::Prompt, "it has text");
        } else if SPARSE_RATIO * column.cells < self.answer.columns[0].cells {
            "nearly empty"
        } else if self.is_part(column) {
            "it repeats a part of another column"
        } else if column.has_classes() {
            "a few repeated values"
        } else if column.has_phrases() || column.is_called(words::PASSAGES) {
            return (Role::Prompt, "it has text");
        } else {
            "no sentences"
        };
        (Role::LeftOut, reason)
    }

    /// Adds the keys that give the columns their roles. If the rows `may_stay` as they are, a
    /// question with at most one input needs no template.
    pub(super) fn describe(
        self,
        choice: &mut Choice<'a>,
        format: Option<DataFormat>,
        may_stay: bool,
    ) {
        let role_of = |it: &Column| choice.role_of(&it.name);
        let mut asked = self.asked.clone();
        if asked.is_empty() {
            asked = self.table.those(|it| role_of(it).is_asked() && !self.is_reserved(it));
        }
        asked.sort_by_key(|it| it.is_among(&self.options));
        let system = self.table.column("system").map(|it| (it, role_of(it)));
        let has_stray_system =
            system.is_some_and(|(it, role)| role == Role::LeftOut && it.cells > 0);
        let is_set = matches!(self.answer.kind, Kind::Labels(_));
        let column = self.answer.columns[0];
        if may_stay
            && !is_set
            && let Some(renamed) = self.standard_names(&asked, format)
        {
            if !matches!(format, Some(DataFormat::Alpaca | DataFormat::PromptCompletion)) {
                let comment = "the user's turn, and the answer to learn";
                choice.keys.push(("dataset_columns", renamed, comment));
            }
            let is_class = self.answer.kind == Kind::Class;
            // Generation is costly, and no score suits the answers to all kinds of instructions.
            let is_scored = is_class || !self.is_instruction() || column.is_nested;
            let is_rewritten = column.is_typed || self.answer.expression != column.variable;
            if !is_class && is_rewritten && (is_scored || column.mostly(Value::is_number)) {
                let template = json!(self.answer.template());
                choice.keys.push(("completion_template", template, "the answer as text"));
            }
            choice.answer = is_scored.then_some(self.answer);
            return;
        }
        // Another name keeps `system` from being the system message.
        let spare =
            ["input", "history", "tools"].into_iter().find(|it| self.table.column(it).is_none());
        match (system, spare) {
            (Some((it, Role::Answer)), _) => {
                choice.keys.push((
                    "dataset_columns",
                    json!({"label": it.name}),
                    "no system message",
                ));
            }
            (Some((it, _)), Some(spare)) if has_stray_system => {
                let comment = "left out, and so no system message";
                choice.keys.push(("dataset_columns", json!({spare: it.name}), comment));
            }
            _ => {}
        }
        let mut options = asked.clone();
        options.retain(|it| it.is_among(&self.options));
        if let Some(letters) = self.answer.class().and_then(|it| options::letters(&options, it)) {
            choice.keys.push(("id2label", letters, "the letters of the options"));
        }
        let line = |it: &&Column| {
            if options::is_list(it) {
                options::template(it, column)
            } else if options::has_stem(it) {
                options::template_with_stem(it)
            } else {
                it.template(self.table, asked.len())
            }
        };
        choice.prompt = Some(Vec::from_iter(asked.iter().map(line)).join("\n"));
        choice.answer = Some(self.answer);
    }

    /// Returns `dataset_columns` for a prompt that is a question with at most one input.
    fn standard_names(&self, asked: &[&Column], format: Option<DataFormat>) -> Option<Value> {
        let question = self.question.filter(|it| !options::has_stem(it))?;
        let mut renamed =
            json!({"instruction": question.name, "output": self.answer.columns[0].name});
        let inputs = Vec::from_iter(asked.iter().filter(|it| it.name != question.name));
        match (&inputs[..], format) {
            ([], _) => {}
            (_, Some(DataFormat::PromptCompletion)) => return None,
            ([input], _) if input.is_called("input") => {}
            (_, Some(DataFormat::Alpaca)) => return None,
            ([input], _) if input.is_called("context") && !input.is_nested => {
                if self.table.column("input").is_some() {
                    return None;
                }
                renamed["input"] = json!(input.name);
            }
            _ => return None,
        }
        Some(renamed)
    }
}

/// Returns whether a column is named after another that contains it, as HellaSwag's `ctx_a` is.
fn is_part_of(part: &Column, whole: &Column) -> bool {
    part.key().starts_with(&format!("{}_", whole.key())) && contains(whole, part)
}
