//! Tools: the Python functions and the environment that a model calls while it answers.

use std::time::Duration;

use super::reward::PythonFunction;

/// Most entries of `tools`.
pub const TOOLS_MAX: usize = 64;
/// Default of a tool's `timeout`.
pub const TOOL_TIMEOUT: Duration = Duration::from_secs(30);
/// Default limit of the tokens of an evaluation's completion with tools, whose results count too.
pub const TOOL_EVAL_NEW_TOKENS: usize = 256;

/// Entry of `tools`, or the value of `environment_factory`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tool {
    /// Function, or the class of the environments.
    pub function: PythonFunction,
    /// Longest duration of one call. An environment has this limit for each of its methods.
    pub timeout: Duration,
}

/// Validated tools of a run: at least one function, or an environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToolSettings {
    /// Entries of `tools` in their order, each with its own name.
    pub functions: Vec<Tool>,
    /// Value of `environment_factory`.
    pub environment: Option<Tool>,
    /// Most turns of one completion whose calls get results; `None` for no limit but its tokens.
    pub iterations_max: Option<usize>,
    /// Whether arguments get the types of their hints, and Python rewards all attributes of an environment in theirs.
    pub has_python_types: bool,
}

impl ToolSettings {
    /// Iterates over the functions and then the environment, each with its recipe key.
    pub fn entries(&self) -> impl Iterator<Item = (&'static str, &Tool)> {
        let functions = self.functions.iter().map(|tool| ("tools", tool));
        functions.chain(self.environment.iter().map(|tool| ("environment_factory", tool)))
    }
}

/// Work whose model may call tools.
pub trait HasTools {
    /// Returns the tools; `None` if the work has none.
    fn tools(&self) -> Option<&ToolSettings>;
}
