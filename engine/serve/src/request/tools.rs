//! Tools of a chat, and the calls that its answer may or must make.

use std::collections::HashMap;

use fleetune_data::Function;
use serde_json::{Value, json};

use super::fields::{Fields, found, wrong};
use crate::error::{ApiError, quoted};
use crate::schema_options::set_strictness;

/// Most `tools` of a request, with those in namespaces.
pub const TOOLS_MAX: usize = 128;
/// Length of a namespace's name, which each of its tools repeats.
const NAMESPACE_BYTES_MAX: usize = 256;
const CHOICE: &str = "tool_choice";

/// Checked `tools`, `tool_choice` and `parallel_tool_calls`.
#[derive(Debug, Default)]
pub(crate) struct Tools {
    /// Descriptions of all tools, as the chat template reads them.
    pub(crate) described: Vec<Value>,
    /// Functions that the answer may call.
    pub(crate) functions: Vec<Function>,
    /// Names of the custom tools. The model gets each as a function of the text `input`.
    pub(crate) custom: Vec<String>,
    /// Namespace of each function that has one, by its [`qualified_name`].
    pub(crate) namespaces: HashMap<String, String>,
    pub(crate) must_call: bool,
    /// Whether a grammar also enforces the calls that the model chooses to make.
    pub(crate) is_strict: bool,
    pub(crate) several_calls: bool,
    /// Whether the request has `tools`, if only an empty list.
    is_named: bool,
    /// `tool_choice` of a request without `tools`, until [`Self::default_to`] has the tools to choose from.
    open_choice: Option<Value>,
}

impl Tools {
    pub(super) fn read(fields: &mut Fields) -> Result<Self, ApiError> {
        let given = fields.take::<Vec<Value>>("tools", "a list of tools")?;
        let several_calls = fields.flag("parallel_tool_calls")?.unwrap_or(true);
        let mut tools = Self { several_calls, is_named: given.is_some(), ..Self::default() };
        for (index, mut tool) in given.into_iter().flatten().enumerate() {
            let path = format!("tools[{index}]");
            if tool["type"] == "namespace" && tool["namespace"].is_object() {
                tools.add_namespace(tool["namespace"].take(), &path)?;
            } else {
                tools.add(tool, &path)?;
            }
        }
        tools.check_qualified_names()?;
        match fields.value(CHOICE) {
            Some(choice) if tools.is_named => tools.choose(&choice)?,
            choice => tools.open_choice = choice,
        }
        Ok(tools)
    }

    /// Gives a request without `tools` the `schemas` that the model was trained with, and applies its choice.
    pub(super) fn default_to(&mut self, schemas: &[Value]) -> Result<(), ApiError> {
        if self.is_named {
            return Ok(());
        }
        for (index, schema) in schemas.iter().enumerate() {
            self.add(schema.clone(), &format!("saved tools[{index}]"))?;
        }
        self.open_choice.take().map_or(Ok(()), |choice| self.choose(&choice))
    }

    /// Adds the tools of a namespace. Chat templates know none, so the first tool has its description.
    fn add_namespace(&mut self, mut namespace: Value, path: &str) -> Result<(), ApiError> {
        let members = namespace["tools"].take();
        let name = namespace["name"].as_str();
        let name = name.filter(|name| (1..=NAMESPACE_BYTES_MAX).contains(&name.len()));
        let (Some(name), Value::Array(members)) = (name, members) else {
            let why = format!(
                "`{path}` is a namespace, expected a `name` of 1 to {NAMESPACE_BYTES_MAX} bytes and \
                 a list of `tools`"
            );
            return Err(ApiError::invalid("tools", why));
        };
        let mut about = namespace["description"].as_str().filter(|it| !it.is_empty());
        for (index, mut tool) in members.into_iter().enumerate() {
            if let Some(own) = tool["name"].as_str().filter(|own| !own.is_empty()) {
                let qualified = qualified(name, own);
                tool["name"] = qualified.as_str().into();
                self.namespaces.insert(qualified, name.to_owned());
                if let Some(about) = about.take() {
                    let own = tool["description"].as_str().unwrap_or_default();
                    let both = format!("All tools of `{name}`: {about}\n\n{own}");
                    tool["description"] = both.trim_end().into();
                }
            }
            self.add(nested(tool), &format!("{path}.tools[{index}]"))?;
        }
        Ok(())
    }

    /// Refuses a name by which a call could come back in the wrong namespace.
    fn check_qualified_names(&self) -> Result<(), ApiError> {
        for name in self.namespaces.keys() {
            if self.functions.iter().filter(|function| function.name == *name).count() > 1 {
                let why = format!("several `tools` have the name {}; rename one", quoted(name));
                return Err(ApiError::invalid("tools", why));
            }
        }
        Ok(())
    }

    fn add(&mut self, mut tool: Value, path: &str) -> Result<(), ApiError> {
        if self.described.len() == TOOLS_MAX {
            let why = format!("`tools` has too many tools, expected at most {TOOLS_MAX}");
            return Err(ApiError::invalid("tools", why));
        }
        let place = format!("`{path}`");
        match tool["type"].as_str() {
            None | Some("function") => {}
            Some("custom") if tool["custom"]["format"]["type"] == "grammar" => {
                let what = format!("the grammar of {place}");
                return Err(ApiError::unsupported(
                    "tools",
                    &what,
                    "use a function with a `pattern`",
                ));
            }
            Some("custom") => {
                self.custom.extend(tool["custom"]["name"].as_str().map(str::to_owned));
                tool = as_function(&tool["custom"]);
            }
            Some(kind) => {
                let what = format!("the type {} of {place}", quoted(kind));
                let instead = "the server runs no tools, so give a `function`";
                return Err(ApiError::unsupported("tools", &what, instead));
            }
        }
        let mut function = Function::of(&tool["function"]).ok_or_else(|| {
            let expected = "a `function` with a `name` and a JSON Schema as `parameters`";
            ApiError::invalid("tools", format!("{place} is {}, expected {expected}", found(&tool)))
        })?;
        let is_strict = tool["function"]["strict"] == true;
        set_strictness(&mut function.parameters, is_strict);
        self.is_strict |= is_strict;
        self.functions.push(function);
        self.described.push(tool);
        Ok(())
    }

    fn choose(&mut self, choice: &Value) -> Result<(), ApiError> {
        let allowed = choice.get("allowed_tools").unwrap_or(choice);
        let mode = match (name_of(choice), allowed["tools"].as_array()) {
            (Some(_), _) => {
                self.keep(std::slice::from_ref(choice))?;
                self.several_calls = false;
                Some("required")
            }
            (None, Some(tools)) => {
                self.keep(tools)?;
                allowed["mode"].as_str()
            }
            (None, None) => choice.as_str(),
        };
        match mode {
            Some("auto") => {}
            Some("none") => self.functions.clear(),
            Some("required") if self.functions.is_empty() => {
                let why = "`tool_choice` is `required`, but `tools` is empty";
                return Err(ApiError::invalid(CHOICE, why));
            }
            Some("required") => self.must_call = true,
            _ => {
                let expected = "none, auto, required, a function or `allowed_tools` with a `mode`";
                return Err(wrong(CHOICE, choice, expected));
            }
        }
        Ok(())
    }

    /// Allows calls of these tools only. The prompt still has all.
    fn keep(&mut self, tools: &[Value]) -> Result<(), ApiError> {
        let names =
            |tool: &Value, function: &Function| name_of(tool).as_ref() == Some(&function.name);
        if let Some(tool) = tools.iter().find(|it| !self.functions.iter().any(|own| names(it, own)))
        {
            let name = name_of(tool).map_or_else(|| found(tool), |name| quoted(&name));
            let why = format!("`{CHOICE}` names {name}, which is not in `tools`");
            return Err(ApiError::invalid(CHOICE, why));
        }
        self.functions.retain(|function| tools.iter().any(|tool| names(tool, function)));
        self.is_strict = true;
        Ok(())
    }
}

/// Returns the name in a reference to a tool, in the shape of either API.
fn name_of(tool: &Value) -> Option<String> {
    qualified_name(tool.get("function").or(tool.get("custom")).unwrap_or(tool))
}

/// Returns the name by which the model knows the tool of a call or of a choice.
pub(super) fn qualified_name(named: &Value) -> Option<String> {
    let name = named["name"].as_str()?;
    let namespace = named["namespace"].as_str().filter(|it| !it.is_empty());
    Some(namespace.map_or_else(|| name.to_owned(), |namespace| qualified(namespace, name)))
}

/// OpenAI's Agents SDK writes the same in `tool_choice`.
fn qualified(namespace: &str, name: &str) -> String {
    format!("{namespace}.{name}")
}

/// Makes `{"type": T, T: {…}}` of `{"type": T, …}`.
pub(super) fn nested(mut flat: Value) -> Value {
    match flat.as_object_mut().and_then(|fields| fields.shift_remove("type")) {
        Some(Value::String(kind)) => Value::from_iter([("type", json!(kind)), (&kind, flat)]),
        _ => flat,
    }
}

fn as_function(custom: &Value) -> Value {
    let parameters = json!({
        "type": "object",
        "properties": {"input": {"type": "string"}},
        "required": ["input"],
        "additionalProperties": false,
    });
    json!({"type": "function", "function": {
        "name": custom["name"],
        "description": custom["description"],
        "parameters": parameters,
        "strict": true,
    }})
}

/// Gives an earlier call the form that templates read: a function with an object of arguments.
pub(super) fn mend_call(call: &mut Value) {
    if let Some(custom) = call.get("custom").filter(|custom| custom.is_object()) {
        let function = json!({"name": custom["name"], "arguments": {"input": custom["input"]}});
        *call = json!({"id": call["id"], "type": "function", "function": function});
    }
    if let Some(function) = call.get_mut("function").filter(|function| function.is_object()) {
        let arguments = &mut function["arguments"];
        if arguments.is_null() || arguments.as_str().is_some_and(|text| text.trim().is_empty()) {
            *arguments = json!({});
        }
    }
}
