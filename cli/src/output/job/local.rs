//! Result of `fleetune train` at a terminal, in the form of a job's card.

use std::path::Path;

use fleetune_shared::main_score::MainScore;
use fleetune_shared::{ResultScores, TrainSummary};

use super::JobHistory;
use super::brief::{fact_lines, metrics_line};
use super::fact::fact;
use crate::output::{Colour, Style, quantity, sanitize_line, seconds};

/// Describes a finished run whose result is in the folder `out`.
pub(crate) fn local_run_card(
    summary: &TrainSummary,
    scores: &ResultScores,
    history: &JobHistory,
    out: &Path,
    style: Style,
) -> String {
    let TrainSummary { steps, rows, rows_dropped, rows_truncated, .. } = *summary;
    let (name, first, last) = match summary.rewards {
        Some(it) => ("reward", it.reward_first, it.reward),
        None => ("loss", summary.loss_first, summary.loss_last),
    };
    let main = summary.best.as_ref().map(|best| MainScore::of_training(&best.metric));
    let validation = metrics_line(main.as_ref(), &scores.metrics);
    let facts = [
        fact(name, format!("{first:.4} → {last:.4}")),
        fact("validation", validation.map(|line| format!("{line} at step {}", scores.step))),
        fact("tools", history.tools_line(Some(scores))),
        fact("INT8", history.int8_line()),
        fact("at the start", metrics_line(main.as_ref(), &history.at_start())),
        fact("rows", format!("{rows} ({rows_dropped} dropped, {rows_truncated} truncated)"))
            .brief_if(rows_dropped + rows_truncated > 0),
        fact("result", sanitize_line(&out.to_string_lossy())),
    ];
    let title = format!("trained {} in {}", quantity(steps, "step"), seconds(summary.seconds));
    let more = style.paint(Colour::Quiet, "(--verbose shows the trainer's log)");
    let title = format!("{}  {more}", style.paint(Colour::Strong, &title));
    [vec![title], fact_lines(&facts, style)].concat().join("\n")
}

#[cfg(test)]
mod tests {
    use fleetune_shared::BestEvaluation;

    use super::*;
    use crate::output::tests::views;

    #[test]
    fn the_score_that_chose_the_weights_comes_first_and_lost_rows_are_counted() {
        let best = BestEvaluation { step: 80, metric: "eval_macro_f1".into(), value: 0.5 };
        let summary = views::jobs()[2].summary.clone().unwrap();
        let summary = TrainSummary { best: Some(best), ..summary };
        let metrics = [("eval_loss".into(), 1.25), ("eval_macro_f1".into(), 0.5)].into();
        let mut scores = ResultScores::of(&summary, true, None);
        scores.metrics = metrics;
        let initial = [("eval_loss".into(), 3.0)].into();
        let history = JobHistory { initial, ..JobHistory::default() };
        let text = local_run_card(&summary, &scores, &history, Path::new("adapter"), Style::PLAIN);
        let expected = [
            "trained 120 steps in 6m 20s  (--verbose shows the trainer's log)",
            "  loss          4.0000 → 0.5000",
            "  validation    macro_f1 0.5000, loss 1.2500 at step 80",
            "  at the start  loss 3.0000",
            "  rows          200 (1 dropped, 2 truncated)",
            "  result        adapter",
        ];
        assert_eq!(Vec::from_iter(text.lines()), expected);
    }
}
