//! Single rows of any format, as a question and as an example. No task says which format to expect.

use fleetune_spec::Notice;
use fleetune_spec::recipe::DataFormat;
use serde_json::{Map, Value};

use super::purpose::{Purpose, reward_columns};
use super::{Parser, Standard, cells, chats, detect, inherited, sampled};
use crate::chat::conversation::{Message, Role};
use crate::column_names::{Trait, written_name};
use crate::values::is_blank;

impl Parser {
    /// Makes `format` that of each single row that has its columns.
    pub(crate) fn prefer(&mut self, format: DataFormat) {
        self.format = format;
        // KTO's `label` is no answer.
        if format == DataFormat::Kto {
            self.settings.format = format;
        }
    }

    /// Returns the formats of a row's example and of its prompt: the parser's if the row has its
    /// columns, or else those that it shows. That of a prompt without its columns is
    /// [`DataFormat::Auto`]. Removes empty columns, but for the only question of a row that `has_images`.
    pub(super) fn formats_of_row(
        &self,
        standard: &mut Standard,
        purpose: Purpose,
        has_images: bool,
    ) -> (Option<DataFormat>, Option<DataFormat>) {
        let row = &mut standard.row;
        let mut questions = ["instruction", "prompt", "question"].into_iter();
        let question = questions.find(|name| row.get(*name).is_some_and(Value::is_string));
        remove_empty_groups(row);
        let shown = |row: &Map<String, Value>, preferred| {
            detect::format_of_prompt(row, &self.settings.text_field, preferred)
        };
        if let Some(name) = question
            && has_images
            && shown(row, DataFormat::Auto).is_none()
        {
            row.insert(name.into(), "".into());
        }
        let mut rewarded = None;
        if purpose == Purpose::RewardedEvaluation || !reward_columns(&self.given).is_empty() {
            // Only rewards can read such an answer as a list.
            row.retain(|name, cell| name != "output" || cell.is_string());
            rewarded = standard.placed.or_else(|| shown(row, self.format));
        }
        let mut example = self.format_of_example(standard, self.format);
        // A row is no example of another question than the one that it asks.
        let displaced = example
            .take_if(|it| *it != DataFormat::Kto && rewarded.is_some_and(|asked| asked != *it));
        let prompt = match example {
            Some(DataFormat::Text | DataFormat::Tokenized) => None,
            None | Some(DataFormat::Kto) => rewarded
                .or_else(|| shown(&standard.row, DataFormat::Auto))
                .or(Some(DataFormat::Auto)),
            format => format,
        };
        standard.by_layout |= displaced.is_some();
        (example, prompt)
    }

    /// Returns a warning if a row is read without the inherited `prompt_template`.
    pub(crate) fn template_warning(
        &self,
        row: &Map<String, Value>,
        purpose: Purpose,
    ) -> Option<Notice> {
        if sampled::Form::of(row).is_some() {
            return None;
        }
        let layout = self.given.inherited.as_ref()?;
        layout.prompt_template.as_ref().filter(|it| !it.is_empty())?;
        let fitted = inherited::fitted(row, &self.given, layout, &self.templates, purpose);
        fitted.prompt_template.is_none().then(|| {
            let name = self.missing_column(row).map(|name| format!("`{name}`"));
            Notice::warning(format!(
                "rows without the column {} are not formatted as in the model's training, \
                 because its `prompt_template` and `id2label` cannot be applied; give the \
                 columns the names that the training data had",
                name.as_deref().unwrap_or("of the label or answer")
            ))
        })
    }

    /// Returns a column of the inherited prompt that a row lacks.
    pub(crate) fn missing_column(&self, row: &Map<String, Value>) -> Option<String> {
        let whole = self.given.with_layout(self.given.inherited.as_deref()?.clone());
        inherited::missing_column(row, &whole, &self.templates)
    }

    /// Returns the format in which training learns a row, or `None` if it has only a prompt.
    fn format_of_example(&self, standard: &Standard, preferred: DataFormat) -> Option<DataFormat> {
        let Standard { row, placed, .. } = standard;
        let text_field = &self.settings.text_field;
        let shown = detect::format_of(row, text_field);
        let names_answer = placed.is_some() || self.names_answer();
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
        let (Ok(_), Some(Ok(turns))) = (renamed, turns) else { return true };
        let is_answer = |turn: &Message| turn.role == Role::Assistant;
        turns.last().is_some_and(is_answer)
            || (!row.contains_key("answer") && turns.iter().any(is_answer))
    }
}

/// Removes the columns of each format whose cells are all empty, since one table can hold rows of
/// several formats.
fn remove_empty_groups(row: &mut Map<String, Value>) {
    for format in detect::OF_EXAMPLES {
        let group = Trait::Shows(format).columns().chain(Trait::Adds(format).columns());
        if group.clone().all(|name| row.get(name).is_none_or(is_blank)) {
            group.for_each(|name| drop(row.shift_remove(name)));
        }
    }
    row.retain(|name, cell| !is_blank(cell) || !Trait::Lone.applies_to(name));
}

/// Returns whether a row has a column for its question, and that is empty.
pub(super) fn has_empty_question(row: &Map<String, Value>) -> bool {
    let names = ["question", "text", "prompt", "instruction"].into_iter();
    names.filter_map(|name| written_name(row, name)).any(|name| is_blank(&row[name]))
}

pub(super) fn unknown_columns(row: &Map<String, Value>) -> String {
    format!(
        "columns are `{}`, expected `text` or `question` with a value, or the columns of a training \
         format, such as `messages`; a recipe's `dataset_columns` names others",
        Vec::from_iter(row.keys().map(String::as_str)).join("`, `")
    )
}
