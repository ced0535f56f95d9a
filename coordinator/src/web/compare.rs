//! Comparison of jobs for the page: its table, its curves and its exports.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Query;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use fleetune_scheduler::compare::columns::metric_columns;
use fleetune_scheduler::compare::contest::{score_contest, verdict_contest};
use fleetune_scheduler::compare::run::WholeRun;
use fleetune_scheduler::compare::short_table::ShortTable;
use fleetune_scheduler::compare::study::Study;
use fleetune_scheduler::compare::wording::Wording;
use fleetune_scheduler::compare::{Comparison, Order, Row, to_csv};
use fleetune_shared::JobId;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{downsample, visitor};
use super::curves::{self, POINTS_MAX, Zoom};
use super::{JsonReply, Visit, WebError};
use crate::error::Error;
use crate::requests::Views;
use crate::requests::answers::{test_differences, untested_warning, verdict_differences};
use crate::requests::baselines::test_sets;
use crate::requests::comparison::{JOBS_MAX, Request, baselines, comparison};
use crate::requests::reference::all_jobs;

/// Number of configurations with curves, which is the number of the page's colours.
pub const CURVES_MAX: usize = 8;
/// Most seeds of a configuration whose curves are sent.
const SEEDS_MAX: usize = 10;
/// Maximum number of references that are no numbers. Each may visit thousands of jobs.
const SEARCHES_MAX: usize = 100;

#[derive(Deserialize)]
pub(super) struct CompareQuery {
    /// References to jobs, separated by commas.
    #[serde(default)]
    jobs: String,
    sweep: Option<String>,
    metric: Option<String>,
    sort: Option<String>,
}

impl CompareQuery {
    fn request(self, views: &Views<'_>) -> Result<Request, Error> {
        let Self { jobs: texts, sweep, metric, sort } = self;
        let mut jobs = Vec::new();
        let texts = texts.split(',').filter(|text| !text.is_empty()).map(str::trim);
        if texts.clone().filter(|text| text.parse::<u64>().is_err()).count() > SEARCHES_MAX {
            return Err(Error::Invalid(format!(
                "`jobs` has more than {SEARCHES_MAX} names and ranges"
            )));
        }
        for text in texts {
            jobs.extend(all_jobs(views, text)?);
            if jobs.len() > JOBS_MAX {
                return Err(Error::Invalid(format!("`jobs` names more than {JOBS_MAX} jobs")));
            }
        }
        Ok(Request { jobs, sweeps: sweep.into_iter().collect(), order: Order { metric, sort } })
    }
}

/// Returns the comparison, with the curves of its first jobs.
pub(super) async fn json(
    visit: Visit,
    Query(query): Query<CompareQuery>,
    Query(zoom): Query<Zoom>,
) -> JsonReply {
    let read = move |views: &Views<'_>| -> Result<_, Error> {
        let (comparison, runs) = comparison(views, &query.request(views)?)?;
        let first = with_curves(&comparison).into_iter();
        let first = first.filter_map(|id| runs.iter().find(|run| run.job.id == id));
        let curves: Vec<Value> = first.map(|run| curves(views, run, &comparison, zoom)).collect();
        Ok((
            score_contest(&runs, &comparison),
            verdict_contest(&runs, &comparison),
            metric_columns(&runs, &comparison),
            baselines(views, &comparison, &runs),
            views.result_warnings(comparison.jobs.iter().filter_map(Row::job)),
            comparison,
            curves,
        ))
    };
    let (by_score, by_verdicts, columns, files, result_warnings, mut comparison, curves) =
        visit.read(read).await??;
    let test_sets = test_sets(&visit.coordinator, files, &mut comparison.warnings).await;
    let study = Study::of(&comparison, &columns, &test_sets);
    let tested = test_differences(&visit.coordinator, by_score, &mut comparison).await;
    let differences = verdict_differences(&visit.coordinator, by_verdicts).await;
    let differences = differences.unwrap_or_else(|error| {
        let warning = untested_warning(&error);
        if !comparison.warnings.contains(&warning) {
            comparison.warnings.push(warning);
        }
        Vec::new()
    });
    Ok(Json(json!({
        "comparison": comparison, "curves": curves, "differences": differences,
        "contrasts": tested.contrasts, "columns": columns, "study": study,
        "warnings_brief": tested.warnings_brief, "visitor": visitor(&visit.caller),
        "result_warnings": result_warnings, "study_warnings": study.omissions(&comparison),
    })))
}

/// Returns the jobs whose curves are drawn: the first ones, and their other seeds, which share a colour.
fn with_curves(comparison: &Comparison) -> Vec<JobId> {
    let mut colours: Vec<Vec<JobId>> = Vec::new();
    for job in comparison.jobs.iter().filter_map(Row::job) {
        if colours.len() < CURVES_MAX && colours.iter().all(|jobs| !jobs.contains(&job)) {
            let group = comparison.groups.iter().find(|group| group.jobs.contains(&job));
            let others = group.iter().flat_map(|it| &it.jobs).filter(|id| **id != job);
            colours.push([&job].into_iter().chain(others).copied().collect());
        }
    }
    colours.into_iter().flat_map(|jobs| jobs.into_iter().take(SEEDS_MAX)).collect()
}

/// Returns the `points` that the page draws of a run. Scripts read the other keys.
fn curves(views: &Views<'_>, run: &WholeRun, comparison: &Comparison, zoom: Zoom) -> Value {
    let thinned = |curve: BTreeMap<u64, f64>| {
        let points: Vec<(u64, f64)> = curve.into_iter().collect();
        let parts = points.chunks(points.len().div_ceil(POINTS_MAX).max(1));
        parts.filter_map(|part| part.last().copied()).collect::<Vec<_>>()
    };
    let drawn = ["eval_loss", "eval_reward", comparison.metric.as_str()];
    let held_out: BTreeMap<_, _> = (run.held_out_curves().into_iter())
        .filter(|(name, _)| drawn.contains(&name.as_str()))
        .map(|(name, curve)| (name, thinned(curve)))
        .collect();
    let steps = views.coordinator.journal.steps(run.job.id);
    let (mut points, evaluated) = (curves::curves(&steps, zoom), run.held_out_curves());
    points.retain(|name, _| matches!(*name, "loss" | "reward") || name.starts_with("eval_"));
    // The totals remain if the file of steps is lost.
    for (name, curve) in &evaluated {
        points.entry(name).or_insert_with(|| curves::thinned(curve.clone(), zoom));
    }
    json!({"id": run.job.id, "points": points, "steps": downsample(&steps), "held_out": held_out})
}

/// Sends the table as a file.
pub(super) async fn csv(
    visit: Visit,
    Query(query): Query<CompareQuery>,
) -> Result<Response, WebError> {
    let read = move |views: &Views<'_>| -> Result<Vec<u8>, Error> {
        to_csv(&comparison(views, &query.request(views)?)?.0)
            .map_err(|error| Error::Internal(error.to_string()))
    };
    Ok(attachment("comparison.csv", "text/csv", visit.read(read).await??))
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Format {
    #[default]
    Csv,
    Markdown,
    Latex,
}

#[derive(Deserialize)]
pub(super) struct FormatQuery {
    #[serde(default)]
    format: Format,
}

/// Sends the table of configurations and baselines as a file.
pub(super) async fn study(
    visit: Visit,
    Query(query): Query<CompareQuery>,
    Query(FormatQuery { format }): Query<FormatQuery>,
) -> Result<Response, WebError> {
    let read = move |views: &Views<'_>| -> Result<_, Error> {
        let (comparison, runs) = comparison(views, &query.request(views)?)?;
        Ok((metric_columns(&runs, &comparison), baselines(views, &comparison, &runs), comparison))
    };
    let (columns, files, comparison) = visit.read(read).await??;
    let mut unread = Vec::new();
    let test_sets = test_sets(&visit.coordinator, files, &mut unread).await;
    // A file has no place for a warning, and must not silently lack a baseline.
    if !unread.is_empty() {
        return Err(Error::Unready(unread.join("; ")).into());
    }
    let study = Study::of(&comparison, &columns, &test_sets);
    let table =
        ShortTable::for_export(&comparison, &study, &Wording::default()).map_err(Error::Unready)?;
    Ok(match format {
        Format::Csv => {
            let content = table.csv().map_err(|error| Error::Internal(error.to_string()))?;
            attachment("study.csv", "text/csv", content)
        }
        Format::Markdown => attachment("study.md", "text/markdown", table.markdown().into_bytes()),
        Format::Latex => attachment("study.tex", "text/x-tex", table.latex().into_bytes()),
    })
}

fn attachment(name: &str, media_type: &str, content: Vec<u8>) -> Response {
    let headers = [
        (header::CONTENT_TYPE, format!("{media_type}; charset=utf-8")),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
    ];
    (headers, content).into_response()
}
