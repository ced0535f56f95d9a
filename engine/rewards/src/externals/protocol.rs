//! JSON that programs and servers get and give, and the limits of one exchange.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_spec::{RewardInput, RewardRequest, Scores};
use serde_json::{Map, Value, json};

use crate::parts::PARTS;
use crate::score::{checked, excerpt};

/// Key among an environment's attributes with those that only Python rewards get: the private ones, and the types that
/// JSON lacks. `python/tool_attributes.py` writes it.
const STATE: &str = "__state__";
/// Maximum size of a reply.
pub const REPLY_BYTES_MAX: u64 = 16 << 20;
/// Longest time between two looks at a call's `stop`.
pub(super) const POLL: Duration = Duration::from_millis(20);

/// Request to one reward.
pub(crate) struct Call<'a> {
    /// JSON with a line feed at its end.
    pub(super) line: Arc<[u8]>,
    /// Number of scores that the reply must have.
    pub(super) answers: usize,
    pub(super) timeout: Duration,
    pub(super) stop: &'a (dyn Fn() -> bool + Sync),
    started: Instant,
}

impl<'a> Call<'a> {
    pub(crate) fn new(
        line: Arc<[u8]>,
        answers: usize,
        timeout: Duration,
        stop: &'a (dyn Fn() -> bool + Sync),
    ) -> Self {
        Self { line, answers, timeout, stop, started: Instant::now() }
    }

    pub(super) fn time_left(&self) -> Duration {
        self.timeout.saturating_sub(self.started.elapsed())
    }
}

/// Returns a request with the files of its images as one line of JSON. Each list has one item for
/// each answer.
pub(crate) fn encode(request: &RewardRequest) -> Vec<u8> {
    let list = |item: &dyn Fn(&RewardInput) -> Value| request.answers.iter().map(item).collect();
    let names: BTreeSet<_> = request.answers.iter().flat_map(|one| one.columns.keys()).collect();
    let column = |name: &String| list(&|one| one.columns.get(name).cloned().unwrap_or_default());
    let columns: Map<_, _> = names.into_iter().map(|name| (name.clone(), column(name))).collect();
    let mut message = json!({
        "step": request.step,
        "steps_total": request.steps_total,
        "prompts": list(&|one| one.prompt.clone()),
        "completions": list(&completion),
        "completion_ids": list(&|one| json!(one.completion_ids)),
        "columns": columns,
    });
    for (name, part) in PARTS {
        message[name] = list(&part);
    }
    if request.answers.iter().any(|one| environment(one).is_some()) {
        let public = |one: &RewardInput| {
            let attributes =
                environment(one).into_iter().flatten().filter(|(name, _)| *name != STATE);
            attributes
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect::<Map<_, _>>()
                .into()
        };
        message["environments"] = list(&public);
    }
    if !request.images.is_empty() {
        message["images"] = Value::Object(request.images.clone());
    }
    format!("{message}\n").into_bytes()
}

/// Returns the [`STATE`] of each answer's environment; null where there is none.
pub(super) fn states(request: &RewardRequest) -> Value {
    let state = |one| environment(one).and_then(|it| it.get(STATE)).cloned().unwrap_or_default();
    request.answers.iter().map(state).collect()
}

/// Returns the attributes of the environment in which an answer was given.
fn environment(answer: &RewardInput) -> Option<&Map<String, Value>> {
    answer.episode()?.environment.as_ref()
}

/// Returns an answer in TRL's shape: a list of messages if the prompt is a conversation. Only an
/// episode with calls has more than one.
fn completion(answer: &RewardInput) -> Value {
    if let Some(episode) = answer.episode() {
        return episode.messages.clone().into();
    }
    match answer.prompt {
        // Parts that are in `content` stay only there, or a template would write them twice.
        Value::Array(_) if answer.completion == answer.reply() => json!([answer.message()]),
        Value::Array(_) => json!([{"role": "assistant", "content": answer.completion}]),
        _ => json!(answer.completion),
    }
}

/// Reads the scores of `answers` answers from a reply.
pub(super) fn decode(reply: &str, answers: usize) -> Result<Scores, String> {
    scores_in(&parse(reply)?, reply, answers)
}

fn unexpected(reply: &str) -> String {
    format!("replied {}, expected JSON like {{\"rewards\": [1.0, null]}}", excerpt(reply))
}

pub(super) fn parse(reply: &str) -> Result<Value, String> {
    serde_json::from_str(reply).map_err(|_| {
        // Python writes these words, which JSON does not have.
        match ["NaN", "Infinity"].into_iter().find(|word| reply.contains(word)) {
            Some(word) if reply.contains("\"rewards\"") => {
                format!("gave {word}, expected finite numbers, or null for no score")
            }
            _ => unexpected(reply),
        }
    })
}

/// Reads the scores in `message`, which is `reply` or a part of it.
pub(super) fn scores_in(message: &Value, reply: &str, answers: usize) -> Result<Scores, String> {
    if let Some(error) = message["error"].as_str().filter(|error| !error.is_empty()) {
        return Err(format!("failed with {}", excerpt(error)));
    }
    let scores = message["rewards"].as_array().ok_or_else(|| unexpected(reply))?;
    if scores.len() != answers {
        return Err(format!("gave {} scores for {answers} answers", scores.len()));
    }
    let score = |value: &Value| match value.as_f64().or_else(|| value.as_bool().map(f64::from)) {
        Some(score) => checked(score).map(Some),
        None if value.is_null() => Ok(None),
        None => Err(format!("gave {}, expected a number or null", excerpt(&value.to_string()))),
    };
    scores.iter().map(score).collect()
}

#[cfg(test)]
mod tests {
    use fleetune_spec::AnswerParts;

    use super::*;

    #[test]
    fn a_message_has_its_reasoning_once() {
        let mut parts = AnswerParts::default();
        (parts.reasoning, parts.reply) = ("7".into(), "42".into());
        let answer =
            RewardInput { prompt: json!([]), parts: Some(parts), ..RewardInput::default() };
        let sent =
            |text: &str| completion(&RewardInput { completion: text.into(), ..answer.clone() });
        assert_eq!(
            sent("42"),
            json!([{"role": "assistant", "content": "42", "reasoning_content": "7"}])
        );
        assert_eq!(sent("7</think>42"), json!([{"role": "assistant", "content": "7</think>42"}]));
    }
}
