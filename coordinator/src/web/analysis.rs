//! Error analysis for the page: the scores of a job's answers, and lists of them.

use std::ops::ControlFlow;

use axum::Json;
use axum::extract::{Path, Query};
use fleetune_analysis::marks::Marks;
use fleetune_analysis::score::{Score, Summary};
use fleetune_analysis::selection::RowOrder;
use fleetune_analysis::{Answers, Filter};
use fleetune_scheduler::compare::direction::Directions;
use fleetune_shared::{Artifact, ArtifactFile, JobId, Weights};
use serde::Deserialize;
use serde_json::json;

use super::{JsonReply, Visit};
use crate::error::Error;
use crate::requests::answers::{unreadable, with_answers};
use crate::requests::comparison::incomparable;
use crate::requests::views;

/// Default number of rows in a reply.
pub const ROWS: usize = 50;
/// Maximum number of rows in a reply.
pub const ROWS_MAX: usize = 200;
/// Size after which a reply ends early.
const BYTES_MAX: usize = 2 << 20;

#[derive(Deserialize)]
pub(super) struct AnswersQuery {
    /// Without it, the result or else the latest weights.
    weights: Option<Weights>,
    /// Another job, or `base`.
    against: Option<String>,
    /// Score that is tested, and by which rows are listed.
    metric: Option<String>,
    #[serde(default)]
    order: RowOrder,
    /// Whether each row gets its texts in marked parts.
    #[serde(default)]
    marks: bool,
    #[serde(default)]
    offset: usize,
    limit: Option<usize>,
}

/// Returns a job that the visitor may read, with the files of its answers and of its base's.
async fn files_of(
    visit: &Visit,
    job: &str,
    weights: Option<Weights>,
) -> Result<(JobId, Option<ArtifactFile>, Option<ArtifactFile>), Error> {
    let id = visit.readable_job(job, "see its answers").await?;
    let view =
        views::read_again(&visit.coordinator, &visit.caller, move |views| views.job(id)).await?;
    let Some(files) = view.and_then(|job| job.weights(weights)) else {
        return Ok((id, None, None));
    };
    Ok((id, files.answers().cloned(), files.file(Artifact::BASE_ANSWERS).cloned()))
}

/// Returns the directions of the training behind a job's answers, if the visitor may read it.
fn directions_of(visit: &Visit, mut id: JobId) -> Directions {
    visit.coordinator.state(|state| {
        while let Some(job) = state.job(id).filter(|job| visit.caller.can_read(job)) {
            match Directions::of_job(id, &job.spec.to_spec().work) {
                ControlFlow::Break(directions) => return directions,
                ControlFlow::Continue(earlier) => id = earlier,
            }
        }
        Directions::default()
    })
}

fn named<'a>(answers: &'a Answers, metric: Option<&str>) -> Result<Option<Score<'a>>, Error> {
    let found = metric.map(|name| Score::named(answers, name)).transpose();
    found.map_err(|error| Error::Invalid(format!("`metric`: {error}")))
}

pub(super) async fn analysis(
    visit: Visit,
    Path(job): Path<String>,
    Query(query): Query<AnswersQuery>,
) -> JsonReply {
    let (id, own, base) = files_of(&visit, &job, query.weights).await?;
    let directions = directions_of(&visit, id);
    let found = with_answers(&visit.coordinator, move |files| {
        let pair = own.as_ref().zip(base.as_ref());
        let [own, base] =
            [&own, &base].map(|file| file.as_ref().map(|it| files.index(it)).transpose());
        let (own, base) = (own?, base?);
        let both = own.as_ref().zip(base.as_ref());
        let mut contrasts = Vec::new();
        if let Some(((own, base), pair)) = both.zip(pair) {
            let score =
                named(own, query.metric.as_deref())?.or_else(|| Score::main(own, Some(&**base)));
            for name in score.iter().flat_map(Score::tested_names) {
                contrasts.extend(files.contrast(pair.into(), name)?);
            }
        }
        let mut lower_is_better = own.as_deref().map(Score::all).unwrap_or_default();
        lower_is_better.retain(|it| !directions.is_higher_better(it));
        let lower_is_better = Vec::from_iter(lower_is_better.iter().map(Score::name));
        Ok(json!({
            "job": id,
            "analysis": own.as_deref().map(Summary::of),
            "base": base.as_deref().map(Summary::of),
            "difference": both.and_then(|(own, base)| own.difference(base, None)),
            "contrasts": contrasts,
            "lower_is_better": lower_is_better,
        }))
    });
    Ok(Json(found.await?))
}

pub(super) async fn answers(
    visit: Visit,
    Path(job): Path<String>,
    Query(query): Query<AnswersQuery>,
    Query(filter): Query<Filter>,
) -> JsonReply {
    let lacks = |id, whose| Error::Invalid(format!("job {id} has no answers{whose}"));
    let (id, own, base) = files_of(&visit, &job, query.weights).await?;
    let mut warnings = Vec::new();
    let other = match query.against.as_deref() {
        None => None,
        Some("base") => Some(base.ok_or_else(|| lacks(id, " of its base"))?),
        Some(job) => {
            let (other, file, _) = files_of(&visit, job, None).await?;
            let read = move |views: &views::Views<'_>| incomparable(views, [id, other]);
            warnings = views::read_again(&visit.coordinator, &visit.caller, read).await?;
            Some(file.ok_or_else(|| lacks(other, ""))?)
        }
    };
    let (own, limit) = (own.ok_or_else(|| lacks(id, ""))?, query.limit.unwrap_or(ROWS));
    let directions = directions_of(&visit, id);
    let found = with_answers(&visit.coordinator, move |files| {
        let (first, second) =
            (files.index(&own)?, other.as_ref().map(|it| files.index(it)).transpose()?);
        let metric = query.metric.as_deref();
        let theirs = second.as_deref().map(|it| named(it, metric)).transpose()?.flatten();
        let selection = match named(&first, metric)? {
            Some(score) => {
                let is_higher_better = directions.is_higher_better(&score);
                score.select(&filter, query.order, is_higher_better, theirs.as_ref())
            }
            None => first.select(&filter, second.as_deref()),
        };
        let part = selection.part(query.offset, limit.min(ROWS_MAX), BYTES_MAX);
        let page = part.read(files.open(&own)?, other.map(|it| files.open(&it)).transpose()?);
        let mut page = page.map_err(|error| unreadable(&error))?;
        if query.marks {
            for row in &mut page.rows {
                row["marks"] = json!(Marks::of(row));
            }
        }
        let mut found = json!(page);
        if let Some(second) = second {
            found["warnings"] = json!(warnings);
            found["difference"] = json!(first.difference(&second, None));
        }
        Ok(found)
    });
    Ok(Json(found.await?))
}
