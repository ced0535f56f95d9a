//! Interpretation of a row's columns: every layout becomes a [`Sample`].

mod cells;
mod chats;
mod columns;
mod detect;
mod literal;
mod names;
mod preferences;
mod prompts;
mod schema;
mod texts;
mod tokenized;

use std::collections::BTreeSet;

use fleetune_spec::recipe::{DataFormat, DataSettings};
use serde_json::{Map, Value};

use self::columns::Columns;
pub use self::detect::{format_with_preferences, question_and_answer};
pub use self::literal::{parse_literal, split_literal};
pub use self::names::fold_column_names;
pub(super) use self::prompts::{PromptLine, answered, has_given_tokens};
use super::batch::Row;
use super::compat::RowRules;
use crate::chat::conversation::{Conversation, Message};
use crate::chat::media;
use crate::values::is_blank;

/// A parsed row.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Sample {
    /// A conversation. `completion_from` is the index of the first message of the completion, if
    /// the layout has one.
    Chat { conversation: Conversation, completion_from: Option<usize> },
    /// A text and its continuation. Both can contain special tokens.
    Text { prompt: String, completion: String },
    /// A text that can contain special tokens.
    Plain(String),
    /// Tokens from another program.
    Tokens(Row),
    /// A conversation that the model answers, or whose last answer it continues.
    ChatPrompt(Conversation),
    /// A text that the model continues. It can contain special tokens.
    TextPrompt(String),
    /// A conversation that ends with an answer of the model, whatever that is.
    Answered(Conversation),
}

/// Content of one line of a file.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Line {
    /// One training example.
    One(Sample),
    /// A chosen and a rejected completion, each with its prompt.
    Pair(Box<[Sample; 2]>),
    /// A completion with its prompt, and whether it is desirable.
    Labelled(Sample, bool),
    /// A prompt without an answer.
    Prompt(Box<PromptLine>),
}

/// Parser of the rows of one file.
pub(super) struct Parser<'a> {
    settings: &'a DataSettings,
    /// `true` if a chat template can render conversations.
    has_template: bool,
    /// Upper bound of the token ids in tokenised rows.
    vocab_size: usize,
    rules: RowRules,
    /// Format of the rows. It is [`DataFormat::Auto`] until a row has shown it.
    pub(super) format: DataFormat,
    /// Names of the columns that prompts have kept.
    pub(super) kept_columns: BTreeSet<String>,
}

impl<'a> Parser<'a> {
    pub(super) fn new(
        settings: &'a DataSettings,
        has_template: bool,
        vocab_size: usize,
        rules: RowRules,
    ) -> Self {
        let (format, kept_columns) = (settings.format, BTreeSet::new());
        Self { settings, has_template, vocab_size, rules, format, kept_columns }
    }

    /// Parses a row, and passes the names of the columns that nothing reads to `unread`. Returns
    /// `None` for a row with an empty answer, which would teach the model to stop at once.
    pub(super) fn parse(
        &mut self,
        mut row: Map<String, Value>,
        unread: impl FnMut(&str),
    ) -> Result<Option<Line>, String> {
        let (settings, is_current) = (self.settings, self.rules.is_current());
        names::rename_columns(&mut row, settings, self.rules)?;
        // Names in their exact spelling go first.
        let exact = match self.format {
            DataFormat::Auto => detect::format_of(&row, &settings.text_field),
            _ => None,
        };
        if is_current {
            names::fold_known(&mut row, &settings.text_field)?;
        }
        if self.format == DataFormat::Auto {
            self.format = self.detect(&row, exact)?;
        }
        cells::parse_lists(&mut row, self.format);
        if is_current {
            cells::parse_messages(&mut row, self.format, settings)?;
        }
        names::rename_in_messages(&mut row, settings, self.rules)?;
        names::add_template_arguments(&mut row, settings)?;
        self.rules.apply(&mut row, self.format, self.has_template);
        let columns = Columns::new(&row);
        let line = match self.format {
            DataFormat::Preference => preferences::pair(&columns, self.vocab_size)?,
            DataFormat::Kto => preferences::labelled_completion(&columns, self.vocab_size)?,
            format => match self.sample(format, &columns)? {
                sample if is_current && has_empty_answer(&sample, settings) => return Ok(None),
                sample => Line::One(sample),
            },
        };
        if is_current {
            refuse_media(&row, &columns)?;
        }
        columns.unread().for_each(unread);
        Ok(Some(line))
    }

    fn detect(
        &self,
        row: &Map<String, Value>,
        exact: Option<DataFormat>,
    ) -> Result<DataFormat, String> {
        let text_field = &self.settings.text_field;
        match exact.or_else(|| detect::format_of(row, text_field)) {
            None => Err(detect::unknown(row, text_field)),
            Some(DataFormat::Preference) => Err("columns `chosen` and `rejected` are preference \
                pairs, which `task: sft` cannot use; give rows with one completion, or set \
                `dataset_format` to use the other columns"
                .into()),
            Some(format) => Ok(format),
        }
    }

    fn sample(&self, format: DataFormat, columns: &Columns<'_>) -> Result<Sample, String> {
        match format {
            DataFormat::Alpaca => texts::alpaca(columns, self.has_template),
            DataFormat::Messages => {
                let messages = chats::messages(columns, "messages")?;
                let messages = chats::with_system(columns, messages)?;
                let conversation = chats::conversation(messages, columns)?;
                Ok(Sample::Chat { conversation, completion_from: None })
            }
            DataFormat::Sharegpt => {
                let conversation = chats::sharegpt(columns)?;
                Ok(Sample::Chat { conversation, completion_from: None })
            }
            DataFormat::PromptCompletion => texts::prompt_completion(columns),
            DataFormat::Text => texts::plain(columns, &self.settings.text_field),
            DataFormat::Auto | DataFormat::Preference | DataFormat::Kto => {
                Err("rows of this format are no single samples".into())
            }
            DataFormat::Tokenized => {
                let row = tokenized::tokenized(columns, self.settings, self.vocab_size)?;
                Ok(Sample::Tokens(row))
            }
        }
    }
}

/// Refuses media in the columns that the format did not read, and beside the content of messages.
fn refuse_media(row: &Map<String, Value>, columns: &Columns<'_>) -> Result<(), String> {
    if let Some((name, kind)) = columns.unread().find_map(|name| Some((name, media::named(name)?)))
    {
        return Err(format!(
            "column `{name}` has {kind}; {}, so leave out the row, or the column if the text does not need it",
            media::ONLY_TEXT
        ));
    }
    let mut lists =
        names::MESSAGES.iter().filter_map(|name| Some((name, row.get(*name)?.as_array()?)));
    lists.try_for_each(|(name, messages)| media::check_messages(name, messages))
}

/// Returns whether a text that the model is to learn is empty.
fn has_empty_answer(sample: &Sample, settings: &DataSettings) -> bool {
    let is_empty = |text: &str| text.trim_start().is_empty();
    match sample {
        Sample::Tokens(_) | Sample::ChatPrompt(_) | Sample::TextPrompt(_) | Sample::Answered(_) => {
            false
        }
        Sample::Plain(text) => is_empty(text),
        // Where the prompt is learned too, it can be the whole text.
        Sample::Text { prompt, completion } => {
            is_empty(completion) && (settings.completion_only_loss || is_empty(prompt))
        }
        Sample::Chat { conversation, completion_from } => {
            let says_nothing = |message: &Message| {
                let mut parts = message.value.iter();
                parts.all(|(key, part)| key == "role" || key == "name" || is_blank(part))
            };
            let turns = conversation.assistant_turns();
            let mut turns = turns.filter(|i| *i >= completion_from.unwrap_or(0));
            turns.any(|i| {
                let turn = &conversation.messages[i];
                turn.learned && says_nothing(turn)
            })
        }
    }
}
