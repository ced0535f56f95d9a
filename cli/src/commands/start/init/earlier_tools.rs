//! Warning for a recipe without tools that continues a model which was trained with some.

use std::path::Path;

use fleetune_shared::Notice;
use fleetune_shared::recipe::FinetuningTask::{Grpo, Rloo, Sft};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::validate::tools::ToolKeys;
use serde_json::Value;

use super::shell_word;
use crate::Failure;
use crate::context::Context;
use crate::recipe::TrainedBase;

/// Returns the warning for the recipe with these `keys`, unless they name tools or their task has none.
pub(super) fn notice(context: &Context, keys: &RecipeKeys) -> Result<Option<Notice>, Failure> {
    let may_lack_tools = matches!(keys.task.unwrap_or_default(), Sft | Grpo | Rloo)
        && !ToolKeys::of(keys).names_tools();
    let name = keys.init_adapter.as_ref().or(keys.model_name_or_path.as_ref());
    let Some(name) = name.filter(|_| may_lack_tools) else { return Ok(None) };
    match TrainedBase::of_name(context, Path::new(name)) {
        Ok(trained) => Ok(trained.tools.map(|tools| {
            Notice::warning(format!(
                "{name} was trained with tools, and the recipe has none; to keep them, add {} \
                 (these paths are relative to the recipe of that training)",
                as_flags(&tools)
            ))
        })),
        Err(Failure::Error(why)) => Ok(Some(Notice::note(format!(
            "cannot tell whether {name} was trained with tools: {}",
            why.message
        )))),
        Err(other) => Err(other),
    }
}

/// Returns the flags that give these `keys`, quoted for a shell.
fn as_flags(keys: &ToolKeys) -> String {
    let flag = |name: &str, entry: &Value| {
        let text = entry.as_str().map_or_else(|| entry.to_string(), str::to_owned);
        format!("--{name} {}", shell_word(Path::new(&text)))
    };
    let mut flags = Vec::from_iter(keys.tools.iter().flatten().map(|it| flag("tools", it)));
    flags.extend(keys.environment_factory.iter().map(|it| flag("environment-factory", it)));
    let limit = keys.max_tool_calling_iterations;
    flags.extend(limit.map(|turns| format!("--max-tool-calling-iterations {turns}")));
    flags.join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_key_becomes_its_flag() {
        let keys = ToolKeys {
            tools: Some(vec![json!("it's.py:f"), json!({"python": "b.py:g"})]),
            environment_factory: Some(json!("a.py:E")),
            max_tool_calling_iterations: Some(3),
        };
        assert_eq!(
            as_flags(&keys),
            r#"--tools 'it'\''s.py:f' --tools '{"python":"b.py:g"}' --environment-factory 'a.py:E' --max-tool-calling-iterations 3"#
        );
    }
}
