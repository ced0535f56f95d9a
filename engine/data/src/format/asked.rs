//! Single rows of any format, as a question and as an example. No task says which format to expect.

use fleetune_spec::recipe::{DataFormat, RowLayout};
use serde_json::{Map, Value};

use super::prompts::{self, PromptLine};
use super::{Line, Parser, Standard, cells, chats, detect, inherited};
use crate::chat::conversation::{Message, Role};
use crate::values::is_blank;

/// Groups of columns that are absent if all their cells are empty, since one table can hold rows
/// of several formats.
const GROUPS: [&[&str]; 9] = [
    &["text"],
    &["question"],
    &["messages"],
    &["conversations"],
    &["input_ids"],
    &["chosen", "rejected"],
    &["prompt", "completion"],
    &["instruction", "input", "output"],
    &["answer"],
];

/// A row in both of its uses. At least one of them is there.
pub(crate) struct Asked {
    pub(crate) prompt: Option<PromptLine>,
    /// The row as training learns it; `Some(None)` if its answer is empty.
    pub(crate) line: Option<Option<Line>>,
    /// Text of the column `answer`.
    pub(crate) answer: Option<String>,
    /// `true` if the recipe's names or templates apply.
    pub(crate) by_layout: bool,
    /// Columns that neither use reads.
    pub(crate) unread: Vec<String>,
}

impl Parser {
    /// Parses a row in the format of `layout` if it has its columns, or else in the one it shows.
    /// `reads_text` says whether a row can be bare text although the layout makes a question of it.
    pub(crate) fn parse_asked(
        mut self,
        mut written: Map<String, Value>,
        layout: &RowLayout,
        reads_text: bool,
    ) -> Result<Asked, String> {
        let preferred = layout.dataset_format.unwrap_or_default();
        let rewarded = layout.reward_columns.as_deref().unwrap_or_default();
        let mut unread = Vec::new();
        let mut note = |name: &str| unread.push(name.to_owned());
        if preferred == DataFormat::Kto {
            self.settings.format = preferred;
        }
        let filled = self.fill(&mut written, reads_text)?;
        let mut standard = self.standard(written.clone(), &filled, &mut note)?;
        let row = &mut standard.row;
        for group in GROUPS {
            if group.iter().all(|name| row.get(*name).is_none_or(is_blank)) {
                row.retain(|name, _| !group.contains(&name.as_str()));
            }
        }
        let of_prompt = (self.is_for_rewards || !rewarded.is_empty())
            .then(|| self.format_with_rewards(&mut standard, preferred))
            .flatten();
        let mut format = self.format_of_example(&standard, preferred);
        // A row is no example of another question than the one that it asks.
        let displaced = format
            .take_if(|it| *it != DataFormat::Kto && of_prompt.is_some_and(|asked| asked != *it));
        if format.is_none() {
            let is_written = self.is_for_rewards && standard.row.contains_key("prompt");
            self.asks_questions = !is_written && !standard.row.contains_key("instruction");
            let keeps_context = self.is_for_rewards || prompts::is_rewarded_context(rewarded);
            prompts::complete_question(&mut standard.row, keeps_context);
        }
        let mut line = None;
        if let Some(format) = format {
            self.format = format;
            line = Some(self.line(standard.row.clone(), &filled, &mut note)?);
        }
        let is_bare = matches!(format, Some(DataFormat::Text | DataFormat::Tokenized));
        let answer = standard.row.get("answer").and_then(text_of);
        let prompt = (!is_bare).then(|| {
            self.format = match format.filter(|format| *format != DataFormat::Kto).or(of_prompt) {
                Some(format) => format,
                None => {
                    prompts::format_of(&standard.row, &self.settings.text_field, DataFormat::Auto)
                        .map_err(|_| unknown_columns(&written))?
                }
            };
            let mut note = |name: &str| {
                if format.is_none() && name != "answer" {
                    note(name);
                }
            };
            // Only rewards need a free name for the last answer.
            if !self.is_for_rewards
                && prompts::LAST_ANSWER.iter().all(|it| written.contains_key(*it))
            {
                written.shift_remove(prompts::LAST_ANSWER[1]);
            }
            self.prompt_line(written, standard.row, &filled, &mut note)
        });
        let prompt = match prompt.transpose() {
            // An example needs no question: its prompt can be empty.
            Err(_) if line.is_some() && !self.is_for_rewards => None,
            prompt => prompt?,
        };
        let by_layout = standard.placed.is_some()
            || displaced.is_some()
            || self.settings.text_field != "text"
            || !self.settings.names.columns.is_empty();
        Ok(Asked { prompt, line, answer, by_layout, unread })
    }

    /// Returns a warning if a row is read without the inherited `prompt_template`.
    pub(crate) fn template_warning(
        &self,
        row: &Map<String, Value>,
        reads_text: bool,
    ) -> Option<String> {
        let layout = self.given.inherited.as_ref()?;
        layout.prompt_template.as_ref().filter(|it| !it.is_empty())?;
        let fitted = inherited::fitted(row, &self.given, layout, &self.templates, reads_text);
        fitted.prompt_template.is_none().then(|| {
            let name = self.missing_column(row).map(|name| format!("`{name}`"));
            format!(
                "warning: rows without the column {} are read without the model's `prompt_template` \
                 and names of labels; rename their columns to ask as in training",
                name.as_deref().unwrap_or("of the label or answer")
            )
        })
    }

    /// Returns a column of the inherited prompt that a row lacks.
    pub(crate) fn missing_column(&self, row: &Map<String, Value>) -> Option<String> {
        let whole = self.given.with_layout(self.given.inherited.as_deref()?.clone());
        inherited::missing_column(row, &whole, &self.templates)
    }

    /// Returns the format in which training with rewards asks a row, if it has a prompt. Removes an
    /// answer that only rewards can read, such as a list.
    fn format_with_rewards(
        &self,
        standard: &mut Standard,
        preferred: DataFormat,
    ) -> Option<DataFormat> {
        let Standard { row, placed, .. } = standard;
        row.retain(|name, cell| name != "output" || cell.is_string());
        placed.or_else(|| prompts::format_of(row, &self.settings.text_field, preferred).ok())
    }

    /// Returns the format in which training learns a row, or `None` if it has only a prompt.
    fn format_of_example(&self, standard: &Standard, preferred: DataFormat) -> Option<DataFormat> {
        let Standard { row, placed, .. } = standard;
        let text_field = &self.settings.text_field;
        let shown = detect::format_of(row, text_field);
        let names_answer = placed.is_some()
            || ["output", "completion"]
                .iter()
                .any(|it| self.settings.names.columns.contains_key(*it));
        let format = match detect::with_verdict(shown, row) {
            _ if placed.is_none() && detect::fits(preferred, row, text_field) => preferred,
            // `label` is no KTO label if the recipe names the answer.
            Some(DataFormat::Kto) if names_answer && preferred != DataFormat::Kto => shown?,
            Some(DataFormat::Text) if placed.is_some() => return None,
            format => format?,
        };
        let column = match format {
            DataFormat::Messages => "messages",
            DataFormat::Sharegpt => "conversations",
            _ => return Some(format),
        };
        self.has_answer_in(row, column, format).then_some(format)
    }

    /// Returns `false` for a conversation that awaits its answer. An invalid one fails as an example.
    fn has_answer_in(&self, row: &Map<String, Value>, column: &str, format: DataFormat) -> bool {
        let mut alone = Map::from_iter([(column.to_owned(), row[column].clone())]);
        cells::parse_lists(&mut alone, format);
        let renamed = self.read_messages(&mut alone);
        let turns = alone[column].as_array().map(|items| chats::turns(items, column));
        let (Ok(()), Some(Ok(turns))) = (renamed, turns) else { return true };
        let is_answer = |turn: &Message| turn.role == Role::Assistant;
        turns.last().is_some_and(is_answer)
            || (!row.contains_key("answer") && turns.iter().any(is_answer))
    }
}

fn unknown_columns(row: &Map<String, Value>) -> String {
    format!(
        "columns are `{}`, expected `text` or `question` with a value, or the columns of a training \
         format, such as `messages`; a recipe's `dataset_columns` names others",
        Vec::from_iter(row.keys().map(String::as_str)).join("`, `")
    )
}

fn text_of(cell: &Value) -> Option<String> {
    match cell {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}
