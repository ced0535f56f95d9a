//! The tool and the environment of `tests/fixtures/tools/lookup.py`, without Python. The test program
//! `memory` includes this file too.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fleetune_rewards::tools::messages::{
    CallResult, EnvironmentDescription, EpisodeId, FunctionCall, ToolDescription, ToolReply,
    ToolRequest,
};
use fleetune_rewards::tools::toolbox::{ToolRunner, Toolbox};
use fleetune_shared::BasicError;
use serde_json::{Map, json};

const SCHEMA: &str = include_str!("../../../../tests/fixtures/tools/schema.json");
const KEYS: [&str; 12] = [
    "apple", "pear", "plum", "fig", "lime", "kiwi", "mango", "melon", "cherry", "grape", "peach",
    "lemon",
];

/// Body of the tool. It gets the key, and returns a value or the message of an exception.
pub(crate) type Body = fn(EpisodeId, &str) -> Result<String, String>;

/// The body that the Python function has.
pub(crate) const LOOKUP: Body = |_, key| match KEYS.iter().position(|it| *it == key) {
    Some(place) => Ok((11 + 7 * place).to_string()),
    None => Err(format!("no key {key}")),
};

/// Runner that replies at once.
#[derive(Debug)]
struct Lookup {
    body: Body,
    /// Number of calls of each episode.
    calls: Mutex<HashMap<EpisodeId, usize>>,
    replies: Mutex<VecDeque<(EpisodeId, ToolReply)>>,
}

impl Lookup {
    fn result(&self, episode: EpisodeId, call: &FunctionCall) -> CallResult {
        let value = match call.name.as_str() {
            "lookup" => (self.body)(episode, call.arguments["key"].as_str().unwrap_or_default()),
            name => Err(format!("Tool {name} not found.")),
        };
        match value {
            Ok(content) => CallResult { content, is_failure: false },
            Err(why) => CallResult { content: format!("{{'error': '{why}'}}"), is_failure: true },
        }
    }
}

impl ToolRunner for Lookup {
    fn send(&self, episode: EpisodeId, request: ToolRequest) -> Result<(), BasicError> {
        let mut counts = self.calls.lock().unwrap();
        let count = counts.entry(episode).or_default();
        let reply = match request {
            ToolRequest::Reset { .. } => {
                ToolReply::Reset { observation: Some(" Be brief.".into()) }
            }
            ToolRequest::Call { calls, .. } => {
                *count += calls.iter().filter(|call| call.name == "lookup").count();
                ToolReply::Call(calls.iter().map(|call| self.result(episode, call)).collect())
            }
            ToolRequest::Close => ToolReply::Close {
                reward: Some(f64::from(*count == 1)),
                attributes: Map::from_iter([("calls".into(), json!(count))]),
            },
            ToolRequest::Discard => return Ok(()),
        };
        self.replies.lock().unwrap().push_back((episode, reply));
        Ok(())
    }

    fn receive(&self, _: Duration) -> Result<Option<(EpisodeId, ToolReply)>, BasicError> {
        Ok(self.replies.lock().unwrap().pop_front())
    }
}

/// Returns the tool `lookup` with this `body`, as a function or as a method of the environment `Shelf`.
pub(crate) fn toolbox(body: Body, has_environment: bool, iterations_max: Option<usize>) -> Toolbox {
    let environment = EnvironmentDescription { name: "Shelf".into(), has_reward: true };
    let description = ToolDescription {
        schemas: vec![serde_json::from_str(SCHEMA).unwrap()],
        environment: has_environment.then_some(environment),
    };
    let runner = Lookup { body, calls: Mutex::default(), replies: Mutex::default() };
    Toolbox::new(Arc::new(runner), description, iterations_max)
}
