//! Job at a terminal: its state, its scores, its warnings and the way to its result.

use std::collections::BTreeMap;

use fleetune_shared::Samples;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::result_check::ResultCheck;

use super::fact::{Fact, NAME_WIDTH};
use crate::output::text::wrapped_around_commands;
use crate::output::{SampleDetail, Style, sample_lines, sanitize_line, shown_answers};

/// Lines up to which a card gets a sample. The rest of a screen of 24 lines is left for the notes of a
/// submission.
const LINES_MAX: usize = 18;
/// Number of the completions of a generation that are shown.
const COMPLETIONS_MAX: usize = 2;
/// Number of the metrics of one evaluation, and of a loop's checkpoints, that are shown.
const ITEMS_MAX: usize = 4;
/// Columns before the text of a fact.
const INDENT: usize = NAME_WIDTH + 3;

/// Returns the lines of the facts that belong to the answer, wrapped beside their names.
pub(super) fn fact_lines(facts: &[Fact], style: Style) -> Vec<String> {
    let width = style.width.map_or(usize::MAX, |width| usize::from(width) - INDENT);
    let mut lines = Vec::new();
    for fact in facts.iter().filter(|fact| !fact.brief.is_empty()) {
        let rows = fact.brief.lines().flat_map(|line| wrapped_around_commands(line, width));
        lines.extend(fact.lines(&Vec::from_iter(rows).join("\n"), style));
    }
    lines
}

/// Returns the first metrics of an evaluation in one line, the `main` score first; `None` if there are
/// none.
pub(super) fn metrics_line(
    main: Option<&MainScore>,
    metrics: &BTreeMap<String, f64>,
) -> Option<String> {
    let sorted = MainScore::sorted(main, metrics);
    let named = |(name, value): &(&String, &f64)| {
        format!("{} {value:.4}", sanitize_line(name.strip_prefix("eval_").unwrap_or(name)))
    };
    let mut parts = Vec::from_iter(sorted.iter().take(ITEMS_MAX).map(named));
    if sorted.len() > ITEMS_MAX {
        parts.push(format!("{} more", sorted.len() - ITEMS_MAX));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// Returns the `lines` of a loop's newest checkpoints, after the number of the others.
pub(super) fn last_saves(lines: &[String]) -> String {
    match lines.len().saturating_sub(ITEMS_MAX) {
        0 => lines.join("\n"),
        earlier => format!("{earlier} earlier, and then:\n{}", lines[earlier..].join("\n")),
    }
}

/// Returns the first answer of a check, which is a faulty one if there is any.
pub(crate) fn first_answer(check: &ResultCheck, style: Style) -> Option<String> {
    let answers = Vec::from_iter(check.answers.first().cloned());
    shown_answers(&ResultCheck { answers, ..ResultCheck::default() }, style)
}

/// Returns the first completions of a generation; `None` if it has none.
pub(crate) fn first_samples(samples: &Samples, style: Style) -> Option<String> {
    let answers = Vec::from_iter(samples.answers.iter().take(COMPLETIONS_MAX).cloned());
    let first = Samples { step: samples.step, answers };
    (!first.answers.is_empty()).then(|| sample_lines(&first, SampleDetail::Brief, style).join("\n"))
}

/// Joins the `lines` of a card, and adds a `sample` of its answers if there is room.
pub(super) fn with_sample(lines: &[String], sample: Option<String>) -> String {
    let fits = |sample: &String| lines.len() + 1 + sample.lines().count() <= LINES_MAX;
    match sample.filter(fits) {
        Some(sample) => format!("{}\n\n{sample}", lines.join("\n")),
        None => lines.join("\n"),
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::StepMetrics;
    use fleetune_shared::result_check::ShownAnswer;
    use fleetune_shared::view::JobView;

    use super::*;
    use crate::output::tests::views;
    use crate::output::{JobCard, JobHistory, Show};

    const TERMINAL: Style = Style { colour: false, width: Some(120) };

    /// Returns a job of a recipe of `init`, with an evaluation before the first and after every
    /// tenth of its `steps`.
    fn trained(steps: u64, warnings: usize) -> (JobView, JobHistory) {
        let step = |step: u64| {
            let loss = 4.0 / (1.0 + 7.0 * step as f64 / steps as f64);
            let scores = [("eval_loss", loss), ("eval_exact_match", 0.75), ("eval_macro_f1", 0.7)];
            let scores = scores.into_iter().filter(|_| step.is_multiple_of(10));
            let extra = BTreeMap::from_iter(scores.map(|(name, it)| (name.to_owned(), it)));
            StepMetrics { extra, ..views::metrics(step, loss) }
        };
        let mut job = views::jobs().remove(2);
        job.recipe_json = r#"{"model_name_or_path": "org/small", "dataset_name": "a.csv"}"#.into();
        job.summary.as_mut().unwrap().steps = steps;
        job.oom_retry = None;
        job.sweep = None;
        job.sweep_keys.clear();
        let answer = ShownAnswer {
            prompt: "Where is my parcel?".into(),
            expected: Some("delivery".into()),
            base: Some("I do not know.".into()),
            answer: "delivery".into(),
        };
        job.check = Some(Box::new(ResultCheck {
            warnings: vec!["the result is no better than its base; ".repeat(5); warnings],
            notes: vec!["the rows are too few to compare".into()],
            answers: vec![answer; 3],
        }));
        (job, JobHistory::new(&Vec::from_iter((1..=steps).map(step)), None))
    }

    #[test]
    fn a_card_has_the_answer_and_one_command() {
        let (job, history) = trained(120, 0);
        let mut cards = vec![JobCard::of(&job, &history).brief(TERMINAL)];
        assert_eq!(cards[0].matches("`fleetune ").count(), 1);
        let others = views::jobs();
        cards.extend(others.iter().map(|job| JobCard::new(job, &[4.0, 2.0]).brief(TERMINAL)));
        insta::assert_snapshot!(cards.join("\n\n"));
    }

    #[test]
    fn a_narrow_card_breaks_no_command() {
        let (job, history) = trained(120, 0);
        let text = JobCard::of(&job, &history).brief(Style { width: Some(60), ..TERMINAL });
        assert!(text.contains("`fleetune adapters pull 3 --out DIR`"), "{text}");
    }

    #[test]
    fn long_lists_say_how_much_they_leave_out() {
        let names = ["a", "b", "c", "d", "e", "f"];
        let metrics = BTreeMap::from(names.map(|name| (format!("eval_{name}"), 0.5)));
        let line = metrics_line(Some(&MainScore::of_training("f")), &metrics).unwrap();
        assert_eq!(line, "f 0.5000, a 0.5000, b 0.5000, c 0.5000, 2 more");
        assert_eq!(last_saves(&names.map(String::from)), "2 earlier, and then:\nc\nd\ne\nf");
    }

    #[test]
    fn a_card_fits_a_screen_however_long_the_run_and_keeps_every_warning() {
        for (steps, warnings) in [(10, 0), (50_000, 0), (50_000, 3)] {
            let (mut job, history) = trained(steps, warnings);
            job.attempts = vec![job.attempts[0].clone(); 40];
            let text = JobCard::of(&job, &history).brief(TERMINAL);
            assert!(text.lines().count() <= 20, "{text}");
            assert!(text.lines().all(|line| line.chars().count() <= 120), "{text}");
            assert_eq!(text.matches("\n  warning ").count(), warnings, "{text}");
            assert_eq!(text.contains("Where is my parcel?"), warnings == 0, "{text}");
        }
    }

    #[test]
    fn a_card_says_what_int8_matmul_has_done() {
        let card = |keys: &str, error: Option<f64>, attempt| {
            let (mut job, _) = trained(10, 0);
            job.attempt.0 = attempt;
            job.recipe_json =
                format!("model_name_or_path: m\ndataset_name: d\ndtype: bfloat16\n{keys}");
            let extra = BTreeMap::from_iter(error.map(|it| ("int8_gradient_error".to_owned(), it)));
            let steps = [StepMetrics { extra, ..views::metrics(1, 2.0) }, views::metrics(2, 1.0)];
            JobCard::of(&job, &JobHistory::new(&steps, None)).brief(TERMINAL)
        };
        for (keys, error, said) in [
            ("", Some(0.104), "used at step 1, where the gradient is 10 % off"),
            ("load_in_8bit: true", None, "`int8_matmul` has no effect on an 8-bit base"),
            ("", None, "no step reports any; see `fleetune job logs 3`"),
        ] {
            let card = card(&format!("int8_matmul: true\n{keys}"), error, 1);
            assert!(card.contains(&format!("  INT8          {said}")), "{card}");
        }
        assert!(!card("", None, 1).contains("INT8"));
        let warns =
            |attempt| card("int8_matmul: true", Some(0.1), attempt).contains("decides anew");
        assert_eq!([1, 2].map(warns), [false, true]);
    }

    #[test]
    fn the_four_metrics_of_tools_take_one_line() {
        let (job, _) = trained(10, 0);
        let names = ["call_frequency", "failure_frequency", "turns", "unanswered_ratio"];
        let mut step = views::metrics(10, 1.0);
        let mut card_with = |prefix: &str, values: [f64; 4]| {
            step.extra
                .extend(names.map(|name| format!("{prefix}tools/{name}")).into_iter().zip(values));
            JobCard::of(&job, &JobHistory::new(std::slice::from_ref(&step), None)).table(TERMINAL)
        };
        let card = card_with("", [2.0, 0.5, 3.0, 0.0]);
        assert!(card.contains("  tools         2.0 calls per completion, 50 % failed (step 10)\n"));
        card_with("initial_eval_", [0.0; 4]);
        let card = card_with("eval_", [1.2, 0.03, 2.2, 0.0]);
        assert!(card.contains(" 1.2 calls per completion, 3 % failed (validation)\n"), "{card}");
        assert!(!card.contains("tools/"), "{card}");
    }
}
