//! Rendering of the live view.

mod bookings;
mod border;
pub(crate) mod curve;
mod details;
mod gpus;
mod job_status;
mod jobs;
mod layout;
mod members;
mod overview;
mod pipelines;
mod samples;
mod scores;
mod sweeps;
mod table;
mod text;
mod trials;

use fleetune_shared::Device;
use fleetune_shared::agent_status::ShownStatus;
use fleetune_shared::view::AgentView;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Clear, Paragraph};

use super::messages::Action;
use super::top::{Item, Page, Top};
use crate::output::{phase_word, placement, sanitize_line, thousands};

/// Colours with a meaning. Each is accompanied by a word or a sign.
const ACTIVE: Color = Color::Cyan;
const OTHERS: Color = Color::Magenta;
const GOOD: Color = Color::Green;
const WARNING: Color = Color::Yellow;
const BAD: Color = Color::Red;

/// Minimum width and height of the terminal.
const SMALLEST: (u16, u16) = (40, 10);

pub(super) fn draw(frame: &mut Frame<'_>, top: &mut Top) {
    let area = frame.area();
    if area.width < SMALLEST.0 || area.height < SMALLEST.1 {
        let text = format!("{}×{} at least", SMALLEST.0, SMALLEST.1);
        frame.render_widget(Paragraph::new(text), area);
        return;
    }
    let lost = top.lost();
    let [head, banner, body, foot] = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(u16::from(lost.is_some())),
        Constraint::Fill(1),
        Constraint::Length(1),
    ])
    .areas(area);
    draw_heading(frame, top, head);
    match top.page {
        Page::Overview => {
            let lines = members::lines(&top.members, body.width);
            let height = Constraint::Length((lines.len() as u16).min(body.height / 2));
            let [above, rest] = Layout::vertical([height, Constraint::Fill(1)]).areas(body);
            frame.render_widget(Paragraph::new(lines), above);
            overview::draw(frame, top, rest);
        }
        Page::Details => details::draw(frame, top, body, true),
        Page::Log => details::draw_log(frame, top, body),
        Page::Answers => samples::draw_page(frame, top, body),
    }
    if let Some(seconds) = lost {
        // The data below is old, so it loses its colours.
        frame.buffer_mut().set_style(head.union(body), Style::reset().dim());
        let time = clock(top.last_update_ms);
        let text = format!(
            " NO ANSWER for {seconds} s from {}. Jobs continue. Below: state of {time}.",
            sanitize_line(&top.address)
        );
        frame.render_widget(Paragraph::new(text).style(Style::new().fg(BAD).reversed()), banner);
    }
    frame.render_widget(footer(top, foot.width), foot);
    if top.help {
        draw_help(frame, body);
    }
}

/// Formats a time in the local zone.
fn local(ms: u64, form: &str) -> String {
    // Snapshots must not depend on the machine.
    let zone = if cfg!(test) { TimeZone::UTC } else { TimeZone::system() };
    let time = Timestamp::from_millisecond(ms.cast_signed()).unwrap_or_default();
    time.to_zoned_datetime(zone).strftime(form).to_string()
}

/// Returns the local time of day.
fn clock(ms: u64) -> String {
    local(ms, "%H:%M:%S")
}

/// Returns a time as `14:38`, as `Mon 14:38` if it is not today, or as `Mar 02` if it is far away.
fn time_of(ms: u64, now_ms: u64) -> String {
    const DAY_MS: u64 = 86_400_000;
    if ms.abs_diff(now_ms) >= 6 * DAY_MS {
        return local(ms, "%b %d");
    }
    let is_today = local(ms, "%d") == local(now_ms, "%d");
    local(ms, if is_today { "%H:%M" } else { "%a %H:%M" })
}

/// Returns an expected time, such as `~14:38`.
fn at(ms: u64, now_ms: u64) -> String {
    format!("~{}", time_of(ms, now_ms))
}

fn gib(bytes: u64) -> f64 {
    bytes as f64 / (1u64 << 30) as f64
}

/// Returns a size in GiB with one decimal, or with two if one would hardly tell it from nothing.
fn gib_text(bytes: u64) -> String {
    let gib = gib(bytes);
    if (0.005..0.15).contains(&gib) { format!("{gib:.2}") } else { format!("{gib:.1}") }
}

/// Returns a duration in at most five characters: `42s`, `42m`, `3h48`, `2d4h`.
fn short_time(ms: u64) -> String {
    if ms < 60_000 {
        return format!("{}s", ms.div_ceil(1000));
    }
    let minutes = ms.div_ceil(60_000);
    match minutes {
        0..100 => format!("{minutes}m"),
        100..2880 => format!("{}h{:02}", minutes / 60, minutes % 60),
        _ => format!("{}d{}h", minutes / 1440, minutes % 1440 / 60),
    }
}

/// Returns the numbers of GPUs and jobs in the whole fleet, after the program's name.
fn summary(top: &Top) -> Line<'static> {
    let fleet = &top.fleet;
    let count = |is: fn(&AgentView) -> bool| {
        fleet
            .agents
            .iter()
            .filter(|agent| agent.status() != ShownStatus::Ended && is(agent))
            .count()
    };
    let busy = count(|it| it.connected && !it.jobs.is_empty());
    let mut spans: Vec<Span<'static>> =
        vec!["fleetune  ".bold(), format!("{busy} of {} GPUs busy", count(|_| true)).into()];
    for (number, word, colour) in [
        (count(|it| it.status() == ShownStatus::Idle), "free", GOOD),
        (count(|it| it.status() == ShownStatus::Booked), "booked", OTHERS),
        (count(|it| it.status() == ShownStatus::Faulty), "faulty", BAD),
        (count(|it| it.status() == ShownStatus::Away), "away", WARNING),
    ] {
        if number > 0 {
            spans.push(format!(", {number} {word}").fg(colour));
        }
    }
    match count(|it| it.offer.gpu.device == Device::Cpu) {
        0 => {}
        1 => spans.push(" (1 is a CPU)".fg(WARNING)),
        cpus => spans.push(format!(" ({cpus} are CPUs)").fg(WARNING)),
    }
    let running = thousands(top.rows().running.len() as u64);
    spans.push(format!("  {running} running  {} queued", thousands(fleet.queued)).into());
    if fleet.failed > 0 {
        spans.push(format!("  {} failed", thousands(fleet.failed)).fg(BAD));
    }
    Line::from(spans)
}

fn draw_heading(frame: &mut Frame<'_>, top: &Top, area: Rect) {
    let mut line = match (top.page, top.item()) {
        (Page::Overview, _) => summary(top),
        (_, Some(item)) => {
            let (name, about) = match item {
                Item::Gpu(agent) => (agent.to_string(), "GPU".to_owned()),
                Item::Sweep(name) => (sanitize_line(&name), "sweep".to_owned()),
                Item::Pipeline(name) => (sanitize_line(&name), "pipeline".to_owned()),
                Item::Booking(id) => (id.to_string(), "booking".to_owned()),
                Item::Job(id) => {
                    let job = top.summary(id);
                    let name = job.map_or_else(String::new, |job| sanitize_line(&job.name));
                    let user = job.map_or_else(String::new, |job| sanitize_line(&job.user));
                    let phase = job.map(phase_word).unwrap_or_default();
                    let agent = job.and_then(placement);
                    let agent = agent.map_or_else(String::new, |agent| format!(" on {agent}"));
                    (format!("{id} {name}"), format!("{user}  {phase}{agent}"))
                }
            };
            Line::from(vec!["fleetune › ".dim(), name.bold(), format!("  {about}").into()])
        }
        (_, None) => Line::from("fleetune".bold()),
    };
    let time = clock(top.now_ms);
    let width = usize::from(area.width);
    let fits = |line: &Line<'_>| text::width_of(line) + time.len() + 2 <= width;
    // The program's name leaves first, and then the clock.
    if !fits(&line) {
        line.spans.remove(0);
    }
    if fits(&line) {
        let right = Rect { x: area.right() - time.len() as u16, width: time.len() as u16, ..area };
        frame.render_widget(time.as_str().dim(), right);
    }
    frame.render_widget(text::shortened(line, width), area);
}

fn footer(top: &Top, width: u16) -> Line<'static> {
    if let Some(action @ (Action::Cancel(id) | Action::Stop(id))) = &top.asked {
        let job = top.summary(*id);
        let name = job.map_or_else(String::new, |job| sanitize_line(&job.name));
        let training = job.filter(|job| job.kind().trains());
        let (verb, kept) = match (action, training.map(|job| job.checkpoint_step)) {
            (Action::Stop(_), _) => ("Stop", "Its weights become its result. ".to_owned()),
            (_, Some(Some(step))) => ("Cancel", format!("Steps after {step} are lost. ")),
            (_, Some(None)) => ("Cancel", "It keeps no weights. ".to_owned()),
            (_, None) => ("Cancel", String::new()),
        };
        let question = format!("{verb} job {id} {name:.20}? ").fg(WARNING).bold();
        return Line::from(vec![question, kept.into(), "y".bold(), " confirms".into()]);
    }
    if top.edits_filter {
        let keys = "  Enter keeps it, Esc clears it. Also user:ann, gpu:3090, tag:v2, failed, 418";
        return Line::from(vec![format!("/{}", top.filter).bold(), "█".into(), keys.dim()]);
    }
    if let Some(note) = top.note() {
        return Line::from(note.to_owned()).fg(WARNING);
    }
    let keys: &[(&str, &str)] = match (top.page, top.item()) {
        (Page::Overview, Some(Item::Gpu(_))) => &[
            ("Enter", "open"),
            ("d", "drain"),
            ("p", "pause"),
            ("/", "filter"),
            ("?", "help"),
            ("q", "quit"),
        ],
        (Page::Overview, Some(Item::Sweep(_) | Item::Pipeline(_) | Item::Booking(_)) | None) => {
            &[("Enter", "open"), ("/", "filter"), ("u", "own"), ("?", "help"), ("q", "quit")]
        }
        (Page::Overview, _) => &[
            ("Enter", "open"),
            ("l", "log"),
            ("x", "stop"),
            ("c", "cancel"),
            ("/", "filter"),
            ("s", "sort"),
            ("u", "own"),
            ("?", "help"),
            ("q", "quit"),
        ],
        (_, Some(Item::Job(id))) if top.samples.contains_key(&id) => &[
            ("Esc", "back"),
            ("a", "samples"),
            ("l", "log"),
            ("x", "stop"),
            ("c", "cancel"),
            ("w", "save plot"),
            ("q", "quit"),
        ],
        (_, Some(Item::Sweep(_))) => &[
            ("↑↓", "select"),
            ("Enter", "open trial"),
            ("Esc", "back"),
            ("?", "help"),
            ("q", "quit"),
        ],
        (_, Some(Item::Gpu(_) | Item::Pipeline(_) | Item::Booking(_))) => {
            &[("Esc", "back"), ("?", "help"), ("q", "quit")]
        }
        _ => &[
            ("Esc", "back"),
            ("l", "log"),
            ("x", "stop"),
            ("c", "cancel"),
            ("w", "save plot"),
            ("q", "quit"),
        ],
    };
    let mut spans: Vec<Span<'_>> = Vec::new();
    if top.own_only || !top.filter.is_empty() {
        let filter = if top.own_only { "own jobs" } else { top.filter.as_str() };
        spans.push(format!("only {filter}  ").fg(WARNING));
    }
    let available = usize::from(width).saturating_sub(spans.iter().map(Span::width).sum());
    let needed = |keys: &[(&str, &str)]| -> usize {
        keys.iter().map(|(key, word)| key.len() + word.len() + 3).sum()
    };
    let mut keys = keys.to_vec();
    // The last two keys stay on a narrow screen.
    while keys.len() > 2 && needed(&keys) > available + 2 {
        keys.remove(keys.len() - 3);
    }
    for (key, word) in keys {
        spans.extend([key.bold(), format!(" {word}  ").dim()]);
    }
    Line::from(spans)
}

fn draw_help(frame: &mut Frame<'_>, area: Rect) {
    let lines = [
        "↑ ↓ j k     choose a row, or scroll",
        "Enter, Esc  open, go back",
        "l           log of the job",
        "a           its sample completions, if it has rewards",
        "x           stop the job; its weights are the result",
        "c           cancel it; only its last checkpoint stays",
        "w           save its curves as job-N.svg",
        "d, p        drain or pause the GPU's agent",
        "/           filter: name, number, user:ann, gpu:3090, tag:v2",
        "u           own jobs only",
        "s           order of running jobs",
        "q           quit",
        "",
        "■ reserved for jobs   ╱ used by others   · free",
        "↑ validation loss rises   ↓ validation reward falls",
        "SCORE is the metric that ranks a job   ~ expected",
    ];
    let (width, height) = (64.min(area.width), (lines.len() as u16 + 2).min(area.height));
    let x = area.x + (area.width - width) / 2;
    let y = area.y + (area.height - height) / 2;
    let window = Rect { x, y, width, height };
    frame.render_widget(Clear, window);
    let text: Vec<Line<'_>> = lines.into_iter().map(Line::from).collect();
    frame.render_widget(Paragraph::new(text).block(Block::bordered().title(" keys ")), window);
}
