//! Progress and failure of a job, as the overview and the details show them.

use fleetune_shared::FailureKind;
use fleetune_shared::view::{JobPhase, JobSummary};
use ratatui::style::Stylize;
use ratatui::text::{Line, Span};

use super::{ACTIVE, BAD};
use crate::output::{sanitize_line, wrapped};

/// Returns the kind of a failure in two or three words.
pub(super) fn failure_kind(job: &JobSummary) -> &'static str {
    match job.failure.as_ref().and_then(|failure| failure.kind) {
        Some(FailureKind::Input) => "bad input",
        Some(FailureKind::OutOfMemory) => "out of memory",
        Some(FailureKind::Diverged) => "diverged",
        Some(FailureKind::Machine) => "machine failed",
        Some(FailureKind::Hung) => "no progress",
        // A lost attempt never ends its job.
        None if job.phase == JobPhase::Failed => "time limit",
        None => "lost",
    }
}

/// Returns the kind and the whole message of a failure, in lines of at most `width` columns.
pub(super) fn failure_lines(job: &JobSummary, width: u16) -> Vec<Line<'static>> {
    let why = job.failure.as_ref().map_or_else(String::new, |it| sanitize_line(&it.message));
    let lines = wrapped(&format!("{}: {why}", failure_kind(job)), usize::from(width));
    lines.into_iter().map(|line| Line::from(line).fg(BAD)).collect()
}

/// Returns the completed part of a job.
pub(super) fn completed_fraction(job: &JobSummary) -> f64 {
    job.steps_total.map_or(0.0, |total| job.steps.unwrap_or(0) as f64 / total.max(1) as f64)
}

pub(super) fn progress_bar(part: f64, width: usize) -> Vec<Span<'static>> {
    let done = (part.clamp(0.0, 1.0) * width as f64).round() as usize;
    vec!["━".repeat(done).fg(ACTIVE), "─".repeat(width - done).dim()]
}
