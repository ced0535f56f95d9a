//! Promises of the manual, checked by what users can see: jobs, their files, views and messages.

use fleetune_scheduler::state::{Job, Phase};
use fleetune_shared::ending::Ending;
use fleetune_shared::sweep_view::final_result;
use fleetune_shared::view_query::{FoundName, GroupKind};
use fleetune_shared::{EvalSpec, FailureKind, JobId, JobSelection, Limits, Work};

use super::lab::{Lab, identity};

fn evaluated_by(job: &Job) -> Option<JobId> {
    match job.spec.to_work() {
        Work::Eval(EvalSpec { result_of, .. }) => result_of,
        _ => None,
    }
}

/// Returns the stored tests of a job.
pub(super) fn tests_of(lab: &Lab, tested: JobId) -> Vec<&Job> {
    lab.state().jobs().filter(|job| job.has_result() && evaluated_by(job) == Some(tested)).collect()
}

pub(super) fn measures_base(test: &Job) -> bool {
    !matches!(test.spec.to_work(), Work::Eval(EvalSpec { no_base: true, .. }))
}

/// Status 0 means that all the work that was asked for is there.
pub(super) fn success_means_all_work(lab: &Lab) {
    if !lab.ending().unwrap().is_success() {
        return;
    }
    let (view, asked) = (lab.view(), &lab.run.1);
    for stage in &view.stages {
        assert!(lab.state().job(stage.job.unwrap()).unwrap().has_result(), "{stage:?}");
    }
    let sweep = lab.details(lab.sweep().unwrap());
    let counted = Vec::from_iter(sweep.trials.iter().filter(|it| !it.results.is_empty()));
    // The user's own stop or cancellation of a trial is no loss.
    let waived = sweep
        .trials
        .iter()
        .filter(|it| it.excluded.as_ref().is_some_and(|it| it.contains("cancelled")));
    assert!(counted.len() + waived.count() >= asked.size, "{sweep:#?}");
    for rate in asked.rates().iter().filter(|_| asked.strategy == "grid") {
        assert!(
            sweep.trials.iter().any(|it| it.values["learning_rate"].parse() == Ok(*rate)),
            "no trial has {rate}"
        );
    }
    let complete = sweep.trials.iter().filter(|it| final_result(&sweep, it).is_some());
    let tested = if asked.tests_all { complete.collect() } else { vec![sweep.best().unwrap()] };
    let tests = Vec::from_iter(tested.iter().map(|trial| tests_of(lab, trial.job.unwrap())));
    assert!(tests.iter().all(|it| !it.is_empty()), "a trial is untested: {view:#?}");
    assert!(tests.iter().flatten().any(|it| measures_base(it)), "the base has no row: {view:#?}");
}

/// Nothing is removed that unfinished work needs.
pub(super) fn nothing_needed_was_removed(lab: &Lab) {
    for stage in lab.view().stages {
        // The files of a job that has failed or was cancelled are of no use to its pipeline.
        let message = stage.message.as_deref().unwrap_or_default();
        assert!(!message.contains("removed") || message == "its job was removed", "{stage:?}");
    }
}

fn has_bad_input(job: &Job) -> bool {
    job.phase == Phase::Failed
        && job.failure.as_ref().is_some_and(|it| it.kind == Some(FailureKind::Input))
}

/// Returns how far a job has got with its work, as far as the fleet still has that.
fn stored_progress(job: &Job, all: &[&Job]) -> Option<u64> {
    if job.has_result() && job.ending() == Some(Ending::Complete) {
        return Some(u64::MAX);
    }
    let mut tries = all.iter().filter(|it| it.id == job.id || it.resumed_from == Some(job.id));
    job.resumable_checkpoint().filter(|_| !tries.any(|it| has_bad_input(it))).map(|it| it.step)
}

/// Finished work is never done twice: no job that the fleet creates begins behind what an earlier one has stored.
pub(super) fn no_work_is_done_twice(lab: &mut Lab) {
    let state = lab.state().clone();
    let checked = std::mem::replace(&mut lab.history.checked, state.last_job().0);
    let seen = Vec::from_iter(state.jobs().filter(|job| !lab.is_worker(job)));
    for new in seen.iter().filter(|job| job.id.0 > checked) {
        if let Some(tested) = evaluated_by(new) {
            let covers = |test: &&Job| measures_base(test) || !measures_base(new);
            assert!(!tests_of(lab, tested).iter().any(covers), "job {tested} is tested again");
            continue;
        }
        // A trial that the user resumes in one sweep does not count for the equal trial of another.
        let ranked = lab.history.trials.get(&identity(new)).and_then(|it| state.job(*it));
        if lab.history.resumed.contains(&new.id)
            && ranked.is_some_and(|it| it.spec.sweep != new.spec.sweep)
        {
            continue;
        }
        // A trial counts by the job that its sweep has ranked last.
        let earlier = if new.trial.is_some() {
            Vec::from_iter(
                lab.history.trials.insert(identity(new), new.id).and_then(|it| state.job(it)),
            )
        } else {
            let others = seen.iter().copied().filter(|job| job.id < new.id && job.trial.is_none());
            others.filter(|job| identity(job) == identity(new)).collect()
        };
        // The values of a trial in a population do not tell its past.
        let is_in_population = lab.study.strategy == "pbt" && new.trial.is_some();
        if is_in_population || lab.history.resumed.contains(&new.id) {
            continue;
        }
        let begins_at = new.checkpoint.as_ref().map_or(0, |it| it.step);
        for job in earlier {
            assert!(
                begins_at >= stored_progress(job, &seen).unwrap_or(0),
                "job {} repeats job {}: {:?}",
                new.id,
                job.id,
                Vec::from_iter(seen.iter().map(|it| (it.id.0, &it.spec.name, it.ending())))
            );
        }
    }
}

/// A hint that names a command names one that works.
pub(super) fn hints_work(lab: &mut Lab) {
    let mut messages = Vec::from_iter(lab.view().stages.into_iter().filter_map(|it| it.message));
    messages.extend(lab.sweep().map(|sweep| lab.details(sweep).warnings()).unwrap_or_default());
    let results = lab.state().jobs().filter(|job| job.has_result());
    let removal =
        JobSelection { jobs: results.map(|job| job.id).collect(), ..JobSelection::default() };
    // An empty selection would match every job.
    let refusal = lab.state().removal(&removal).err().filter(|_| !removal.jobs.is_empty());
    messages.extend(refusal.map(|why| why.to_string()));
    // A hint that asks for patience is tried once the pipeline has ended.
    for message in messages.iter().filter(|it| !it.contains("after the end of pipeline")) {
        let saved = (lab.state().clone(), lab.history.clone());
        for line in message.split('`').filter_map(|part| part.strip_prefix("fleetune ")) {
            // A client sends the stored name.
            let words = line.split(' ').map(|it| it.strip_suffix(FoundName::FIRST).unwrap_or(it));
            if let Err(why) = run(lab, &Vec::from_iter(words)) {
                panic!("`{line}` fails with: {why}; it was proposed in: {message}");
            }
        }
        (lab.fleet().state, lab.history) = saved;
    }
}

fn run(lab: &mut Lab, words: &[&str]) -> Result<(), String> {
    match *words {
        ["job", "resume", ref ranges @ ..] => {
            let ranges = ranges.iter().flat_map(|it| it.split(',')).filter(|it| !it.is_empty());
            let ends = ranges.map(|it| it.split_once('-').unwrap_or((it, it)));
            let mut jobs =
                ends.flat_map(|(first, last)| first.parse().unwrap()..=last.parse().unwrap());
            jobs.try_for_each(|job| lab.resume(JobId(job)))
        }
        ["sweep", "retry", name] => lab.retry(name),
        ["sweep", "extend", name, "--trials", count] => lab.extend_by(name, count.parse().unwrap()),
        // A new value is refused for the same reasons as more trials, apart from a full grid.
        ["sweep", "extend", name, "--set", _] => match lab.extend_by(name, 1) {
            Err(why) if why.contains("covers all combinations") => Ok(()),
            outcome => outcome,
        },
        ["sweep", "cancel", name] => lab.cancel(GroupKind::Sweep, name),
        ["pipeline", "cancel", name] => lab.cancel(GroupKind::Pipeline, name),
        ["limits", "set"] => Ok(()),
        _ => Err("this test does not know the command".into()),
    }
}

/// Submitting again always reaches the end, and then does nothing a second time.
pub(super) fn submitting_again_reaches_the_end(lab: &mut Lab) {
    lab.fleet().limit(None, Limits::default());
    // The agents rest after machine failures.
    lab.fleet().wait(3_600_000);
    lab.finish();
    lab.submit();
    lab.finish();
    assert_eq!(lab.ending(), Some(Ending::Complete), "{:#?}", lab.view());
    let last_job = lab.state().last_job();
    lab.submit();
    assert_eq!(
        (lab.ending(), lab.state().last_job()),
        (Some(Ending::Complete), last_job),
        "{:#?}",
        lab.view()
    );
}
