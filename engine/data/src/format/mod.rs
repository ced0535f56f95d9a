//! Interpretation of a row's columns: every layout becomes a [`Sample`].

mod chats;
mod columns;
mod names;
mod preferences;
mod schema;
mod texts;
mod tokenized;

use fleetune_shared::recipe::{DataFormat, DataSettings};

pub(super) use self::columns::Columns;
pub(super) use self::names::normalize_names;
use super::batch::Row;
use super::conversation::Conversation;

/// A parsed row.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Sample {
    /// A conversation. `completion_from` is the index of the first message of the completion, if
    /// the layout has one.
    Chat { conversation: Conversation, completion_from: Option<usize> },
    /// A text and its continuation. Text that looks like a special token stays text.
    Text { prompt: String, completion: String },
    /// A text that can contain special tokens.
    Plain(String),
    /// Tokens from another program.
    Tokens(Row),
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
}

/// Other information that is needed to parse a row.
pub(super) struct Context<'a> {
    pub(super) settings: &'a DataSettings,
    /// `true` if a chat template can render conversations.
    pub(super) has_template: bool,
    /// Upper bound of the token ids in tokenised rows.
    pub(super) vocab_size: usize,
}

impl Context<'_> {
    /// Detects the layout from the names of the columns.
    pub(super) fn detect(&self, columns: &Columns<'_>) -> Result<DataFormat, String> {
        let has = |name: &str| columns.has(name);
        let text_field = self.settings.text_field.as_str();
        if has("chosen") && has("rejected") {
            Err("columns `chosen` and `rejected` are preference pairs, which `task: sft` cannot use; \
                 give rows with one completion, or set `dataset_format` to use the other columns"
                .into())
        } else if has("input_ids") {
            Ok(DataFormat::Tokenized)
        } else if has("messages") {
            Ok(DataFormat::Messages)
        } else if has("conversations") {
            Ok(DataFormat::Sharegpt)
        } else if has("prompt") && has("completion") {
            Ok(DataFormat::PromptCompletion)
        } else if has("instruction") && has("output") {
            Ok(DataFormat::Alpaca)
        } else if has(text_field) {
            Ok(DataFormat::Text)
        } else {
            Err(format!(
                "columns are {}, expected `messages`, `conversations`, `prompt` and `completion`, `instruction` and \
                 `output`, `{text_field}`, or `input_ids`; rename them, or set `dataset_format`",
                columns::names(columns)
            ))
        }
    }

    /// Parses a row with the layout `format`.
    pub(super) fn line(&self, format: DataFormat, columns: &Columns<'_>) -> Result<Line, String> {
        match format {
            DataFormat::Preference => preferences::pair(columns, self.vocab_size),
            DataFormat::Kto => preferences::labelled_completion(columns, self.vocab_size),
            other => self.sample(other, columns).map(Line::One),
        }
    }

    fn sample(&self, format: DataFormat, columns: &Columns<'_>) -> Result<Sample, String> {
        match format {
            DataFormat::Auto => self.sample(self.detect(columns)?, columns),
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
            DataFormat::Preference | DataFormat::Kto => {
                Err("rows of this layout contain preferences, not single samples".into())
            }
            DataFormat::Tokenized => {
                let row = tokenized::tokenized(columns, self.settings, self.vocab_size)?;
                Ok(Sample::Tokens(row))
            }
        }
    }
}
