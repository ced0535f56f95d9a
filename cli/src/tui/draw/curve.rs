//! Curves of losses and rewards in text.

use fleetune_shared::StepMetrics;
use fleetune_shared::main_score::MainScore;
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::symbols::Marker;
use ratatui::text::Line;
use ratatui::widgets::{Axis, Chart, Dataset, GraphType, LegendPosition, Widget};

use super::{WARNING, thousands};
use crate::output::{Measure, charted_score, median, points, sanitize_line, score_curve};

/// Fewest values of a score that make a curve. Until then, the loss or the reward says more about a run.
pub(super) const SCORE_POINTS_MIN: usize = 5;

/// Returns the curve as lines of text, without colours.
pub(crate) fn lines(
    steps: &[StepMetrics],
    main: Option<&MainScore>,
    width: u16,
    height: u16,
) -> Vec<String> {
    let area = Rect::new(0, 0, width, height);
    let mut buffer = Buffer::empty(area);
    draw(steps, main, area, &mut buffer);
    let row = |row: &[ratatui::buffer::Cell]| row.iter().map(|cell| cell.symbol()).collect();
    let rows = buffer.content.chunks(usize::from(width)).map(row);
    rows.map(|row: String| row.trim_end().to_owned()).collect()
}

/// Draws the loss or the reward in training and on held-out rows, over the steps so far. Another
/// `main` score takes their place once it has [`SCORE_POINTS_MIN`] values.
pub(crate) fn draw(
    steps: &[StepMetrics],
    main: Option<&MainScore>,
    area: Rect,
    buffer: &mut Buffer,
) {
    if area.height < 6 || steps.is_empty() {
        return;
    }
    let measure = Measure::of(steps);
    let score = charted_score(steps, main)
        .filter(|name| score_curve(steps, name).len() >= SCORE_POINTS_MIN);
    let shown = score.unwrap_or(measure.name());
    let training = if score.is_none() { training_curve(steps, area.width) } else { Vec::new() };
    let held_out = score_curve(steps, shown);
    // The first losses would press the rest of the curve flat.
    let (skipped, corner) = match measure {
        Measure::Loss if score.is_none() => (training.len() / 10, LegendPosition::TopRight),
        Measure::Loss | Measure::Reward => (0, LegendPosition::BottomRight),
    };
    let settled = training.iter().skip(skipped).chain(&held_out).map(|it| it.1);
    let dataset = |data: &str, points, marker, style| {
        let name = format!("{data} {}", sanitize_line(shown));
        let kind = if marker == Marker::Dot { GraphType::Scatter } else { GraphType::Line };
        Dataset::default().name(name).data(points).marker(marker).graph_type(kind).style(style)
    };
    let mut datasets = Vec::new();
    if score.is_none() {
        datasets.push(dataset(
            "training",
            &training,
            Marker::Braille,
            Style::new().fg(super::ACTIVE),
        ));
    }
    if !held_out.is_empty() {
        let style = Style::new().fg(WARNING);
        datasets.push(dataset("• validation", &held_out, Marker::Dot, style));
    }
    let chart = Chart::new(datasets)
        .legend_position(Some(corner))
        .hidden_legend_constraints((Constraint::Ratio(1, 2), Constraint::Ratio(1, 2)));
    if let Some(chart) = with_axes(chart, settled, steps[steps.len() - 1].step) {
        chart.render(area, buffer);
    }
}

/// Returns the loss or the reward of training, as the median of the steps that share a column of dots.
pub(super) fn training_curve(steps: &[StepMetrics], width: u16) -> Vec<(f64, f64)> {
    // An odd number of steps has a middle value.
    let size = steps.len().div_ceil(usize::from(width).max(1) * 2) | 1;
    let measure = Measure::of(steps);
    points(steps, |step| measure.training(step)).chunks(size).map(median).collect()
}

/// Gives a chart axes for these `values` and for the steps up to `last`; `None` if no value is finite.
pub(super) fn with_axes(
    chart: Chart<'_>,
    values: impl Iterator<Item = f64>,
    last: u64,
) -> Option<Chart<'_>> {
    let ends = values.filter(|value| value.is_finite()).map(|value| (value, value));
    let (low, high) = ends.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))?;
    let ((low, high), last) = (widened(low, high), last.max(1));
    let margin = (high - low) * 0.05;
    let bounds = [if low < 0.0 { low - margin } else { (low - margin).max(0.0) }, high + margin];
    // Neighbouring labels differ in their last digit at least.
    let digits = (1.0 - (high - low).log10()).ceil().clamp(2.0, 6.0) as usize;
    let label = |value: f64| Line::from(format!("{value:.digits$}")).dim();
    let steps = [Line::from("0").dim(), Line::from(format!("step {}", thousands(last))).dim()];
    let x = Axis::default().bounds([0.0, last as f64]).labels(steps);
    let y = Axis::default().bounds(bounds).labels([low, (low + high) / 2.0, high].map(label));
    Some(chart.x_axis(x).y_axis(y))
}

/// Returns a range around a curve that is too flat for three different labels, and any other as it is.
fn widened(low: f64, high: f64) -> (f64, f64) {
    if high - low >= 1e-5 {
        return (low, high);
    }
    let reach = (high.abs() * 0.1).max(0.1);
    (if low < 0.0 { low - reach } else { (low - reach).max(0.0) }, high + reach)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_main_score_replaces_the_loss_once_it_has_a_curve() {
        let mut steps = [1, 2, 3, 4, 5].map(|step| crate::output::tests::views::metrics(step, 5.0));
        let main = MainScore::of_training("rougeL");
        for at in 0..steps.len() {
            let legend = if at < 4 { "training loss" } else { "validation rougeL" };
            steps[at].extra.insert("eval_rougeL".into(), 0.5);
            let text = lines(&steps, Some(&main), 78, 12).join("\n");
            assert!(text.contains(legend), "{text}");
        }
    }

    #[test]
    fn a_constant_curve_has_different_ticks() {
        for (loss, expected) in [(2.0, [2.2, 2.0, 1.8]), (0.0, [0.1, 0.05, 0.0])] {
            let step = |step| {
                let keys = serde_json::json!({"step": step, "loss": loss, "grad_norm": 1, "epoch": 1,
                    "learning_rate": 1, "supervised_tokens": 1, "tokens_per_second": 1});
                serde_json::from_value::<StepMetrics>(keys).unwrap()
            };
            let lines = lines(&[1, 2, 3].map(step), None, 60, 12);
            let tick = |line: &String| line.split_once('│')?.0.trim().parse::<f64>().ok();
            assert_eq!(Vec::from_iter(lines.iter().filter_map(tick)), expected);
        }
    }
}
