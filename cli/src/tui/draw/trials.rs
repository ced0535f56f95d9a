//! An opened sweep: its table with the selected trial, and the curves of its best trials.

use fleetune_shared::internal::{SweepDetails, configuration, trial_label};
use fleetune_shared::{JobId, TrialView};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style, Stylize};
use ratatui::symbols::Marker;
use ratatui::text::Line;
use ratatui::widgets::{Chart, Dataset, GraphType, Paragraph};

use super::curve::with_axes;
use super::{ACTIVE, WARNING};
use crate::output::{Show, Style as TextStyle, SweepTable, sanitize_line, sweep_curve};
use crate::tui::top::Top;

/// Fewest lines of a page that has curves.
const CURVES_FROM_HEIGHT: u16 = 18;

pub(super) fn draw(frame: &mut Frame<'_>, top: &Top, name: &str, area: Rect, is_page: bool) {
    let Some(sweep) = top.sweep_named(name) else { return };
    let jobs = top.trials.as_ref().filter(|(of, _)| of == name);
    let mut table = SweepTable::new(sweep.clone(), jobs.map(|it| it.1.clone()).unwrap_or_default());
    table.sweep.extras.idle_keys = top.idle_keys(sweep).to_vec();
    let text = table.table(TextStyle { width: Some(area.width), ..TextStyle::PLAIN });
    let Some(selected) = top.selected_trial().filter(|_| is_page) else {
        return frame.render_widget(Paragraph::new(text), area);
    };
    let curves = curves(top, sweep, selected);
    let has_curves = !curves.is_empty() && area.height >= CURVES_FROM_HEIGHT;
    let height = if has_curves { area.height * 2 / 5 } else { 0 };
    let [above, below] =
        Layout::vertical([Constraint::Fill(1), Constraint::Length(height)]).areas(area);

    let mut lines = Vec::from_iter(text.lines().map(Line::from));
    let row = row_of(&text, selected);
    if let Some(row) = row {
        lines[row].style = Style::new().reversed();
    }
    // Beyond the last trial, the keys scroll on to the summary.
    let beyond = (top.scroll + 1).saturating_sub(top.ranked_trials().len());
    let last = lines.len().saturating_sub(usize::from(above.height));
    let first = (row.unwrap_or(0) + beyond + 2).saturating_sub(usize::from(above.height)).min(last);
    frame.render_widget(Paragraph::new(lines).scroll((first as u16, 0)), above);
    if has_curves {
        draw_curves(frame, sweep, &curves, below);
    }
}

/// Returns the line of a job in the table of trials, which follows any table of seeds.
fn row_of(text: &str, job: JobId) -> Option<usize> {
    let first_words = Vec::from_iter(text.lines().map(|line| line.split(' ').next().unwrap_or("")));
    let heading = first_words.iter().position(|word| *word == "JOB")?;
    let job = job.to_string();
    first_words[heading..].iter().position(|word| *word == job).map(|row| heading + row)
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

/// Returns the sweep's metric over the steps of the trials that are followed.
fn curves<'a>(top: &Top, sweep: &'a SweepDetails, selected: JobId) -> Vec<Curve<'a>> {
    let Some(chosen) = sweep.trials.iter().find(|it| it.job == Some(selected)) else {
        return Vec::new();
    };
    let curve = |trial: &'a TrialView| {
        let points = sweep_curve(&sweep.metric, top.steps.get(&trial.job?)?);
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

fn draw_curves(frame: &mut Frame<'_>, sweep: &SweepDetails, curves: &[Curve<'_>], area: Rect) {
    let mut title = Line::from(sanitize_line(&sweep.metric).bold());
    let mut datasets = Vec::new();
    for Curve { role, trial, points } in curves {
        let colour = match role {
            Role::Other => Color::DarkGray,
            Role::OtherSeed => ACTIVE,
            Role::Selected => WARNING,
        };
        if *role == Role::Selected {
            title.push_span(
                format!("  • {}", sanitize_line(&trial_label(&trial.values))).fg(colour),
            );
        }
        let line = Dataset::default().data(points).style(Style::new().fg(colour));
        datasets.push(line.clone().marker(Marker::Braille).graph_type(GraphType::Line));
        // Dots show the selected trial without colours too.
        datasets.extend((*role == Role::Selected).then(|| line.marker(Marker::Dot)));
    }
    if curves.iter().any(|curve| curve.role == Role::OtherSeed) {
        title.push_span("  its other seeds".fg(ACTIVE));
    }
    let points = || curves.iter().flat_map(|curve| &curve.points);
    let last = points().map(|point| point.0 as u64).max().unwrap_or(0);
    let [heading, body] =
        Layout::vertical([Constraint::Length(1), Constraint::Fill(1)]).areas(area);
    frame.render_widget(title, heading);
    if let Some(chart) = with_axes(Chart::new(datasets), points().map(|point| point.1), last) {
        frame.render_widget(chart, body);
    }
}
