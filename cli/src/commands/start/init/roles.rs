//! Roles of the columns beside a known answer, and the keys that give them these roles.

use fleetune_data::format::checks::passages::is_passage;
use fleetune_shared::Notice;
use fleetune_shared::recipe::DataFormat;
use serde_json::{Value, json};

use super::answer::{Answer, Kind};
use super::choice::{Choice, Role, Usage, unclear};
use super::question::{Candidate, Flag, Question, Undecided, WHICH_PROMPT, sample};
use super::table::{Column, Table, contains, is_code, names, text_of};
use super::{giveaway, image_cells, known, options, turns, words};
use crate::Failure;

/// A table whose answer is known.
pub(super) struct Task<'a> {
    table: &'a Table,
    answer: Answer<'a>,
    /// Columns that the user's `completion_template` reads.
    templated: Vec<&'a Column>,
    /// Column with the question, if it and the answer have the usual names.
    question: Option<&'a Column>,
    options: Vec<&'a Column>,
    /// Columns beside the answer that the task can be about.
    others: Vec<&'a Column>,
    /// Columns that the user has put into the prompt. A prompt of only images has none.
    asked: Vec<&'a Column>,
    /// The means by which the user has chosen the prompt.
    asked_by: Option<&'static str>,
}

impl<'a> Task<'a> {
    /// `prompt` has the columns that the user has chosen, and the means.
    pub(super) fn new(
        table: &'a Table,
        answer: Answer<'a>,
        templated: Vec<&'a Column>,
        prompt: Option<(Vec<&'a Column>, &'static str)>,
    ) -> Self {
        let pair = known::question_and_answer_of(table);
        let question = pair.filter(|(_, it)| it.is_among(&answer.columns)).map(|(it, _)| it);
        let mut others = known::contents(table);
        others.retain(|it| !it.is_among(&answer.columns) && !it.is_among(&templated));
        let (asked, asked_by) = prompt.unzip();
        let (asked, mut options) = (asked.unwrap_or_default(), options::columns(table));
        // If the prompt is an instruction, a column named `options` may hold settings instead.
        if options.is_empty() && question.is_some_and(|it| !it.is_called(words::INSTRUCTIONS)) {
            options = table.those(options::is_text);
        }
        Self { table, answer, templated, question, options, others, asked, asked_by }
    }

    /// Gives every column its role. `found_by` is the reason for the answer.
    pub(super) fn roles(&self, found_by: &str) -> Result<Choice<'a>, Undecided> {
        if let Some(question) = self.open_prompt()? {
            return Err(Undecided::Open(question));
        }
        let (mut choice, (_, only)) = (Choice::default(), self.sure_and_open());
        for column in &self.table.columns {
            let (role, reason) = match self.role(column) {
                _ if self.is_answer(column) => {
                    (Role::Answer, format!("{}; {found_by}", self.answer.title()))
                }
                Some((role, reason)) if !column.is_among(&only) => (role, reason.to_owned()),
                _ => (Role::Prompt, "the only other column".to_owned()),
            };
            if self.is_reserved(column) {
                choice.reserved.push(column.name.clone());
            } else if role == Role::Prompt
                && let Some(label) = self.answer.class()
                && let Some(evidence) = giveaway::evidence(column, label)
            {
                choice.notices.push(Notice::warning(format!(
                    "the column `{}` may give the label away: {evidence}; validation scores will \
                     be too high unless new rows have this column too",
                    column.name
                )));
            }
            choice.columns.push(Usage { name: column.name.clone(), role, reason });
        }
        Ok(choice)
    }

    /// Returns the question about the columns of the prompt, unless they are certain. Refuses a table that has none.
    pub(super) fn open_prompt(&self) -> Result<Option<Question>, Failure> {
        let (sure, open) = self.sure_and_open();
        let has_input = !sure.is_empty() || !self.needs_column();
        match open[..] {
            [] if has_input => return Ok(None),
            [] => return Err(unclear("prompt", &self.table.those(|it| !it.is_split()))),
            [only] if !has_input && (!only.is_metadata() || only.is_called(words::ORIGINS)) => {
                return Ok(None);
            }
            _ => {}
        }
        let candidate = |name: &str, sample: String, is_sure: bool| Candidate {
            is_sure,
            ..Candidate::new(name, sample, vec![Flag::Prompt(name.to_owned())])
        };
        let seen = self.table.image_columns.iter();
        let seen = seen.map(|name| candidate(name, "images, which it always sees".into(), true));
        let texts = self.table.those(|it| it.is_among(&sure) || it.is_among(&open)).into_iter();
        let is_text = |it: &Column| it.has_phrases() && !it.has_classes();
        let has_text = sure.iter().chain(&open).any(|it| is_text(it));
        let mut telling = open.clone();
        telling.retain(|it| {
            has_text && it.is_named(words::RATINGS) && !is_text(it)
                || self.answer.class().is_some_and(|label| giveaway::is_suspect(it, label))
        });
        // Beside other columns, messages would be written as JSON.
        let has_chat = sure.iter().any(|it| turns::is_prompt(it));
        let texts = texts.map(|it| Candidate {
            is_text: is_text(it),
            is_unlisted: it.is_among(&telling) || has_chat && it.is_among(&open),
            ..candidate(&it.name, sample(it.filled()), it.is_among(&sure))
        });
        let mut doubt = format!("cannot tell whether the model should read {}", names(&open));
        if !telling.is_empty() {
            doubt = format!("{doubt}; {} may give the answer away", names(&telling));
        }
        Ok(Some(Question {
            text: WHICH_PROMPT,
            doubt,
            candidates: seen.chain(texts).collect(),
            takes_several: true,
        }))
    }

    /// Returns the columns that are certain to be in the prompt, and those that can be.
    fn sure_and_open(&self) -> (Vec<&'a Column>, Vec<&'a Column>) {
        let is_free = |it: &Column| !self.is_answer(it) && !self.is_reserved(it);
        let is_sure = |it: &Column| self.role(it).is_some_and(|(role, _)| role.is_asked());
        let sure = self.table.those(|it| is_free(it) && is_sure(it));
        let mut open = self.table.those(|it| is_free(it) && self.role(it).is_none());
        if sure.is_empty() && open.is_empty() && self.needs_column() {
            open = self.table.those(|it| {
                is_free(it) && it.cells > 0 && !it.is_split() && !image_cells::has_files(it)
            });
            // In a table such as `id,source,target`, `source` is no metadata.
            if open.iter().any(|it| it.is_called(words::ORIGINS)) {
                open.retain(|it| it.is_called(words::ORIGINS));
            }
        }
        (sure, open)
    }

    /// Returns whether the prompt has neither images nor anything that the user has chosen.
    fn needs_column(&self) -> bool {
        self.asked_by.is_none() && !self.table.has_images()
    }

    fn is_answer(&self, column: &Column) -> bool {
        column.is_among(&self.answer.columns) || column.is_among(&self.templated)
    }

    /// Returns whether training reads a column by its name, beside any prompt.
    fn is_reserved(&self, column: &Column) -> bool {
        // A `prompt` with its `completion` is plain text, which has no system message.
        if self.is_instruction() && self.answer.columns[0].is_called("completion") {
            return false;
        }
        !column.is_among(&self.asked)
            && (known::is_reserved(column) || column.is_called("system") && self.question.is_some())
    }

    fn is_instruction(&self) -> bool {
        self.question.is_some_and(|it| it.is_called(words::INSTRUCTIONS))
    }

    /// Returns the column with the question, also beside an answer that has no usual name.
    fn any_question(&self) -> Option<&'a Column> {
        self.question.or_else(|| self.others.iter().copied().find(|it| it.is_called("question")))
    }

    /// Returns whether a column has the usual name of a text that a model reads.
    fn is_input(&self, column: &Column) -> bool {
        if let Some(question) = self.question.filter(|_| self.is_instruction()) {
            return column.is_called("input") || is_passage(&column.name, &question.name);
        }
        let key = column.key();
        let stem = key.trim_end_matches(|it: char| it.is_ascii_digit() || it == '_');
        let is_in = |list: &str| words::position(list, stem).is_some();
        is_in(words::PASSAGES)
            || self.any_question().is_none() && (is_in(words::CONTENTS) || is_in(words::SUBJECTS))
    }

    /// Returns the role of a column that is not the answer; `None` unless its name or its values tell it.
    fn role(&self, column: &Column) -> Option<(Role, &'static str)> {
        let (is_option, question) = (column.is_among(&self.options), self.any_question());
        let reason = if let Some(means) = self.asked_by.filter(|_| column.is_among(&self.asked)) {
            return Some((if is_option { Role::Options } else { Role::Prompt }, means));
        } else if column.cells == 0 {
            "empty"
        } else if self.is_reserved(column) {
            return Some((Role::Prompt, "it has a standard name"));
        } else if self.asked_by.is_some() {
            "not among the columns that you chose"
        } else if is_option {
            return Some((Role::Options, "named as options"));
        } else if question.is_some_and(|it| it.name == column.name) {
            return Some((Role::Prompt, "named as a question"));
        } else if !column.is_among(&self.others) {
            "metadata"
        } else if column.is_named(words::EXPLANATIONS) {
            "it explains the answer"
        } else if known::is_twin(column, self.answer.columns[0]) {
            "it numbers the classes of the answer"
        } else if column.is_called("text") && question.is_some_and(|it| contains(column, it)) {
            "it repeats the question"
        } else if self.is_input(column) {
            return Some((Role::Prompt, "named as an input"));
        } else if question.is_some() && column.has_classes() {
            "a few repeated values beside a question"
        } else if column.mostly(|cell| is_code(&text_of(cell)))
            && (question.is_some() || self.others.iter().any(|it| self.is_input(it)))
        {
            "numbers beside a text"
        } else {
            return None;
        };
        Some((Role::LeftOut, reason))
    }

    /// Returns the columns that a `choice` has in its prompt, without the reserved ones.
    fn prompt_of(&self, choice: &Choice<'_>) -> Vec<&'a Column> {
        if !self.asked.is_empty() {
            return self.asked.clone();
        }
        self.table.those(|it| choice.role_of(&it.name).is_asked() && !self.is_reserved(it))
    }

    /// Returns whether the whole prompt is one column of messages.
    pub(super) fn has_chat_prompt(&self, choice: &Choice<'_>) -> bool {
        matches!(self.prompt_of(choice)[..], [only] if turns::is_prompt(only))
    }

    /// Adds the keys for a prompt of messages.
    pub(super) fn describe_chat(self, choice: &mut Choice<'a>) {
        let (prompt, column) = (self.prompt_of(choice)[0], self.answer.columns[0]);
        let renamed = json!({"prompt": prompt.name, "completion": column.name});
        choice.keys.push(("dataset_columns", renamed, "the messages, and the answer to learn"));
        if !turns::has_messages(column) {
            let template = json!(self.answer.template());
            choice.keys.push(("completion_template", template, "the answer as text"));
            choice.answer = Some(self.answer);
        }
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
        let mut asked = self.prompt_of(choice);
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
        // Only a template leaves a passage out.
        let mut passages = self
            .table
            .columns
            .iter()
            .filter(|it| it.cells > 0 && is_passage(&it.name, &question.name));
        if passages.any(|it| !it.is_among(asked) && it.name != self.answer.columns[0].name) {
            return None;
        }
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
