//! Flags that give a model tools. They are the recipe's keys of the same names.

use clap::Args;
use fleetune_shared::recipe::read_values;
use fleetune_shared::recipe::settings::tools::ToolSettings;
use fleetune_shared::recipe::validate::tools::ToolKeys;
use serde::Deserialize;
use serde_json::Value;

use crate::Failure;

#[derive(Clone, Debug, Default, Args, Deserialize)]
#[serde(default)]
pub(crate) struct ToolArgs {
    /// Let the model call this Python function, written as FILE.py:FUNCTION; may be given several times
    ///
    /// With options it is an entry of the recipe's `tools`, such as
    /// '{python: db.py:query, files: [shop.db], timeout: 5s}'. A call may take 30 seconds by default.
    #[arg(long, value_name = "ENTRY", value_parser = parse_entry)]
    tools: Option<Vec<Value>>,
    /// Give each completion its own object of this Python class, written as FILE.py:CLASS or as an
    /// entry of --tools
    ///
    /// The public methods of the object are tools.
    #[arg(long, value_name = "ENTRY", value_parser = parse_entry, alias = "environment_factory")]
    environment_factory: Option<Value>,
    /// Most turns of a completion whose calls get results [default: as many as its tokens allow]
    #[arg(long, value_name = "COUNT", alias = "max_tool_calling_iterations")]
    pub(crate) max_tool_calling_iterations: Option<u64>,
    /// Give the model no tools, although the recipe or its training has some
    ///
    /// A job otherwise gets the stored tools of the model's training. This machine runs only the tools
    /// that you name.
    #[arg(long, conflicts_with_all = ToolKeys::NAMES)]
    pub(crate) no_tools: bool,
}

impl ToolArgs {
    /// Returns the flags as the keys of a recipe. Their files are relative to the current folder.
    pub(crate) fn keys(&self) -> ToolKeys {
        let Self { tools, environment_factory, max_tool_calling_iterations, no_tools } =
            self.clone();
        let tools = if no_tools { Some(Vec::new()) } else { tools };
        ToolKeys { tools, environment_factory, max_tool_calling_iterations }
    }

    /// Returns whether `no_tools` stands beside another key, as a stage can write them.
    pub(crate) fn is_contradictory(&self) -> bool {
        self.no_tools && Self { no_tools: false, ..self.clone() }.keys() != ToolKeys::default()
    }

    /// Returns the validated tools; `None` if the flags name none.
    pub(crate) fn settings(&self) -> Result<Option<ToolSettings>, Failure> {
        tools_of_flags(&self.keys())
    }
}

/// Validates `keys` that come from flags, or from a stage.
pub(crate) fn tools_of_flags(keys: &ToolKeys) -> Result<Option<ToolSettings>, Failure> {
    keys.settings().map_err(|why| Failure::usage(why.to_string().trim_start_matches("recipe: ")))
}

/// Reads a mapping in YAML or JSON. Any other text names a function, even if its path has YAML's signs.
fn parse_entry(text: &str) -> Result<Value, String> {
    if !text.trim_start().starts_with('{') && !text.starts_with("python: ") {
        return Ok(text.into());
    }
    read_values(text).map_err(|why| why.to_string().trim_start_matches("recipe: ").to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_entry_is_a_function_or_a_mapping() {
        for (text, expected) in [
            ("#1 [a]/db.py:query", json!("#1 [a]/db.py:query")),
            ("python: db.py:query", json!({"python": "db.py:query"})),
            ("{python: db.py:query, files: [a]}", json!({"python": "db.py:query", "files": ["a"]})),
        ] {
            assert_eq!(parse_entry(text), Ok(expected));
        }
        assert!(parse_entry("{python: ").unwrap_err().starts_with("not readable as YAML"));
    }
}
