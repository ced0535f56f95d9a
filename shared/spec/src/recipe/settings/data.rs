//! Settings of the training and evaluation data.

use indexmap::IndexMap;
use serde_json::{Map, Value};

use super::super::enums::{
    DataFormat, OverLength, PackingStrategy, Sampling, StoppingStrategy, TruncationMode,
};

/// Settings of the training and evaluation data.
#[derive(Clone, Debug, PartialEq)]
pub struct DataSettings {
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
    /// Format of the rows.
    pub format: DataFormat,
    /// Name of the column with plain text.
    pub text_field: String,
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
