//! Rows as prompts that the model answers by itself. One column is the prompt, and the others are
//! kept for rewards.

use fleetune_spec::recipe::{DataFormat, DataSettings};
use serde_json::{Map, Value};

use super::calls::TOOLS;
use super::checks::passages;
use super::columns::{Columns, list, names as listed, optional, required, text, text_if_any};
use super::filled::Filled;
use super::generated::Ending;
use super::names::name_as_written;
use super::preferences::{self, Prompt};
use super::{Kind, Line, Parser, Sample, Standard, cells, chats, detect, refuse_media, texts};
use crate::batch::Row;
use crate::chat::conversation::{Conversation, Message, Role};
use crate::chat::episodes::question_len;
use crate::chat::question::Question;
use crate::column_names::{LAST_ANSWER, Trait, USUAL_PROMPTS, written_name};
use crate::record::Record;
use crate::values::{is_blank, truth_of};

/// Trait of the columns with the token ids of a prompt.
const IDS: Trait = Trait::Asks(DataFormat::Tokenized);
/// Most names of columns that are remembered. Each row of a file can have others.
const KEPT_NAMES_MAX: usize = 1024;

impl Parser {
    /// Returns the format of a file of prompts, which its first row shows.
    pub(super) fn format_of_prompts(&mut self, standard: &Standard) -> Result<DataFormat, String> {
        if let Some(format) = standard.placed {
            self.format = format;
        } else if matches!(self.format, DataFormat::Auto | DataFormat::Kto) {
            self.format = DataFormat::Auto;
            let shown =
                detect::format_of_prompt(&standard.row, &self.settings.text_field, self.format);
            self.format = shown.ok_or_else(|| unknown(&standard.row))?;
        }
        Ok(self.format)
    }

    /// Parses a `row` with standard names in the format of the file, which has it as `written`.
    /// Returns `None` if its prompt is empty.
    pub(super) fn prompt_line(
        &mut self,
        mut written: Map<String, Value>,
        mut row: Map<String, Value>,
        filled: &Filled,
        is_question: bool,
        unread: &mut dyn FnMut(&str),
    ) -> Result<Option<Line>, String> {
        cells::parse_lists(&mut row, self.format);
        cells::parse_prompt(&mut row, self.format, &self.settings)?;
        // Rewards and generated rows get the schemas that the prompt has.
        let has_new_tools = self.read_messages(&mut row)?;
        if let Some(tools) = row.get(TOOLS) {
            match name_as_written(&written, TOOLS, &self.settings) {
                Some(_) if !has_new_tools => {}
                name => drop(written.insert(name.unwrap_or_else(|| TOOLS.into()), tools.clone())),
            }
        }
        self.name_question(&mut row);
        self.cut_prompt(&mut row, filled);
        let given = std::sync::Arc::clone(&self.given);
        let columns = Columns::renamed(&row, &given.names);
        let has_images = filled.images.has_any;
        let (source, mut prompt) = self.prompt(&columns, has_images)?;
        let last_answer = match &mut prompt {
            Prompt::Messages(all) if matches!(source, Some("messages" | "conversations")) => {
                let answer = all.pop_if(|last| last.role == Role::Assistant);
                if answer.is_some() && self.has_tools() {
                    all.truncate(question_len(all));
                }
                answer
            }
            _ => None,
        };
        let sample = match prompt {
            _ if self.format == DataFormat::Tokenized => Sample::Tokens(self.tokens(&columns)?),
            Prompt::Text(text) if has_images || !text.trim().is_empty() => {
                Sample::text(text.into_owned(), None)
            }
            Prompt::Messages(messages)
                if has_images || messages.iter().any(Message::says_something) =>
            {
                let is_chat = self.shaper.has_template || self.format != DataFormat::Alpaca;
                Sample::Prompt(Question::Chat(texts::instructed(messages, &columns, is_chat)?))
            }
            _ => return Ok(None),
        };
        if let Some(name) = source.and_then(|it| name_as_written(&written, it, &self.settings)) {
            written.shift_remove(&name);
        }
        let sample = self.shaped(sample, filled, is_question, &columns)?;
        let prompt = match &sample {
            Sample::Prompt(Question::Chat(conversation)) => {
                conversation.messages.iter().map(super::images::written).collect()
            }
            Sample::Prompt(question) => question.text().into(),
            _ => columns.peek("prompt").filter(|it| !is_blank(it)).cloned().unwrap_or_default(),
        };
        refuse_media(&row, &columns, filled)?;
        if self.rules.settings().mends_rows {
            self.findings.extend(passages::check(&columns, filled, &self.settings, false));
        }
        let settings = &self.settings;
        columns.unread().filter(|name| !filled.reads(name, settings)).for_each(unread);
        let made = filled.answer.as_ref().map(|it| Message::new(Role::Assistant, &it.text));
        let taught = match (made.or(last_answer), &filled.label) {
            (Some(answer), _) => Some(add_answer(&mut written, answer)?),
            (None, label) => label.as_ref().map(|(column, _)| column.clone()),
        };
        let expected = taught.or_else(|| written_reply(&written, filled, settings));
        self.keep_columns(&written);
        let record = Record::of(&prompt, &written.into());
        Ok(Some(Line { samples: vec![sample], kind: Kind::Prompt(record, expected) }))
    }

    /// Remembers the names of the columns that a prompt keeps.
    pub(super) fn keep_columns(&mut self, columns: &Map<String, Value>) {
        for name in columns.keys() {
            if self.kept_columns.len() < KEPT_NAMES_MAX && !self.kept_columns.contains(name) {
                self.kept_columns.insert(name.clone());
            }
        }
    }

    /// Returns the prompt, and the column that has it and nothing else, if there is one.
    fn prompt<'a>(
        &self,
        columns: &Columns<'a>,
        has_images: bool,
    ) -> Result<(Option<&str>, Prompt<'a>), String> {
        let turns = |name| Ok((Some(name), Prompt::Messages(chats::dialogue(columns, name)?)));
        match self.format {
            DataFormat::Messages => turns("messages"),
            DataFormat::Sharegpt => turns("conversations"),
            DataFormat::Alpaca => Ok((None, Self::instruction(columns, has_images)?)),
            DataFormat::Text => {
                let name = self.settings.text_field.as_str();
                Ok((Some(name), Prompt::Text(text(columns, name)?.into())))
            }
            DataFormat::Tokenized => {
                let has_text = columns.peek("prompt").is_some_and(|given| !is_blank(given));
                Ok((Some(if has_text { "prompt" } else { ids_column(columns) }), Prompt::None))
            }
            DataFormat::Preference => Ok((
                columns.peek("prompt").map(|_| "prompt"),
                preferences::prompt_of_pair(columns)?,
            )),
            DataFormat::PromptCompletion | DataFormat::Auto | DataFormat::Kto => {
                required(columns, "prompt")?;
                Ok((Some("prompt"), preferences::prompt(columns)?))
            }
        }
    }

    /// Parses `instruction` or `question` with the columns that add to it.
    fn instruction<'a>(columns: &Columns<'a>, has_images: bool) -> Result<Prompt<'a>, String> {
        let is_question = columns.peek("instruction").is_none() && columns.has("question");
        let name = if is_question { "question" } else { "instruction" };
        let (asked, input) = (text(columns, name)?, text_if_any(columns, "input")?);
        if asked.trim().is_empty() && input.is_none() && !has_images {
            return Ok(Prompt::None);
        }
        preferences::question(columns, name).map(Prompt::Messages)
    }

    /// Parses token ids, without those that `attention_mask` marks as padding.
    fn tokens(&self, columns: &Columns<'_>) -> Result<Row, String> {
        let name = ids_column(columns);
        let mut ids = preferences::ids(columns, name, self.vocab_size)?;
        if name == "input_ids" && optional(columns, "attention_mask").is_some() {
            let mask = list(columns, "attention_mask")?;
            if mask.len() != ids.len() {
                let (found, expected) = (mask.len(), ids.len());
                return Err(format!("`attention_mask` has {found} numbers, expected {expected}"));
            }
            ids = ids.into_iter().zip(mask).filter(|(_, bit)| **bit != 0).map(|it| it.0).collect();
        }
        if ids.is_empty() {
            return Err(format!("`{name}` is empty; leave the row out"));
        }
        Ok(Row { input_ids: ids, labels: Vec::new() })
    }
}

/// Returns the column with the reply that a row expects, if no template or conversation gives one.
fn written_reply(
    written: &Map<String, Value>,
    filled: &Filled,
    settings: &DataSettings,
) -> Option<String> {
    let usable = |name: &str| {
        let column = name_as_written(written, name, settings)?;
        if is_blank(&written[&column]) || filled.reads(name, settings) {
            None
        } else {
            Some(column)
        }
    };
    let verdict = Trait::Verdict.columns().find_map(|it| name_as_written(written, it, settings));
    let is_undesirable = verdict.is_some_and(|it| truth_of(&written[&it]) == Some(false));
    let mut names = Vec::from_iter(Trait::Target.columns().chain(LAST_ANSWER));
    names.retain(|name| !is_undesirable || *name != "completion");
    // A generated `completion` is only a sample, and the answer of its input stands beside it.
    if Ending::of(written).is_some() {
        names.reverse();
    }
    names.into_iter().find_map(usable)
}

fn ids_column(columns: &Columns<'_>) -> &'static str {
    let with_value = IDS.columns().find(|name| columns.peek(name).is_some());
    with_value.or_else(|| IDS.columns().find(|name| columns.has(name))).unwrap_or("input_ids")
}

/// Says which columns were expected, and which recipe key makes the row's own column the prompt.
fn unknown(row: &Map<String, Value>) -> String {
    let usual = |name: &&str| row.keys().find(|key| key.eq_ignore_ascii_case(name));
    let name = USUAL_PROMPTS.iter().find_map(usual).map_or("NAME", String::as_str);
    format!(
        "columns are {}, expected `prompt`, `messages`, `conversations`, `instruction`, \
         `question` or `input_ids`; in the recipe, set `dataset_columns: {{instruction: {name}}}` \
         for a user's message, or `{{prompt: {name}}}` for text without a chat template",
        listed(&Columns::new(row))
    )
}

/// Adds the last answer of a conversation to the columns: its text, or the message if it calls
/// tools. Returns the name of its column.
fn add_answer(columns: &mut Map<String, Value>, answer: Message) -> Result<String, String> {
    let Some(name) = LAST_ANSWER.into_iter().find(|name| !columns.contains_key(*name)) else {
        let [first, second] = LAST_ANSWER;
        return Err(format!(
            "the last answer needs the column `{first}` or `{second}`, and the row has both; \
             rename one, or end the conversation with the user's message"
        ));
    };
    let value = match answer.content() {
        Some(text) if !answer.value.contains_key("tool_calls") => text.into(),
        _ => answer.value.into(),
    };
    columns.insert(name.into(), value);
    Ok(name.into())
}

/// Returns whether the kept `columns` of a prompt show that its tokens were given in the file.
pub(crate) fn has_given_tokens(columns: &Map<String, Value>, settings: &DataSettings) -> bool {
    let has = |name: &str| {
        name_as_written(columns, name, settings).is_some_and(|name| !is_blank(&columns[&name]))
    };
    matches!(settings.format, DataFormat::Auto | DataFormat::Kto | DataFormat::Tokenized)
        && IDS.columns().any(has)
}

/// Returns the conversation of a prompt's `messages` and kept `columns`, followed by `completion`.
/// A last message of the assistant is continued.
pub(crate) fn answered(
    messages: &[Value],
    columns: &Map<String, Value>,
    completion: &str,
    settings: &DataSettings,
) -> Result<Conversation, String> {
    let mut row = Map::new();
    for name in ["tools", chats::ARGUMENTS] {
        let inherited = settings.inherited.as_ref().and_then(|it| it.dataset_columns.get(name));
        let written = inherited.and_then(|name| written_name(columns, name)).cloned();
        let written = written.or_else(|| name_as_written(columns, name, settings));
        row.extend(written.map(|written| (name.to_owned(), columns[&written].clone())));
    }
    cells::parse_lists(&mut row, DataFormat::Messages);
    let mut messages = chats::turns(messages, "prompt")?;
    match messages.last_mut().filter(|last| last.role == Role::Assistant) {
        Some(begun) => begun.surround("", completion),
        None => messages.push(Message::new(Role::Assistant, completion)),
    }
    let mut conversation = chats::conversation(messages, &Columns::new(&row))?;
    conversation.add_defaults(&settings.prompting());
    Ok(conversation)
}
