//! Sample answers of a job, in brief below its curve or whole on a page.

use fleetune_shared::JobId;
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::Paragraph;

use super::ACTIVE;
use crate::output::{SampleDetail, Style, sample_lines};
use crate::tui::top::{Item, Top};

/// Returns the lines of a job's latest samples; none if it has sent none.
pub(super) fn lines(top: &Top, id: JobId, detail: SampleDetail, width: u16) -> Vec<Line<'static>> {
    let style = Style { width: Some(width), ..Style::PLAIN };
    let samples = top.samples.get(&id).filter(|samples| !samples.answers.is_empty());
    let lines = samples.into_iter().flat_map(|samples| sample_lines(samples, detail, style));
    let styled = |(index, line): (usize, String)| match index {
        0 => Line::from(line).bold(),
        _ if line.starts_with('▸') => Line::from(line).fg(ACTIVE),
        _ => Line::from(line),
    };
    lines.enumerate().map(styled).collect()
}

/// Draws the whole samples of the selected job, which can be scrolled.
pub(super) fn draw_page(frame: &mut Frame<'_>, top: &mut Top, area: Rect) {
    let Some(Item::Job(id)) = top.item() else { return };
    let mut lines = lines(top, id, SampleDetail::Whole, area.width);
    if lines.is_empty() {
        lines.push("no sample completions; a job that learns from rewards sends some".dim().into());
    }
    top.scroll = top.scroll.min(lines.len().saturating_sub(usize::from(area.height)));
    frame.render_widget(Paragraph::new(lines.split_off(top.scroll)), area);
}
