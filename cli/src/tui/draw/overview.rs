//! Overview: the tables of the fleet, and a panel about the selected row.

use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Wrap};

use super::layout::{Panels, WIDE};
use super::text::shortened;
use super::{bookings, details, gpus, jobs, pipelines, sweeps};
use crate::output::labelled_name;
use crate::output::{quantity, sanitize_line, wrapped};
use crate::tui::top::{Item, Top};

/// Lines from which the selected row has its details in place of a description.
const PREVIEW_HEIGHT: u16 = 10;

pub(super) fn draw(frame: &mut Frame<'_>, top: &mut Top, area: Rect) {
    if !top.has_fleet {
        return frame.render_widget(Paragraph::new("Waiting for the coordinator…"), area);
    }
    if top.fleet.agents.is_empty() && top.fleet.jobs.is_empty() && top.rows().items().is_empty() {
        let text = "No agent has joined yet. On a machine with a GPU, run:\n\n  fleetune agent --join ADDRESS\n\n`fleetune token create --agent` prints the line for another machine.";
        return frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: false }), area);
    }
    top.is_wide = area.width >= WIDE;
    top.has_preview = draw_panels(frame, top, area);
}

/// Returns whether the selected row got a preview.
fn draw_panels(frame: &mut Frame<'_>, top: &Top, area: Rect) -> bool {
    let rows = top.rows();
    let tables = [
        gpus::table(top, &rows),
        jobs::running(top, &rows.running),
        jobs::queued(top, &rows.queued),
        sweeps::table(top, &rows.sweeps),
        pipelines::table(top, &rows.pipelines),
        bookings::table(top, &rows.bookings),
        jobs::failed(top, &rows.failed),
        jobs::done(top, &rows.done),
    ];
    let counts = tables.each_ref().map(|table| table.rows);
    // The line for agents that have gone cannot be selected.
    let mut selectable = counts;
    selectable[0] = rows.gpus.len();
    let items = rows.items();
    let index = top.chosen(&items);
    let chosen = locate(&selectable, index);
    let (title, description) = items.get(index).and_then(|it| about(top, it)).unwrap_or_default();
    let lines = wrapped(&description, usize::from(area.width));
    let panels = Panels::new(area, counts, chosen.map(|(table, _)| table), lines.len());
    for (at, (table, panel)) in tables.iter().zip(panels.tables).enumerate() {
        let row = match chosen {
            Some((of, row)) if of == at && top.lost().is_none() => Some(row),
            _ => None,
        };
        table.draw(frame.buffer_mut(), panel, panels.border, row);
    }
    let hidden = counts.iter().zip(panels.tables).filter(|(n, it)| **n > 0 && it.is_empty());
    let remark = match hidden.count() {
        0 => String::new(),
        count => quantity(count as u64, "more table"),
    };
    let inner = panels.border.inner(panels.selection);
    let available = usize::from(inner.width).saturating_sub(remark.len() + 2);
    let title = shortened(Line::from(title.bold()), available);
    panels.border.draw(frame.buffer_mut(), panels.selection, &[(0, title)], &remark);
    let has_preview = inner.height >= PREVIEW_HEIGHT;
    if has_preview {
        details::draw(frame, top, inner, false);
    } else {
        frame.render_widget(Paragraph::new(lines.join("\n")), inner);
    }
    has_preview
}

/// Returns the table and the row of the row `index` among all.
fn locate(counts: &[usize], mut index: usize) -> Option<(usize, usize)> {
    for (table, count) in counts.iter().enumerate() {
        if index < *count {
            return Some((table, index));
        }
        index -= count;
    }
    None
}

/// Returns the title of a row, and in full what its cells may cut off.
fn about(top: &Top, item: &Item) -> Option<(String, String)> {
    Some(match item {
        Item::Gpu(name) => (name.to_string(), gpus::description(top, top.agent(name)?)),
        Item::Job(id) => {
            let job = top.summary(*id)?;
            (format!("job {id} {}", labelled_name(job)), jobs::description(job))
        }
        Item::Sweep(name) => {
            let sweep = top.fleet.sweeps.iter().find(|it| it.name == *name)?;
            (format!("sweep {}", sanitize_line(name)), sweeps::description(top, sweep))
        }
        Item::Pipeline(name) => {
            let description = pipelines::description(top, top.pipeline(name)?);
            (format!("pipeline {}", sanitize_line(name)), description)
        }
        Item::Booking(id) => {
            (format!("booking {id}"), bookings::description(top, top.booking(*id)?))
        }
    })
}
