//! Loss curves in text.

use fleetune_shared::StepMetrics;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Style, Stylize};
use ratatui::symbols::Marker;
use ratatui::text::Line;
use ratatui::widgets::{Axis, Chart, Dataset, GraphType, Widget};

use super::{WARNING, thousands};

/// Returns the curve as lines of text, without colours.
pub(crate) fn lines(steps: &[StepMetrics], total: u64, width: u16, height: u16) -> Vec<String> {
    let area = Rect::new(0, 0, width, height);
    let mut buffer = Buffer::empty(area);
    draw(steps, total, area, &mut buffer);
    let row = |row: &[ratatui::buffer::Cell]| row.iter().map(|cell| cell.symbol()).collect();
    let rows = buffer.content.chunks(usize::from(width)).map(row);
    rows.map(|row: String| row.trim_end().to_owned()).collect()
}

/// Draws the loss in training and on held-out rows, over `total` steps.
pub(crate) fn draw(steps: &[StepMetrics], total: u64, area: Rect, buffer: &mut Buffer) {
    if area.height < 6 || steps.is_empty() {
        return;
    }
    // The mean of the steps that share a column of dots.
    let columns = usize::from(area.width) * 2;
    let size = steps.len().div_ceil(columns).max(1);
    let mean = |steps: &[StepMetrics]| {
        let sum: f64 = steps.iter().map(|step| step.loss).sum();
        (steps[steps.len() - 1].step as f64, sum / steps.len() as f64)
    };
    let training: Vec<(f64, f64)> = steps.chunks(size).map(mean).collect();
    let held_out: Vec<(f64, f64)> = steps
        .iter()
        .filter_map(|step| Some((step.step as f64, *step.extra.get("eval_loss")?)))
        .collect();
    // The first steps would press the rest of the curve flat.
    let settled = training.iter().skip(training.len() / 10).chain(&held_out).map(|it| it.1);
    let finite = settled.filter(|value| value.is_finite());
    let (low, high) = finite.fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), value| {
        (f64::min(low, value), f64::max(high, value))
    });
    if low > high {
        return;
    }
    let margin = ((high - low) * 0.05).max(1e-6);
    let bounds = [low - margin, high + margin];
    let total = total.max(steps[steps.len() - 1].step).max(1);
    let dataset = |name: &'static str, points, marker, style| {
        let kind = if marker == Marker::Dot { GraphType::Scatter } else { GraphType::Line };
        Dataset::default().name(name).data(points).marker(marker).graph_type(kind).style(style)
    };
    let mut datasets =
        vec![dataset("training loss", &training, Marker::Braille, Style::new().fg(super::ACTIVE))];
    if !held_out.is_empty() {
        let style = Style::new().fg(WARNING);
        datasets.push(dataset("• held-out loss", &held_out, Marker::Dot, style));
    }
    let label = |value: f64| Line::from(format!("{value:.2}")).dim();
    let chart = Chart::new(datasets)
        .x_axis(Axis::default().bounds([0.0, total as f64]).labels([
            Line::from("0").dim(),
            Line::from(format!("step {}", thousands(total))).dim(),
        ]))
        .y_axis(Axis::default().bounds(bounds).labels([
            label(low),
            label((low + high) / 2.0),
            label(high),
        ]));
    chart.render(area, buffer);
}
