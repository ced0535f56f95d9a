//! An opened sweep: its table with the selected trial, and the curves of its best trials.

use fleetune_shared::trial_label::configuration;
use fleetune_shared::{JobId, StepMetrics, SweepView, TrialView};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::symbols::Marker;
use ratatui::text::Line;
use ratatui::widgets::{Chart, Dataset, GraphType, Paragraph};

use super::curve::{SCORE_POINTS_MIN, training_curve, with_axes};
use super::text::width_of;
use super::{ACTIVE, WARNING};
use crate::output::{
    Labels, Measure, Show, Style as TextStyle, SweepTable, Wording, sanitize_line, sweep_curve,
};
use crate::tui::top::Top;

/// Fewest lines of a page that has curves.
const CURVES_FROM_HEIGHT: u16 = 18;
/// Factor by which training curves are coarser than their chart, so that those of several trials stay apart.
const SMOOTHING: u16 = 10;

pub(super) fn draw(frame: &mut Frame<'_>, top: &Top, name: &str, area: Rect, is_page: bool) {
    let Some(sweep) = top.sweep_named(name) else { return };
    let jobs = top.trials.as_ref().filter(|(of, _)| of == name);
    let mut table = SweepTable::new(sweep.clone(), jobs.map(|it| it.1.clone()).unwrap_or_default());
    table.sweep.idle_keys = top.idle_keys(sweep).to_vec();
    let style = TextStyle { width: Some(area.width), ..TextStyle::PLAIN };
    let text = table.table(style);
    let row = top.selected_trial().and_then(|job| table.lines_of(job, style)).unwrap_or_default();
    let mut lines = Vec::from_iter(text.lines().map(Line::from));
    for line in &mut lines[row.clone()] {
        line.style = Style::new().reversed();
    }
    let Some(selected) = top.selected_trial().filter(|_| is_page) else {
        return frame.render_widget(Paragraph::new(lines), area);
    };
    let (subject, curves) = curves(top, sweep, selected, area.width);
    let has_curves = !curves.is_empty() && area.height >= CURVES_FROM_HEIGHT;
    let height = if has_curves { area.height * 2 / 5 } else { 0 };
    let [above, below] =
        Layout::vertical([Constraint::Fill(1), Constraint::Length(height)]).areas(area);

    // Beyond the last trial, the keys scroll on to the summary.
    let beyond = (top.scroll + 1).saturating_sub(top.ranked_trials().len());
    let last = lines.len().saturating_sub(usize::from(above.height));
    let first = (row.end + beyond + 1).saturating_sub(usize::from(above.height)).min(last);
    frame.render_widget(Paragraph::new(lines).scroll((first as u16, 0)), above);
    if has_curves {
        draw_curves(frame, &subject, &curves, below);
    }
}

/// Relation of a trial to the selected one, in the order of drawing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Other,
    OtherSeed,
    Selected,
}

struct Curve<'a> {
    role: Role,
    trial: &'a TrialView,
    points: Vec<(f64, f64)>,
}

/// Returns the name and the curves of the sweep's metric, for the trials that are followed. Until a trial has
/// enough values of it, the loss or the reward of training takes its place.
fn curves<'a>(
    top: &Top,
    sweep: &'a SweepView,
    selected: JobId,
    width: u16,
) -> (String, Vec<Curve<'a>>) {
    let of_metric = curves_of(top, sweep, selected, |steps| sweep_curve(&sweep.metric, steps));
    let has_curve = of_metric.iter().any(|curve| curve.points.len() >= SCORE_POINTS_MIN);
    let steps = sweep.trials.iter().find_map(|trial| top.steps.get(&trial.job?));
    match steps.filter(|_| !has_curve) {
        None => (sanitize_line(&sweep.metric), of_metric),
        Some(steps) => (
            format!("training {}", Measure::of(steps).name()),
            curves_of(top, sweep, selected, |steps| training_curve(steps, width / SMOOTHING)),
        ),
    }
}

fn curves_of<'a>(
    top: &Top,
    sweep: &'a SweepView,
    selected: JobId,
    points_of: impl Fn(&[StepMetrics]) -> Vec<(f64, f64)>,
) -> Vec<Curve<'a>> {
    let Some(chosen) = sweep.trials.iter().find(|it| it.job == Some(selected)) else {
        return Vec::new();
    };
    let curve = |trial: &'a TrialView| {
        let mut points = points_of(top.steps.get(&trial.job?)?);
        points.retain(|point| point.1.is_finite());
        let role = match trial.job == Some(selected) {
            true => Role::Selected,
            false if configuration(&trial.values).eq(configuration(&chosen.values)) => {
                Role::OtherSeed
            }
            false => Role::Other,
        };
        (!points.is_empty()).then_some(Curve { role, trial, points })
    };
    let mut curves = Vec::from_iter(sweep.trials.iter().filter_map(curve));
    curves.sort_by_key(|curve| curve.role);
    curves
}

/// Returns the heading of the curves, with the values of the selected trial.
fn title(subject: &str, curves: &[Curve<'_>], width: u16) -> Line<'static> {
    let mut title = Line::from(subject.to_owned().bold());
    if curves.iter().any(|curve| curve.role == Role::OtherSeed) {
        title.push_span("  its other seeds".fg(ACTIVE));
    }
    if let Some(selected) = curves.iter().position(|curve| curve.role == Role::Selected) {
        let bullet = "  • ";
        let room = usize::from(width).saturating_sub(width_of(&title) + bullet.chars().count());
        let labels = Labels::new(curves.iter().map(|it| &it.trial.values), &Wording::default());
        title.spans.insert(1, format!("{bullet}{}", labels.fitted(room)[selected]).fg(WARNING));
    }
    title
}

fn draw_curves(frame: &mut Frame<'_>, subject: &str, curves: &[Curve<'_>], area: Rect) {
    let mut datasets = Vec::new();
    for Curve { role, points, .. } in curves {
        let colour = match role {
            Role::Other => Color::DarkGray,
            Role::OtherSeed => ACTIVE,
            Role::Selected => WARNING,
        };
        let line = Dataset::default().data(points).style(Style::new().fg(colour));
        datasets.push(line.clone().marker(Marker::Braille).graph_type(GraphType::Line));
        // Dots show the selected trial without colours too.
        datasets.extend((*role == Role::Selected).then(|| line.marker(Marker::Dot)));
    }
    let points = || curves.iter().flat_map(|curve| &curve.points);
    let last = points().map(|point| point.0 as u64).max().unwrap_or(0);
    let [heading, body] =
        Layout::vertical([Constraint::Length(1), Constraint::Fill(1)]).areas(area);
    frame.render_widget(title(subject, curves, area.width), heading);
    if let Some(chart) = with_axes(Chart::new(datasets), points().map(|point| point.1), last) {
        frame.render_widget(chart, body);
    }
}
