//! Sources of an evaluation's tools: its flags or its stage, a recipe, or the training of the model.

use std::path::PathBuf;

use fleetune_shared::Recipe;
use fleetune_shared::inputs::TrainingTools;
use fleetune_shared::recipe::validate::tools::ToolKeys;

use crate::recipe::CodeSource;

/// Tools that an evaluation has unless it names its own.
#[derive(Clone, Debug)]
pub(super) struct DefaultTools {
    pub(super) keys: ToolKeys,
    pub(super) source: CodeSource,
    /// Whether the recipe has any. Their token limit also holds without them, so that both tests are alike.
    pub(super) has_any: bool,
    /// That limit, if the recipe sets it.
    pub(super) max_new_tokens: Option<usize>,
}

impl Default for DefaultTools {
    fn default() -> Self {
        let source = CodeSource::Folder(PathBuf::new());
        Self { keys: ToolKeys::default(), source, has_any: false, max_new_tokens: None }
    }
}

impl DefaultTools {
    /// Returns those of a recipe whose Python files are at `source`.
    pub(super) fn of(recipe: &Recipe, source: CodeSource) -> Self {
        let tools = TrainingTools::of(recipe, &[]);
        let (has_any, max_new_tokens) = (tools.is_some(), tools.and_then(|it| it.max_new_tokens));
        Self { keys: ToolKeys::of(recipe.keys()), source, has_any, max_new_tokens }
    }
}

/// Returns the keys in effect. Either of `tools` and `environment_factory` replaces both defaults.
pub(super) fn over(own: ToolKeys, default: &ToolKeys) -> ToolKeys {
    let limit = own.max_tool_calling_iterations.or(default.max_tool_calling_iterations);
    let named = if own.names_tools() { own } else { default.clone() };
    ToolKeys { max_tool_calling_iterations: limit, ..named }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn named_tools_replace_the_functions_and_the_environment() {
        let keys = |value: Value| serde_json::from_value::<ToolKeys>(value).unwrap();
        let default = json!({"tools": ["a.py:f"], "environment_factory": "a.py:E", "max_tool_calling_iterations": 2});
        let names = |own: Value| {
            let tools = over(keys(own), &keys(default.clone())).settings().unwrap()?;
            let names = Vec::from_iter(tools.entries().map(|(_, it)| it.function.name.as_str()));
            Some(format!("{} {}", names.join(" "), tools.iterations_max?))
        };
        assert_eq!(names(json!({})).unwrap(), "f E 2");
        assert_eq!(names(json!({"max_tool_calling_iterations": 5})).unwrap(), "f E 5");
        assert_eq!(names(json!({"tools": ["b.py:g"]})).unwrap(), "g 2");
        assert_eq!(names(json!({"environment_factory": "b.py:F"})).unwrap(), "F 2");
        assert_eq!(names(json!({"tools": []})), None);
    }
}
