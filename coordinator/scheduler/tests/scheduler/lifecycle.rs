//! Lifecycle of jobs while agents join, disconnect and reconnect.

mod control;
mod faults;
mod loops;
mod memory;

use crate::registry::version_of;
use crate::scenario::{
    Fleet, LEASE_MS, artifact, finished, is_queued, is_stale, name, needs, phase, urgent,
};
use fleetune_scheduler::list;
use fleetune_scheduler::state::{Command, Effect, Refusal, Reply, Report, StopReason, Submitted};
use fleetune_scheduler::view;
use fleetune_shared::provenance::{ProvenanceFilter, file_digest};
use fleetune_shared::result_filter::{ResultFilter, ResultKind};
use fleetune_shared::view::{JobFilter, JobPage, JobPhase, Verdict};
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, Attempt, BlobHash, ByteSize, FailureKind, FileName,
    Input, InputRole, JobId, JobSelection, JobSpec, MergeSpec, RequestId, Work,
};

#[test]
fn a_job_runs_from_queue_to_result() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(1.0));
    assert_eq!(phase(fleet.job(job)), "queued");
    fleet.settle();
    assert_eq!(phase(fleet.job(job)), "assigned");
    fleet.start(job);
    assert_eq!(phase(fleet.job(job)), "running");
    fleet.finish(job);
    assert_eq!(phase(fleet.job(job)), "succeeded");
    assert_eq!(fleet.state.vram_bytes_reserved(&name("one")), 0);
}

#[test]
fn a_retried_submission_is_the_same_submission() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let submit =
        Command::Submit { request: RequestId("r".into()), specs: vec![needs(1.0)], now_ms: 1 };
    let first = fleet.apply(submit.clone()).reply;
    assert_eq!(fleet.apply(submit).reply, first);
    assert_eq!(fleet.state.jobs().count(), 1);
}

#[test]
fn a_refusal_is_not_stored() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let before = fleet.state.hash();
    assert!(matches!(fleet.try_submit(needs(100.0)), Submitted::Refused(_)));
    assert_eq!(fleet.state.hash(), before);
}

#[test]
fn silent_agent_loses_its_jobs_and_late_reports_are_ignored() {
    let mut fleet = Fleet::with(&[("one", 10.0), ("two", 10.0)]);
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    fleet.start(job);
    let first = fleet.place(job).unwrap().to_owned();
    let other = if first == "one" { "two" } else { "one" };
    fleet.disconnect(&first);
    fleet.wait(LEASE_MS - 1);
    fleet.settle();
    assert_eq!(fleet.place(job), Some(first.as_str()), "within its lease nothing happens");
    fleet.wait(2);
    fleet.settle();
    assert_eq!(fleet.place(job), Some(other));
    assert_eq!(fleet.job(job).attempt, Attempt(2));

    let before = fleet.state.hash();
    assert!(is_stale(&fleet.report(job, 1, &first, finished())));
    assert!(
        is_stale(&fleet.report(job, 2, &first, finished())),
        "the right number from the wrong agent"
    );
    assert_eq!(fleet.state.hash(), before);
    fleet.finish(job);
    assert!(is_stale(&fleet.report(job, 1, &first, finished())), "one result only");
}

#[test]
fn a_zombie_that_returns_is_fenced() {
    let mut fleet = Fleet::with(&[("one", 10.0), ("two", 10.0)]);
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    let first = fleet.place(job).unwrap().to_owned();
    fleet.disconnect(&first);
    fleet.wait(LEASE_MS + 1);
    fleet.settle();
    let applied = fleet.join(&first, 10.0, &[(job, Attempt(1))]);
    let fenced = applied
        .effects
        .iter()
        .any(|e| matches!(e, Effect::Stop { attempt: Attempt(1), reason: StopReason::Fenced, .. }));
    assert!(fenced, "{:?}", applied.effects);
}

#[test]
fn an_agent_that_reconnects_with_its_trainer_keeps_it() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    fleet.start(job);
    let applied = fleet.join("one", 10.0, &[(job, Attempt(1))]);
    assert_eq!(applied.effects, [Effect::Replan]);
    assert_eq!((phase(fleet.job(job)), fleet.job(job).attempt), ("running", Attempt(1)));
}

#[test]
fn an_agent_restarted_without_its_trainer_gives_the_job_back() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    fleet.start(job);
    fleet.join("one", 10.0, &[]);
    assert!(is_queued(fleet.job(job)));
    fleet.settle();
    assert_eq!(fleet.job(job).attempt, Attempt(2));
}

#[test]
fn unknown_reservation_is_resent() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    let applied = fleet.join("one", 10.0, &[]);
    let told = Effect::Start { agent: name("one"), job, attempt: Attempt(1) };
    assert!(applied.effects.contains(&told));
}

#[test]
fn a_name_belongs_to_the_key_that_took_it() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let forged = Command::Join {
        agent: name("one"),
        key_hash: [9; 32],
        instance: 1,
        offer: crate::scenario::offer(80.0),
        active: Vec::new(),
        version: String::new(),
        protocol: fleet.protocol,
        now_ms: 0,
    };
    assert_eq!(fleet.apply(forged).reply, Err(Refusal::NameTaken(name("one"))));
}

#[test]
fn a_copy_of_an_agent_is_admitted_only_after_a_lease_of_silence() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let last_contact_ms = fleet.liveness.last_contact_ms(&name("one"));
    let admits = |fleet: &Fleet, instance, later_ms| {
        let agent = fleet.state.agent(&name("one")).unwrap();
        fleet.liveness.admits(agent, instance, 10_000, last_contact_ms + later_ms)
    };
    // The restarted agent itself, and an agent of an older version.
    assert!(admits(&fleet, 1, 0) && admits(&fleet, 0, 0));
    assert!(!admits(&fleet, 2, 10_000));
    assert!(admits(&fleet, 2, 10_001));
    // A new leader has not received a message from any agent yet.
    fleet.liveness.leader_since_ms = last_contact_ms + 20_000;
    assert!(!admits(&fleet, 2, 25_000));
}

#[test]
fn when_most_agents_vanish_at_once_nothing_is_reassigned_for_a_while() {
    let mut fleet = Fleet::with(&[("a", 10.0), ("b", 10.0), ("c", 10.0)]);
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    fleet.start(job);
    let place = fleet.place(job).unwrap().to_owned();
    for agent in ["a", "b", "c"] {
        fleet.disconnect(agent);
    }
    fleet.wait(2 * LEASE_MS);
    fleet.settle();
    assert_eq!(fleet.place(job), Some(place.as_str()));
    fleet.wait(10 * LEASE_MS);
    fleet.settle();
    assert!(is_queued(fleet.job(job)), "but not for ever");
}

#[test]
fn a_new_leader_loses_no_job() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    fleet.start(job);
    // A new leader knows neither the sessions nor the times of the last messages.
    fleet.now_ms += 100 * LEASE_MS;
    fleet.liveness =
        fleetune_scheduler::Liveness { leader_since_ms: fleet.now_ms, ..Default::default() };
    fleet.settle();
    assert_eq!(phase(fleet.job(job)), "running");
}

#[test]
fn a_checkpoint_only_moves_forward() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    fleet.start(job);
    for step in [5, 3, 8] {
        let artifact = artifact(ArtifactKind::Checkpoint, step);
        assert!(fleet.report(job, 1, "one", Report::Checkpoint { artifact }).reply.is_ok());
    }
    assert_eq!(fleet.job(job).checkpoint.as_ref().map(|c| c.step), Some(8));
    fleet.report(
        job,
        1,
        "one",
        Report::Released { message: "asked to".into(), vram_bytes_peak: None },
    );
    assert_eq!(
        fleet.job(job).checkpoint.as_ref().map(|c| c.step),
        Some(8),
        "kept for the next attempt"
    );
}

#[test]
fn bad_input_fails_at_once_a_bad_machine_after_a_few_tries() {
    let failed =
        |kind| Report::Failed { kind, message: "row 3 has no text".into(), vram_bytes_peak: None };
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let wrong = fleet.submit(needs(1.0));
    fleet.settle();
    fleet.report(wrong, 1, "one", failed(FailureKind::Input));
    assert_eq!(phase(fleet.job(wrong)), "failed");
    assert!(fleet.explain(wrong).summary.contains("row 3"));

    let unlucky = fleet.submit(needs(1.0));
    for attempt in 1..=5 {
        assert!(is_queued(fleet.job(unlucky)));
        fleet.wait(300_000);
        fleet.settle();
        fleet.report(unlucky, attempt, "one", failed(FailureKind::Machine));
    }
    assert_eq!(phase(fleet.job(unlucky)), "failed");
}

// ── bad machines ──

const SECOND: u64 = 1_000;

#[test]
fn one_bad_machine_uses_up_no_job_while_another_is_busy() {
    let mut fleet = Fleet::with(&[("bad", 10.0), ("good", 10.5)]);
    let running = fleet.submit(needs(10.0));
    fleet.settle();
    let jobs: Vec<_> = (0..6).map(|_| fleet.submit(needs(9.0))).collect();
    let mut tries = 0;
    for _ in 0..20 * 60 {
        fleet.settle();
        if let Some(job) = jobs.iter().find(|job| fleet.place(**job) == Some("bad")) {
            fleet.fault(*job, "No space left on device (os error 28)\nand more");
            tries += 1;
        }
        fleet.wait(SECOND);
    }
    assert!(tries <= 8, "{tries} tries in 20 minutes on a machine that fails each");
    assert!(jobs.iter().all(|job| fleet.job(*job).machine_failures <= 2));
    fleet.finish(running);
    for _ in 0..6 {
        fleet.settle();
        let next = jobs.iter().find(|job| fleet.place(**job) == Some("good"));
        fleet.finish(*next.expect("the good machine has the next job"));
        fleet.wait(SECOND);
    }
}

#[test]
fn backoff_and_retry_show_duration_and_reason() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let jobs = [fleet.submit(needs(4.0)), fleet.submit(needs(4.0))];
    fleet.settle();
    let why = "uploading adapter: No space left on device";
    fleet.fault(jobs[0], why);
    let expected = format!("attempt 1 failed on `one`, and the job is tried again in 2 s: {why}");
    assert_eq!(fleet.explain(jobs[0]).summary, expected);
    fleet.fault(jobs[1], why);
    fleet.wait(10 * SECOND);
    fleet.settle();
    let backoff = format!("in backoff for 20 s after 2 machine faults in a row, the last: {why}");
    let explained = fleet.explain(jobs[0]);
    assert_eq!(explained.summary, format!("`one` is large enough but is unavailable ({backoff})"));
    assert_eq!(explained.expected_start_ms, Some(fleet.now_ms + 20 * SECOND));
    let hint = "once the fault is repaired, `fleetune agent resume one` lets the job start there";
    assert_eq!(explained.hint.as_deref(), Some(hint));
    let listed = &view::agents(&fleet.state, &fleet.liveness)[0];
    assert_eq!(listed.offer.availability.reason(fleet.now_ms), Some(backoff));

    // After the pause, the agent gets only one job. Progress of this job clears the faults.
    fleet.wait(20 * SECOND);
    fleet.settle();
    assert_eq!((fleet.place(jobs[0]), fleet.place(jobs[1])), (Some("one"), None));
    fleet.start(jobs[0]);
    fleet.checkpoint(jobs[0], 5);
    fleet.settle();
    assert_eq!(fleet.place(jobs[1]), Some("one"));
}

#[test]
fn repaired_agent_is_resumed_manually() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    for _ in 0..2 {
        let job = fleet.submit(needs(9.0));
        fleet.settle();
        fleet.fault(job, "no driver");
    }
    let next = fleet.submit(needs(9.0));
    fleet.settle();
    assert!(is_queued(fleet.job(next)));
    fleet.apply(Command::Pause { agent: name("one"), paused: false });
    fleet.settle();
    assert_eq!(fleet.place(next), Some("one"));
}

#[test]
fn jobs_that_fail_everywhere_leave_their_agents_alone() {
    let mut fleet = Fleet::with(&[("a", 10.0), ("b", 10.0)]);
    let crashing = [fleet.submit(needs(9.0)), fleet.submit(needs(9.0))];
    while crashing.iter().any(|job| !fleet.job(*job).is_final()) {
        fleet.settle();
        for job in crashing {
            if fleet.place(job).is_some() {
                fleet.fault(job, "a defect in the trainer");
            }
        }
        fleet.wait(10 * SECOND);
    }
    for agent in fleet.state.agents() {
        assert!(agent.accepts_jobs(fleet.now_ms) && !agent.health.is_on_probation(), "{agent:?}");
    }
}

#[test]
fn a_job_that_an_agent_declines_goes_to_another() {
    let mut fleet = Fleet::with(&[("old", 10.0), ("wide", 20.0)]);
    let job = fleet.submit(needs(9.0));
    fleet.settle();
    let unreadable = || Report::Unreadable { message: "unknown key".into() };
    assert!(fleet.report(job, 1, "old", unreadable()).reply.is_ok());
    fleet.settle();
    assert_eq!(fleet.place(job), Some("wide"));
    assert_eq!(fleet.job(job).machine_failures, 0);

    // If no agent can read the job, it waits until an agent has joined again.
    assert!(fleet.report(job, 2, "wide", unreadable()).reply.is_ok());
    fleet.settle();
    let explained = fleet.explain(job);
    assert_eq!(explained.summary, "`old` is large enough but cannot read this job");
    assert_eq!(explained.gpus[0].verdict, Verdict::Unsuitable);
    fleet.wait(SECOND);
    fleet.join("old", 10.0, &[]);
    fleet.settle();
    assert_eq!(fleet.place(job), Some("old"));
}

#[test]
fn cancel_and_completion_race_to_one_end() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(1.0));
    fleet.settle();
    fleet.start(job);
    let applied = fleet.apply(Command::Cancel { job, now_ms: 5 });
    let stopped = |e: &Effect| matches!(e, Effect::Stop { reason: StopReason::Cancelled, .. });
    assert!(applied.effects.iter().any(stopped));
    assert!(is_stale(&fleet.report(job, 1, "one", finished())));
    assert_eq!(phase(fleet.job(job)), "cancelled");

    let done = fleet.submit(needs(1.0));
    fleet.settle();
    fleet.finish(done);
    let late = fleet.apply(Command::Cancel { job: done, now_ms: 6 });
    assert_eq!(late.reply, Err(Refusal::Ended { job: done, phase: "succeeded" }));
}

#[test]
fn a_cancelled_job_names_the_agent_of_its_last_attempt() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(1.0));
    fleet.settle();
    fleet.start(job);
    fleet.apply(Command::AgentLost { agent: name("one"), now_ms: 0 });
    fleet.join("two", 10.0, &[]);
    fleet.wait(600_000);
    fleet.settle();
    fleet.start(job);
    fleet.apply(Command::Cancel { job, now_ms: 600_000 });
    assert_eq!(view::job(&fleet.state, &fleet.liveness, fleet.job(job)).agent, Some(name("two")));
}

#[test]
fn a_result_whose_acknowledgement_was_lost_is_acknowledged_again() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(1.0));
    fleet.settle();
    fleet.finish(job);
    let before = fleet.state.hash();
    assert_eq!(fleet.report(job, 1, "one", finished()).reply, Ok(Reply::Done));
    assert_eq!(fleet.state.hash(), before);
}

fn reads(role: InputRole, blob: u8) -> Input {
    let name = FileName::try_from(format!("file-{blob}")).unwrap();
    Input { role, file: ArtifactFile { name, blob: BlobHash([blob; 32]), bytes: ByteSize(100) } }
}

fn selection(jobs: &[JobId]) -> JobSelection {
    JobSelection { jobs: jobs.iter().copied().collect(), ..JobSelection::default() }
}

#[test]
fn removal_keeps_files_of_other_jobs() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let (model, data) = (reads(InputRole::Model, 1), reads(InputRole::Data, 2));
    let trained = fleet.submit(JobSpec { inputs: vec![model.clone(), data.clone()], ..needs(1.0) });
    fleet.settle();
    fleet.finish(trained);
    let work = Work::Merge(MergeSpec { adapter_of: Some(trained) });
    let merge = fleet.submit(JobSpec { work, inputs: vec![model.clone()], ..needs(1.0) });

    let removal = fleet.state.removal(&selection(&[trained])).unwrap();
    assert_eq!(removal.bytes_freed, ByteSize(100), "the merge reads the model");
    let applied = fleet.apply(Command::RemoveJobs { jobs: removal.jobs });
    assert!(applied.effects.contains(&Effect::Removed(trained)), "{applied:?}");
    assert!(fleet.state.job(trained).is_none() && fleet.state.was_removed(trained));
    assert_eq!(fleet.job(merge).files().next(), Some(&model.file));
    let lineage = &fleet.job(merge).removed_parents[0];
    assert_eq!((lineage.job, &lineage.data[..]), (trained, &[data.file.blob][..]));
    // The agent may still send a report about the removed job.
    let late = fleet.report(trained, 1, "one", finished());
    assert_eq!(late.reply, Err(Refusal::UnknownJob(trained)));
    assert_eq!(fleet.submit(needs(1.0)), JobId(3), "job numbers are not reused");
}

#[test]
fn removal_is_atomic_and_requires_ended_jobs() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let jobs = [1.0, 2.0, 3.0, 4.0].map(|gib| {
        let sweep = Some("tone".to_owned());
        fleet.submit(JobSpec {
            sweep,
            inputs: vec![reads(InputRole::Data, gib as u8)],
            ..needs(gib)
        })
    });
    fleet.settle();
    fleet.finish(jobs[0]);
    fleet.now_ms = 9_000;
    fleet.apply(Command::Cancel { job: jobs[1], now_ms: 9_000 });
    let sweep = JobSelection { sweep: Some("tone".into()), ..JobSelection::default() };
    let refused = fleet.state.removal(&sweep).unwrap_err();
    assert_eq!(refused, Refusal::Unended(jobs[2..].to_vec()));
    assert!(refused.to_string().contains("`fleetune job cancel 3-4` ends them"), "{refused}");
    let before = fleet.state.hash();
    let all = Command::RemoveJobs { jobs: jobs.into() };
    assert_eq!(fleet.apply(all).reply, Err(refused));
    assert_eq!(fleet.state.hash(), before);

    let ended = |ms| JobSelection { ended_before_ms: Some(ms), ..sweep.clone() };
    let removal = |selection: &JobSelection| fleet.state.removal(selection).unwrap().jobs;
    assert_eq!(removal(&ended(9_000)), jobs[..1].iter().copied().collect());
    assert_eq!(removal(&ended(9_001)), jobs[..2].iter().copied().collect());
    let cancelled = JobSelection { phases: [JobPhase::Cancelled].into(), ..sweep.clone() };
    assert_eq!(removal(&cancelled), [jobs[1]].into());
}

#[test]
fn a_job_has_files_as_long_as_something_can_use_them() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(JobSpec { inputs: vec![reads(InputRole::Data, 1)], ..needs(1.0) });
    fleet.settle();
    fleet.start(job);
    let saved = reads(InputRole::Data, 2).file;
    let artifact = Artifact { files: vec![saved], ..artifact(ArtifactKind::Checkpoint, 5) };
    fleet.report(job, 1, "one", Report::Checkpoint { artifact });
    assert_eq!(fleet.job(job).files().count(), 2);
    fleet.apply(Command::Cancel { job, now_ms: 5 });
    assert_eq!(fleet.job(job).files().count(), 2, "a new job can resume it");
    fleet.apply(Command::RemoveFiles { jobs: [job].into(), now_ms: 7 });
    assert_eq!(fleet.job(job).files().count(), 0);
    assert_eq!(fleet.job(job).files_removed_ms, Some(7));
    assert!(fleet.state.removal_of_files(&selection(&[job])).unwrap().jobs.is_empty());
}

#[test]
fn a_forgotten_agent_gives_back_its_jobs_and_its_name() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(6.0));
    fleet.settle();
    fleet.apply(Command::Forget { agent: name("one"), now_ms: 5 });
    assert!(is_queued(fleet.job(job)) && fleet.state.agent(&name("one")).is_none());
    let key_hash = [9; 32];
    let (agent, offer, active) = (name("one"), crate::scenario::offer(80.0), Vec::new());
    let (instance, version, protocol, now_ms) = (2, String::new(), fleet.protocol, 6);
    let joined =
        Command::Join { agent, key_hash, instance, offer, active, version, protocol, now_ms };
    let joined = fleet.apply(joined);
    assert!(joined.reply.is_ok(), "{joined:?}");
}

#[test]
fn commands_survive_the_log_and_unknown_ones_do_not() {
    let command =
        Command::Submit { request: RequestId("r".into()), specs: vec![needs(1.0)], now_ms: 1 };
    let bytes = serde_json::to_vec(&command).unwrap();
    assert_eq!(serde_json::from_slice::<Command>(&bytes).unwrap(), command);
    assert!(serde_json::from_str::<Command>(r#"{"reboot":{}}"#).is_err());
}

#[test]
fn a_copy_of_the_state_has_the_same_jobs_until_one_changes() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let [first, second] = [1.0, 2.0].map(|gib| fleet.submit(needs(gib)));
    let copy = fleet.state.clone();
    fleet.settle();
    let now_ms = fleet.now_ms;
    fleet.apply(Command::Cancel { job: second, now_ms });
    assert_eq!(
        (phase(fleet.job(second)), phase(copy.job(second).unwrap())),
        ("cancelled", "queued")
    );
    let untouched = fleet.submit(needs(3.0));
    let copy = fleet.state.clone();
    fleet.start(first);
    let is_shared = |id| std::ptr::eq(fleet.job(id), copy.job(id).unwrap());
    assert!(is_shared(second) && is_shared(untouched), "a copy shares unchanged jobs");
    assert!(!is_shared(first));
}

#[test]
fn jobs_are_listed_page_by_page_newest_first() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let in_sweep = |gib| JobSpec { sweep: Some("ranks".into()), ..needs(gib) };
    let ids: Vec<JobId> = (1..=5).map(|gib| fleet.submit(in_sweep(f64::from(gib)))).collect();
    let other = fleet.submit(needs(1.0));
    fleet.settle();
    fleet.start(ids[0]);
    fleet.finish(ids[0]);
    let page = |filter: &JobFilter| list::page(&fleet.state, &fleet.liveness, filter, &|_| true);
    let numbers = |page: &JobPage| page.jobs.iter().map(|job| job.id).collect::<Vec<_>>();

    let mut filter = JobFilter { limit: Some(4), ..JobFilter::default() };
    let first = page(&filter);
    assert_eq!(numbers(&first), [other, ids[4], ids[3], ids[2]]);
    assert_eq!((first.total, first.next), (6, Some(ids[2])));
    filter.after = first.next;
    let last = page(&filter);
    assert_eq!((numbers(&last), last.total, last.next), (vec![ids[1], ids[0]], 6, None));

    let succeeded = JobFilter {
        phases: vec![JobPhase::Succeeded],
        sweep: Some("ranks".into()),
        results: true,
        ..JobFilter::default()
    };
    let page = page(&succeeded);
    assert_eq!((numbers(&page), page.total), (vec![ids[0]], 1));
    assert!(page.jobs[0].artifact.is_some() && page.jobs[0].lineage.is_some());
    let none = JobFilter { sweep: Some("others".into()), ..succeeded };
    assert_eq!(list::page(&fleet.state, &fleet.liveness, &none, &|_| true), JobPage::default());
}

#[test]
fn only_readable_jobs_are_found_by_their_data_and_base() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    for (user, name, byte) in [("ann", "a", 1), ("ann", "b", 1), ("ann", "a", 2), ("bob", "a", 1)] {
        let name = FileName::try_from(format!("{name}.csv")).unwrap();
        let file = ArtifactFile { name, blob: BlobHash([byte; 32]), bytes: ByteSize(1) };
        let inputs = vec![Input { role: InputRole::Data, file }];
        fleet.submit(JobSpec { user: user.into(), inputs, ..needs(1.0) });
    }
    let found = |byte: Option<u8>, base: Option<&str>| {
        let data = byte.map(|byte| file_digest(BlobHash([byte; 32])).short());
        let made_from = ProvenanceFilter { data, base: base.map(String::from) };
        let filter = JobFilter { made_from, ..JobFilter::default() };
        let page =
            list::page(&fleet.state, &fleet.liveness, &filter, &|job| job.spec.user == "ann");
        assert_eq!(page.total, page.jobs.len() as u64);
        Vec::from_iter(page.jobs.iter().map(|job| job.id.0))
    };
    assert_eq!(found(Some(1), None), [2, 1]);
    assert_eq!(found(None, Some("m")), [3, 2, 1]);
    assert!(found(Some(1), Some("other")).is_empty() && found(Some(3), None).is_empty());
}

#[test]
fn a_merge_is_found_by_the_data_and_base_of_its_training() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let inputs = vec![reads(InputRole::Data, 1)];
    let trained = fleet.submit(JobSpec { inputs, ..needs(1.0) });
    fleet.settle();
    fleet.finish(trained);
    let tensors = |blob| {
        let name = FileName::try_from("adapter_model.safetensors".to_owned()).unwrap();
        ArtifactFile { name, ..reads(InputRole::Adapter, blob).file }
    };
    let mut version = version_of(reads(InputRole::Model, 2).file, vec![tensors(3)]);
    version.origin.job = Some(trained);
    fleet.register_as("ann", "first", "q", &version, &[]).unwrap();
    // Merges of the job, of its version, and of an uploaded adapter.
    for (adapter_of, blob) in [(Some(trained), 3), (None, 3), (None, 4)] {
        let inputs = vec![Input { role: InputRole::Adapter, file: tensors(blob) }];
        fleet.submit(JobSpec { work: Work::Merge(MergeSpec { adapter_of }), inputs, ..needs(1.0) });
    }
    let found = |fleet: &Fleet, hidden: Option<JobId>| {
        let data = Some(file_digest(BlobHash([1; 32])).to_string());
        [(data, None), (None, Some("m")), (None, Some("other"))].map(|(data, base)| {
            let made_from = ProvenanceFilter { data, base: base.map(String::from) };
            let filter = JobFilter { made_from, ..JobFilter::default() };
            let page =
                list::page(&fleet.state, &fleet.liveness, &filter, &|job| Some(job.id) != hidden);
            Vec::from_iter(page.jobs.iter().map(|job| job.id.0))
        })
    };
    assert_eq!(found(&fleet, None), [vec![3, 2, 1], vec![3, 2, 1], vec![]]);
    assert_eq!(found(&fleet, Some(trained)), [vec![], vec![3, 2], vec![]]);
    fleet.apply(Command::RemoveJobs { jobs: [trained].into() }).reply.unwrap();
    assert_eq!(found(&fleet, None), [vec![2], vec![3, 2], vec![]]);
}

#[test]
fn jobs_are_listed_by_user_and_name() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let jobs = [("ann", "tone"), ("bob", "tone"), ("ann", "tone-2"), ("ann", "tone")];
    let ids = jobs.map(|(user, name)| {
        fleet.submit(JobSpec { user: user.into(), name: name.into(), ..needs(1.0) })
    });
    fleet.settle();
    fleet.start(ids[0]);
    fleet.finish(ids[0]);
    let listed = |user: Option<&str>, name: Option<&str>, results| {
        let (user, name) = (user.map(String::from), name.map(String::from));
        let filter = JobFilter { user, name, results, own: true, ..JobFilter::default() };
        let page = list::page(&fleet.state, &fleet.liveness, &filter, &|_| true);
        assert_eq!(page.total, page.jobs.len() as u64);
        page.jobs.iter().map(|job| job.id.0).collect::<Vec<_>>()
    };
    assert_eq!(listed(None, None, false), [4, 3, 2, 1]);
    assert_eq!(listed(Some("ann"), None, false), [4, 3, 1]);
    assert_eq!(listed(Some("ann"), None, true), [1]);
    assert_eq!(listed(None, Some("tone"), false), [4, 2, 1]);
    assert_eq!(listed(Some("ann"), Some("tone"), false), [4, 1]);
    assert_eq!(listed(Some("bob"), Some("tone"), true), [0; 0]);
}

#[test]
fn results_are_listed_by_kind_end_and_reader() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let [_, last] = ["ann", "bob"].map(|user| {
        let id = fleet.submit(JobSpec { user: user.into(), ..needs(1.0) });
        fleet.settle();
        fleet.start(id);
        fleet.now_ms += 1_000;
        fleet.finish(id);
        id
    });
    let listed = |wanted, shared| {
        let filter = JobFilter { results: true, wanted, shared, ..JobFilter::default() };
        let page = list::page(&fleet.state, &fleet.liveness, &filter, &|job| job.id != last);
        assert_eq!(page.total, page.jobs.len() as u64);
        page.jobs.iter().map(|job| job.id.0).collect::<Vec<_>>()
    };
    let (all, ended_ms) = (ResultFilter::default, fleet.job(last).ended_ms);
    assert_eq!(listed(ResultFilter { kinds: vec![ResultKind::Adapter], ..all() }, false), [2, 1]);
    assert_eq!(listed(ResultFilter { kinds: vec![ResultKind::Rows], ..all() }, false), [0; 0]);
    assert_eq!(listed(ResultFilter { since_ms: ended_ms, ..all() }, false), [2]);
    assert_eq!(listed(ResultFilter { before_ms: ended_ms, ..all() }, false), [1]);
    assert_eq!(listed(all(), true), [1]);
}

#[test]
fn the_queue_is_listed_in_the_order_of_turns() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let jobs =
        [fleet.submit(needs(9.0)), fleet.submit(urgent(9.0, 0)), fleet.submit(urgent(9.0, 5))];
    let queue = list::queue(&fleet.state, &fleet.liveness, 2);
    let listed: Vec<_> = queue.jobs.iter().map(|job| (job.id, job.waiting.is_some())).collect();
    assert_eq!((listed, queue.total), (vec![(jobs[2], true), (jobs[0], true)], 3));
}
