//! Overview: GPUs, running and waiting jobs, sweeps, and the latest results.

use fleetune_scheduler::sweep::effective_values;
use fleetune_shared::internal::{AgentDetails, JobLine, SweepDetails};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{Device, Throttle};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Wrap};

use super::job_status::{completed_fraction, failure_kind, name_with_keys, progress_bar};
use super::scores::{Scores, decline, results};
use super::table::{self, Column, column};
use super::{ACTIVE, BAD, GOOD, OTHERS, WARNING, at, clock, details, short_time, thousands};
use crate::output::{
    Measure, estimated_for, placement, quantity, sanitize_line, sparkline, unavailable_reason,
    wrapped,
};
use crate::tui::top::{Item, Rows, Top, Waiting};

const GPUS: [Column; 9] = [
    column("GPUS", 14, false, 0),
    column("MODEL", 16, false, 62),
    column("LOAD", 4, true, 0),
    column("TEMP", 5, true, 50),
    column("POWER", 5, true, 76),
    column("MEMORY", 12, false, 0),
    column("GiB", 7, true, 56),
    column("FREE", 6, true, 110),
    column("WHAT RUNS", 0, false, 0),
];
const RUNNING: [Column; 13] = [
    column("RUNNING", 7, false, 0),
    column("NAME", 0, false, 0),
    column("USER", 8, false, 70),
    column("GPU", 14, false, 100),
    column("PROGRESS", 13, false, 0),
    column("STEP", 11, true, 110),
    column("LEFT", 5, true, 0),
    column("ENDS", 6, true, 100),
    column("LOSS", 7, true, 56),
    column("HELD-OUT", 8, true, 49),
    column("BEST", 7, true, 110),
    column("LOSS SO FAR", 24, false, 140),
    column("TOK/S", 7, true, 76),
];
const QUEUED: [Column; 6] = [
    column("QUEUED", 7, false, 0),
    column("NAME", 20, false, 0),
    column("USER", 8, false, 70),
    column("EST.GiB", 7, true, 56),
    column("STARTS", 7, true, 0),
    column("WHY IT WAITS", 0, false, 0),
];
const SWEEPS: [Column; 4] = [
    column("SWEEPS", 28, false, 0),
    column("USER", 8, false, 70),
    column("TRIALS", 7, true, 0),
    column("BEST", 0, false, 0),
];
const FAILED: [Column; 5] = [
    column("FAILED", 7, false, 0),
    column("NAME", 20, false, 0),
    column("USER", 8, false, 70),
    column("AT", 5, true, 56),
    column("REASON", 0, false, 0),
];
const DONE: [Column; 5] = [
    column("DONE", 7, false, 0),
    column("NAME", 20, false, 0),
    column("USER", 8, false, 70),
    column("AT", 5, true, 56),
    column("HELD-OUT LOSS", 0, false, 0),
];

/// Size from which a preview of the selected row is shown beside the tables.
const WIDE: (u16, u16) = (140, 36);

pub(super) fn draw(frame: &mut Frame<'_>, top: &mut Top, area: Rect) {
    let is_wide = area.width >= WIDE.0 && area.height >= WIDE.1;
    top.has_preview = is_wide;
    let top: &Top = top;
    if !top.has_fleet {
        return frame.render_widget(Paragraph::new("Waiting for the coordinator…"), area);
    }
    if top.fleet.agents.is_empty() && top.fleet.jobs.is_empty() {
        let text = "No agent has joined yet. On a machine with a GPU, run:\n\n  fleetune agent --join ADDRESS\n\n`fleetune token create --agent` prints the line for another machine.";
        return frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: false }), area);
    }
    let rows = top.rows();
    let chosen = Some(top.chosen(&rows.items())).filter(|_| top.lost().is_none());
    // Lines at the bottom describe the selected row, unless a preview does.
    let description = describe(top, &rows);
    let lines = wrapped(&description.to_string(), usize::from(area.width)).len();
    let below = if is_wide { 0 } else { lines.min(usize::from(area.height / 3)).max(2) as u16 };
    let gap = u16::from(is_wide);
    let counts = [
        rows.gpus.len(),
        rows.running.len(),
        rows.queued.len(),
        rows.sweeps.len(),
        rows.failed.len(),
        rows.done.len(),
    ];
    let heights = heights(counts, gap, area.height.saturating_sub(below));
    let [gpus, running, rest] = Layout::vertical([
        Constraint::Length(heights[0]),
        Constraint::Length(heights[1]),
        Constraint::Fill(1),
    ])
    .areas(area);
    let (left, right) = if is_wide {
        let [left, _, right] =
            Layout::horizontal([Constraint::Fill(3), Constraint::Length(3), Constraint::Fill(2)])
                .areas(rest);
        (left, Some(right))
    } else {
        (rest, None)
    };
    let [queued, sweeps, failed, done, about] = Layout::vertical([
        Constraint::Length(heights[2]),
        Constraint::Length(heights[3]),
        Constraint::Length(heights[4]),
        Constraint::Length(heights[5]),
        Constraint::Fill(1),
    ])
    .areas(left);
    let mut next = 0;
    // The selection passes through all tables.
    let mut within = |count: usize| {
        let first = next;
        next += count;
        chosen.and_then(|row| row.checked_sub(first)).filter(|row| *row < count)
    };
    let inner = |area: Rect| Rect { height: area.height.saturating_sub(gap), ..area };
    let at_row = counts.map(&mut within);
    table::draw(frame, inner(gpus), &GPUS, counts[0], at_row[0], |i| gpu(top, rows.gpus[i]));
    let scores = Scores::of(&rows.running);
    table::draw(frame, inner(running), &headed(RUNNING, scores), counts[1], at_row[1], |i| {
        running_job(top, rows.running[i], scores)
    });
    table::draw(frame, inner(queued), &QUEUED, counts[2], at_row[2], |i| {
        waiting_job(top, &rows.queued[i])
    });
    table::draw(frame, inner(sweeps), &SWEEPS, counts[3], at_row[3], |i| {
        sweep(top, rows.sweeps[i])
    });
    table::draw(frame, inner(failed), &FAILED, counts[4], at_row[4], |i| {
        failed_job(top, rows.failed[i])
    });
    let scores = Scores::of_results(&rows.done);
    table::draw(frame, inner(done), &headed(DONE, scores), counts[5], at_row[5], |i| {
        done_job(top, rows.done[i], scores)
    });
    match right {
        Some(right) => details::draw(frame, top, right, false),
        None => {
            let text = Paragraph::new(description).wrap(Wrap { trim: true });
            frame.render_widget(text, about);
        }
    }
}

/// Returns columns with the headings for the scores of their jobs.
fn headed<const N: usize>(columns: [Column; N], scores: Scores) -> [Column; N] {
    columns.map(|column| Column { name: scores.heading(column.name), ..column })
}

/// Returns the height of each table. If they do not fit, finished and failed jobs leave first, then
/// the longest table gets shorter.
fn heights(counts: [usize; 6], gap: u16, available: u16) -> [u16; 6] {
    let mut wants = counts.map(|rows| if rows == 0 { 0 } else { rows as u16 + 1 + gap });
    while wants.iter().sum::<u16>() > available {
        let small = 3 + gap;
        let longest = (0..4).max_by_key(|index| wants[*index]).filter(|it| wants[*it] > small);
        // The first tables matter most.
        let shorter = match longest {
            _ if wants[5] > small => 5,
            _ if wants[4] > small => 4,
            Some(longest) => longest,
            None => match (0..6).rev().find(|index| wants[*index] > 0) {
                Some(last) => {
                    wants[last] = 0;
                    continue;
                }
                None => break,
            },
        };
        wants[shorter] -= 1;
    }
    wants
}

/// Whether a new job could use the GPU now.
pub(super) fn is_free(agent: &AgentDetails) -> bool {
    agent.connected
        && !agent.draining
        && agent.jobs.is_empty()
        && agent.offer.availability.is_available()
}

fn gib(bytes: u64) -> f64 {
    bytes as f64 / (1u64 << 30) as f64
}

/// Returns a memory bar: reserved, used by others, and free.
fn memory(agent: &AgentDetails, width: usize) -> Line<'static> {
    let total = agent.offer.gpu.vram_bytes_total.0.max(1) as f64;
    let cells = |bytes: u64| (bytes as f64 / total * width as f64).round() as usize;
    if !agent.connected {
        return " ".repeat(width).into();
    }
    let reserved = cells(agent.vram_bytes_reserved.0).min(width);
    let others = cells(agent.offer.vram_bytes_foreign.0).min(width - reserved);
    Line::from(vec![
        "■".repeat(reserved).fg(ACTIVE),
        "╱".repeat(others).fg(OTHERS),
        "·".repeat(width - reserved - others).dim(),
    ])
}

fn gpu(top: &Top, agent: &AgentDetails) -> [Line<'static>; 9] {
    let telemetry = agent.telemetry.as_ref().filter(|_| agent.connected);
    let is_hot = telemetry.is_some_and(|it| it.throttled.contains(&Throttle::Heat));
    let or_dash = |text: Option<String>| Line::from(text.unwrap_or_else(|| "–".into()));
    let load = telemetry.and_then(|it| it.utilization_percent).map(|load| format!("{load}%"));
    let heat = telemetry.and_then(|it| it.celsius);
    let heat = heat.map(|celsius| format!("{}{celsius}°C", if is_hot { "!" } else { "" }));
    let power = telemetry.and_then(|it| it.milliwatts);
    let power = power.map(|milliwatts| format!("{}W", milliwatts.div_ceil(1000)));
    let used = gib(agent.vram_bytes_reserved.0 + agent.offer.vram_bytes_foreign.0);
    let total = gib(agent.offer.gpu.vram_bytes_total.0);
    let name = sanitize_line(&agent.offer.gpu.name);
    let model = name.trim_start_matches("NVIDIA GeForce ");
    let size = |gib: f64| if gib < 10.0 { format!("{gib:.1}") } else { format!("{gib:.0}") };
    [
        agent.name.to_string().into(),
        match agent.offer.gpu.device {
            Device::Cpu => format!("CPU as {model}").into(),
            Device::Cuda => model.to_owned().into(),
        },
        or_dash(load),
        if is_hot { or_dash(heat).fg(WARNING) } else { or_dash(heat) },
        or_dash(power),
        memory(agent, 12),
        format!("{}/{}", size(used), size(total)).into(),
        match is_free(agent) || (agent.connected && agent.offer.availability.is_available()) {
            true => format!("{:.1}", gib(agent.vram_bytes_available.0)).into(),
            false => "–".into(),
        },
        what_runs(top, agent),
    ]
}

/// Returns the jobs of a GPU, or why it has none.
fn what_runs(top: &Top, agent: &AgentDetails) -> Line<'static> {
    if !agent.connected {
        return "away".fg(BAD).into();
    }
    if let Some(first) = agent.jobs.first() {
        let name = top.summary(*first).map_or_else(String::new, |job| sanitize_line(&job.name));
        let more = agent.jobs.len() - 1;
        let more = if more > 0 { format!("  and {more} more") } else { String::new() };
        return format!("{first} {name}{more}").into();
    }
    match unavailable_reason(agent, top.now_ms) {
        Some(why) => why.fg(OTHERS).into(),
        None if agent.draining => "draining".fg(WARNING).into(),
        None => format!("free: {:.1} GiB", gib(agent.vram_bytes_available.0)).fg(GOOD).into(),
    }
}

/// Makes the text of own jobs bold.
fn own(top: &Top, job: &JobLine, text: String) -> Line<'static> {
    if top.is_own(job) { text.bold().into() } else { text.into() }
}

fn running_job(top: &Top, job: &JobLine, scores: Scores) -> [Line<'static>; 13] {
    let part = completed_fraction(job);
    let mut bar = progress_bar(part, 8);
    bar.push(format!(" {:>3.0}%", part * 100.0).into());
    let left = job.expected_end_ms.map(|end| end.saturating_sub(top.now_ms));
    let [training, held_out, best] = scores.cells(job);
    let known = top.steps.get(&job.id).map(Vec::as_slice).unwrap_or_default();
    let measure = Measure::of(known);
    let values: Vec<f64> = known.iter().filter_map(|step| measure.training(step)).collect();
    let steps = (job.steps.unwrap_or(0), job.steps_total.map_or("?".into(), |it| it.to_string()));
    [
        own(top, job, job.id.to_string()),
        own(top, job, name_with_keys(job)),
        own(top, job, sanitize_line(&job.user)),
        placement(job).unwrap_or_default().into(),
        match job.phase {
            _ if job.stopped => "stopping".fg(WARNING).into(),
            JobPhase::Assigned => "starts".fg(ACTIVE).into(),
            _ if job.kind().serves() => "serves".fg(ACTIVE).into(),
            _ if job.steps_total.is_none() => "runs".fg(ACTIVE).into(),
            _ => bar.into(),
        },
        if job.kind().serves() { "–".into() } else { format!("{}/{}", steps.0, steps.1).into() },
        own(top, job, left.map_or_else(|| "–".into(), short_time)),
        job.expected_end_ms.map_or_else(|| "–".into(), |end| at(end, top.now_ms)).into(),
        training,
        held_out,
        best,
        sparkline(&values, 24).dim().into(),
        job.tokens_per_second.map_or_else(|| "–".into(), |it| thousands(it as u64)).into(),
    ]
}

fn waiting_job(top: &Top, row: &Waiting<'_>) -> [Line<'static>; 6] {
    let job = row.first;
    let name = match (&job.sweep, row.count) {
        (Some(sweep), 2..) => format!("{} ×{}", sanitize_line(sweep), row.count),
        _ => name_with_keys(job),
    };
    let start = job.expected_start_ms.map_or_else(|| "–".into(), |start| at(start, top.now_ms));
    [
        own(top, job, job.id.to_string()),
        own(top, job, name),
        own(top, job, sanitize_line(&job.user)),
        format!("{:.1}", gib(job.vram_bytes_needed.0)).into(),
        start.into(),
        sanitize_line(job.waiting.as_deref().unwrap_or("waits")).into(),
    ]
}

fn sweep(top: &Top, sweep: &SweepDetails) -> [Line<'static>; 4] {
    let best = sweep.ranked().into_iter().next().map(|index| &sweep.trials[index]);
    let best = best.and_then(|best| Some((best, best.results.last()?.value?)));
    let text = best.map_or_else(Line::default, |(best, value)| {
        let values = effective_values(best, top.idle_keys(sweep));
        let values = values.iter().map(|(key, value)| sanitize_line(&format!("{key} {value}")));
        let values = values.collect::<Vec<_>>().join(", ");
        Line::from(vec![format!("{value:.4}").fg(GOOD), format!("  {values}").into()])
    });
    [
        format!("{}  {}", sanitize_line(&sweep.name), sweep.phase.as_str()).into(),
        sanitize_line(&sweep.user).into(),
        format!("{}/{}", sweep.trials.len(), sweep.trials_max).into(),
        text,
    ]
}

fn end_time(job: &JobLine) -> Line<'static> {
    job.ended_ms.map_or_else(String::new, |ms| clock(ms)[..5].to_owned()).into()
}

fn failed_job(top: &Top, job: &JobLine) -> [Line<'static>; 5] {
    let why = job.failure.as_ref().map_or_else(String::new, |it| sanitize_line(&it.message));
    [
        own(top, job, job.id.to_string()),
        own(top, job, name_with_keys(job)),
        own(top, job, sanitize_line(&job.user)),
        end_time(job),
        Line::from(vec![failure_kind(job).fg(BAD), format!("  {why}").into()]),
    ]
}

fn done_job(top: &Top, job: &JobLine, scores: Scores) -> [Line<'static>; 5] {
    let held_out = scores.result_text(job);
    let took = job.started_ms.zip(job.ended_ms).map(|(from, to)| short_time(to - from.min(to)));
    let agent = placement(job).map_or_else(String::new, |agent| format!(" on {agent}"));
    let steps = job.steps.unwrap_or(0);
    let (held_out, work) = match job.kind().step() {
        Some(step) => (held_out, quantity(steps, step)),
        None if job.kind().makes_scores() => (results(job), "evaluated".into()),
        None => (held_out, job.kind.clone()),
    };
    let stopped = if job.stopped { "stopped after " } else { "" };
    let rest = format!("  {stopped}{work} in {}{agent}", took.unwrap_or_default());
    [
        own(top, job, job.id.to_string()),
        own(top, job, name_with_keys(job)),
        own(top, job, sanitize_line(&job.user)),
        end_time(job),
        Line::from(vec![held_out.fg(GOOD), rest.into()]),
    ]
}

/// Describes the selected row in full.
fn describe(top: &Top, rows: &Rows<'_>) -> Line<'static> {
    let items = rows.items();
    let item = items.get(top.chosen(&items));
    match item {
        Some(Item::Gpu(name)) => {
            let agent = rows.gpus.iter().find(|agent| agent.name == *name);
            let Some(agent) = agent else { return Line::default() };
            let why = unavailable_reason(agent, top.now_ms);
            let others = gib(agent.offer.vram_bytes_foreign.0);
            let reserved = gib(agent.vram_bytes_reserved.0);
            let state =
                why.unwrap_or_else(|| format!("{:.1} GiB free", gib(agent.vram_bytes_available.0)));
            Line::from(vec![
                name.to_string().bold(),
                format!("  {reserved:.1} GiB reserved, {others:.1} GiB used by others; {state}")
                    .into(),
            ])
        }
        Some(Item::Sweep(name)) => {
            Line::from(vec![sanitize_line(name).bold(), "  Enter shows its trials".into()])
        }
        Some(Item::Job(id)) => {
            let Some(job) = top.summary(*id) else { return Line::default() };
            let title = format!("{id} {}", name_with_keys(job));
            let text = match job.phase {
                JobPhase::Queued => job.waiting.clone().unwrap_or_default(),
                JobPhase::Failed => {
                    job.failure.as_ref().map_or_else(String::new, |it| it.message.clone())
                }
                _ => {
                    let (bytes, label) = (job.vram_bytes_needed, estimated_for(job.device));
                    let worse = decline(job).map(|(_, what)| format!("{what} since its best; "));
                    format!("{}{bytes} {label}", worse.unwrap_or_default())
                }
            };
            let colour = if job.phase == JobPhase::Failed { BAD } else { Color::Reset };
            Line::from(vec![title.bold(), format!("  {}", sanitize_line(&text)).fg(colour)])
        }
        None => Line::default(),
    }
}
