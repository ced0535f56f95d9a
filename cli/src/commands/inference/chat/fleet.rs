//! Answers from a server of the fleet. The model's calls run on this machine, between two requests.
//!
//! A server takes messages, and only it has the tokenizer, so this loop counts tokens otherwise than `ToolChat`.
//! Both follow the rules in `answering::calls`. "Chats with a server of the fleet" in `docs/reference/tools.md`
//! lists the differences.

use std::cell::RefCell;
use std::time::Duration;

use fleetune_data::chat::episodes::turn_message;
use fleetune_data::{Reply, ReplyParts, ToolCall};
use fleetune_model::generate::Settings;
use fleetune_proto::client::chat::chat_with_chunks;
use fleetune_proto::client::{ChatEvent, ClientError};
use fleetune_rewards::tools::messages::{
    CallResult, EpisodeId, FunctionCall, ToolReply, ToolRequest,
};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::episode::{Episode, Unanswered};
use fleetune_train::answering::calls::{count_results, record_turn};
use serde_json::{Map, Value, json};

use crate::Failure;
use crate::commands::inference::printer::ReplyPrinter;
use crate::context::{Context, block_on_one_thread};
use crate::output::sanitize;

/// Model that a server of the fleet runs.
pub(super) struct FleetModel {
    pub(super) name: String,
    /// Variables of its chat template.
    pub(super) variables: Map<String, Value>,
    pub(super) tools: Option<Toolbox>,
}

/// One turn of the model, as the chunks of a stream give it.
#[derive(Default)]
struct Turn {
    reply: Reply,
    /// Whether the turn has ended with calls. A turn that a limit has cut off may have incomplete ones.
    awaits_results: bool,
    prompt_tokens: usize,
    completion_tokens: usize,
}

impl Turn {
    fn add(&mut self, chunk: &Value) {
        let choice = &chunk["choices"][0];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        self.reply.content += &text(&choice["delta"]["content"]);
        self.reply.reasoning += &text(&choice["delta"]["reasoning_content"]);
        // The name of a call comes first, and its arguments follow before the next call.
        for part in choice["delta"]["tool_calls"].as_array().into_iter().flatten() {
            let (name, arguments) =
                (&part["function"]["name"], text(&part["function"]["arguments"]));
            match self.reply.calls.last_mut().filter(|_| name.is_null()) {
                Some(call) => call.arguments += &arguments,
                None => self.reply.calls.push(ToolCall { name: text(name), arguments }),
            }
        }
        self.awaits_results |= choice["finish_reason"] == "tool_calls";
        let count = |key: &str| Some(chunk["usage"][key].as_u64()? as usize);
        self.prompt_tokens = count("prompt_tokens").unwrap_or(self.prompt_tokens);
        self.completion_tokens = count("completion_tokens").unwrap_or(self.completion_tokens);
    }
}

impl FleetModel {
    /// Returns the model's turns after `messages`, with the results of its calls, and prints them.
    pub(super) fn answer(
        &self,
        context: &Context,
        messages: &[Value],
        settings: &Settings,
        printer: &mut ReplyPrinter<'_>,
    ) -> Result<Episode, Failure> {
        let Some(tools) = &self.tools else {
            let turn = self.turn(context, &self.request(messages, settings), printer)?;
            return Ok(Episode { messages: vec![turn_message(&turn.reply)], ..Episode::default() });
        };
        let (calling, mut episode) =
            (Calling { tools, id: tools.new_episode() }, Episode::default());
        let (mut asked, mut settings) = (messages.to_vec(), settings.clone());
        episode.observation = calling.reset(messages, settings.seed)?;
        observe(&mut asked, &episode);
        let (limit, mut first_prompt) = (settings.max_new_tokens, None);
        loop {
            let request = self.request(&[&asked[..], &episode.messages].concat(), &settings);
            let turn = self.turn(context, &request, printer)?;
            let Some(calls) = record_turn(&mut episode, &turn.reply, turn.awaits_results, tools)
            else {
                break;
            };
            // Only the server counts tokens, so the results of a turn are counted with the next one.
            let start = *first_prompt.get_or_insert(turn.prompt_tokens);
            let used = (turn.prompt_tokens + turn.completion_tokens).saturating_sub(start);
            settings.max_new_tokens = limit.saturating_sub(used.max(episode.turns()));
            settings.seed = settings.seed.wrapping_add(1 << 32);
            if settings.max_new_tokens == 0 {
                episode.unanswered = Some(Unanswered::Length);
                break;
            }
            let results = calling.run(calls, settings.seed)?;
            let (_, written) = count_results(&mut episode, &turn.reply, &results)?;
            printer.results(&written);
            episode.messages.extend(written);
        }
        Ok(episode)
    }

    /// Returns a request in OpenAI's format.
    fn request(&self, messages: &[Value], settings: &Settings) -> Value {
        let mut request = json!({
            "model": self.name,
            "messages": messages,
            "max_tokens": settings.max_new_tokens,
            "temperature": settings.temperature,
            "seed": settings.seed,
            "stream": true,
            // A server would otherwise offer the model's own tools, which nothing here runs.
            "tools": [],
        });
        if !self.variables.is_empty() {
            request["chat_template_kwargs"] = json!(self.variables);
        }
        let schemas = self.tools.as_ref().map(|tools| &tools.description().schemas);
        if let Some(schemas) = schemas.filter(|it| !it.is_empty()) {
            request["tools"] = json!(schemas);
            request["stream_options"] = json!({"include_usage": true});
        }
        request
    }

    /// Sends one request, and prints the turn as it arrives.
    fn turn(
        &self,
        context: &Context,
        request: &Value,
        printer: &mut ReplyPrinter<'_>,
    ) -> Result<Turn, Failure> {
        let (printer, mut told, mut turn) = (RefCell::new(printer), Vec::new(), Turn::default());
        let report = |event: ChatEvent<'_>| match event {
            ChatEvent::Text(text) => printer.borrow_mut().text(text),
            ChatEvent::Waiting(why) if told.iter().any(|it| it == why) => {}
            ChatEvent::Waiting(why) => {
                context.output.note(&sanitize(why));
                told.push(why.to_owned());
            }
        };
        let on_chunk = |chunk: &Value| {
            let printed = turn.reply.reasoning.len();
            turn.add(chunk);
            printer.borrow_mut().reasoning(&turn.reply.reasoning[printed..]);
        };
        let named = |error: ClientError| ClientError {
            message: format!("{}: {error}", self.name),
            ..error
        };
        block_on_one_thread(async {
            Ok(chat_with_chunks(&context.client()?, request, report, on_chunk)
                .await
                .map_err(named)?)
        })?;
        let calls = ReplyParts { calls: turn.reply.calls.clone(), ..ReplyParts::default() };
        printer.into_inner().parts(&calls);
        Ok(turn)
    }
}

/// Adds the observation of an episode to the last of the messages that were `asked`.
pub(super) fn observe(asked: &mut Vec<Value>, episode: &Episode) {
    if let Value::Array(observed) = episode.observed(std::mem::take(asked).into()) {
        *asked = observed;
    }
}

/// The tools of one episode. Dropping it frees the environment.
struct Calling<'a> {
    tools: &'a Toolbox,
    id: EpisodeId,
}

impl Calling<'_> {
    /// Makes the environment, if there is one, and returns its observation.
    fn reset(&self, messages: &[Value], seed: u64) -> Result<Option<String>, Failure> {
        if self.tools.description().environment.is_none() {
            return Ok(None);
        }
        let row = Map::from_iter([("prompt".into(), messages.into())]);
        match self.ask(ToolRequest::Reset { row, seed })? {
            ToolReply::Reset { observation } => Ok(observation),
            _ => Err(mismatch()),
        }
    }

    /// Runs the calls of a turn, and returns their results.
    fn run(&self, calls: Vec<FunctionCall>, seed: u64) -> Result<Vec<CallResult>, Failure> {
        match self.ask(ToolRequest::Call { calls, seed })? {
            ToolReply::Call(results) => Ok(results),
            _ => Err(mismatch()),
        }
    }

    /// Waits for the reply to a request. The runner ends a call that exceeds its time.
    fn ask(&self, request: ToolRequest) -> Result<ToolReply, Failure> {
        self.tools.runner().send(self.id, request)?;
        loop {
            let received = self.tools.runner().receive(Duration::from_secs(1))?;
            if let Some((_, reply)) = received.filter(|(id, _)| *id == self.id) {
                return Ok(reply);
            }
        }
    }
}

impl Drop for Calling<'_> {
    fn drop(&mut self) {
        // The next request reports a runner that has died.
        let _ = self.tools.runner().send(self.id, ToolRequest::Discard);
    }
}

fn mismatch() -> Failure {
    Failure::new("internal", "the reply of the tools does not match the request")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chunks_of_a_stream_give_whole_calls_and_the_tokens() {
        let delta = |delta: Value| json!({"choices": [{"delta": delta}]});
        let part = |function: Value| delta(json!({"tool_calls": [{"function": function}]}));
        let mut turn = Turn::default();
        for chunk in [
            delta(json!({"content": "Wait."})),
            Value::Null,
            part(json!({"name": "add", "arguments": ""})),
            part(json!({"arguments": "{\"a\":"})),
            part(json!({"arguments": "1}"})),
            part(json!({"name": "now", "arguments": "{}"})),
            json!({"choices": [{"delta": {}, "finish_reason": "tool_calls"}]}),
            json!({"choices": [], "usage": {"prompt_tokens": 30, "completion_tokens": 9}}),
            Value::Null,
        ] {
            turn.add(&chunk);
        }
        let said = fleetune_shared::episode::transcript(&[turn_message(&turn.reply)]);
        assert_eq!(said, "Wait.\ncall: add({\"a\":1})\ncall: now({})");
        assert_eq!(
            (turn.awaits_results, turn.prompt_tokens, turn.completion_tokens),
            (true, 30, 9)
        );
    }
}
