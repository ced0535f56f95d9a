//! Validation of `tools`, `environment_factory` and `max_tool_calling_iterations`.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::{Value, json};

use super::range::{Rules, refuse};
use super::rewards::options::{Options, describe};
use super::rewards::python_with_files;
use crate::recipe::settings::tools::{TOOL_TIMEOUT, TOOLS_MAX, Tool, ToolSettings};
use crate::recipe::{FinetuningTask as Task, Keep, RecipeError, RecipeKeys};

const FUNCTIONS: &str = "tools";
const ENVIRONMENT: &str = "environment_factory";
const ITERATIONS: &str = "max_tool_calling_iterations";

/// The three keys of tools, as a recipe, a stage or flags write them.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ToolKeys {
    /// Functions.
    pub tools: Option<Vec<Value>>,
    /// Class of the environments.
    pub environment_factory: Option<Value>,
    /// Most turns with results.
    pub max_tool_calling_iterations: Option<u64>,
}

impl ToolKeys {
    /// Names of the keys.
    pub const NAMES: [&str; 3] = [FUNCTIONS, ENVIRONMENT, ITERATIONS];

    /// Returns the keys of a recipe.
    #[must_use]
    pub fn of(file: &RecipeKeys) -> Self {
        Self {
            tools: file.tools.clone(),
            environment_factory: file.environment_factory.clone(),
            max_tool_calling_iterations: file.max_tool_calling_iterations,
        }
    }

    /// Returns whether the keys choose the tools, if only by an empty list.
    #[must_use]
    pub fn names_tools(&self) -> bool {
        self.tools.is_some() || self.environment_factory.is_some()
    }

    /// Returns the validated tools; `None` if the keys name no function and no environment.
    ///
    /// # Errors
    /// [`RecipeError::Value`] with the place of the first invalid value.
    pub fn settings(&self) -> Result<Option<ToolSettings>, RecipeError> {
        self.read(Rules::Enforced)
    }

    fn read(&self, rules: Rules) -> Result<Option<ToolSettings>, RecipeError> {
        let limit = self.max_tool_calling_iterations;
        let is_unused = limit.is_some() && !self.names_tools();
        rules.absent(&[(ITERATIONS, is_unused)], "without `tools` or `environment_factory`")?;
        let read_environment =
            |entry| tool(rules, ENVIRONMENT, entry, "a file and its class, such as `env.py:Game`");
        let settings = ToolSettings {
            functions: functions(rules, self.tools.as_deref().unwrap_or_default())?,
            environment: self.environment_factory.as_ref().map(read_environment).transpose()?,
            iterations_max: limit
                .map(|_| rules.count(ITERATIONS, limit, 1, 1, 1000))
                .transpose()?,
            has_python_types: true,
        };
        Ok(Some(settings).filter(|it| it.entries().next().is_some()))
    }
}

impl RecipeKeys {
    /// Returns whether the run would use tools. A training from preferences does so only for the answers of its
    /// validation.
    #[must_use]
    pub fn uses_tools_if_any(&self) -> bool {
        match self.task.unwrap_or_default() {
            Task::Sft | Task::Grpo | Task::Rloo | Task::Generate => true,
            Task::Dpo | Task::Kto | Task::Orpo | Task::Cpo | Task::Simpo => {
                self.eval_tasks.is_some() || self.has_scorers()
            }
            Task::Reward | Task::OnlineDpo | Task::Ppo | Task::Loop => false,
        }
    }

    /// Returns whether the result keeps the tools of the weights that the run starts from, although the run has no
    /// use for them. A reward model makes no calls, and a run that samples without tools learns to do without.
    #[must_use]
    pub fn passes_tools_on(&self) -> bool {
        !self.uses_tools_if_any()
            && !ToolKeys::of(self).names_tools()
            && !self.samples_without_tools()
            && self.task != Some(Task::Reward)
    }

    /// Returns whether the run learns from its own completions, and cannot give them tools.
    #[must_use]
    pub fn samples_without_tools(&self) -> bool {
        self.task.is_some_and(Task::is_online) && !self.uses_tools_if_any()
    }
}

/// Gives equal settings equal keys, however they were written.
impl From<&ToolSettings> for ToolKeys {
    fn from(settings: &ToolSettings) -> Self {
        let entry = |Tool { function, timeout }: &Tool| {
            let python = format!("{}:{}", function.file, function.name);
            json!({"python": python, "files": function.files, "timeout": timeout.as_secs_f64()})
        };
        Self {
            tools: Some(settings.functions.iter().map(entry).collect()),
            environment_factory: settings.environment.as_ref().map(entry),
            max_tool_calling_iterations: settings.iterations_max.map(|most| most as u64),
        }
    }
}

impl Serialize for ToolSettings {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        ToolKeys::from(self).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ToolSettings {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let settings = ToolKeys::deserialize(from)?.settings().map_err(de::Error::custom)?;
        settings.ok_or_else(|| de::Error::custom("the list of tools is empty"))
    }
}

/// Returns the tools of a recipe.
pub(super) fn tools(rules: Rules, file: &RecipeKeys) -> Result<Option<ToolSettings>, RecipeError> {
    let has_python_types = file.edition().has_python_types();
    let settings =
        ToolKeys::of(file).read(rules)?.map(|it| ToolSettings { has_python_types, ..it });
    let is_constrained = settings.is_some() && file.response_format.is_some();
    let when = "with tools, because a completion in that format cannot be a call";
    rules.absent(&[("response_format", is_constrained)], when)?;
    if settings.is_some() && file.keep == Some(Keep::Pairs) {
        rules.refuse(
            "keep",
            "pairs",
            "all or best with tools, because a pair has one reply each",
        )?;
    }
    Ok(settings)
}

/// Refuses tools in a training from preferences whose evaluations answer nothing.
pub(super) fn check_used(
    rules: Rules,
    file: &RecipeKeys,
    tools: Option<&ToolSettings>,
) -> Result<(), RecipeError> {
    let is_unused = !file.uses_tools_if_any();
    let keys = tools.into_iter().flat_map(ToolSettings::entries).map(|(key, _)| (key, is_unused));
    let when =
        "for this `task` without `eval_tasks` or `scorers`, since no completion would call a tool";
    rules.absent(&Vec::from_iter(keys), when)
}

fn functions(rules: Rules, entries: &[Value]) -> Result<Vec<Tool>, RecipeError> {
    if entries.len() > TOOLS_MAX {
        let found = format!("a list of {}", entries.len());
        rules.refuse(FUNCTIONS, found, format!("at most {TOOLS_MAX}"))?;
    }
    let mut tools: Vec<Tool> = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        let place = format!("{FUNCTIONS}[{index}]");
        let read = tool(rules, &place, entry, "a file and its function, such as `db.py:query`")?;
        let name = &read.function.name;
        if let Some(first) = tools.iter().position(|it| it.function.name == *name) {
            let found = format!("named `{name}`, like `{FUNCTIONS}[{first}]`");
            rules.refuse(&place, found, "its own name, by which the model calls it")?;
        }
        tools.push(read);
    }
    Ok(tools)
}

/// Reads `FILE.py:NAME`, or a mapping with that text under `python` and its options.
fn tool(rules: Rules, place: &str, entry: &Value, expected: &str) -> Result<Tool, RecipeError> {
    let values = match entry {
        Value::String(_) => vec![("python", entry)],
        Value::Object(keys) if keys.contains_key("function") || keys.contains_key("parameters") => {
            let expected = format!("{expected}; its signature and docstring give the schema");
            return refuse(place, "a schema", expected);
        }
        Value::Object(keys) => keys.iter().map(|(key, value)| (key.as_str(), value)).collect(),
        other => return refuse(place, describe(other), expected),
    };
    let mut options = Options::new(rules, place.into(), values);
    let function = python_with_files(&mut options, "python", expected)?;
    let timeout = options.timeout_or(TOOL_TIMEOUT)?;
    options.refuse_unread()?;
    Ok(Tool { function, timeout })
}

#[cfg(test)]
mod tests;
