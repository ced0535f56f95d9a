//! Settings of the training and evaluation data.

use indexmap::IndexMap;
use serde_json::{Map, Value};

use super::super::enums::{
    DataFormat, OverLength, PackingStrategy, Sampling, StoppingStrategy, TruncationMode,
};
use super::prompting::{PromptStyle, Prompting, RowLayout};

/// Settings of the training and evaluation data.
#[derive(Clone, Debug, PartialEq)]
pub struct DataSettings {
    /// Whether the rows are the questions of `task: generate`, whose result repeats their columns.
    pub generates: bool,
    /// Paths of the data files, as written in the recipe.
    pub paths: Vec<String>,
    /// Split of the data sets, with slices and sums.
    pub split: String,
    /// Configuration of a Hugging Face Hub data set.
    pub config: Option<String>,
    /// Random mixing of several data sets. `None` concatenates them.
    pub mixing: Option<Mixing>,
    /// Source of the evaluation data.
    pub held_out: HeldOut,
    /// Size of the sample that is drawn from [`HeldOut::Sets`].
    pub held_out_rows_max: Option<usize>,
    /// Column of classes by which held-out rows are drawn.
    pub stratify_by: Option<String>,
    /// Format of the rows.
    pub format: DataFormat,
    /// Name of the column with plain text.
    pub text_field: String,
    /// Whether the recipe names that column, even as `text`.
    pub names_text_field: bool,
    /// Names in the data that differ from the expected ones.
    pub names: DataNames,
    /// Maximum number of rows to use.
    pub rows_max: Option<u64>,
    /// Maximum row length in tokens.
    pub max_length: usize,
    /// Handling of longer rows.
    pub over_length: OverLength,
    /// End of a truncated row that is kept.
    pub truncation: TruncationMode,
    /// Packing of several rows into one sequence.
    pub packing: Packing,
    /// Whether only assistant messages have labels.
    pub assistant_only_loss: bool,
    /// Whether only completions have labels.
    pub completion_only_loss: bool,
    /// Name of a built-in chat template that replaces the model's own.
    pub chat_template: Option<String>,
    /// Path of a Jinja file that replaces the model's chat template, as written in the recipe.
    pub chat_template_path: Option<String>,
    /// Variables of the chat template for all rows.
    pub template_arguments: Map<String, Value>,
    /// Order of rows.
    pub sampling: Sampling,
    /// Name of the character encoding of the text files that are not UTF-8 or UTF-16.
    pub encoding: Option<String>,
    /// System message of the prompts that have none.
    pub system_prompt: Option<String>,
    /// Form of single questions. `None` leaves it to the rows.
    pub style: Option<PromptStyle>,
    /// Jinja source of the prompt.
    pub prompt_template: Option<String>,
    /// Jinja source of the answer.
    pub completion_template: Option<String>,
    /// Names of labels by their codes.
    pub id2label: Option<IndexMap<String, String>>,
    /// Layout with the keys of earlier stages, for rows that have its columns.
    pub inherited: Option<Box<RowLayout>>,
}

impl DataSettings {
    /// Returns the keys that shape a prompt.
    #[must_use]
    pub fn prompting(&self) -> Prompting {
        Prompting {
            chat_template_kwargs: self.template_arguments.clone(),
            system_prompt: self.system_prompt.clone(),
            style: self.style,
            plain_prompts: false,
            layout: RowLayout {
                dataset_format: Some(self.format),
                dataset_columns: self.names.columns.clone(),
                message_property_mappings: self.names.message_keys.clone(),
                message_roles: self.names.roles.clone(),
                dataset_text_field: Some(self.text_field.clone()).filter(|name| name != "text"),
                prompt_template: self.prompt_template.clone(),
                completion_template: self.completion_template.clone(),
                id2label: self.id2label.clone(),
                classes: None,
                class_names: None,
                list_answers: None,
                assistant_only_loss: Some(self.assistant_only_loss),
                completion_only_loss: Some(self.completion_only_loss),
                shorten_prompts_to: None,
                reward_columns: None,
            },
        }
    }

    /// Returns the settings by which a stage reads its rows after one that asked as `earlier`.
    /// A recipe that names a chat template or a format of conversations inherits no style but
    /// chat, and one that names a format of text any other.
    #[must_use]
    pub fn inheriting(&self, earlier: &Prompting) -> Self {
        let own = self.prompting();
        let Prompting { chat_template_kwargs, system_prompt, style, plain_prompts, layout } =
            own.clone().over(earlier);
        let names_chat = self.chat_template.is_some()
            || self.chat_template_path.is_some()
            || matches!(self.format, DataFormat::Messages | DataFormat::Sharegpt);
        let names_text = matches!(self.format, DataFormat::PromptCompletion | DataFormat::Text);
        let inherits_style = match style {
            Some(PromptStyle::Chat) => !names_text && !plain_prompts,
            _ => !names_chat,
        };
        Self {
            template_arguments: chat_template_kwargs,
            system_prompt,
            style: if inherits_style { style } else { self.style },
            inherited: (layout != own.layout).then(|| Box::new(layout)),
            ..self.clone()
        }
    }

    /// Returns the settings with the names, templates and labels of `layout` as their own.
    #[must_use]
    pub fn with_layout(&self, layout: RowLayout) -> Self {
        Self {
            names: DataNames {
                columns: layout.dataset_columns,
                message_keys: layout.message_property_mappings,
                roles: layout.message_roles,
            },
            text_field: layout.dataset_text_field.unwrap_or_else(|| "text".into()),
            prompt_template: layout.prompt_template,
            completion_template: layout.completion_template,
            id2label: layout.id2label,
            inherited: None,
            ..self.clone()
        }
    }
}

/// Names in a data set by the names that are expected. Empty maps change nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataNames {
    /// Columns, such as `messages`.
    pub columns: IndexMap<String, String>,
    /// Keys of a message, such as `role` and `content`.
    pub message_keys: IndexMap<String, String>,
    /// Roles, such as `user` and `assistant`.
    pub roles: IndexMap<String, Vec<String>>,
}

/// Random mixing of several data sets.
#[derive(Clone, Debug, PartialEq)]
pub struct Mixing {
    /// Sampling probability of each of [`DataSettings::paths`]; the sum is 1.
    pub probabilities: Vec<f64>,
    /// Condition that ends the mixing.
    pub stopping: StoppingStrategy,
}

/// Source of the evaluation data.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum HeldOut {
    /// No evaluation data.
    #[default]
    None,
    /// Separate data sets, with paths as written in the recipe.
    Sets(Vec<String>),
    /// Fraction of the training rows, above 0 and below 1.
    Part(f64),
    /// Number of training rows.
    Rows(u64),
}

/// Packing of rows into sequences of `max_length` tokens. `None` disables it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Packing(pub Option<PackingStrategy>);

impl Packing {
    /// Returns whether long rows are split over several sequences, so that no row is too long.
    #[must_use]
    pub fn splits(self) -> bool {
        matches!(self.0, Some(PackingStrategy::BfdSplit | PackingStrategy::Wrapped))
    }
}
