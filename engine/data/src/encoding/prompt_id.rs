//! Identity of a row's prompt. Splits, and all reports of rows that leak, compare only this.
//!
//! It is made of what precedes the answer, after `shorten_prompts_to` and before any chat template or
//! truncation. A sampled pair has only the shortened prompt, and is the same as its input row.
//!
//! | row | its prompt |
//! |---|---|
//! | conversation | its tools, and the messages before its completion or else its last answer, with the bytes of their images |
//! | conversation in a run with tools | those messages without the calls and results at their end; no tools |
//! | prompt with a completion, pair, KTO row, prompt alone | the prompt |
//! | token ids | those before the first label |
//! | bare text, or any row with an empty prompt | all of it |
//!
//! Roles, surrounding white space and the default system message do not count, so a question is the
//! same as a text and as a message. Without a chat template, that message and Alpaca's preamble are a
//! part of the text, except for `init`'s list of classes, which grows from stage to stage. Results store
//! hashes of these values, so the rules must not change.
//!
//! A template can put the white space around a cell inside the prompt, so a row has two [`PromptIds`].

use std::borrow::Cow;

use fleetune_images::image::Image;
use fleetune_spec::labels::ClassList;
use serde_json::{Map, Value, json};

use super::asked::{RowReader, TaskRow};
use super::example::Example;
use crate::batch::Row;
use crate::chat::conversation::{Conversation, Message, Role};
use crate::chat::episodes::question_len;
use crate::chat::question::Question;
use crate::format::Sample;

/// First 64 bits of the BLAKE3 hash of a prompt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PromptId(pub u64);

/// Identities of a row's prompt. They are equal for most rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PromptIds {
    /// Id of the row with trimmed cells and without a list of classes, which splits compare and results store.
    pub trimmed: PromptId,
    /// Id of the row as its file has it, which results of the first edition store.
    pub written: PromptId,
}

impl PromptIds {
    /// Returns those of `row`, which `reader` has read as `task`.
    #[must_use]
    pub fn of_row(reader: &RowReader, row: &Map<String, Value>, task: &TaskRow) -> Option<Self> {
        let written = PromptId::of_task(task)?;
        // A row that is valid only as written has one identity.
        let trimmed = with_trimmed_cells(row).and_then(|row| reader.read_task(&row).ok());
        let task = trimmed.as_ref().unwrap_or(task);
        let trimmed = PromptId::unlisted_task(task).or_else(|| PromptId::of_task(task));
        let trimmed = trimmed.unwrap_or(written);
        Some(Self { trimmed, written })
    }

    /// Iterates over those that differ.
    pub fn both(self) -> impl Iterator<Item = PromptId> {
        let written = (self.written != self.trimmed).then_some(self.written);
        std::iter::once(self.trimmed).chain(written)
    }
}

impl From<PromptId> for PromptIds {
    fn from(id: PromptId) -> Self {
        Self { trimmed: id, written: id }
    }
}

/// Returns a row without the white space around its texts; `None` if it has none.
pub(crate) fn with_trimmed_cells(row: &Map<String, Value>) -> Option<Map<String, Value>> {
    row.values().any(is_padded).then(|| {
        let mut row = row.clone();
        row.values_mut().for_each(trim);
        row
    })
}

fn is_padded(cell: &Value) -> bool {
    match cell {
        Value::String(text) => text.trim().len() < text.len(),
        Value::Array(items) => items.iter().any(is_padded),
        Value::Object(fields) => fields.values().any(is_padded),
        _ => false,
    }
}

fn trim(cell: &mut Value) {
    match cell {
        Value::String(text) => *text = text.trim().to_owned(),
        Value::Array(items) => items.iter_mut().for_each(trim),
        Value::Object(fields) => fields.values_mut().for_each(trim),
        _ => {}
    }
}

impl PromptId {
    /// Returns that of a row of an evaluation; `None` if the row has neither a question nor a text.
    #[must_use]
    pub fn of_task(task: &TaskRow) -> Option<Self> {
        match task {
            TaskRow::Text(Value::String(text), _) => Some(Self::of_texts([text])),
            TaskRow::Text(cell, _) => Some(Self::of_texts([cell.to_string()])),
            TaskRow::Unasked => None,
            TaskRow::Asked(row, _) => match row.example.as_ref().and_then(Example::sample) {
                Some(sample) => Some(Self::of(sample)),
                None => row.question.as_ref().map(Self::of_question),
            },
        }
    }

    /// Returns the value by which a result records that it has held this prompt out.
    #[must_use]
    pub fn held_out(self) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("fleetune held-out prompt");
        Self::of_hasher(hasher.update(&self.0.to_le_bytes()))
    }

    /// Returns the id of a prompt in plain text without the list of classes that begins it; `None` for other rows.
    pub(crate) fn unlisted(sample: &Sample) -> Option<Self> {
        match sample {
            Sample::Text { prompt, .. }
            | Sample::Literal { prompt, .. }
            | Sample::Prompt(Question::Text(prompt) | Question::Literal(prompt)) => {
                Self::unlisted_text(prompt)
            }
            _ => None,
        }
    }

    fn unlisted_task(task: &TaskRow) -> Option<Self> {
        let TaskRow::Asked(row, _) = task else { return None };
        match (row.example.as_ref().and_then(Example::sample), &row.question) {
            (Some(sample), _) => Self::unlisted(sample),
            (None, Some(Question::Text(text) | Question::Literal(text))) => {
                Self::unlisted_text(text)
            }
            (None, _) => None,
        }
    }

    fn unlisted_text(text: &str) -> Option<Self> {
        ClassList::after_instruction(text).map(|rest| Self::of_texts([rest]))
    }

    /// Returns that of an image under any prompt, by the bytes of its file.
    #[must_use]
    pub fn of_image(image: &Image) -> Self {
        Self::of_hasher(blake3::Hasher::new_derive_key("fleetune image").update(&image.hash().0))
    }

    /// Returns a stricter identity, in which roles, white space and the template's variables count,
    /// so that a model gets the same tokens for equal ones. It is never stored.
    #[must_use]
    pub fn of_exact(question: &Question) -> Self {
        let with_images = |message: &Message| {
            let parts = message.images.iter().map(|it| (it.at, it.image.as_ref().map(Image::hash)));
            json!([message.value, Vec::from_iter(parts)])
        };
        let whole = match question {
            Question::Chat(asked) => {
                let messages = Vec::from_iter(asked.messages.iter().map(with_images));
                json!([messages, asked.tools, asked.arguments])
            }
            Question::Text(text) => json!(text),
            Question::Literal(text) => json!([text]),
        };
        Self::of_texts([whole.to_string()])
    }

    /// Returns that of a parsed row. Both samples of a pair have the same.
    pub(crate) fn of(sample: &Sample) -> Self {
        match sample {
            Sample::Chat { conversation, completion_from } => {
                Self::of_conversation(conversation, prompt_len(conversation, *completion_from))
            }
            Sample::Answered(conversation) => {
                Self::of_conversation(conversation, prompt_len(conversation, None))
            }
            Sample::Text { prompt, completion } | Sample::Literal { prompt, completion, .. } => {
                Self::of_texts([if prompt.trim().is_empty() { completion } else { prompt }])
            }
            Sample::Plain(text) => Self::of_texts([text]),
            Sample::Tokens(row) => Self::of_tokens(row),
            Sample::Prompt(question) => Self::of_question(question),
        }
    }

    pub(crate) fn of_tokens(row: &Row) -> Self {
        // The first token is never predicted, so its mask does not show a prompt.
        let ids = match row.prompt_len() {
            0 | 1 => &row.input_ids[..],
            len => &row.input_ids[..len],
        };
        let mut hasher = blake3::Hasher::new();
        // No text has this length.
        hasher.update(&u64::MAX.to_le_bytes());
        hasher.update(&Vec::from_iter(ids.iter().flat_map(|id| id.to_le_bytes())));
        Self::of_hasher(&hasher)
    }

    fn of_question(question: &Question) -> Self {
        match question {
            Question::Chat(asked) => Self::of_conversation(asked, asked.messages.len()),
            Question::Text(text) | Question::Literal(text) => Self::of_texts([text]),
        }
    }

    /// Returns that of a conversation whose first `len` messages are the prompt.
    fn of_conversation(conversation: &Conversation, len: usize) -> Self {
        let (mut asked, mut tools) = (&conversation.messages[..len], conversation.tools.as_ref());
        if conversation.has_tool_loop {
            (asked, tools) = (&asked[..question_len(asked)], None);
        }
        let mut texts = texts_of(asked);
        if texts.is_empty() {
            texts = texts_of(&conversation.messages);
        }
        texts.extend(tools.map(|tools| Cow::Owned(tools.to_string())));
        Self::of_texts(texts)
    }

    fn of_texts(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut hasher = blake3::Hasher::new();
        for text in texts {
            let text = text.as_ref().trim();
            hasher.update(&(text.len() as u64).to_le_bytes());
            hasher.update(text.as_bytes());
        }
        Self::of_hasher(&hasher)
    }

    fn of_hasher(hasher: &blake3::Hasher) -> Self {
        let mut bytes = [0; 8];
        hasher.finalize_xof().fill(&mut bytes);
        Self(u64::from_le_bytes(bytes))
    }
}

/// Returns the number of messages before the answer. Alpaca's completion begins with the first turn,
/// and so shows no prompt.
fn prompt_len(conversation: &Conversation, completion_from: Option<usize>) -> usize {
    let messages = &conversation.messages;
    match completion_from {
        Some(from) if messages.iter().take(from).any(|it| it.role != Role::System) => {
            from.min(messages.len())
        }
        _ => messages.iter().rposition(|it| it.role == Role::Assistant).unwrap_or(messages.len()),
    }
}

/// Returns the texts, tool calls and hashes of images of the messages that the row itself has.
fn texts_of(messages: &[Message]) -> Vec<Cow<'_, str>> {
    let mut texts = Vec::new();
    for message in messages.iter().filter(|message| message.number != Some(0)) {
        texts.extend(message.content().filter(|it| !it.trim().is_empty()).map(Cow::Borrowed));
        texts.extend(message.value.get("tool_calls").map(|it| Cow::Owned(it.to_string())));
        let images = message.images.iter().filter_map(|part| part.image.as_ref());
        texts.extend(images.map(|image| Cow::Owned(format!("image {}", image.hash()))));
    }
    texts
}

#[cfg(test)]
mod tests {
    use fleetune_spec::recipe::Prompting;

    use super::*;

    fn id(row: &Value) -> PromptId {
        let reader = RowReader::new(&Prompting::default(), true).unwrap();
        PromptId::of_task(&reader.read_task(row.as_object().unwrap()).unwrap()).unwrap()
    }

    fn turn(role: &str, content: &str) -> Value {
        json!({"role": role, "content": content})
    }

    #[test]
    fn a_question_is_the_same_in_every_layout_and_with_any_answer() {
        let [ask, yes, no] =
            [turn("user", "Calm?"), turn("assistant", "Yes"), turn("assistant", "No")];
        // Results of every version must still match.
        let stored = blake3::hash(b"\x05\0\0\0\0\0\0\0Calm?");
        for row in [
            json!({"messages": [ask, yes]}),
            json!({"messages": [ask]}),
            json!({"instruction": "Calm?", "output": "No"}),
            json!({"prompt": "Calm? ", "completion": "Rather"}),
            json!({"prompt": [ask], "chosen": [yes], "rejected": [no]}),
            json!({"chosen": [ask, yes], "rejected": [ask, no]}),
            json!({"prompt": "Calm?", "completion": " No", "label": false}),
            json!({"question": "Calm?", "answer": "No"}),
            json!({"question": "Calm?", "choices": ["Yes", "No"], "answer": 0}),
            json!({"text": "Calm?"}),
        ] {
            assert_eq!(id(&row).0.to_le_bytes(), stored.as_bytes()[..8], "{row}");
        }
    }

    #[test]
    fn all_that_a_row_puts_before_its_answer_counts() {
        let [ask, yes] = [turn("user", "Calm?"), turn("assistant", "Yes")];
        let rows = [
            json!({"messages": [ask, yes]}),
            json!({"messages": [turn("system", "At sea."), ask, yes]}),
            json!({"messages": [ask, yes, turn("user", "Sure?"), yes]}),
            json!({"instruction": "Calm?", "input": "At sea.", "output": "Yes"}),
            json!({"instruction": "Wet?", "system": "At sea.", "output": "Yes"}),
            json!({"instruction": "Dry?", "system": "At sea.", "output": "Yes"}),
            json!({"prompt": "", "completion": "One"}),
            json!({"prompt": "", "completion": "Two"}),
            json!({"input_ids": [1, 5, 6], "labels": [-100, 5, 6]}),
            json!({"input_ids": [1, 5, 7], "labels": [-100, 5, 7]}),
        ];
        assert_eq!(std::collections::BTreeSet::from_iter(rows.iter().map(id)).len(), rows.len());
        let answered = |last: u32| json!({"input_ids": [1, 5, last], "labels": [-100, -100, last]});
        assert_eq!(id(&answered(6)), id(&answered(7)));
    }

    #[test]
    fn white_space_around_a_cell_does_not_count_in_a_template() {
        let mut prompting = Prompting::default();
        prompting.layout.prompt_template = Some("Text: {{ text }}\nAnswer:".into());
        prompting.layout.completion_template = Some(" {{ kind }}".into());
        let reader = RowReader::new(&prompting, false).unwrap();
        let [bare, padded, other] = ["a b", " a b ", "a  b"].map(|text| {
            let row = json!({"text": text, "kind": "ham"});
            let row = row.as_object().unwrap();
            PromptIds::of_row(&reader, row, &reader.read_task(row).unwrap()).unwrap()
        });
        assert_eq!(padded.trimmed, bare.written);
        assert_eq!(padded.written, PromptId::of_texts(["Text:  a b \nAnswer:"]));
        assert_ne!(other.trimmed, bare.trimmed);
    }

    #[test]
    fn a_longer_list_of_classes_leaves_a_plain_prompt_the_same() {
        let [short, long] = ["a, b", "a, b, c"].map(|list| {
            let system_prompt = Some(ClassList::instruction(list, false));
            let prompting = Prompting { system_prompt, ..Prompting::default() };
            let reader = RowReader::new(&prompting, false).unwrap();
            let row = json!({"prompt": "Calm?", "completion": "a"});
            let row = row.as_object().unwrap();
            PromptIds::of_row(&reader, row, &reader.read_task(row).unwrap()).unwrap()
        });
        assert_eq!(short.trimmed, long.trimmed);
        assert_ne!(short.written, long.written);
    }

    #[test]
    fn the_default_system_message_does_not_count() {
        let messages = vec![
            Message::added("Be brief."),
            Message::new(Role::User, "Calm?"),
            Message::new(Role::Assistant, "Yes"),
        ];
        let conversation = Conversation::new(messages).unwrap();
        let sample = Sample::Chat { conversation, completion_from: Some(1) };
        assert_eq!(PromptId::of(&sample), PromptId::of_texts(["Calm?"]));
    }
}
