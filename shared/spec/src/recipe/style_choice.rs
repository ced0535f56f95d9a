//! Values of `prompt_style`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Prompt style that a recipe asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StyleChoice {
    /// A user's message in the chat template.
    Chat,
    /// The text itself, which the completion continues, as in TRL.
    Plain,
}
