//! Tables of a card.

use fleetune_shared::tool_use::ToolUse;
use serde_json::Value;

use crate::card::{Evaluation, HashedFile, ModelCard};
use crate::quoting::code;
use crate::reference::SCORER_KEYS;

/// Returns the scores on one set of rows, beside those from before the training.
pub(crate) fn scores(card: &ModelCard, evaluation: &Evaluation) -> String {
    let Evaluation { rows, before, is_continued, functions, .. } = evaluation;
    let row = |(name, value): (&String, &f64)| {
        let before =
            before.get(name).map_or_else(|| "not measured".into(), |it| format!("{it:.4}"));
        // An evaluation job has scorers of its own, whatever their names.
        let function = if evaluation.is_of_training() {
            python_function(card, name)
        } else {
            functions.get(name).map(String::as_str)
        };
        let by = function.map(|it| format!(" by {}", code(it))).unwrap_or_default();
        format!("| {}{by} | {before} | {value:.4} |", code(name))
    };
    let start = if *is_continued { "initial adapter" } else { "base" };
    let uses = [(start, before), ("result", &evaluation.result)].map(|(name, metrics)| {
        ToolUse::of(metrics).map(|it| format!("\n\nWith tools, the {name} made {it}."))
    });
    let [start, result] = [(start, &evaluation.before_mark), ("result", &evaluation.result_mark)]
        .map(|(name, mark)| match mark {
            Some(mark) => format!("{name} ({})", code(mark)),
            None => name.to_owned(),
        });
    let scores = table(
        &format!("| on {} | {start} | {result} |", code(rows)),
        evaluation.sorted(card).into_iter().map(row),
    );
    scores + &String::from_iter(uses.into_iter().flatten())
}

/// Returns `FILE:FUNCTION` of the recipe's Python scorer that reports a metric.
fn python_function<'a>(card: &'a ModelCard, metric: &str) -> Option<&'a str> {
    let reward = metric.strip_prefix("rewards/").and_then(|it| it.strip_suffix("/mean"));
    let lists = SCORER_KEYS.into_iter().filter_map(|key| card.recipe.get(key));
    let mut entries = lists.filter_map(Value::as_array).flatten();
    entries.find(|entry| entry["name"] == reward.unwrap_or(metric))?["python"].as_str()
}

/// Returns the files whose hashes a card has; `None` if there are none.
pub(crate) fn files(inputs: &[HashedFile]) -> Option<String> {
    let row = |HashedFile { role, name, hash, .. }: &HashedFile| {
        format!("| {} | {} | `{hash}` |", code(role), code(name))
    };
    let rows = Vec::from_iter(inputs.iter().filter(|it| !it.is_digest).map(row));
    (!rows.is_empty()).then(|| table("| role | file | BLAKE3 |", rows.into_iter()))
}

fn table(heading: &str, rows: impl Iterator<Item = String>) -> String {
    format!("{heading}\n|---|---|---|\n{}", Vec::from_iter(rows).join("\n"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_use_of_tools_is_a_sentence_below_the_scores() {
        let result = json!({"exact_match": 0.75, "tools/call_frequency": 1.2, "tools/turns": 2.2,
            "tools/failure_frequency": 0.03, "tools/unanswered_ratio": 0});
        let evaluation =
            json!({"rows": "test", "result": result, "before": {}, "is_continued": false});
        let text = scores(&ModelCard::default(), &serde_json::from_value(evaluation).unwrap());
        let end = "|---|\n| `exact_match` | not measured | 0.7500 |\n\n\
                   With tools, the result made 1.2 calls per completion, 3 % failed.";
        assert!(text.ends_with(end), "{text}");
    }
}
