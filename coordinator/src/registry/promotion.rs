//! Moves of aliases through their gates. This module reads the stored answers, and
//! [`fleetune_scheduler::registry::gate`] judges them.

use std::sync::Arc;

use fleetune_scheduler::compare::comparable::EvaluationJob;
use fleetune_scheduler::registry::evaluations::is_test_of;
use fleetune_scheduler::registry::gate::{Criterion, Tested, first_test, kept_test, paired_test};
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::registry::change::RegistryChange;
use fleetune_scheduler::state::{Command, Refusal};
use fleetune_shared::registry::{
    Alias, GATE_TESTS_MAX, GateDecision, GateDemand, GateJobs, GateTest, ModelName, ModelVersion,
    PromoteRequest, Promotion, PromotionOutcome, ScoreGoal, TestScores, VersionId,
};
use fleetune_shared::{Artifact, JobId};

use super::changes::require_own;
use super::scores::has_small_files;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::answers::{AnswerFiles, with_answers};
use crate::requests::comparison::{Contents, with_settings};
use crate::requests::model_owners::editor;
use crate::requests::{Caller, Views, once, views};

/// Moves an alias to a version if the evaluations of a request support that.
pub(crate) async fn promote(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    PromoteRequest { version, alias, from, tests, user }: PromoteRequest,
) -> Result<Promotion, Error> {
    let (VersionId { name, number }, editor) = (version.clone(), editor(caller, user)?);
    let subject = format!("{name}@{alias} to version {number}");
    caller.set_subject(&subject);
    let fewest = usize::from(from.is_some_and(|it| it != number));
    if !(fewest..=GATE_TESTS_MAX).contains(&tests.len()) {
        let found = tests.len();
        return Err(Error::Invalid(format!("{found} tests, expected 1 to {GATE_TESTS_MAX}")));
    }
    coordinator.node.read_barrier().await?;
    let candidate = coordinator.state(|state| {
        require_own(state, &name, &editor)?;
        let (_, found) = Registry::of(state).find(&version.into()).map_err(Error::Unready)?;
        Ok::<_, Error>(found.clone())
    })?;
    let decision =
        gated(coordinator, caller, (&name, &candidate), (alias, from), (tests, None)).await?;
    let now = || {
        coordinator.state(|state| Registry::of(state).promotion(&name, number, decision.clone()))
    };
    // On a full disk, a removal deletes the files of a version before the log has that removal.
    let _turn = coordinator.removal_turn.read().await;
    let mut promotion = now();
    if once::receipt(coordinator, caller).is_some() {
        promotion = Promotion::of(decision.clone(), number, from);
    } else if promotion.outcome == PromotionOutcome::Promoted {
        let (name, decision) = (name.clone(), Box::new(decision.clone()));
        let change = RegistryChange::Promote { name, number, decision, editor };
        match once::propose(coordinator, caller, Command::Registry(change)).await {
            // Another change of the alias has reached the log first.
            Err(Error::Refused(_)) if now().outcome != PromotionOutcome::Promoted => {
                promotion = now();
            }
            proposed => proposed?,
        }
    }
    caller.set_subject(format!("{subject}; {}", promotion.summary()));
    Ok(promotion)
}

/// Tests a candidate against the version `from`, by the evaluations that a gate names. `goal` applies without any.
pub(super) async fn gated(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    (name, candidate): (&ModelName, &ModelVersion),
    (alias, from): (Alias, Option<u64>),
    (pairs, goal): (Vec<GateJobs>, Option<ScoreGoal>),
) -> Result<GateDecision, Error> {
    let incumbent =
        coordinator.state(|state| Registry::of(state).model(name).ok()?.version(from?).cloned());
    // Either the alias is new, or it has moved away from a removed version, which the state notices.
    let Some(incumbent) = incumbent else {
        let failed = first_test(&Criterion::of(goal, [candidate; 2]), &candidate.tests);
        return Ok(GateDecision {
            alias,
            from,
            tests: Vec::from_iter(failed.filter(|_| from.is_none())),
        });
    };
    let version = candidate.clone();
    let read = move |views: &Views<'_>| -> Result<Vec<_>, Error> {
        let of_pair = |pair: &GateJobs| -> Result<_, Error> {
            let new = evaluation_of(views, pair.candidate, (&version, "candidate"))?;
            let old = evaluation_of(views, pair.incumbent, (&incumbent, "incumbent"))?;
            Ok((pair.demand, Criterion::of(pair.goal.clone(), [&version, &incumbent]), [new, old]))
        };
        pairs.iter().map(of_pair).collect()
    };
    let jobs = views::read_again(coordinator, caller, read).await??;
    let tests: Vec<GateTest> = with_answers(coordinator, move |files| {
        jobs.iter()
            .map(|(demand, criterion, pair)| test(files, *demand, criterion, pair.each_ref()))
            .collect()
    })
    .await?;
    Ok(GateDecision { alias, from, tests })
}

/// Compares a candidate with the version that has an alias now, on all rows that both were tested on.
pub(super) async fn by_stored_tests(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    (name, candidate): (&ModelName, &ModelVersion),
    alias: Alias,
    goal: Option<ScoreGoal>,
) -> Result<GateDecision, Error> {
    let known = coordinator.state(|state| {
        let model = Registry::of(state).model(name).ok()?;
        let from = *model.aliases.get(&alias)?;
        // An equal version may keep tests whose jobs were removed.
        let equal = model.equal_version(&candidate.weights, u64::MAX);
        let kept = equal.and_then(|it| model.version(it)).map_or(&[][..], |it| &it.tests[..]);
        let own = TestScores::kept(kept, candidate.tests.clone());
        let incumbent = model.version(from)?;
        Some((from, Criterion::of(goal, [candidate, incumbent]), [own, incumbent.tests.clone()]))
    });
    let Some((from, criterion, scores)) = known else {
        return Ok(GateDecision { alias, from: None, tests: Vec::new() });
    };
    let read = move |views: &Views<'_>| scores.map(|all| with_jobs(views, all));
    let [news, olds] = views::read_again(coordinator, caller, read).await?;
    let mut tests = with_answers(coordinator, move |files| {
        let mut found: Vec<GateTest> = Vec::new();
        for new in &news {
            for old in &olds {
                found.extend(stored_test(files, &criterion, [new, old])?);
            }
        }
        Ok(found)
    })
    .await?;
    tests.sort_by_key(|it| it.passed);
    tests.truncate(GATE_TESTS_MAX);
    Ok(GateDecision { alias, from: Some(from), tests })
}

/// Scores that a version keeps, with their job if the caller can still read its answers.
type StoredTest = (TestScores, Option<EvaluationJob>);

fn with_jobs(views: &Views<'_>, all: Vec<TestScores>) -> Vec<StoredTest> {
    let job_of = |id: JobId| {
        views
            .state()
            .job(id)
            .filter(|it| it.has_result() && has_small_files(views.coordinator, it))?;
        Some(with_settings(&views.coordinator.blobs, &mut Contents::new(), views.job(id)?))
    };
    let with_job = |scores: TestScores| {
        let job = job_of(scores.evaluation);
        (scores, job)
    };
    all.into_iter().map(with_job).collect()
}

/// Compares two stored tests by their answers, or else by their scores; `None` if they are not comparable.
fn stored_test(
    files: &AnswerFiles,
    criterion: &Criterion,
    [new, old]: [&StoredTest; 2],
) -> Result<Option<GateTest>, Error> {
    if let (Some(own), Some(other)) = (&new.1, &old.1)
        && own.evaluation.has_rows_of(&other.evaluation)
    {
        let paired = test(files, GateDemand::NotKnownWorse, criterion, [own, other]);
        if let Some(paired) = if_tested(paired, [own.job.id, other.job.id])? {
            return Ok(Some(paired));
        }
    }
    Ok(kept_test(criterion, [&new.0, &old.0]))
}

/// Returns the test of the answers of two `jobs`; `None` if they cannot be tested, now or later.
fn if_tested(found: Result<GateTest, Error>, jobs: [JobId; 2]) -> Result<Option<GateTest>, Error> {
    match found {
        Err(error) if !error.is_retryable() => {
            tracing::warn!(%error, ?jobs, "stored answers are unreadable, so only their scores are compared");
            Ok(None)
        }
        found => Ok(Some(found?).filter(|it| it.change.is_some())),
    }
}

fn test(
    files: &AnswerFiles,
    demand: GateDemand,
    criterion: &Criterion,
    [new, old]: [&EvaluationJob; 2],
) -> Result<GateTest, Error> {
    let answers_of = |it: &EvaluationJob| {
        let file = it.job.artifact.as_ref().and_then(Artifact::answers);
        file.map(|file| files.index(file)).transpose()
    };
    let (of_new, of_old) = (answers_of(new)?, answers_of(old)?);
    let new = Tested { job: new, answers: of_new.as_deref() };
    let old = Tested { job: old, answers: of_old.as_deref() };
    Ok(paired_test(demand, criterion, [new, old]))
}

/// Returns the job `id`, if it is a stored evaluation of a version that the caller may read. `role` names
/// that version in an error.
fn evaluation_of(
    views: &Views<'_>,
    id: JobId,
    (version, role): (&ModelVersion, &str),
) -> Result<EvaluationJob, Error> {
    let job = views.state().job(id).ok_or(Refusal::UnknownJob(id))?;
    views.caller.require_read(views.state(), id, "use its answers")?;
    if !is_test_of(job, &version.weights) {
        return Err(Error::Invalid(format!("job {id} is no finished evaluation of the {role}")));
    }
    if !job.has_result() {
        return Err(Error::Unready(format!(
            "the answers of job {id} were removed; evaluate again"
        )));
    }
    if !has_small_files(views.coordinator, job) {
        return Err(Error::Unavailable(format!("the leader still lacks files of job {id}")));
    }
    let view = views.job(id).ok_or(Refusal::UnknownJob(id))?;
    Ok(with_settings(&views.coordinator.blobs, &mut Contents::new(), view))
}

#[cfg(test)]
mod tests {
    use fleetune_blobs::BlobError;
    use fleetune_shared::BlobHash;

    use super::*;

    #[test]
    fn lost_answers_give_way_to_the_kept_scores_unless_a_retry_may_read_them() {
        let after = |error| if_tested(Err(error), [JobId(1), JobId(2)]);
        assert!(matches!(after(BlobError::Missing(BlobHash([1; 32])).into()), Ok(None)));
        assert!(matches!(after(Error::Invalid("no JSON".into())), Ok(None)));
        assert!(matches!(
            after(Error::Unavailable("no member".into())),
            Err(Error::Unavailable(_))
        ));
    }
}
