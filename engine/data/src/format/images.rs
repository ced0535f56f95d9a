//! Images of a row, and their place in its samples.

use fleetune_images::image::Image;
use fleetune_spec::Notice;
use serde_json::{Map, Value, json};

use super::columns::Columns;
use super::{Sample, chats};
use crate::chat::conversation::{Message, Role};
use crate::chat::question::Question;
use crate::column_names::{EXCHANGES, QUESTIONS, Trait, written_name};
use crate::rows::image_columns::{FILE_NAMES, ImageColumns, image_of, items};
use crate::values::abbreviate;

type Row = Map<String, Value>;

/// Question of a row that has images and no prompt. Saved results rely on these words.
const QUESTION: &str = "What does the image show?";

/// Images of a row.
#[derive(Debug, Default)]
pub(super) struct RowImages {
    /// Column that has them, as the file names it.
    pub(super) column: Option<String>,
    /// Images of that column.
    listed: Vec<Image>,
    /// Whether there are any, there or in the parts of messages.
    pub(super) has_any: bool,
}

impl RowImages {
    /// Finds them in a row as its file has it.
    pub(super) fn of(row: &Row, columns: &ImageColumns) -> Result<Self, String> {
        let own = columns.in_messages(row).into_iter().map(image_of).collect::<Result<Vec<_>, _>>();
        let own = own.map_err(|why| format!("an image in the messages: {why}"))?;
        let column = columns.of_row(row).cloned();
        let mut listed = Vec::new();
        if let Some(name) = &column {
            let all = items(&row[name]).iter().map(image_of).collect::<Result<Vec<_>, _>>();
            listed = all.map_err(|why| format!("the image in column `{name}`: {why}"))?;
        }
        let has_any = !own.is_empty() || !listed.is_empty();
        Ok(Self { column, listed, has_any })
    }

    /// Puts them into a sample. A text prompt becomes a user's message, as in TRL.
    pub(super) fn place(&self, sample: &mut Sample, columns: &Columns<'_>) -> Result<(), String> {
        if self.has_any {
            let asked =
                |text: &str| chats::with_system(columns, vec![Message::new(Role::User, text)]);
            *sample = match &*sample {
                Sample::Text { prompt, completion } => {
                    let mut messages = asked(prompt)?;
                    let completion_from = Some(messages.len());
                    messages.push(Message::new(Role::Assistant, completion));
                    let conversation = chats::conversation(messages, columns)?;
                    Sample::Chat { conversation, completion_from }
                }
                Sample::Prompt(Question::Text(prompt)) => {
                    Sample::Prompt(Question::Chat(chats::conversation(asked(prompt)?, columns)?))
                }
                chat @ (Sample::Chat { .. } | Sample::Prompt(Question::Chat(_))) => chat.clone(),
                Sample::Tokens(_) => {
                    return Err("the row has images and token ids; give its text instead".into());
                }
                _ => {
                    return Err(
                        "the row has images and bare text, which has no place for them; to \
                                learn the text as their description, set `dataset_columns: \
                                {output: text}`"
                            .into(),
                    );
                }
            };
        }
        match sample {
            Sample::Chat { conversation, .. } | Sample::Prompt(Question::Chat(conversation)) => {
                conversation.place_images(self.listed.clone())
            }
            _ => Ok(()),
        }
    }
}

/// Returns a message as a row has it: its images are parts with their content references.
pub(super) fn written(message: &Message) -> Value {
    let mut value = Value::from(message.value.clone());
    if message.images.is_empty() {
        return value;
    }
    let mut images = message.images.iter().filter_map(|part| part.image.as_ref());
    let mut parts = Vec::new();
    for text in message.texts_around_images() {
        if !text.is_empty() {
            parts.push(json!({"type": "text", "text": text}));
        }
        parts.extend(images.next().map(|it| json!({"type": "image", "image": it.to_cell(None)})));
    }
    value["content"] = parts.into();
    value
}

/// Returns whether a row with standard names has a column that asks. One with the usual name of a
/// question counts too, so that its row is refused until the recipe names it.
pub(super) fn has_prompt(row: &Row, text_field: &str) -> bool {
    let has = |name: &str| written_name(row, name).is_some_and(|name| !row[name].is_null());
    // The answers of a pair can contain their prompt.
    Trait::Prompt.columns().chain(QUESTIONS).any(|name| name != "input" && has(name))
        || has(text_field)
        || row.get("chosen").is_some_and(Value::is_array)
}

/// Gives a row the question about its images, and returns the note that says so.
pub(super) fn add_question(row: &mut Row) -> Notice {
    row.insert("instruction".into(), QUESTION.into());
    Notice::note(format!(
        "rows with an image and no prompt are asked \"{QUESTION}\"; `prompt_template` sets another \
         question"
    ))
}

/// Returns the fault of a row without images that only an image could have made a question. The row is as
/// its file has it. `follows_images` says whether an earlier row was asked about its images.
pub(super) fn missing_image(
    row: &Row,
    columns: &ImageColumns,
    follows_images: bool,
) -> Option<String> {
    let is_asking = |name: &str| written_name(row, name).is_some();
    if columns.has_text(row) || QUESTIONS.into_iter().chain([EXCHANGES]).any(is_asking) {
        return None;
    }
    let empty = columns.left_empty(row).map(String::as_str);
    if empty.is_none() && !follows_images {
        return None;
    }
    if empty.is_none()
        && columns.passed_over(row).is_none()
        && let Some(name) = FILE_NAMES.iter().find_map(|name| written_name(row, name))
    {
        return Some(format!(
            "column `{name}` is {}, expected a path with the extension of an image",
            abbreviate(&row[name])
        ));
    }
    Some(no_image(empty, " and no prompt"))
}

/// Returns the fault of a row that needs an image. `column` is its empty one, and `why` continues the
/// sentence with the reason for that need.
pub(super) fn no_image(column: Option<&str>, why: &str) -> String {
    let place = column.map(|name| format!(" in column `{name}`")).unwrap_or_default();
    format!("the row has no image{place}{why}; give it an image, or leave the row out")
}

/// Finds a file whose column of images is empty in only some rows.
#[derive(Clone, Debug, Default)]
pub(super) struct EmptyImageCells {
    has_images: bool,
    /// Column that a row has left empty, until a warning names it.
    column: Option<String>,
}

impl EmptyImageCells {
    /// Takes the next row, and returns a warning if rows of both kinds have occurred. An empty list
    /// is the usual mark of a row that is meant as text.
    pub(super) fn see(
        &mut self,
        row: &Row,
        images: &RowImages,
        columns: &ImageColumns,
    ) -> Option<Notice> {
        self.has_images |= images.has_any;
        if !images.has_any && self.column.is_none() {
            self.column = columns.left_empty(row).filter(|name| !row[*name].is_array()).cloned();
        }
        let name = self.column.take_if(|_| self.has_images)?;
        Some(Notice::warning(format!(
            "column `{name}` is empty in some rows, so the model sees only their text; if they \
             need an image, give them one"
        )))
    }
}

/// Makes the `completion` or else the `label` of a row with such a question its answer.
pub(super) fn name_answer(row: &mut Row) {
    if ["output", "answer", "chosen"].iter().any(|name| row.contains_key(*name)) {
        return;
    }
    let answer = row.shift_remove("completion").or_else(|| row.shift_remove("label"));
    row.extend(answer.map(|answer| ("output".into(), answer)));
}
