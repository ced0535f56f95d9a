//! The way in which a model is asked. It is saved with a result, and later stages inherit it.

use std::collections::BTreeMap;

use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::super::enums::DataFormat;

/// Form in which a single question reaches a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PromptStyle {
    /// A user's message in the chat template.
    Chat,
    /// The text itself, which the answer continues.
    Plain,
    /// The text that instruction rows get without a chat template.
    Alpaca,
}

/// All that shapes a prompt, apart from the tokenizer and its chat template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Prompting {
    /// Default variables of the chat template. Null removes an inherited one.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub chat_template_kwargs: Map<String, Value>,
    /// Default system message. An empty one removes an inherited one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub system_prompt: Option<String>,
    /// Form of a single question, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub style: Option<PromptStyle>,
    /// `true` if text prompts were trained without the chat template, although `style` is chat.
    /// In a saved file its absence can mean either, so read that with `fleetune_data::saved_prompting`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub plain_prompts: bool,
    /// Layout of the rows.
    #[serde(flatten)]
    pub layout: RowLayout,
}

impl Prompting {
    /// Returns these values, with those of `earlier` where they name none.
    #[must_use]
    pub fn over(self, earlier: &Self) -> Self {
        let mut chat_template_kwargs = earlier.chat_template_kwargs.clone();
        chat_template_kwargs.extend(self.chat_template_kwargs);
        Self {
            chat_template_kwargs,
            system_prompt: self.system_prompt.or_else(|| earlier.system_prompt.clone()),
            style: self.style.or(earlier.style),
            plain_prompts: self.plain_prompts || (self.style.is_none() && earlier.plain_prompts),
            layout: self.layout.over(&earlier.layout),
        }
    }

    /// Returns the default system message, unless it is empty.
    #[must_use]
    pub fn system(&self) -> Option<&str> {
        self.system_prompt.as_deref().filter(|text| !text.is_empty())
    }
}

/// Recipe keys that say where a row has its prompt and its answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RowLayout {
    /// Format of the rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dataset_format: Option<DataFormat>,
    /// Names of columns by the expected ones.
    #[serde(skip_serializing_if = "IndexMap::is_empty")]
    pub dataset_columns: IndexMap<String, String>,
    /// Names of the keys of a message by the expected ones.
    #[serde(skip_serializing_if = "IndexMap::is_empty")]
    pub message_property_mappings: IndexMap<String, String>,
    /// Names of roles by the expected ones.
    #[serde(skip_serializing_if = "IndexMap::is_empty")]
    pub message_roles: IndexMap<String, Vec<String>>,
    /// Column with plain text, unless it is `text`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dataset_text_field: Option<String>,
    /// Jinja source of the prompt. An empty one removes an inherited one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prompt_template: Option<String>,
    /// Jinja source of the answer. An empty one removes an inherited one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completion_template: Option<String>,
    /// Names of labels by their codes. An empty map removes an inherited one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id2label: Option<IndexMap<String, String>>,
    /// Labels that training has taught, if its answers are classes. No recipe sets them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub classes: Option<Vec<String>>,
    /// Names that the training's files store for the codes 0, 1, 2 and so on, by column
    /// (`ClassLabel`). No recipe sets them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class_names: Option<BTreeMap<String, Vec<String>>>,
    /// Whether training has taught lists as JSON. If not, a list in the column `answer` of a test row
    /// holds accepted answers. No recipe sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub list_answers: Option<bool>,
    /// Whether only assistant messages have labels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub assistant_only_loss: Option<bool>,
    /// Whether only completions have labels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completion_only_loss: Option<bool>,
    /// Most tokens of a prompt, to which its longest cells are shortened. 0 removes an inherited limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shorten_prompts_to: Option<u64>,
    /// Columns that the last training gave to its rewards. No recipe sets them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reward_columns: Option<Vec<String>>,
}

impl RowLayout {
    /// Keys of `dataset_columns` that hold a prompt.
    pub const PROMPTS: [&str; 5] =
        ["messages", "conversations", "prompt", "instruction", "input_ids"];
    /// Keys of `dataset_columns` that hold a single answer.
    pub const ANSWERS: [&str; 2] = ["completion", "output"];

    /// Returns the layout part of [`Prompting::over`]. A key that names the prompt replaces all
    /// earlier keys that did, and so for the answer.
    #[must_use]
    pub fn over(self, earlier: &Self) -> Self {
        let mut earlier = earlier.clone();
        if self.id2label.is_some() && self.id2label != earlier.id2label {
            // The codes have a new meaning.
            earlier.class_names = None;
        }
        let maps = |names: &[&str]| names.iter().any(|it| self.dataset_columns.contains_key(*it));
        let columns = &mut earlier.dataset_columns;
        if maps(&Self::PROMPTS)
            || self.prompt_template.is_some()
            || self.dataset_text_field.is_some()
        {
            columns.retain(|name, _| !Self::PROMPTS.contains(&name.as_str()) && name != "input");
            (earlier.prompt_template, earlier.dataset_text_field) = (None, None);
        }
        if maps(&Self::ANSWERS) || self.completion_template.is_some() {
            columns.retain(|name, _| !Self::ANSWERS.contains(&name.as_str()));
            (earlier.completion_template, earlier.id2label) = (None, None);
        }
        Self {
            dataset_format: self.dataset_format.or(earlier.dataset_format),
            dataset_columns: joined(self.dataset_columns, earlier.dataset_columns),
            message_property_mappings: joined(
                self.message_property_mappings,
                earlier.message_property_mappings,
            ),
            message_roles: joined(self.message_roles, earlier.message_roles),
            dataset_text_field: self.dataset_text_field.or(earlier.dataset_text_field),
            prompt_template: self.prompt_template.or(earlier.prompt_template),
            completion_template: self.completion_template.or(earlier.completion_template),
            id2label: self.id2label.or(earlier.id2label),
            classes: self.classes.or(earlier.classes),
            class_names: self.class_names.or(earlier.class_names),
            list_answers: self.list_answers.or(earlier.list_answers),
            assistant_only_loss: self.assistant_only_loss.or(earlier.assistant_only_loss),
            completion_only_loss: self.completion_only_loss.or(earlier.completion_only_loss),
            shorten_prompts_to: self.shorten_prompts_to.or(earlier.shorten_prompts_to),
            reward_columns: self.reward_columns.or(earlier.reward_columns),
        }
    }
}

/// Adds the `earlier` names, except those that have another meaning now.
fn joined<T: PartialEq>(
    mut own: IndexMap<String, T>,
    earlier: IndexMap<String, T>,
) -> IndexMap<String, T> {
    for (expected, name) in earlier {
        if !own.values().any(|taken| *taken == name) {
            own.entry(expected).or_insert(name);
        }
    }
    own
}
