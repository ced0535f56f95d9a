//! Answers that a stop text or the token limit spoils, and the warnings about them.

use fleetune_analysis::spoiled::{SpoiledRows, Spoiler};
use fleetune_model::generate::{End, Response, TextCodec};
use fleetune_shared::Notice;

use super::encode::{Encoded, at};
use super::stops::Stops;
use crate::EngineError;

/// Returns what has spoiled the `response` to a task.
pub(super) fn spoilers(
    task: &Encoded,
    response: &Response,
    stops: Stops<'_>,
    codec: &TextCodec,
) -> Vec<Spoiler> {
    let Response { ids, end, reply, .. } = response;
    let texts = stops.texts_for(&task.item);
    let is_stopped =
        *end == End::Stop && ids.last().is_some_and(|id| !codec.stop_ids().contains(id));
    let is_emptied = is_stopped && reply.calls.is_empty() && {
        let kept = texts.iter().find_map(|stop| reply.content.strip_suffix(stop.as_str()));
        kept.unwrap_or(&reply.content).trim().is_empty()
    };
    let found = [
        (Spoiler::EmptiedByStop, is_emptied),
        (Spoiler::StopInExpected, cuts_expected(task, stops, codec)),
        (Spoiler::OverTokenLimit, task.is_cut_off()),
    ];
    found.into_iter().filter(|it| it.1).map(|it| it.0).collect()
}

/// Returns whether the texts that end the answer to a task cut each right answer.
fn cuts_expected(task: &Encoded, stops: Stops<'_>, codec: &TextCodec) -> bool {
    let texts = stops.texts_for(&task.item);
    let accepted =
        if texts.is_empty() { Vec::new() } else { task.item.accepted_texts(codec.markup()) };
    let is_cut =
        |answer: &String| texts.iter().any(|stop| cuts(stop, answer.trim(), stops.are_kept));
    !accepted.is_empty() && accepted.iter().all(is_cut)
}

/// Returns the refusal of a task that no model gets right because of a stop text that nobody has named.
pub(super) fn refusal_of_default_stop(
    task: &Encoded,
    stops: Stops<'_>,
    codec: &TextCodec,
) -> Option<EngineError> {
    let is_judged = task.prompt.is_some() && task.item.is_judged();
    (is_judged && stops.texts.is_empty() && cuts_expected(task, stops, codec)).then(|| {
        at(&task.item)(EngineError::input(
            "the expected answer has an empty line, which ends an answer after few-shot examples; \
             give `--stop` (in a stage, `stop`) a text that no answer contains, such as the start \
             of each prompt",
        ))
    })
}

/// Returns whether a stop text removes a part of an answer.
fn cuts(stop: &str, answer: &str, is_kept: bool) -> bool {
    let found = answer.split_once(stop).filter(|_| !stop.is_empty());
    found.is_some_and(|(_, rest)| !is_kept || !rest.is_empty())
}

/// Returns the warnings about the rows that `stops` have spoiled. `answers` names those of the model.
pub(super) fn stop_warnings(answers: &str, rows: SpoiledRows, stops: Stops<'_>) -> Vec<Notice> {
    let (stop, if_emptied) = match stops.texts {
        [] => {
            ("the empty line that ends an answer after few-shot examples", "name another `--stop`")
        }
        _ => ("the stop text", "examples show a model where to begin (`--num-fewshot`)"),
    };
    let kinds = [
        (
            rows.emptied_by_stop,
            "are empty, because they begin with",
            format!("{if_emptied}, and `--likeliest-class` scores labels without a stop text"),
        ),
        (
            rows.stop_in_expected,
            "cannot be right, because the expected one contains",
            "give `--stop` a text that no answer contains".into(),
        ),
    ];
    let warning = |(count, fault, remedy)| {
        let all = rows.answers;
        Notice::warning(format!("{answers} that {fault} {stop}: {count} of {all}; {remedy}"))
    };
    kinds.into_iter().filter(|(count, ..)| *count > 0).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_text_that_is_kept_cuts_only_what_follows_it() {
        let found = ["a;", "a;b", "a"].map(|answer| [false, true].map(|it| cuts(";", answer, it)));
        assert_eq!(found, [[true, false], [true, true], [false, false]]);
    }
}
