//! Made-up answers to a prompt, on which rewards are tried.

use fleetune_data::{Markup, Prompt, Reply, Tokenizer};
use fleetune_rewards::named_cell;
use fleetune_shared::RewardInput;
use fleetune_shared::recipe::reward::Builtin;
use fleetune_shared::recipe::settings::scorer::{Scorer, ScorerKind};
use serde_json::{Value, json};

use crate::Result;

const SENTENCE: &str = "I am not sure what to say.";
/// Columns that often have the right answer.
const REFERENCES: [&str; 11] = [
    "final_answer",
    "answer",
    "solution",
    "ground_truth",
    "reference",
    "completion",
    "chosen",
    "output",
    // Those of HumanEval, open-r1 and MBPP.
    "canonical_solution",
    "gold_standard_solution",
    "code",
];
/// Most characters of a reference that become an answer.
const REFERENCE_CHARS_MAX: usize = 100_000;

/// An answer that no model wrote.
#[derive(Clone, Debug)]
pub struct MadeUp {
    /// Column that the answer is taken from, if any.
    pub column: Option<String>,
    /// The answer with its row.
    pub input: RewardInput,
}

/// Returns an empty answer, a sentence, and the row's own answer if it has one.
pub(super) fn made_up(
    prompt: &Prompt,
    rewards: &[Scorer],
    tokenizer: Option<&Tokenizer>,
    markup: Markup,
) -> Result<Vec<MadeUp>> {
    let own = reference(prompt, rewards).map(|(column, text)| (Some(column), text));
    let answer = |(column, completion): (Option<String>, String)| {
        let completion_ids = match tokenizer {
            Some(tokenizer) => {
                let end = tokenizer.eos().map(|token| token.id);
                tokenizer.encode(&completion)?.into_iter().chain(end).collect()
            }
            None => completion.bytes().map(u32::from).chain([0]).collect(),
        };
        let Prompt { prompt, columns, .. } = prompt.clone();
        let reply = Reply::of_message(&json!({"role": "assistant", "content": completion}), markup);
        Ok(MadeUp { column, input: reply.reward_input(prompt, columns, completion_ids) })
    };
    [(None, String::new()), (None, SENTENCE.into())].into_iter().chain(own).map(answer).collect()
}

/// Returns the column that a reward compares answers with, if it is known.
pub(super) fn compared_column(reward: &Scorer) -> Option<&str> {
    match &reward.kind {
        ScorerKind::Builtin(Builtin::ExactMatch { column, .. }) => Some(column),
        ScorerKind::Builtin(Builtin::Numeric(numeric) | Builtin::CosineScaled { numeric, .. }) => {
            Some(&numeric.column)
        }
        _ => reward.text_score()?.column.as_deref(),
    }
}

/// Returns the name and text of the first column that a reward compares with, or else of a usual one.
fn reference(prompt: &Prompt, rewards: &[Scorer]) -> Option<(String, String)> {
    rewards.iter().filter_map(compared_column).chain(REFERENCES).find_map(|wanted| {
        let text = text_of(&named_cell(&prompt.columns, wanted)?)?;
        let written = prompt.columns.keys().find(|name| name.eq_ignore_ascii_case(wanted));
        Some((written.map_or(wanted, String::as_str).to_owned(), text))
    })
}

/// Returns the answer in a cell: its text, its last alternative or its last message.
pub(super) fn text_of(cell: &Value) -> Option<String> {
    match cell {
        Value::Null => None,
        Value::String(text) if text.trim().is_empty() => None,
        Value::String(text) => Some(text.chars().take(REFERENCE_CHARS_MAX).collect()),
        Value::Array(items) => text_of(items.last()?),
        Value::Object(message) if message.contains_key("role") => text_of(message.get("content")?),
        Value::Object(message) if message.contains_key("from") => text_of(message.get("value")?),
        other => text_of(&other.to_string().into()),
    }
}
