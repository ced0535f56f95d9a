//! Sample answers of a generation with their rewards. All their texts are untrusted.

use std::time::{Duration, Instant};

use fleetune_shared::{SampleAnswer, Samples};

use super::jobs::number;
use super::text::wrapped;
use super::{Colour, Style, sanitize, sanitize_line};

/// Width of the column with the rewards.
const REWARD_COLUMNS: usize = 8;
/// Minimum time between two generations that are printed during a run.
const PAUSE: Duration = Duration::from_secs(30);

/// Amount of text that is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SampleDetail {
    /// One line for each prompt and answer.
    Brief,
    /// Whole texts, the score of each reward, and advantages.
    Whole,
}

/// Returns a heading, and each answer beside its reward. Answers to one prompt stand below it.
pub(crate) fn sample_lines(samples: &Samples, detail: SampleDetail, style: Style) -> Vec<String> {
    let width = usize::from(style.width.unwrap_or(100)).max(2 * REWARD_COLUMNS + 4);
    let fitted = |text: &str, width: usize| match detail {
        SampleDetail::Whole => wrapped(&sanitize(text.trim_end()), width),
        SampleDetail::Brief => vec![first_line(&sanitize_line(text), width)],
    };
    let heading = format!("SAMPLE COMPLETIONS of step {}", samples.step);
    let mut lines = vec![style.paint(Colour::Strong, &heading)];
    for group in samples.answers.chunk_by(|a, b| a.prompt == b.prompt) {
        let prompt = fitted(&group[0].prompt, width - 2);
        lines.extend(hanging("▸", prompt.iter().map(|line| style.paint(Colour::Active, line))));
        for answer in group {
            let reward = format!("{:>REWARD_COLUMNS$} ", number(answer.reward, 4));
            let width = width.saturating_sub(reward.chars().count() + 1).max(REWARD_COLUMNS);
            let mut text = match answer.completion.trim() {
                "" => vec![style.paint(Colour::Quiet, "(empty)")],
                _ => fitted(&answer.completion, width),
            };
            if detail == SampleDetail::Whole {
                let scores = scores(answer).into_iter().flat_map(|text| wrapped(&text, width));
                text.extend(scores.map(|line| style.paint(Colour::Quiet, &line)));
            }
            lines.extend(hanging(&reward, text.into_iter()));
        }
    }
    lines
}

/// Puts a label before the first line, and indents the others as far.
fn hanging(label: &str, lines: impl Iterator<Item = String>) -> impl Iterator<Item = String> {
    let indent = " ".repeat(label.chars().count());
    lines.enumerate().map(move |(index, line)| {
        let start = if index == 0 { label } else { &indent };
        format!("{start} {line}").trim_end().to_owned()
    })
}

/// Returns the beginning of a text without newlines. An ellipsis shows that text was removed.
fn first_line(text: &str, width: usize) -> String {
    match &wrapped(text, width - 1)[..] {
        [first, _, ..] => format!("{first}…"),
        _ => text.to_owned(),
    }
}

/// Returns the scores by their rewards' names and the advantage; `None` if there are none.
fn scores(answer: &SampleAnswer) -> Option<String> {
    let named = |(name, score): (&String, &f64)| format!("{} {score:.2}", sanitize_line(name));
    let advantage = answer.advantage.map(|advantage| format!("advantage {advantage:+.2}"));
    let parts: Vec<String> = answer.rewards.iter().map(named).chain(advantage).collect();
    (!parts.is_empty()).then(|| format!("[{}]", parts.join(", ")))
}

/// Choice of the generations that are printed during a run, so that they do not bury its progress.
#[derive(Debug, Default)]
pub(crate) struct SamplePacer {
    printed: Option<Instant>,
}

impl SamplePacer {
    /// Returns the samples in brief, unless others were printed shortly before `now`.
    pub(crate) fn text(&mut self, samples: &Samples, style: Style, now: Instant) -> Option<String> {
        if samples.answers.is_empty() || self.printed.is_some_and(|at| now < at + PAUSE) {
            return None;
        }
        self.printed = Some(now);
        Some(sample_lines(samples, SampleDetail::Brief, style).join("\n"))
    }
}
