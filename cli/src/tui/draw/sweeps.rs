//! Table of sweeps.

use fleetune_scheduler::sweep::effective_values;
use fleetune_shared::sweep_view::TrialCounts;
use fleetune_shared::{SweepPhase, SweepView};
use ratatui::style::Stylize;
use ratatui::text::Line;

use super::scores::{figure, metric_name};
use super::table::{Column, Table};
use super::text::{UNKNOWN, or_dash, width_of};
use super::{BAD, GOOD};
use crate::output::time::expected_end;
use crate::output::{Labels, Wording, sanitize_line};
use crate::tui::top::Top;

const COLUMNS: [Column; 10] = [
    Column::text("SWEEPS", 12, 0),
    Column::text("USER", 8, 5),
    Column::number("BEGUN", 1),
    Column::number("DONE", 1),
    Column::number("RUN", 4),
    Column::number("WAIT", 4),
    Column::number("PRUNED", 6),
    Column::number("LOST", 2),
    Column::text("END", 16, 3),
    Column::text("BEST", 18, 0),
];

pub(super) fn table<'a>(top: &'a Top, sweeps: &'a [&'a SweepView]) -> Table<'a> {
    Table::new(&COLUMNS, sweeps.len(), move |row| cells(top, sweeps[row]))
        .fitting("BEST", move |rows, width| {
            sweeps[rows].iter().map(|sweep| best_cell(top, sweep, width)).collect()
        })
}

fn cells(top: &Top, sweep: &SweepView) -> [Line<'static>; 10] {
    let counts = sweep.trial_counts;
    let count = |of: fn(TrialCounts) -> u64| or_dash(counts.map(|it| of(it).to_string()));
    let if_any = |of: fn(TrialCounts) -> u64| {
        or_dash(counts.map(of).filter(|count| *count > 0).map(|count| count.to_string()))
    };
    let has_lost = counts.is_some_and(|it| it.lost > 0);
    [
        sanitize_line(&sweep.name).into(),
        sanitize_line(&sweep.user).into(),
        // An old recording does not count trials by state.
        or_dash(counts.is_none().then(|| format!("{}/{}", sweep.trials.len(), sweep.trials_max))),
        or_dash(counts.map(|it| format!("{}/{}", it.done, sweep.trials_max))),
        count(|it| it.running),
        count(|it| it.waiting),
        if_any(|it| it.pruned),
        if has_lost { if_any(|it| it.lost).fg(BAD) } else { Line::from(UNKNOWN) },
        or_dash(end(top, sweep)),
        best_cell(top, sweep, usize::MAX),
    ]
}

/// Returns the expected end of a sweep that goes on, and the word for any other.
fn end(top: &Top, sweep: &SweepView) -> Option<String> {
    if sweep.phase == SweepPhase::Running && !sweep.stopping {
        return sweep.expected_end.map(|it| expected_end(&it, top.now_ms));
    }
    Some(sweep.status().word)
}

fn best_cell(top: &Top, sweep: &SweepView, width: usize) -> Line<'static> {
    best(top, sweep, width).unwrap_or_else(|| Line::from(UNKNOWN))
}

/// Returns the best value with its metric and parameters; until a trial is complete, the leader's. The
/// parameters are left out if `width` has no room for their keys.
fn best(top: &Top, sweep: &SweepView, width: usize) -> Option<Line<'static>> {
    let idle_keys = top.idle_keys(sweep);
    let is_mean = sweep.mean_over_seeds.is_some();
    let (value, mut values) = match sweep.best_value {
        Some(value) => (value, sweep.best_values.clone()),
        // A single seed says nothing about the best mean.
        None if is_mean => return None,
        None if !sweep.is_comparable() => return None,
        None => {
            let leader = &sweep.trials[*sweep.ranked().first()?];
            (leader.results.last()?.value?, effective_values(leader, idle_keys))
        }
    };
    values.retain(|key, _| !idle_keys.contains(key));
    let mut line = Line::from(vec![
        figure(value).fg(GOOD),
        format!(" {}{}", if is_mean { "mean " } else { "" }, metric_name(&sweep.metric)).dim(),
    ]);
    let labels = Labels::new([&values], &Wording::default());
    let room = width.saturating_sub(width_of(&line) + 2);
    if !values.is_empty() && labels.width_with_keys() <= room {
        line.push_span(format!("  {}", labels.fitted(room).concat()));
    }
    Some(line)
}

/// Gives the end and the best trial of a sweep in full.
pub(super) fn description(top: &Top, sweep: &SweepView) -> String {
    let remark = sanitize_line(&sweep.best_remark());
    let best = best(top, sweep, usize::MAX).map(|best| format!("best {best}{remark}"));
    let parts = end(top, sweep).into_iter().chain(best).chain(["Enter shows trials".to_owned()]);
    parts.collect::<Vec<_>>().join("; ")
}
