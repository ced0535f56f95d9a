//! Tools in real interpreters, on the user's machine and in the sandbox.

mod contracts;
mod isolation;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use fleetune_spec::recipe::settings::tools::ToolSettings;
use fleetune_spec::recipe::validate::tools::ToolKeys;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::project::folder;
use super::python::SANDBOX;
use crate::PythonSandbox;
use crate::externals::project::PythonProject;
use crate::tools::messages::{CallResult, EpisodeId, FunctionCall, ToolReply, ToolRequest};
use crate::tools::runner::{PythonTools, job_tools, stoppable_own_tools};
use crate::tools::toolbox::ToolRunner;

/// Wait that only catches a hang.
const PATIENCE: Duration = Duration::from_secs(120);

/// Running tools with their log.
struct Bench {
    tools: PythonTools,
    log: Receiver<String>,
}

/// Returns the user's own machine, and the sandbox.
fn places() -> [Option<&'static PythonSandbox>; 2] {
    [None, Some(&*SANDBOX)]
}

fn sample() -> TempDir {
    folder(&[("sample.py", include_str!("sample.py"))])
}

/// Returns the keys of all tools in `sample.py`, with a timeout in seconds.
fn sample_keys(has_environment: bool, timeout: u64) -> Value {
    let entry = |name: &str| json!({"python": format!("sample.py:{name}"), "timeout": timeout});
    let mut keys = json!({"tools": [entry("run"), entry("double")]});
    if has_environment {
        keys["environment_factory"] = entry("Counter");
    }
    keys
}

fn settings(keys: &Value) -> ToolSettings {
    serde_json::from_value::<ToolKeys>(keys.clone()).unwrap().settings().unwrap().unwrap()
}

fn call(name: &str, arguments: Value) -> ToolRequest {
    ToolRequest::Call { calls: vec![FunctionCall { name: name.into(), arguments }], seed: 5 }
}

fn code(name: &str, statements: &str) -> ToolRequest {
    call(name, json!({"code": statements}))
}

fn reset(row: &Value, seed: u64) -> ToolRequest {
    ToolRequest::Reset { row: row.as_object().unwrap().clone(), seed }
}

#[track_caller]
fn only_result(reply: &ToolReply) -> &CallResult {
    match reply {
        ToolReply::Call(results) if results.len() == 1 => &results[0],
        other => panic!("{other:?}"),
    }
}

impl Bench {
    fn try_start(root: &Path, keys: &Value, place: Option<&PythonSandbox>) -> Result<Self, String> {
        let (settings, (lines, log)) = (settings(keys), mpsc::channel());
        let to_log = move |line| _ = lines.send(line);
        let functions = || settings.entries().map(|(_, tool)| &tool.function);
        let parts_of =
            |file: &str| PythonProject::find(file, functions(), root).unwrap().parts().unwrap();
        let path_of = |file: &str| root.join(file);
        let tools = match place {
            None => stoppable_own_tools(&settings, root, to_log, &|| false),
            Some(_) => job_tools(&settings, &path_of, &parts_of, place, root, to_log, &|| false),
        };
        Ok(Self { tools: tools.map_err(|error| error.to_string())?, log })
    }

    fn start(root: &TempDir, keys: &Value, place: Option<&PythonSandbox>) -> Self {
        Self::try_start(root.path(), keys, place).unwrap()
    }

    fn receive(&self) -> Result<(EpisodeId, ToolReply), String> {
        self.tools.receive(PATIENCE).map(Option::unwrap).map_err(|error| error.to_string())
    }

    fn try_ask(&self, episode: EpisodeId, request: ToolRequest) -> Result<ToolReply, String> {
        self.tools.send(episode, request).map_err(|error| error.to_string())?;
        let (answered, reply) = self.receive()?;
        assert_eq!(answered, episode);
        Ok(reply)
    }

    fn ask(&self, episode: EpisodeId, request: ToolRequest) -> ToolReply {
        self.try_ask(episode, request).unwrap()
    }

    fn result(&self, episode: EpisodeId, request: ToolRequest) -> CallResult {
        only_result(&self.ask(episode, request)).clone()
    }

    /// Sends all requests at once, and returns the replies by their episodes.
    fn ask_all(
        &self,
        requests: impl IntoIterator<Item = (EpisodeId, ToolRequest)>,
    ) -> BTreeMap<EpisodeId, ToolReply> {
        let sent = requests.into_iter().map(|(id, request)| self.tools.send(id, request).unwrap());
        (0..sent.count()).map(|_| self.receive().unwrap()).collect()
    }

    /// Ends the tools, and returns their whole log.
    fn end(self) -> Vec<String> {
        drop(self.tools);
        self.log.try_iter().collect()
    }
}

#[test]
fn a_jobs_tools_never_run_without_the_sandbox() {
    let (root, settings) = (sample(), settings(&sample_keys(true, 5)));
    let path_of = |file: &str| root.path().join(file);
    let refused =
        job_tools(&settings, &path_of, &|_| Vec::new(), None, root.path(), drop, &|| false);
    assert_eq!(refused.unwrap_err().to_string(), "tools: the agent does not allow Python code");
}
