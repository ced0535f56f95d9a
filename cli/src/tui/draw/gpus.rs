//! Table of GPUs.

use fleetune_shared::agent_status::ShownStatus;
use fleetune_shared::booking::BookingView;
use fleetune_shared::view::AgentView;
use fleetune_shared::{Device, Throttle};
use ratatui::style::Stylize;
use ratatui::text::{Line, Span};

use super::table::{Column, Table};
use super::text::{UNKNOWN, listed, or_dash};
use super::{ACTIVE, BAD, GOOD, OTHERS, WARNING, gib, gib_text, time_of};
use crate::output::{sanitize_line, unavailable_reason};
use crate::tui::top::{Rows, Top};

const COLUMNS: [Column; 9] = [
    Column::text("GPUS", 14, 0),
    Column::text("MODEL", 10, 4),
    Column::whole("LOAD", 3),
    Column::number("TEMP", 5),
    Column::number("POWER", 6),
    Column::whole("MEMORY", 2),
    Column::number("GiB", 1),
    Column::number("FREE", 7),
    Column::text("STATE", 25, 0),
];

/// Returns a row for each GPU, and a last one for all temporary agents that have gone.
pub(super) fn table<'a>(top: &'a Top, rows: &'a Rows<'a>) -> Table<'a> {
    let count = rows.gpus.len() + usize::from(rows.gone > 0);
    Table::new(&COLUMNS, count, move |row| match rows.gpus.get(row) {
        Some(agent) => cells(top, agent),
        None => {
            let mut cells: [Line<'static>; 9] = Default::default();
            cells[0] = format!("{} temporary", rows.gone).dim().into();
            cells[8] = "gone".dim().into();
            cells
        }
    })
}

fn cells(top: &Top, agent: &AgentView) -> [Line<'static>; 9] {
    let bar_width = if top.is_wide { 24 } else { 10 };
    let telemetry = agent.telemetry.as_ref().filter(|_| agent.connected);
    let is_hot = telemetry.is_some_and(|it| it.throttled.contains(&Throttle::Heat));
    let percent = telemetry.and_then(|it| it.utilization_percent);
    let heat = telemetry.and_then(|it| it.celsius);
    let heat = heat.map(|celsius| format!("{}{celsius}°C", if is_hot { "!" } else { "" }));
    let power = telemetry.and_then(|it| it.milliwatts);
    let used = agent.vram_bytes_reserved.0 + agent.offer.vram_bytes_foreign.0;
    let total = agent.offer.gpu.vram_bytes_total.0;
    let name = sanitize_line(&agent.offer.gpu.name);
    let model = name.trim_start_matches("NVIDIA GeForce ");
    let size =
        |bytes: u64| if gib(bytes) < 10.0 { gib_text(bytes) } else { format!("{:.0}", gib(bytes)) };
    [
        agent.name.to_string().into(),
        match agent.offer.gpu.device {
            Device::Cpu => format!("CPU as {model}").into(),
            Device::Cuda => model.to_owned().into(),
        },
        percent.map_or_else(|| Line::from(UNKNOWN), |it| load(f64::from(it), bar_width / 2)),
        if is_hot { or_dash(heat).fg(WARNING) } else { or_dash(heat) },
        or_dash(power.map(|milliwatts| format!("{}W", milliwatts.div_ceil(1000)))),
        memory(agent, bar_width),
        format!("{}/{}", size(used), size(total)).into(),
        or_dash(agent.free_memory().map(|free| gib_text(free.0))),
        state(top, agent),
    ]
}

fn load(percent: f64, width: usize) -> Line<'static> {
    let busy = ((percent / 100.0 * width as f64).round() as usize).min(width);
    Line::from(vec![
        "■".repeat(busy).fg(GOOD),
        "·".repeat(width - busy).dim(),
        format!(" {percent:>3.0}%").into(),
    ])
}

/// Returns a memory bar: reserved, used by others, and free.
fn memory(agent: &AgentView, width: usize) -> Line<'static> {
    if !agent.connected {
        return Line::default();
    }
    let total = agent.offer.gpu.vram_bytes_total.0.max(1) as f64;
    let cells = |bytes: u64| (bytes as f64 / total * width as f64).round() as usize;
    let reserved = cells(agent.vram_bytes_reserved.0).min(width);
    let others = cells(agent.offer.vram_bytes_foreign.0).min(width - reserved);
    Line::from(vec![
        "■".repeat(reserved).fg(ACTIVE),
        "╱".repeat(others).fg(OTHERS),
        "·".repeat(width - reserved - others).dim(),
    ])
}

fn booked(booking: &BookingView, now_ms: u64) -> String {
    let user = sanitize_line(&booking.user);
    let by = if user.is_empty() { user } else { format!(" by {user}") };
    let until = booking.end_ms.map(|end| format!(" until {}", time_of(end, now_ms)));
    format!("booked{by}{}", until.unwrap_or_default())
}

/// Returns all that keeps jobs from a GPU, and then its jobs.
fn state(top: &Top, agent: &AgentView) -> Line<'static> {
    let mut parts: Vec<Span<'static>> = Vec::new();
    let colour = if agent.has_problem() { BAD } else { OTHERS };
    if !agent.connected {
        parts.push("away".fg(colour));
    }
    parts.extend(agent.booking.as_ref().map(|it| booked(it, top.now_ms).fg(OTHERS)));
    parts.extend(unavailable_reason(agent, top.now_ms).map(|why| why.fg(colour)));
    if agent.draining {
        let word = if agent.jobs.is_empty() { "drained" } else { "draining" };
        parts.push(word.fg(WARNING));
    }
    if agent.needed_upgrade.is_some() {
        parts.push(ShownStatus::Outdated.as_str().fg(WARNING));
    }
    if agent.status() == ShownStatus::Idle {
        parts.push("free".fg(GOOD));
    }
    if agent.temporary {
        parts.push("temporary".dim());
    }
    for id in &agent.jobs {
        let name = top.summary(*id).map_or_else(String::new, |job| sanitize_line(&job.name));
        parts.push(format!("{id} {name}").into());
    }
    listed(parts)
}

/// Describes the state and the memory of a GPU in full.
pub(super) fn description(top: &Top, agent: &AgentView) -> String {
    let reserved = gib(agent.vram_bytes_reserved.0);
    let others = gib(agent.offer.vram_bytes_foreign.0);
    format!("{}; {reserved:.1} GiB reserved, {others:.1} GiB used by others", state(top, agent))
}
