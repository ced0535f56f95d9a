//! Trial of an environment before a model uses it: an episode without any turn.

use std::time::Duration;

use fleetune_rewards::tools::messages::{ToolReply, ToolRequest};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::RewardInput;
use fleetune_shared::episode::Episode;
use fleetune_shared::recipe::settings::scorer::{Scorer, ScorerRole};
use serde_json::{Map, Value};

use super::{Outcome, RewardCheck};
use crate::{EngineError, Result};

/// Interval of the wait for a reply. The runner enforces the environment's `timeout`.
const WAIT: Duration = Duration::from_secs(1);

/// Tries the environment once on each of the first `rows_max` shown rows of a check, and drops the other rows.
///
/// The made-up answers then have their row's environment, which Python rewards can read, and `get_reward`
/// is the last outcome, in this `role`. Returns the episode of the first row; `None` without an environment.
///
/// # Errors
/// If `reset` or `get_reward` fails.
pub fn try_environment(
    check: &mut RewardCheck,
    toolbox: &Toolbox,
    role: ScorerRole,
    rows_max: usize,
) -> Result<Option<Episode>> {
    if toolbox.description().environment.is_none() {
        return Ok(None);
    }
    keep_rows(check, rows_max);
    let (mut first, mut scores) = (None, Vec::new());
    for answers in check.answers.chunk_by_mut(|a, b| a.0 == b.0) {
        let RewardInput { prompt, columns, .. } = answers[0].1.input.clone();
        let episode = empty_episode(toolbox, prompt, columns)?;
        for (_, answer) in answers {
            end_episode(&mut answer.input, episode.clone());
            scores.push(episode.reward);
        }
        first.get_or_insert(episode);
    }
    if let Some(reward) = toolbox.reward() {
        // An episode without a turn may rightly have no reward, so its absence gets no warning.
        check.outcomes.push((Scorer { role, ..reward }, Outcome::Scored { scores, applies: true }));
    }
    Ok(first)
}

fn keep_rows(check: &mut RewardCheck, rows_max: usize) {
    let count = check.answers.partition_point(|(row, _)| *row <= rows_max);
    check.answers.truncate(count);
    check.expected.truncate(count);
    for (_, outcome) in &mut check.outcomes {
        if let Outcome::Scored { scores, .. } = outcome {
            scores.truncate(count);
        }
    }
}

/// Makes an answer the only turn of an `episode`.
fn end_episode(answer: &mut RewardInput, episode: Episode) {
    let episode = Episode { messages: vec![answer.message()], ..episode };
    let mut parts = answer.parts.clone().unwrap_or_default();
    (parts.reply, parts.raw, parts.tagged) =
        (answer.reply().into(), answer.raw().into(), answer.tagged().into());
    answer.parts = Some(parts.with_episode(Some(episode)));
}

/// Calls `reset` with a row, and then `get_reward`.
pub(crate) fn empty_episode(
    toolbox: &Toolbox,
    prompt: Value,
    mut row: Map<String, Value>,
) -> Result<Episode> {
    row.insert("prompt".into(), prompt);
    let (id, runner) = (toolbox.new_episode(), toolbox.runner());
    let ask = |request| -> Result<ToolReply> {
        runner.send(id, request)?;
        loop {
            if let Some((_, reply)) = runner.receive(WAIT)? {
                return Ok(reply);
            }
        }
    };
    match (ask(ToolRequest::Reset { row, seed: 0 })?, ask(ToolRequest::Close)?) {
        (ToolReply::Reset { observation }, ToolReply::Close { reward, attributes }) => {
            Ok(Episode { observation, reward, environment: Some(attributes), ..Episode::default() })
        }
        _ => Err(EngineError::input("the environment has answered another request than it got")),
    }
}
