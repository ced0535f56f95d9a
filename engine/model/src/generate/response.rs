//! A generated answer with its prompt.

use fleetune_data::Reply;
use fleetune_data::chat::episodes::episode_of;
use fleetune_spec::episode::Episode;
use serde_json::{Value, json};

use crate::decode::End;

/// Answer to a question, as tokens and as it is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub prompt: Vec<u32>,
    /// Tokens of the answer, including the stop token.
    pub ids: Vec<u32>,
    pub end: End,
    pub reply: Reply,
}

impl Response {
    #[must_use]
    pub fn new(prompt: Vec<u32>, ids: Vec<u32>, end: End, reply: Reply) -> Self {
        Self { prompt, ids, end, reply }
    }

    /// Returns an object with the keys of `first`, and then those that `generate` and `eval` share.
    #[must_use]
    pub fn json_after(&self, first: impl IntoIterator<Item = (&'static str, Value)>) -> Value {
        let ended = match self.end {
            End::Stop => "stop",
            End::Length => "length",
        };
        let own = [
            ("answer", json!(self.reply.content)),
            ("tokens", json!(self.ids.len())),
            ("ended", json!(ended)),
            ("reasoning", json!(self.reply.reasoning)),
            ("tool_calls", json!(self.reply.tool_calls())),
            ("raw", json!(self.reply.raw)),
            ("prompt_token_ids", json!(self.prompt)),
        ];
        let of_episode = episode_of(&self.reply).into_iter().flat_map(episode_keys);
        first.into_iter().chain(own).chain(of_episode).collect()
    }
}

/// Returns the keys that an answer has in a run with tools.
fn episode_keys(episode: &Episode) -> impl Iterator<Item = (&'static str, Value)> {
    let keys = [
        ("messages", json!(episode.messages)),
        ("calls", json!(episode.has_tools.then_some(episode.calls))),
        ("failed_calls", json!(episode.has_tools.then_some(episode.failures))),
        ("unanswered", json!(episode.unanswered)),
        ("observation", json!(episode.observation)),
    ];
    keys.into_iter().filter(|(_, value)| !value.is_null())
}
