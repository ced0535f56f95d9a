//! Flags that replace parts of a model's format.

use clap::{Args, ValueEnum};
use fleetune_shared::recipe::{PromptStyle, Prompting};
use serde::Deserialize;
use serde_json::{Map, Value};

#[derive(Clone, Debug, Default, Args, Deserialize)]
#[serde(default)]
pub(crate) struct PromptArgs {
    /// System message; an empty text for none [default: as in training]
    ///
    /// A row's own system message takes precedence.
    #[arg(long, value_name = "TEXT")]
    system: Option<String>,
    /// Variables of the chat template, such as '{"enable_thinking": false}' [default: as in training]
    ///
    /// A row's own variables take precedence.
    #[arg(long, value_name = "JSON", value_parser = parse_variables)]
    chat_template_kwargs: Option<Map<String, Value>>,
    /// Form of a single question [default: as in training]
    ///
    /// It also applies to a text `prompt`. Rows of `messages` always get the chat template.
    #[arg(long, value_name = "STYLE")]
    prompt_style: Option<StyleArg>,
}

#[derive(Clone, Copy, Debug, ValueEnum, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StyleArg {
    /// A user's message in the chat template
    Chat,
    /// A text that the answer continues
    Plain,
}

impl PromptArgs {
    pub(crate) fn prompting(&self) -> Prompting {
        let mut prompting = Prompting::default();
        prompting.system_prompt.clone_from(&self.system);
        prompting.chat_template_kwargs = self.chat_template_kwargs.clone().unwrap_or_default();
        prompting.style = self.prompt_style.map(|style| match style {
            StyleArg::Chat => PromptStyle::Chat,
            StyleArg::Plain => PromptStyle::Plain,
        });
        prompting
    }
}

fn parse_variables(text: &str) -> Result<Map<String, Value>, String> {
    let example = r#"'{"enable_thinking": false}'"#;
    serde_json::from_str(text).map_err(|why| format!("{why}; give a JSON object such as {example}"))
}
