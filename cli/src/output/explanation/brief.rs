//! Explanation at a terminal: the reason, who holds the GPUs, and the expected start.

use std::cmp::Reverse;

use fleetune_shared::view::{Explanation, GpuVerdict, JobSummary, Verdict};
use fleetune_shared::{ByteSize, job_ranges};

use super::{ExplanationReport, label};
use crate::output::phase::gpu_name;
use crate::output::text::wrapped_around_commands;
use crate::output::{
    Colour, Style, estimated_for, local_time, now_ms, quantity, sanitize_line, shortened, since,
};

/// Lines that the GPUs may fill an explanation up to.
const LINES_MAX: usize = 10;
/// Number of the largest parts of an estimate that are named.
const PARTS_MAX: usize = 3;
/// Number of the jobs on one GPU that are named.
const HOLDERS_MAX: usize = 2;
/// Characters of the list of jobs that go first.
const AHEAD_CHARS_MAX: usize = 60;

impl ExplanationReport<'_> {
    /// Returns the explanation of a job that waits, or would wait, after the words of `subject`.
    pub(super) fn of_waiting(&self, subject: &str, style: Style) -> String {
        let why = self.explanation;
        let head = fitted([format!("{subject}: {}", sanitize_line(&why.summary))], style);
        let mut tail = Vec::from_iter(why.limits.iter().map(|limit| format!("limit: {limit}")));
        tail.extend(lacks_memory(why).then(|| memory_line(why)));
        tail.extend(ahead_line(why));
        tail.extend(start_line(why));
        tail.extend(why.hint.iter().map(|hint| format!("hint: {}", sanitize_line(hint))));
        let tail = fitted(tail, style);
        let room = LINES_MAX.saturating_sub(head.len() + tail.len());
        [head, self.gpu_lines(room.max(1), style), tail].concat().join("\n")
    }

    /// Returns where a dry run would place the job `name`, and its memory.
    pub(crate) fn of_plan(&self, name: &str, style: Style) -> String {
        let why = self.explanation;
        let is_free = why.gpus.iter().any(|gpu| gpu.verdict == Verdict::Fits)
            && why.ahead.is_empty()
            && why.limits.is_empty();
        let mut lines = vec![match is_free {
            true => format!("{name}: {}", sanitize_line(&why.summary)),
            false => self.of_waiting(name, style),
        }];
        if is_free {
            lines.extend(self.gpu_lines(1, style));
        }
        if !lacks_memory(why) && why.estimate.total().0 > 0 {
            lines.push(memory_line(why));
        }
        lines.join("\n")
    }

    /// Returns at most `room` lines about the GPUs, those nearest to taking the job first.
    fn gpu_lines(&self, room: usize, style: Style) -> Vec<String> {
        let mut gpus = Vec::from_iter(&self.explanation.gpus);
        gpus.sort_by_key(|gpu| (distance(gpu.verdict), Reverse(gpu.vram_bytes_available)));
        let shown = if gpus.len() > room { (room - 1).max(1) } else { gpus.len() };
        let mut lines = Vec::from_iter(gpus[..shown].iter().map(|gpu| self.gpu_line(gpu, style)));
        if shown < gpus.len().min(room) {
            let more = quantity((gpus.len() - shown) as u64, "more GPU");
            lines.push(style.paint(Colour::Quiet, &format!("  {more}; --verbose lists all")));
        }
        lines
    }

    fn gpu_line(&self, gpu: &GpuVerdict, style: Style) -> String {
        let (word, colour) = label(gpu.verdict);
        let mut parts = Vec::from_iter(gpu.reason.as_deref().map(sanitize_line));
        if gpu.verdict == Verdict::Busy {
            parts.push(format!("{} free", gpu.vram_bytes_available));
        }
        if matches!(gpu.verdict, Verdict::Busy | Verdict::Full) {
            parts.extend(self.holders_of(gpu));
        }
        if gpu.verdict == Verdict::Busy && gpu.vram_bytes_foreign.0 > 0 {
            parts.push(format!("other programs use {}", gpu.vram_bytes_foreign));
        }
        if gpu.verdict == Verdict::TooSmall && lacks_memory(self.explanation) {
            parts.push(format!("{} in all", gpu.gpu.vram_bytes_total));
        }
        let start = format!("  {}, {}: ", gpu.agent, gpu_name(&gpu.gpu, 20));
        let rest = String::from_iter(parts.iter().map(|part| format!("; {part}")));
        let used = start.chars().count() + word.len();
        let room = style.width.map_or(usize::MAX, |it| usize::from(it).saturating_sub(used));
        format!("{start}{}{}", style.paint(colour, word), shortened(&rest, room))
    }

    /// Names the jobs on a GPU with their users; `None` if the report knows none.
    pub(super) fn holders_of(&self, gpu: &GpuVerdict) -> Option<String> {
        let jobs = self.holders.get(&gpu.agent).filter(|jobs| !jobs.is_empty())?;
        let mut names = Vec::from_iter(jobs.iter().take(HOLDERS_MAX).map(holder));
        if jobs.len() > HOLDERS_MAX {
            names.push(format!("{} more", jobs.len() - HOLDERS_MAX));
        }
        Some(format!("held by {}", names.join(" and ")))
    }
}

/// Wraps texts to the terminal.
fn fitted(texts: impl IntoIterator<Item = String>, style: Style) -> Vec<String> {
    let width = style.columns();
    texts.into_iter().flat_map(|text| wrapped_around_commands(&text, width)).collect()
}

/// Returns how far a GPU is from taking a job.
fn distance(verdict: Verdict) -> u8 {
    match verdict {
        Verdict::Fits => 0,
        Verdict::Busy => 1,
        Verdict::Full => 2,
        Verdict::Unavailable => 3,
        Verdict::Draining => 4,
        Verdict::Disconnected => 5,
        Verdict::TooSmall => 6,
        Verdict::Unsuitable => 7,
    }
}

/// Returns whether memory is all that keeps a job from the GPU that is nearest to taking it.
fn lacks_memory(why: &Explanation) -> bool {
    let nearest = why.gpus.iter().map(|gpu| gpu.verdict).min_by_key(|it| distance(*it));
    matches!(nearest, Some(Verdict::Busy | Verdict::TooSmall))
}

/// Returns the estimate with its largest parts.
fn memory_line(why: &Explanation) -> String {
    let mut parts: Vec<(&str, ByteSize)> = why.estimate.parts().into_iter().collect();
    parts.retain(|(_, bytes)| bytes.0 > 0);
    parts.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let largest = parts.iter().take(PARTS_MAX).map(|(name, bytes)| format!("{name} {bytes}"));
    format!(
        "memory: {} {}; largest parts: {}",
        why.estimate.total(),
        estimated_for(why.gpus.first().map(|gpu| gpu.gpu.device)),
        Vec::from_iter(largest).join(", ")
    )
}

fn ahead_line(why: &Explanation) -> Option<String> {
    let count = quantity(why.ahead.len() as u64, "job");
    let ids = shortened(&job_ranges(&why.ahead), AHEAD_CHARS_MAX);
    (!why.ahead.is_empty()).then(|| format!("ahead in the queue: {count} ({ids})"))
}

fn start_line(why: &Explanation) -> Option<String> {
    let note = why.start_note.as_deref().map(sanitize_line);
    match (why.expected_start_ms.map(local_time), note) {
        (Some(time), Some(note)) => Some(format!("expected to start by {time} ({note})")),
        (Some(time), None) => Some(format!("expected to start by {time}")),
        (None, note) => note.map(|note| format!("expected start unknown: {note}")),
    }
}

/// Names a job on a GPU, with its user and the rest of its time.
fn holder(job: &JobSummary) -> String {
    let mut text = format!("job {}", job.id);
    if !job.user.is_empty() {
        text += &format!(" of {}", sanitize_line(&job.user));
    }
    let name = shortened(&sanitize_line(&job.name), 20);
    match (job.expected_end_ms, job.steps.zip(job.steps_total)) {
        (Some(end), _) => format!("{text} ({name}, about {} left)", since(now_ms(), end)),
        (None, Some((done, total))) => format!("{text} ({name}, step {done} of {total})"),
        (None, None) => format!("{text} ({name})"),
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::JobId;

    use super::*;
    use crate::output::Show;
    use crate::output::tests::views;

    const TERMINAL: Style = Style { colour: false, width: Some(120) };

    /// Explains the job at `index` of the test's fleet, where job 2 runs on `bench-4`.
    fn explained(why: &Explanation, index: usize) -> ExplanationReport<'_> {
        let jobs = views::summaries();
        let holders = [("bench-4".parse().unwrap(), vec![jobs[1].clone()])].into();
        ExplanationReport::new(why, None).about(&jobs[index], holders)
    }

    fn behind_other_jobs() -> Explanation {
        let summary = "all GPUs that can take it are busy".into();
        let mut why = Explanation { summary, hint: None, ..views::explanation() };
        why.gpus[1].verdict = Verdict::Full;
        why
    }

    #[test]
    fn memory_appears_only_if_it_is_the_reason() {
        let [short, full] = [views::explanation(), behind_other_jobs()];
        let texts = [&short, &full].map(|why| explained(why, 0).brief(TERMINAL));
        assert!(texts[0].contains("weights 5.00 GiB") && !texts[1].contains("GiB"), "{texts:?}");
        insta::assert_snapshot!(texts.join("\n\n"));
    }

    #[test]
    fn a_large_fleet_with_a_long_queue_needs_ten_lines() {
        let mut why = views::explanation();
        why.gpus = [vec![why.gpus[0].clone(); 50], vec![why.gpus[1].clone(); 50]].concat();
        why.ahead = (0..5000).map(|n| JobId(2 * n)).collect();
        why.hint = Some("ask the owner of the agent; ".repeat(6));
        let text = explained(&why, 0).brief(TERMINAL);
        assert_eq!(text.lines().count(), 10, "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 120), "{text}");
        assert!(text.contains("97 more GPUs") && !text.contains("too small"), "{text}");
    }

    #[test]
    fn a_job_that_does_not_wait_has_one_line() {
        let why = Explanation { summary: "running on `bench-4`".into(), ..views::explanation() };
        assert_eq!(explained(&why, 1).brief(TERMINAL), "job 2: running on `bench-4`");
    }

    #[test]
    fn the_whole_explanation_names_the_holders_too() {
        let text = explained(&behind_other_jobs(), 0).table(Style::PLAIN);
        assert!(
            text.contains("\nbench-4: held by job 2 of ann (tone-2, step 40 of 120)"),
            "{text}"
        );
    }

    #[test]
    fn a_plan_has_its_memory_once() {
        let mut free = Explanation { ahead: Vec::new(), ..behind_other_jobs() };
        free.gpus[1].verdict = Verdict::Fits;
        for (why, lines) in [(free, 3), (behind_other_jobs(), 6), (views::explanation(), 7)] {
            let text = ExplanationReport::new(&why, None).of_plan("tone", TERMINAL);
            assert_eq!(
                [text.matches("memory: ").count(), text.lines().count()],
                [1, lines],
                "{text}"
            );
        }
    }
}
