//! Test scores of versions, from the evaluation jobs that have measured their weights.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleetune_scheduler::registry::evaluations::Evaluations;
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::registry::change::RegistryChange;
use fleetune_scheduler::state::{Command, Job};
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::registry::{ModelVersion, TestScores, VersionId, VersionLine};
use fleetune_shared::{Artifact, JobId};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::evaluation_files::content_of;
use crate::requests::comparison::{Contents, with_settings};
use crate::requests::{Caller, Identity, Views};

/// Returns the scores of the `jobs` that the caller may read.
pub(crate) fn tests_of<'a>(
    views: &Views<'_>,
    jobs: impl Iterator<Item = &'a Job>,
) -> Vec<TestScores> {
    let (blobs, mut contents) = (&views.coordinator.blobs, Contents::new());
    let scores = |job| {
        let read = with_settings(blobs, &mut contents, job);
        // The scores of the weights count without those of their base.
        let of_base = read.job.artifact.as_ref().and_then(|it| it.file(Artifact::BASE_RESULTS));
        let of_base =
            of_base.and_then(|it| serde_json::from_slice(&content_of(blobs, it.blob)?).ok());
        TestScores::of(&read.job, &read.evaluation, of_base.unwrap_or_default())
    };
    jobs.filter_map(|job| views.job(job.id)).filter_map(scores).collect()
}

/// Test scores that a version should have.
pub(super) struct DueTests {
    /// All scores that the version should keep; `None` if these are the scores that it has.
    pub(super) changed: Option<Vec<TestScores>>,
    /// Evaluations whose scores the version lacks, and whose files this member lacks.
    pub(super) postponed: Vec<JobId>,
}

/// Returns the scores that a version of a model with this `owner` should keep, given these `evaluations`.
pub(super) fn due_tests(
    views: &Views<'_>,
    evaluations: &Evaluations<'_>,
    (version, owner): (&ModelVersion, &str),
) -> DueTests {
    let is_new = |id: JobId| version.tests.iter().all(|it| it.evaluation != id);
    let jobs = evaluations.of(&version.weights).iter().copied();
    let jobs = jobs.filter(|job| is_new(job.id) && version.keeps_tests_of(&job.spec.user, owner));
    let (ready, postponed): (Vec<_>, Vec<_>) =
        jobs.partition(|job| has_small_files(views.coordinator, job));
    let found = Some(tests_of(views, ready.into_iter())).filter(|it| !it.is_empty());
    let kept = found.map(|it| TestScores::kept(&version.tests, it));
    DueTests {
        changed: kept.filter(|all| all.iter().any(|it| is_new(it.evaluation))),
        postponed: postponed.iter().map(|job| job.id).collect(),
    }
}

/// Returns whether this member has the options and the base's scores of an evaluation. A new leader may
/// still lack them, and a version would then keep incomplete scores.
pub(super) fn has_small_files(coordinator: &Coordinator, job: &Job) -> bool {
    let mut small = job.files().filter(|file| file.bytes <= JobEvaluation::FILE_BYTES_MAX);
    small.all(|file| coordinator.blobs.open_complete(file.blob).is_ok())
}

/// Adds the scores of all evaluations that the caller may read to the view of a version.
pub(super) fn add_readable_tests(
    views: &Views<'_>,
    evaluations: &Evaluations<'_>,
    (version, owner): (&ModelVersion, &str),
    line: &mut VersionLine,
) {
    let jobs = evaluations.of(&version.weights).iter().copied();
    let jobs = jobs.filter(|job| version.tests.iter().all(|it| it.evaluation != job.id));
    line.tests = TestScores::kept(&version.tests, tests_of(views, jobs.clone()));
    let others = jobs.filter(|job| !version.keeps_tests_of(&job.spec.user, owner));
    let is_shown = |id: &JobId| line.tests.iter().any(|it| it.evaluation == *id);
    line.tests_not_kept = others.map(|job| job.id).filter(is_shown).collect();
}

/// Writes the scores of evaluation jobs into the versions whose weights they have measured. `jobs` is
/// `None` for all evaluations of the fleet. Returns the evaluations whose files this member still lacks.
pub(crate) async fn record(
    coordinator: &Arc<Coordinator>,
    jobs: Option<Vec<JobId>>,
) -> Result<Vec<JobId>, Error> {
    if coordinator.state(|state| Registry::of(state).is_empty()) {
        return Ok(Vec::new());
    }
    let (changes, postponed) =
        coordinator.read_local(move |it| changes(it, jobs.as_deref())).await?;
    for change in changes {
        match coordinator.propose(&Command::Registry(change)).await {
            // The version was removed meanwhile.
            Ok(_) | Err(Error::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(postponed)
}

fn changes(coordinator: &Coordinator, jobs: Option<&[JobId]>) -> (Vec<RegistryChange>, Vec<JobId>) {
    let leader = Caller::new(Identity::Local);
    let views = Views::new(coordinator, &leader);
    let state = views.state();
    let evaluations =
        jobs.map_or_else(|| Evaluations::all(state), |it| Evaluations::among(state, it));
    let (mut changes, mut later) = (Vec::new(), BTreeSet::new());
    for (name, model) in Registry::of(state).models() {
        for (number, version) in model.versions() {
            let due = due_tests(&views, &evaluations, (version, &model.owner));
            later.extend(due.postponed);
            if let Some(tests) = due.changed {
                let to = VersionId { name: name.clone(), number };
                changes.push(RegistryChange::SetTests { to, tests });
            }
        }
    }
    (changes, Vec::from_iter(later))
}
