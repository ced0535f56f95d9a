//! Stops, checkpoints that outlive their jobs, and changes of priority.

use fleetune_scheduler::pipeline;
use fleetune_scheduler::placement::Policy;
use fleetune_scheduler::stage_status::stage_statuses;
use fleetune_scheduler::state::{Command, Effect, Refusal, Report, Stage, State, StopReason};
use fleetune_shared::ending::{Ending, StopCause};
use fleetune_shared::{
    Attempt, FailureKind, JobId, Limits, PipelineSpec, RequestId, StageNeed, StagePhase, StageSpec,
    StageWork, TrainSummary, Weights,
};
use serde_json::json;

use crate::scenario::{Fleet, checkpoint_with, name, needs, phase};

const WITH_BEST: &str = "adapter_config.json best-2.report.json best-2.w report.json state.json w";

/// Returns a fleet whose only job runs and has a checkpoint of step 5 with these files.
fn running(files: &str) -> (Fleet, JobId) {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(8.0));
    fleet.settle();
    fleet.start(job);
    fleet.report(job, 1, "one", Report::Checkpoint { artifact: checkpoint_with(5, files) });
    (fleet, job)
}

fn yields(effects: &[Effect]) -> bool {
    effects.iter().any(|it| matches!(it, Effect::Stop { reason: StopReason::Yield, .. }))
}

/// Returns the kept weights of a stopped job, with their step.
fn kept(fleet: &Fleet, job: JobId) -> (Weights, u64) {
    let view = fleetune_scheduler::view::job(&fleet.state, &fleet.liveness, fleet.job(job));
    (view.stop.unwrap().weights, view.artifact.unwrap().step)
}

#[test]
fn a_stop_keeps_the_best_weights_if_there_are_any_and_no_others_are_asked_for() {
    for (files, keep, expected) in [
        (WITH_BEST, None, (Weights::Best, 2)),
        (WITH_BEST, Some(Weights::Latest), (Weights::Latest, 5)),
        ("report.json w", None, (Weights::Latest, 5)),
        ("report.json w", Some(Weights::Best), (Weights::Latest, 5)),
    ] {
        let (mut fleet, job) = running(files);
        assert!(yields(&fleet.stop(job, keep).effects));
        assert!(fleet.stop(job, None).reply.is_ok(), "a repeated request keeps the choice");
        fleet.release(job);
        fleet.end_stops(&TrainSummary::default());
        assert_eq!(kept(&fleet, job), expected);
        assert_eq!(fleet.job(job).files().count(), files.split(' ').count());
        assert!(matches!(fleet.stop(job, None).reply, Err(Refusal::Ended { .. })));
    }
}

#[test]
fn a_stopped_job_gets_its_result_however_its_attempt_ends() {
    let ends: [fn(&mut Fleet, JobId); 5] = [
        |fleet, _| drop(fleet.apply(Command::AgentLost { agent: name("one"), now_ms: 2_000 })),
        |fleet, _| drop(fleet.join("one", 10.0, &[])),
        |fleet, job| fleet.fault(job, "a driver error"),
        |fleet, job| {
            let (kind, message) = (FailureKind::Diverged, "NaN".into());
            fleet.report(job, 1, "one", Report::Failed { kind, message, vram_bytes_peak: None });
        },
        |fleet, job| {
            let (artifact, summary) = (checkpoint_with(5, WITH_BEST), Box::default());
            fleet.report(job, 1, "one", Report::Finished { artifact, summary });
        },
    ];
    for end in ends {
        let (mut fleet, job) = running(WITH_BEST);
        fleet.stop(job, None);
        let early = Command::EndStop { job, result: None, now_ms: 1_000 };
        assert_eq!(fleet.apply(early).reply, Err(Refusal::NotStopped(job)));
        assert!(yields(&fleet.join("one", 10.0, &[(job, Attempt(1))]).effects), "asked again");
        end(&mut fleet, job);
        let restarted: State = serde_json::from_value(json!(fleet.state)).unwrap();
        assert_eq!(restarted, fleet.state);
        fleet.join("two", 10.0, &[]);
        fleet.wait(5_000);
        fleet.settle();
        assert_eq!(fleet.place(job), None);
        fleet.end_stops(&TrainSummary::default());
        assert_eq!(kept(&fleet, job), (Weights::Best, 2));
        assert_eq!(fleet.job(job).failure, None);
    }
}

#[test]
fn a_job_that_finishes_meanwhile_has_its_own_result() {
    let (mut fleet, job) = running(WITH_BEST);
    fleet.stop(job, None);
    fleet.finish(job);
    assert_eq!((phase(fleet.job(job)), &fleet.job(job).stop), ("succeeded", &None));
    assert_eq!(fleet.job(job).stored_checkpoint(), None);
}

#[test]
fn a_job_without_a_step_is_cancelled_at_once() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let (assigned, queued) = (fleet.submit(needs(8.0)), fleet.submit(needs(8.0)));
    fleet.settle();
    for job in [assigned, queued] {
        assert!(!yields(&fleet.stop(job, None).effects));
        fleet.end_stops(&TrainSummary::default());
        assert_eq!((phase(fleet.job(job)), &fleet.job(job).stop), ("cancelled", &None));
    }
    assert_eq!(fleet.state.vram_bytes_reserved(&name("one")), 0);
}

#[test]
fn a_pipeline_reuses_a_complete_result_and_never_a_stopped_one() {
    let (mut fleet, stopped) = running(WITH_BEST);
    fleet.stop(stopped, None);
    fleet.release(stopped);
    fleet.end_stops(&TrainSummary::default());
    let begin = |fleet: &mut Fleet, name: &str| {
        let work = StageWork::Job { spec: Box::new(needs(8.0)) };
        let stages = vec![StageSpec { name: "sft".into(), needs: Vec::new(), work }];
        let spec = Box::new(PipelineSpec { name: name.into(), user: String::new(), stages });
        fleet.apply(Command::StartPipeline {
            request: RequestId(name.into()),
            spec,
            now_ms: 1_000,
        });
        for step in pipeline::steps(&fleet.state, 1_000) {
            fleet.apply_now(step);
        }
        fleet.state.pipeline(name).unwrap().stages[0].clone()
    };
    assert_eq!(begin(&mut fleet, "a"), Stage::Job { job: JobId(2), reused: false });
    fleet.settle();
    fleet.finish(JobId(2));
    assert_eq!(begin(&mut fleet, "b"), Stage::Job { job: JobId(2), reused: true });
}

#[test]
fn a_stage_passes_on_the_weights_of_a_users_stop_but_not_those_of_a_limit() {
    for (cause, phases) in [
        (StopCause::User, [StagePhase::Succeeded, StagePhase::Running]),
        (StopCause::TimeLimit, [StagePhase::Failed, StagePhase::Skipped]),
    ] {
        let mut fleet = Fleet::with(&[("one", 10.0)]);
        let stage = |name: &str, earlier: Option<u32>| StageSpec {
            name: name.into(),
            needs: Vec::from_iter(earlier.map(|stage| StageNeed { stage, role: None })),
            work: StageWork::Job { spec: Box::new(needs(8.0)) },
        };
        let stages = vec![stage("sft", None), stage("more", Some(0))];
        let spec = Box::new(PipelineSpec { name: "p".into(), user: String::new(), stages });
        fleet.apply(Command::StartPipeline { request: RequestId("p".into()), spec, now_ms: 1_000 });
        let advance = |fleet: &mut Fleet| {
            for step in pipeline::steps(&fleet.state, fleet.now_ms) {
                fleet.apply_now(step).reply.unwrap();
            }
            fleet.settle();
        };
        advance(&mut fleet);
        let job = JobId(1);
        fleet.start(job);
        fleet.report(job, 1, "one", Report::Checkpoint { artifact: checkpoint_with(5, WITH_BEST) });
        if cause == StopCause::User {
            fleet.stop(job, None);
        } else {
            fleet.limit(None, Limits { job_ms_max: Some(1_000), ..Limits::default() });
            fleet.wait(1_000);
            fleet.settle();
        }
        fleet.release(job);
        fleet.end_stops(&TrainSummary::default());
        advance(&mut fleet);

        let view = pipeline::view(&fleet.state, fleet.state.pipeline("p").unwrap(), fleet.now_ms);
        assert_eq!([view.stages[0].phase, view.stages[1].phase], phases);
        assert_eq!(stage_statuses(&fleet.state, &view)[0].ending, Some(Ending::Stopped(cause)));
        let message = view.stages[0].message.as_deref().unwrap_or_default();
        let has_advice = message.ends_with("after step 5; `fleetune job resume 1` continues it");
        assert_eq!(has_advice, cause == StopCause::TimeLimit, "{message}");
    }
}

#[test]
fn a_job_that_an_earlier_leader_cancelled_has_no_checkpoint() {
    for keeps in [true, false] {
        let (mut fleet, job) = running(WITH_BEST);
        let mut entry = json!(fleet.state.decide(Command::Cancel { job, now_ms: 1_000 }));
        if !keeps {
            entry.as_object_mut().unwrap().remove("keeps_checkpoints").unwrap();
        }
        fleet.state.apply_entry(serde_json::from_value(entry).unwrap());
        assert_eq!(fleet.job(job).stored_checkpoint().is_some(), keeps);
        assert_eq!(fleet.job(job).files().next().is_some(), keeps);
    }
}

#[test]
fn queue_and_preemption_follow_a_new_priority() {
    let (mut fleet, running) = running(WITH_BEST);
    let (first, second) = (fleet.submit(needs(8.0)), fleet.submit(needs(8.0)));
    fleet.wait(Policy::RUN_MS_MIN);
    fleet.apply(Command::SetPriority { job: first, priority: -1 });
    assert_eq!(fleet.state.queue()[0].id, second);
    assert!(!yields(&fleet.settle()));
    fleet.apply(Command::SetPriority { job: running, priority: -5 });
    assert!(yields(&fleet.settle()));
    fleet.release(running);
    fleet.settle();
    assert_eq!(fleet.place(second), Some("one"));
    fleet.finish(second);
    let late = fleet.apply(Command::SetPriority { job: second, priority: 1 });
    assert!(matches!(late.reply, Err(Refusal::Ended { .. })));
}
