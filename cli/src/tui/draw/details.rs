//! Details of the selected thing, as a page of its own or as a preview.

use fleetune_shared::JobId;
use fleetune_shared::tool_use::ToolUse;
use fleetune_shared::view::{JobPhase, JobSummary};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::{Line, Text};
use ratatui::widgets::{Paragraph, Wrap};

use super::job_status::{completed_fraction, failure_lines, progress_bar};
use super::scores::results;
use super::trials;
use super::{GOOD, WARNING, at, curve, gpus, pipelines, samples, short_time, thousands};
use crate::output::{
    AgentList, BookingCard, ExplanationReport, SampleDetail, Show, Style as TextStyle, bar,
    chosen_by, estimated_for, kl_and_length, phase_word, sanitize_line, wrapped,
};
use crate::tui::top::{Item, Top};

/// Draws the details of the selected thing.
pub(super) fn draw(frame: &mut Frame<'_>, top: &Top, area: Rect, is_page: bool) {
    let style = TextStyle { width: Some(area.width), ..TextStyle::PLAIN };
    match top.item() {
        Some(Item::Job(id)) => match top.summary(id) {
            Some(job) => draw_job(frame, top, job, area, is_page),
            None => frame.render_widget("the job was removed", area),
        },
        Some(Item::Sweep(name)) => trials::draw(frame, top, &name, area, is_page),
        Some(Item::Gpu(name)) => {
            let agents: Vec<_> =
                top.fleet.agents.iter().filter(|agent| agent.name == name).cloned().collect();
            let list = AgentList { agents: &agents, now_ms: top.now_ms }.table(style);
            let state = top.agent(&name).map(|it| gpus::description(top, it)).unwrap_or_default();
            let state = wrapped(&state, usize::from(area.width)).join("\n");
            draw_text(frame, top, format!("{state}\n\n{list}"), area);
        }
        Some(Item::Pipeline(name)) => match top.pipeline(&name) {
            Some(pipeline) => {
                let remarks = pipelines::remarks(top, pipeline).join("\n");
                let remarks = wrapped(&remarks, usize::from(area.width)).join("\n");
                let stages = pipelines::stages(pipeline, style);
                draw_text(frame, top, format!("{remarks}\n\n{stages}"), area);
            }
            None => frame.render_widget("the pipeline has ended", area),
        },
        Some(Item::Booking(id)) => match top.booking(id) {
            Some(booking) => {
                let card = wrapped(&BookingCard(booking).table(style), usize::from(area.width));
                draw_text(frame, top, card.join("\n"), area);
            }
            None => frame.render_widget("the booking has ended", area),
        },
        None => {}
    }
}

/// Draws plain text, which can be scrolled.
fn draw_text(frame: &mut Frame<'_>, top: &Top, text: String, area: Rect) {
    let lines = text.lines().count();
    let last = lines.saturating_sub(usize::from(area.height));
    let from = top.scroll.min(last) as u16;
    frame.render_widget(Paragraph::new(text).scroll((from, 0)), area);
}

fn draw_job(frame: &mut Frame<'_>, top: &Top, job: &JobSummary, area: Rect, is_page: bool) {
    let (main, side) = if is_page && area.width >= 120 {
        let [main, _, side] = Layout::horizontal([
            Constraint::Fill(1),
            Constraint::Length(3),
            Constraint::Length(48),
        ])
        .areas(area);
        (main, Some(side))
    } else {
        (area, None)
    };
    let facts = facts(top, job, main.width);
    let height = facts.len() as u16;
    let steps = top.steps.get(&job.id).map(Vec::as_slice).unwrap_or_default();
    let has_curve = steps.len() > 1 && job.kind().trains();
    let log = top.log.get(&job.id);
    let answers = samples::lines(top, job.id, SampleDetail::Brief, main.width);
    let answers_height = (answers.len() as u16).min(main.height / 3);
    // Sample answers take their lines from the log, so that the curve keeps its height.
    let log_height_max = main.height / if answers.is_empty() { 3 } else { 6 };
    let log_height = match log.map_or(0, |log| log.len() as u16) {
        0 => 0,
        lines => (lines + 1).min(log_height_max),
    };
    let [head, body, answers_area, log_area] = Layout::vertical([
        Constraint::Length(height),
        Constraint::Fill(1),
        Constraint::Length(answers_height),
        Constraint::Length(log_height),
    ])
    .areas(main);
    frame.render_widget(Paragraph::new(facts).wrap(Wrap { trim: true }), head);
    if has_curve {
        curve::draw(steps, job.main_score.as_ref(), body, frame.buffer_mut());
    } else if let Some(text) = text_of(top, job, body.width) {
        frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: false }), body);
    }
    frame.render_widget(Paragraph::new(answers), answers_area);
    if log_height > 0 {
        draw_log_lines(frame, top, job.id, log_area, 0);
    }
    if let Some(side) = side {
        frame.render_widget(Paragraph::new(numbers(top, job)), side);
    }
}

/// Returns the most important facts of a job, one on each line.
fn facts(top: &Top, job: &JobSummary, width: u16) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    match job.phase {
        JobPhase::Assigned if job.kind().serves() => lines.push("loads its model".into()),
        JobPhase::Running if job.kind().serves() => {
            lines.push("answers requests, and ends when it is idle".into());
        }
        JobPhase::Running if job.kind().makes_scores() => {}
        JobPhase::Running if job.kind().trains() && job.steps_total.is_none() => {
            lines.push(format!("step {}, no predicted end", job.steps.unwrap_or(0)).into());
        }
        JobPhase::Running | JobPhase::Assigned
            if job.kind().step().is_some() || job.steps.is_some() =>
        {
            let mut line = progress_bar(completed_fraction(job), 12);
            let left = job.expected_end_ms.map_or_else(String::new, |end| {
                let left = short_time(end.saturating_sub(top.now_ms));
                format!("  {left} left, ends {}", at(end, top.now_ms))
            });
            let steps = (job.steps.unwrap_or(0), job.steps_total.unwrap_or(0));
            let text = format!(
                " {:.0}%{left}  step {}/{}",
                completed_fraction(job) * 100.0,
                steps.0,
                steps.1
            );
            line.push(text.into());
            lines.push(Line::from(line));
        }
        JobPhase::Failed => lines.extend(failure_lines(job, width)),
        JobPhase::Queued => {
            let why = sanitize_line(job.waiting.as_deref().unwrap_or("waits"));
            lines.push(why.fg(WARNING).into());
        }
        _ if job.ending().is_some_and(|it| it.unwanted_stop().is_some()) => {
            lines.push(phase_word(job).fg(WARNING).into());
        }
        _ => lines.push(phase_word(job).fg(GOOD).into()),
    }
    let evaluates = top.evaluates.get(&job.id).map(|what| format!("evaluates {what}"));
    let tags = job.annotation.tags.iter().map(|tag| format!("[{tag}] "));
    let annotation = tags.chain([job.annotation.note.clone()]).collect();
    let ranked = chosen_by(job).map(|score| format!("ranked by {score}"));
    let tools = ToolUse::of(&job.results).map(|it| format!("with tools: {it}")).unwrap_or_default();
    let texts = evaluates.into_iter().chain(ranked).chain([results(job), tools, annotation]);
    for text in texts.filter(|it| !it.is_empty()) {
        let parts = wrapped(&sanitize_line(&text), usize::from(width));
        lines.extend(parts.into_iter().take(3).map(Line::from));
    }
    let number = |name: &str, value: Option<f64>| {
        value.map_or_else(String::new, |value| format!("{name} {value:.4}  "))
    };
    let speed = job
        .tokens_per_second
        .map_or_else(String::new, |speed| format!("{} tok/s", thousands(speed as u64)))
        + &job.gpu_speedup.map_or_else(String::new, |gain| format!(", {gain:.1}× one GPU"));
    if let Some(rewards) = job.rewards {
        let text = number("reward", Some(rewards.reward))
            + &number("validation", rewards.eval_reward)
            + &number("best", rewards.eval_reward_best);
        lines.extend([text.into(), (kl_and_length(&rewards) + &speed).into()]);
        return lines;
    }
    let losses = number("loss", job.loss)
        + &number("validation", job.eval_loss)
        + &number("best", job.eval_loss_best)
        + &speed;
    if !losses.is_empty() {
        lines.push(losses.into());
    }
    lines
}

/// Returns why a job waits, with the values of every GPU.
fn text_of(top: &Top, job: &JobSummary, width: u16) -> Option<Text<'static>> {
    let explained = top.explained.get(&job.id).filter(|_| job.phase == JobPhase::Queued)?;
    let style = TextStyle { width: Some(width), ..TextStyle::PLAIN };
    Some(ExplanationReport::new(explained, None).table(style).into())
}

/// Returns the memory estimate, the recipe and the attempts of a job.
fn numbers(top: &Top, job: &JobSummary) -> Vec<Line<'static>> {
    let Some(details) = top.details.get(&job.id) else { return Vec::new() };
    let total = details.estimate.total().0.max(1) as f64;
    let mut lines = vec![Line::from(vec!["MEMORY ".bold(), estimated_for(job.device).dim()])];
    for (name, bytes) in details.estimate.parts().into_iter().filter(|(_, bytes)| bytes.0 > 0) {
        let bar = bar(bytes.0 as f64 / total, 12);
        lines.push(format!("{name:<12} {:>10}  {bar}", bytes.to_string()).into());
    }
    lines.push(format!("{:<12} {:>10}", "total", details.estimate.total().to_string()).into());
    if let Some(peak) = job.vram_bytes_peak {
        lines.push(format!("{:<12} {:>10}  measured", "peak", peak.to_string()).into());
    }
    lines.extend([Line::default(), "RECIPE".bold().into()]);
    let recipe = crate::output::shown_recipe(details);
    for (key, value) in recipe.as_object().into_iter().flatten().take(14) {
        lines.push(sanitize_line(&format!("{key}: {value}")).into());
    }
    lines.extend([Line::default(), "ATTEMPTS".bold().into()]);
    for attempt in &details.attempts {
        let end = format!("{:?}", attempt.end).to_lowercase();
        let took = short_time(attempt.ended_ms.saturating_sub(attempt.started_ms));
        lines.push(format!("{} on {}, {end} after {took}", attempt.attempt, attempt.agent).into());
    }
    lines
}

pub(super) fn draw_log(frame: &mut Frame<'_>, top: &Top, area: Rect) {
    if let Some(Item::Job(id)) = top.item() {
        draw_log_lines(frame, top, id, area, top.scroll);
    }
}

/// Draws the end of a log, or an earlier part if it was scrolled back.
fn draw_log_lines(frame: &mut Frame<'_>, top: &Top, id: JobId, area: Rect, back: usize) {
    let empty = std::collections::VecDeque::new();
    let log = top.log.get(&id).unwrap_or(&empty);
    let rows = usize::from(area.height).saturating_sub(1);
    let end = log.len().saturating_sub(back).max(rows.min(log.len()));
    let lines = log.iter().take(end).skip(end.saturating_sub(rows)).cloned().map(Line::from);
    let heading = Line::from("LOG".bold());
    frame.render_widget(
        Paragraph::new(std::iter::once(heading).chain(lines).collect::<Vec<_>>()),
        area,
    );
}
