//! Table of pipelines, and the stages of one.

use fleetune_shared::{PipelineView, StagePhase, StageView};
use ratatui::style::Stylize;
use ratatui::text::{Line, Span};

use super::BAD;
use super::job_status::progress_bar;
use super::table::{Column, Table};
use super::text::{listed, or_dash};
use crate::output::time::{end_line, expected_end};
use crate::output::{self, Style, sanitize_line};
use crate::tui::top::Top;

const COLUMNS: [Column; 5] = [
    Column::text("PIPELINES", 14, 0),
    Column::text("USER", 8, 3),
    Column::whole("STAGES", 1),
    Column::text("END", 16, 2),
    Column::text("NOW", 20, 0),
];

pub(super) fn table<'a>(top: &'a Top, pipelines: &'a [&'a PipelineView]) -> Table<'a> {
    Table::new(&COLUMNS, pipelines.len(), move |row| cells(top, pipelines[row]))
}

fn cells(top: &Top, pipeline: &PipelineView) -> [Line<'static>; 5] {
    let is_done = |it: &&StageView| matches!(it.phase, StagePhase::Succeeded | StagePhase::Reused);
    let done = pipeline.stages.iter().filter(is_done).count();
    let all = pipeline.stages.len();
    let mut bar = progress_bar(done as f64 / all.max(1) as f64, 6);
    bar.push(format!(" {done}/{all}").into());
    let end = if pipeline.stopping {
        Some(pipeline.status().word)
    } else {
        pipeline.expected_end.map(|it| expected_end(&it, top.now_ms))
    };
    let lost = losses(pipeline).map(|text| text.fg(BAD));
    [
        sanitize_line(&pipeline.name).into(),
        sanitize_line(&pipeline.user).into(),
        bar.into(),
        or_dash(end),
        listed((0..all).filter_map(|index| current(pipeline, index)).chain(lost)),
    ]
}

fn losses(pipeline: &PipelineView) -> Option<String> {
    let lost = pipeline.lost_trials;
    (lost > 0).then(|| output::quantity(lost, "lost trial"))
}

/// Returns the expected end with what it leaves out, or why there is none, and the lost trials.
pub(super) fn remarks(top: &Top, pipeline: &PipelineView) -> Vec<String> {
    let end = end_line(pipeline.expected_end, pipeline.end_note.as_deref(), top.now_ms);
    end.into_iter().chain(losses(pipeline)).collect()
}

/// Names a stage that runs or has failed.
fn current(pipeline: &PipelineView, index: usize) -> Option<Span<'static>> {
    let stage = &pipeline.stages[index];
    let name = sanitize_line(&stage.name);
    match (stage.phase, work(stage)) {
        (StagePhase::Running, Some(work)) => Some(format!("{name} ({work})").into()),
        (StagePhase::Running, None) => Some(name.into()),
        (StagePhase::Failed, _) => {
            Some(format!("{name} {}", sanitize_line(pipeline.stage_status(index))).fg(BAD))
        }
        _ => None,
    }
}

fn work(stage: &StageView) -> Option<String> {
    let sweep = stage.sweep.as_ref().map(|name| format!("sweep {}", sanitize_line(name)));
    sweep.or_else(|| stage.job.map(|id| format!("job {id}")))
}

/// Gives the end of a pipeline and the phase of each stage.
pub(super) fn description(top: &Top, pipeline: &PipelineView) -> String {
    let stage = |(index, it): (usize, &StageView)| {
        sanitize_line(&format!("{} {}", it.name, pipeline.stage_status(index)))
    };
    let stages = pipeline.stages.iter().enumerate().map(stage).collect::<Vec<_>>().join(", ");
    remarks(top, pipeline).into_iter().chain([stages]).collect::<Vec<_>>().join("; ")
}

/// Returns the stages of a pipeline as a table.
pub(super) fn stages(pipeline: &PipelineView, style: Style) -> String {
    let mut table = output::Table::new(style, &["stage", "phase", "work", "?needs", ""]);
    for (index, stage) in pipeline.stages.iter().enumerate() {
        table.row([
            sanitize_line(&stage.name).into(),
            sanitize_line(pipeline.stage_status(index)).into(),
            work(stage).unwrap_or_default().into(),
            sanitize_line(&stage.needs.join(", ")).into(),
            sanitize_line(stage.message.as_deref().unwrap_or_default()).into(),
        ]);
    }
    table.text("no stages")
}
