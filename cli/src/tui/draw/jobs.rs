//! Tables of jobs: running, queued, failed and done.

use fleetune_shared::view::{JobPhase, JobSummary};
use ratatui::style::Stylize;
use ratatui::text::Line;

use super::job_status::{completed_fraction, failure_kind, progress_bar};
use super::scores::{best_held_out, decline, figure, has_separate_score, score};
use super::table::{Column, Table};
use super::text::or_dash;
use super::{ACTIVE, BAD, WARNING, at, gib_text, short_time, time_of};
use crate::output::{
    Measure, Wording, cut_apart, estimated_for, job_labels, labelled_name, phase_word, placement,
    quantity, sanitize_line, sparkline, thousands,
};
use crate::tui::top::{Top, Waiting};

/// Most jobs outside a table from which the labels of its trials must differ.
const OTHER_TRIALS_MAX: usize = 100;

const NAME: Column = Column::text("NAME", 16, 0);
const USER: Column = Column::text("USER", 8, 3);
const SCORE: Column = Column::text("SCORE", 23, 0);

const RUNNING: [Column; 14] = [
    Column::whole("RUNNING", 0),
    NAME,
    USER,
    Column::text("GPU", 12, 2),
    Column::whole("PROGRESS", 1),
    Column::number("STEP", 8),
    Column::number("LEFT", 2),
    Column::number("ENDS", 9),
    Column::number("TOK/S", 6),
    Column::whole("SO FAR", 10),
    Column::number("LOSS", 4),
    Column::number("REWARD", 4),
    Column::number("BEST", 7),
    SCORE,
];
const QUEUED: [Column; 6] = [
    Column::whole("QUEUED", 0),
    NAME,
    USER,
    Column::number("EST.GiB", 4),
    Column::number("STARTS", 1),
    Column::text("WHY IT WAITS", 24, 0),
];
const FAILED: [Column; 5] = [
    Column::whole("FAILED", 0),
    NAME,
    USER,
    Column::number("AT", 2),
    Column::text("REASON", 24, 0),
];
const DONE: [Column; 7] = [
    Column::whole("DONE", 0),
    NAME,
    USER,
    Column::number("AT", 2),
    Column::text("GPU", 14, 5),
    Column::text("WORK", 20, 4),
    SCORE,
];

pub(super) fn running<'a>(top: &'a Top, jobs: &'a [&'a JobSummary]) -> Table<'a> {
    // Until a job is evaluated, LOSS and REWARD would only repeat SCORE.
    let shows_training = jobs.iter().any(|job| has_separate_score(&top.fleet, job));
    Table::new(&RUNNING, jobs.len(), move |row| running_job(top, jobs[row], shows_training))
        .fitting("NAME", move |rows, width| names(top, &jobs[rows], width))
}

pub(super) fn queued<'a>(top: &'a Top, jobs: &'a [Waiting<'a>]) -> Table<'a> {
    Table::new(&QUEUED, jobs.len(), move |row| waiting_job(top, &jobs[row]))
        .fitting("NAME", move |rows, width| waiting_names(top, &jobs[rows], width))
}

pub(super) fn failed<'a>(top: &'a Top, jobs: &'a [&'a JobSummary]) -> Table<'a> {
    Table::new(&FAILED, jobs.len(), move |row| failed_job(top, jobs[row]))
        .fitting("NAME", move |rows, width| names(top, &jobs[rows], width))
}

pub(super) fn done<'a>(top: &'a Top, jobs: &'a [&'a JobSummary]) -> Table<'a> {
    Table::new(&DONE, jobs.len(), move |row| done_job(top, jobs[row]))
        .fitting("NAME", move |rows, width| names(top, &jobs[rows], width))
}

/// Returns the names of jobs with their values. A trial also differs from those of its sweep in other tables.
fn names(top: &Top, jobs: &[&JobSummary], width: usize) -> Vec<Line<'static>> {
    let is_related = |other: &&JobSummary| {
        other.sweep.is_some() && jobs.iter().any(|job| job.sweep == other.sweep)
    };
    let others = top.fleet.ended.iter().chain(&top.fleet.jobs).filter(is_related);
    let all = Vec::from_iter(jobs.iter().copied().chain(others.take(OTHER_TRIALS_MAX)));
    let labels = job_labels(&all, width, &Wording::default());
    jobs.iter().zip(labels).map(|(job, label)| own(top, job, label)).collect()
}

fn waiting_names(top: &Top, rows: &[Waiting<'_>], width: usize) -> Vec<Line<'static>> {
    let jobs = Vec::from_iter(rows.iter().map(|row| row.first));
    let name = |(row, single): (&Waiting<'_>, Line<'static>)| {
        trials_name(row, width).map_or(single, |name| own(top, row.first, name))
    };
    rows.iter().zip(names(top, &jobs, width)).map(name).collect()
}

/// Returns the name of a row that has several trials, such as `rates ×5`.
fn trials_name(row: &Waiting<'_>, width: usize) -> Option<String> {
    let sweep = row.first.sweep.as_deref().filter(|_| row.count > 1)?;
    let count = format!(" ×{}", row.count);
    let room = width.saturating_sub(count.chars().count());
    Some(cut_apart(&[sanitize_line(sweep)], room).concat() + &count)
}

/// Returns the GPU of a running job, or the number of its GPUs if it has several.
fn gpus(top: &Top, job: &JobSummary) -> Option<String> {
    match top.fleet.agents.iter().filter(|agent| agent.jobs.contains(&job.id)).count() {
        0 | 1 => placement(job),
        count => Some(quantity(count as u64, "GPU")),
    }
}

/// Makes the text of own jobs bold.
fn own(top: &Top, job: &JobSummary, text: String) -> Line<'static> {
    if top.is_own(job) { text.bold().into() } else { text.into() }
}

fn progress(job: &JobSummary, bar_width: usize) -> Line<'static> {
    match job.phase {
        _ if job.is_stopping() => phase_word(job).fg(WARNING).into(),
        JobPhase::Assigned => "starts".fg(ACTIVE).into(),
        _ if job.kind().serves() => "serves".fg(ACTIVE).into(),
        // An evaluation reports its progress only in its log.
        _ if job.steps_total.is_none() || job.kind().makes_scores() => "runs".fg(ACTIVE).into(),
        _ => {
            let part = completed_fraction(job);
            let mut bar = progress_bar(part, bar_width);
            bar.push(format!(" {:>3.0}%", part * 100.0).into());
            bar.into()
        }
    }
}

/// Returns the training curve in one line. Only a wide screen follows the steps of all jobs.
fn curve(top: &Top, job: &JobSummary) -> Line<'static> {
    match top.steps.get(&job.id) {
        Some(steps) if top.is_wide => {
            let measure = Measure::of(steps);
            let values: Vec<f64> = steps.iter().filter_map(|it| measure.training(it)).collect();
            sparkline(&values, 24).dim().into()
        }
        _ => Line::default(),
    }
}

fn running_job(top: &Top, job: &JobSummary, shows_training: bool) -> [Line<'static>; 14] {
    let left = job.expected_end_ms.map(|end| end.saturating_sub(top.now_ms));
    let total = job.steps_total.map_or_else(|| "?".to_owned(), |it| it.to_string());
    let steps = format!("{}/{total}", job.steps.unwrap_or(0));
    let loss = if job.rewards.is_some() { None } else { job.loss };
    [
        own(top, job, job.id.to_string()),
        own(top, job, labelled_name(job)),
        own(top, job, sanitize_line(&job.user)),
        or_dash(gpus(top, job)),
        progress(job, if top.is_wide { 16 } else { 8 }),
        or_dash(if job.kind().serves() || job.kind().makes_scores() { None } else { Some(steps) }),
        or_dash(left.map(short_time)),
        or_dash(job.expected_end_ms.map(|end| at(end, top.now_ms))),
        or_dash(job.tokens_per_second.map(|it| thousands(it as u64))),
        curve(top, job),
        or_dash(loss.filter(|_| shows_training).map(figure)),
        or_dash(job.rewards.filter(|_| shows_training).map(|it| figure(it.reward))),
        or_dash(best_held_out(&top.fleet, job).map(figure)),
        score(&top.fleet, job),
    ]
}

fn waiting_job(top: &Top, row: &Waiting<'_>) -> [Line<'static>; 6] {
    let job = row.first;
    let name = trials_name(row, usize::MAX).unwrap_or_else(|| labelled_name(job));
    [
        own(top, job, job.id.to_string()),
        own(top, job, name),
        own(top, job, sanitize_line(&job.user)),
        gib_text(job.vram_bytes_needed.0).into(),
        or_dash(job.expected_start_ms.map(|start| at(start, top.now_ms))),
        description(job).into(),
    ]
}

fn end_time(top: &Top, job: &JobSummary) -> Line<'static> {
    or_dash(job.ended_ms.map(|ms| time_of(ms, top.now_ms)))
}

fn failed_job(top: &Top, job: &JobSummary) -> [Line<'static>; 5] {
    [
        own(top, job, job.id.to_string()),
        own(top, job, labelled_name(job)),
        own(top, job, sanitize_line(&job.user)),
        end_time(top, job),
        Line::from(vec![failure_kind(job).fg(BAD), format!("  {}", description(job)).into()]),
    ]
}

fn done_job(top: &Top, job: &JobSummary) -> [Line<'static>; 7] {
    let work = match job.kind().step() {
        Some(step) => quantity(job.steps.unwrap_or(0), step),
        None if job.kind().makes_scores() => "evaluated".to_owned(),
        None => sanitize_line(&job.kind),
    };
    let stopped =
        if job.was_stopped() { format!("{} after ", phase_word(job)) } else { String::new() };
    let took = job.started_ms.zip(job.ended_ms).map(|(from, to)| to.saturating_sub(from));
    let took = took.map_or_else(String::new, |ms| format!(" in {}", short_time(ms)));
    [
        own(top, job, job.id.to_string()),
        own(top, job, labelled_name(job)),
        own(top, job, sanitize_line(&job.user)),
        end_time(top, job),
        or_dash(placement(job)),
        format!("{stopped}{work}{took}").into(),
        score(&top.fleet, job),
    ]
}

/// Says why a job waits or has failed, or else what it needs.
pub(super) fn description(job: &JobSummary) -> String {
    match job.phase {
        JobPhase::Queued => sanitize_line(job.waiting.as_deref().unwrap_or("waits")),
        JobPhase::Failed => {
            job.failure.as_ref().map_or_else(String::new, |it| sanitize_line(&it.message))
        }
        _ => {
            let worse = decline(job).map(|(_, what)| format!("{what} since its best; "));
            let label = estimated_for(job.device);
            format!("{}{} {label}", worse.unwrap_or_default(), job.vram_bytes_needed)
        }
    }
}
