//! Keys that score the answers to the held-out rows, for answers that are no single class.

use std::path::Path;

use fleetune_shared::recipe::HeldOut;
use serde_json::{Value, json};

use super::answer::Kind;
use super::draft::Draft;
use super::shell_word;
use crate::Failure;

/// Number of held-out rows above which their answers would take much of the run.
pub(super) const ROWS_MAX: u64 = 200;
/// Unit and limit of `eval_max_new_tokens`.
const TOKENS_UNIT: u64 = 8;
const TOKENS_MAX: u64 = 1024;

/// Returns the `scorers` for a kind of answer, with a comment. Classes have metrics without them,
/// and numbers on a scale have only the loss.
/// If the user has a template for the answer, its text is the only reference.
fn scorers(kind: &Kind, has_own_template: bool) -> Option<(Value, &'static str)> {
    Some(match kind {
        Kind::Class | Kind::Scale => return None,
        Kind::Labels(_) => (json!(["label_f1"]), "F1 of the labels; exact_match needs all of them"),
        Kind::Json => (json!(["json_fields"]), "F1 of the fields; `json` checks only the syntax"),
        Kind::Accepted(Some(list)) if !has_own_template => (
            json!([{"normalized_match": {"column": list}}, {"token_f1": {"column": list}}]),
            "the same words as any accepted answer, and their overlap",
        ),
        Kind::Short | Kind::Accepted(_) => (
            json!(["normalized_match", "token_f1"]),
            "short answers: the same words, and their overlap",
        ),
        Kind::Long => (json!(["rougeL"]), "free text: words in common; also rouge2, chrf, a judge"),
        Kind::Calculation => (json!(["numeric"]), "the last number equals the one after ####"),
        Kind::Translation(tokenizer) => {
            let bleu =
                tokenizer.map_or_else(|| json!("bleu"), |it| json!({"bleu": {"tokenize": it}}));
            (json!(["chrf", bleu]), "translations: characters and words in common")
        }
        // Token F1 ignores brackets, quotation marks and letter case.
        Kind::Code => (
            json!(["chrf", "exact_match"]),
            "code: characters in common; {python: FILE.py:FUNCTION} can run it",
        ),
    })
}

/// Returns whether the user has neither chosen scorers nor other tasks, nor ruled generation out.
fn is_open(draft: &Draft) -> Result<bool, Failure> {
    let keys = draft.written()?;
    Ok(!keys.has_scorers()
        && !draft.is_given(&["scorers", "eval_tasks"])
        && keys.predict_with_generate != Some(false))
}

/// Adds the scorers for a kind of answer. The first is the default of `metric_for_best_model`.
pub(super) fn describe(draft: &mut Draft, kind: &Kind) -> Result<(), Failure> {
    if let Some((scorers, comment)) = scorers(kind, draft.is_given(&["completion_template"]))
        && is_open(draft)?
        && draft.recipe()?.data.held_out != HeldOut::None
    {
        let with_options = || shell_word(Path::new(&scorers[0].to_string()));
        draft.proposed_scorer = Some(scorers[0].as_str().map_or_else(with_options, str::to_owned));
        draft.put("scorers", scorers, comment);
    }
    Ok(())
}

/// Removes the scorers of [`describe`] and their limit, and returns the first as `--score` takes it. `None` if
/// there are none, or if the user has chosen a key of generated answers or of the metric.
pub(super) fn withdraw(draft: &mut Draft) -> Option<String> {
    let chosen = [
        "scorers",
        "predict_with_generate",
        "eval_max_new_tokens",
        "eval_do_sample",
        "metric_for_best_model",
        "greater_is_better",
        "early_stopping_threshold",
    ];
    let kind = draft.proposed_scorer.take().filter(|_| !draft.is_given(&chosen))?;
    draft.remove("scorers");
    draft.remove("eval_max_new_tokens");
    Some(kind)
}

/// Limits the answers that scorers read. Those of the rows have up to `tokens`, and the model has
/// `context` positions.
pub(super) fn limit_answers(draft: &mut Draft, tokens: u64, context: u64) -> Result<(), Failure> {
    if draft.written()?.has_scorers() && !draft.is_given(&["eval_tasks"]) {
        let wanted = tokens.next_multiple_of(TOKENS_UNIT);
        let most = TOKENS_MAX.min(context / 2).max(1);
        let comment =
            if wanted > most { "longer answers are cut" } else { "fits the expected answers" };
        draft.put("eval_max_new_tokens", wanted.min(most), comment);
    }
    Ok(())
}
