//! Comparison of the training jobs that a caller may read.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_blobs::BlobStore;
use fleetune_scheduler::compare::baselines::{BaselineFiles, baseline_files, baseline_jobs};
use fleetune_scheduler::compare::comparable::{EvaluationJob, evaluation_warnings};
use fleetune_scheduler::compare::order::follow_sweep;
use fleetune_scheduler::compare::run::WholeRun;
use fleetune_scheduler::compare::table::compare_runs;
use fleetune_scheduler::compare::{Comparison, Order, name_jobs};
use fleetune_scheduler::groups;
use fleetune_scheduler::state::Refusal;
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::view::JobView;
use fleetune_shared::view_query::Importances;
use fleetune_shared::{BlobHash, JobId};

use super::views::Views;
use crate::error::Error;
use crate::evaluation_files::content_of;

/// Maximum number of jobs in a comparison.
pub const JOBS_MAX: usize = 10_000;

/// Jobs to compare, and their order.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) jobs: Vec<JobId>,
    /// Sweeps whose trials are compared too.
    pub(crate) sweeps: Vec<String>,
    pub(crate) order: Order,
}

/// Returns the comparison, and the runs in it. Jobs of others and jobs that do not train are left
/// out with a warning; it is an error if none remains.
pub(crate) fn comparison(
    views: &Views<'_>,
    request: &Request,
) -> Result<(Comparison, Vec<WholeRun>), Error> {
    let (ids, mut warnings) = select(views, request)?;
    let (mut runs, mut private, mut others) = (Vec::new(), Vec::new(), Vec::new());
    let mut contents = Contents::new();
    for id in ids {
        let Some(job) = views.unchecked_job(id) else {
            views.state().job(id).ok_or(Refusal::UnknownJob(id))?;
            private.push(id);
            continue;
        };
        let recipe = views.state().job(id).and_then(|job| job.spec.to_recipe());
        let Some(recipe) = recipe.filter(|it| it.kind().trains()) else {
            others.push(id);
            continue;
        };
        let evaluated_steps = (views.coordinator.journal.evaluated_steps(id))
            .map_err(|error| Error::Unready(format!("reading the metrics of job {id}: {error}")))?;
        let evaluations = job.evaluations.iter().filter_map(|id| views.job(*id));
        let evaluations = evaluations
            .map(|it| with_settings(&views.coordinator.blobs, &mut contents, it))
            .collect();
        runs.push(WholeRun { job, recipe, evaluated_steps, evaluations });
    }
    if runs.is_empty() {
        if let Some(id) = private.first() {
            views.caller.require_read(views.state(), *id, "compare it")?;
        }
        return Err(Error::Invalid(match (&others[..], request.sweeps.first()) {
            ([], Some(sweep)) => format!("sweep `{sweep}` has no jobs to compare yet"),
            ([], None) => "no jobs to compare, expected jobs or a sweep".into(),
            _ => format!("only training jobs can be compared, found {}", name_jobs(&others)),
        }));
    }
    for (ids, why) in [
        (private, "only owners and admins see recipes and results"),
        (others, "only training jobs are compared"),
    ] {
        warnings.extend((!ids.is_empty()).then(|| format!("left out {}: {why}", name_jobs(&ids))));
    }
    let mut comparison =
        compare_runs(&runs, &request.order).map_err(|error| Error::Invalid(error.to_string()))?;
    if let Some(name) = &runs[0].job.sweep
        && request.order.sort.is_none()
        && runs.iter().all(|run| run.job.sweep.as_ref() == Some(name))
        && views.state().sweep(name).is_some()
    {
        follow_sweep(&mut comparison, &views.sweep(name, Importances::Omitted)?);
    }
    comparison.warnings.splice(..0, warnings);
    Ok((comparison, runs))
}

/// Returns the test sets of a comparison, with the evaluations of its bases that the caller may read.
pub(crate) fn baselines(
    views: &Views<'_>,
    comparison: &Comparison,
    runs: &[WholeRun],
) -> Vec<BaselineFiles> {
    if runs.iter().all(|run| run.evaluations.is_empty()) {
        return Vec::new();
    }
    let mut contents = Contents::new();
    let jobs = baseline_jobs(views.state(), runs.iter().map(|run| run.job.id));
    let jobs = jobs.into_iter().filter_map(|id| views.job(id));
    let of_bases = jobs.map(|job| with_settings(&views.coordinator.blobs, &mut contents, job));
    baseline_files(runs, comparison, &Vec::from_iter(of_bases))
}

/// Files that have been read. The evaluations of a sweep usually share them.
pub(crate) type Contents = BTreeMap<BlobHash, Option<Vec<u8>>>;

/// Reads the options and the scorers of an evaluation. A file that this member cannot read, such as a
/// removed one, is compared by its hash, and a warning then says "may".
pub(crate) fn with_settings(
    blobs: &BlobStore,
    contents: &mut Contents,
    job: JobView,
) -> EvaluationJob {
    let mut job = EvaluationJob::from(job);
    for file in job.evaluation.files_to_read() {
        if let Some(content) =
            contents.entry(file.blob).or_insert_with(|| content_of(blobs, file.blob))
        {
            job.evaluation.read(&file, content);
        }
    }
    job
}

/// Returns the warnings for the scores of these jobs, as far as they are evaluations that the caller
/// may read.
pub(crate) fn incomparable(views: &Views<'_>, ids: [JobId; 2]) -> Vec<String> {
    let jobs = ids.into_iter().filter_map(|id| views.job(id)).filter(|it| it.kind().makes_scores());
    let mut contents = Contents::new();
    let jobs =
        Vec::from_iter(jobs.map(|it| with_settings(&views.coordinator.blobs, &mut contents, it)));
    let by_id = Vec::from_iter(jobs.iter().map(|it| (it.job.id, it)));
    evaluation_warnings(&by_id, JobEvaluation::rows_name)
}

/// Returns the requested jobs, and warnings about sweeps that lost trials.
fn select(views: &Views<'_>, request: &Request) -> Result<(BTreeSet<JobId>, Vec<String>), Error> {
    let (mut ids, mut warnings) = (BTreeSet::from_iter(request.jobs.iter().copied()), Vec::new());
    let state = views.state();
    for name in BTreeSet::from_iter(&request.sweeps) {
        let trials = state.in_sweep(name);
        if trials.is_empty() && state.sweep(name).is_none() {
            return Err(Refusal::UnknownSweep(name.clone()).into());
        }
        ids.extend(trials.into_iter().filter(|id| !groups::is_replaced_trial(state, *id)));
        warnings.extend(views.sweep(name, Importances::Omitted)?.losses.warnings(name));
    }
    if ids.len() > JOBS_MAX {
        let message = format!("{} jobs to compare, expected at most {JOBS_MAX}", ids.len());
        return Err(Error::Invalid(message));
    }
    Ok((ids, warnings))
}
