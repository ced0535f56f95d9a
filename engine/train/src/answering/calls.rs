//! Rules for the calls of a model's turn, whether the turn comes from a decoder or from a server.
//!
//! `episode` applies them to tokens, and `fleetune chat --fleet` to messages. Each of the two counts
//! tokens itself.

use fleetune_data::chat::episodes::{result_message, turn_message};
use fleetune_data::{Message, Reply};
use fleetune_rewards::tools::messages::{CallResult, FunctionCall};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::calls::malformed_calls;
use fleetune_shared::episode::{Episode, Unanswered};
use serde_json::Value;

use crate::{EngineError, Result};

/// Adds a `turn` of the model to its episode, and returns the calls to run; `None` if the episode ends.
/// A turn that a limit or a stop string has cut off is not whole, and may have incomplete calls.
pub fn record_turn(
    episode: &mut Episode,
    turn: &Reply,
    is_whole: bool,
    tools: &Toolbox,
) -> Option<Vec<FunctionCall>> {
    let iterations = episode.turns();
    episode.messages.push(turn_message(turn));
    // A malformed call cannot be run, and so gets no result.
    let malformed = if is_whole && episode.has_tools { malformed_calls(&turn.content) } else { 0 };
    episode.calls += malformed;
    episode.failures += malformed;
    if turn.calls.is_empty() || !is_whole {
        return None;
    }
    if !tools.allows_calls_after(iterations) {
        episode.unanswered = Some(Unanswered::Iterations);
        return None;
    }
    Some(turn.tool_calls().iter().map(function_call).collect())
}

/// Counts the `results` of a turn's calls in its episode. Returns the results as messages for a chat
/// template, and as messages of a row. The caller adds the row's messages to the episode if they fit.
///
/// # Errors
/// Unless each call has one result.
pub fn count_results(
    episode: &mut Episode,
    turn: &Reply,
    results: &[CallResult],
) -> Result<(Vec<Message>, Vec<Value>)> {
    if results.len() != turn.calls.len() {
        return Err(EngineError::internal("the results of the tools do not match the calls"));
    }
    episode.calls += results.len();
    episode.failures += results.iter().filter(|it| it.is_failure).count();
    let pairs = turn.calls.iter().zip(results);
    Ok(pairs.map(|(call, result)| result_message(&call.name, &result.content)).unzip())
}

/// Reads an item of [`Reply::tool_calls`].
fn function_call(call: &Value) -> FunctionCall {
    let function = &call["function"];
    let name = function["name"].as_str().unwrap_or_default().into();
    FunctionCall { name, arguments: function["arguments"].clone() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use fleetune_data::{BasicError, ToolCall};
    use fleetune_rewards::tools::messages::{EpisodeId, ToolDescription, ToolReply, ToolRequest};
    use fleetune_rewards::tools::toolbox::ToolRunner;
    use serde_json::json;

    use super::*;

    #[derive(Debug)]
    struct Silent;

    impl ToolRunner for Silent {
        fn send(&self, _: EpisodeId, _: ToolRequest) -> std::result::Result<(), BasicError> {
            Ok(())
        }

        fn receive(
            &self,
            _: Duration,
        ) -> std::result::Result<Option<(EpisodeId, ToolReply)>, BasicError> {
            Ok(None)
        }
    }

    fn turn_with_call() -> Reply {
        let mut turn = Reply::plain("");
        turn.calls.push(ToolCall { name: "add".into(), arguments: r#"{"a":1}"#.into() });
        turn
    }

    #[test]
    fn only_whole_turns_within_the_limit_have_calls_to_run() {
        let tools = Toolbox::new(Arc::new(Silent), ToolDescription::default(), Some(1));
        let turn = turn_with_call();
        for (turn, is_whole) in [(&turn, false), (&Reply::plain("3"), true)] {
            let mut episode = Episode::default();
            assert_eq!(record_turn(&mut episode, turn, is_whole, &tools), None);
            assert_eq!((episode.turns(), episode.unanswered), (1, None));
        }
        let mut episode = Episode::default();
        let call = FunctionCall { name: "add".into(), arguments: json!({"a": 1}) };
        assert_eq!(record_turn(&mut episode, &turn, true, &tools), Some(vec![call]));
        assert_eq!(record_turn(&mut episode, &turn, true, &tools), None);
        assert_eq!((episode.turns(), episode.unanswered), (2, Some(Unanswered::Iterations)));
    }

    #[test]
    fn a_malformed_call_of_any_notation_has_failed() {
        use fleetune_data::CallSyntax::{Gemma, Json, Lfm, Mistral, Olmo, Xml};
        let tools = Toolbox::new(Arc::new(Silent), ToolDescription::default(), None);
        for syntax in [Json, Xml, Gemma, Mistral, Lfm, Olmo] {
            let turn = Reply::plain(&format!("{}{{", syntax.pair()[0]));
            for is_whole in [true, false] {
                let mut episode = Episode { has_tools: true, ..Episode::default() };
                assert_eq!(record_turn(&mut episode, &turn, is_whole, &tools), None);
                assert_eq!([episode.calls, episode.failures], [usize::from(is_whole); 2]);
            }
        }
    }

    #[test]
    fn each_call_needs_one_result() {
        let (mut episode, turn) = (Episode::default(), turn_with_call());
        assert!(count_results(&mut episode, &turn, &[]).is_err());
        let results = [CallResult { content: "no".into(), is_failure: true }];
        let (_, written) = count_results(&mut episode, &turn, &results).unwrap();
        assert_eq!(written, [json!({"role": "tool", "name": "add", "content": "no"})]);
        assert_eq!((episode.calls, episode.failures), (1, 1));
    }
}
