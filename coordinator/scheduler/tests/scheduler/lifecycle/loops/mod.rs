//! Jobs of `task: loop`: idling, ending, and named checkpoints.

use std::time::Duration;

use fleetune_scheduler::placement::Policy;
use fleetune_scheduler::state::{Command, LoopChange, Report, State};
use fleetune_shared::{
    Artifact, JobId, JobLimit, JobSpec, Limits, Recipe, ScriptEnd, TrainSummary, Work,
};

use crate::scenario::{Fleet, checkpoint_with, needs, phase};

const HOUR: u64 = 3_600_000;

fn checkpoint(step: u64, sequence: u64) -> Artifact {
    let files = "adapter_config.json optimizer.safetensors report.json loop.snapshot";
    checkpoint_with(step, &format!("{files} loop.sequence-{sequence}"))
}

fn store(fleet: &mut Fleet, job: JobId, step: u64, sequence: u64) {
    fleet.report(job, 1, "one", Report::Checkpoint { artifact: checkpoint(step, sequence) });
}

/// Returns a fleet whose only job is a loop that runs, and has stored step 1 with command 2.
fn running() -> (Fleet, JobId) {
    let mut fleet = Fleet::new();
    (fleet.stopwatch, fleet.version) = (Some((1, 0)), "0.4.0");
    fleet.join("one", 10.0, &[]);
    let recipe = Recipe::read("task: loop\nmodel_name_or_path: m\ngradient_checkpointing: none");
    let work = Work::Train { recipe: Box::new(recipe.unwrap()) };
    let job = fleet.submit(JobSpec { work, ..needs(8.0) });
    fleet.settle();
    fleet.report(job, 1, "one", Report::Started { steps_total: 0 });
    store(&mut fleet, job, 1, 2);
    (fleet, job)
}

fn idle() -> (Fleet, JobId) {
    let (mut fleet, job) = running();
    let summary = Box::default();
    fleet.report(job, 1, "one", Report::Finished { artifact: checkpoint(1, 2), summary });
    (fleet, job)
}

fn change(fleet: &mut Fleet, job: JobId, change: LoopChange) -> Result<(), String> {
    let command = Command::Loop { job, change, now_ms: fleet.now_ms };
    fleet.apply(command).reply.map(drop).map_err(|refusal| refusal.to_string())
}

fn save(name: &str, sequence: u64, ttl_ms: Option<u64>, overwrite: bool) -> LoopChange {
    let path = format!("tinker://1/{name}").parse().unwrap();
    LoopChange::Save { path, sequence, ttl_ms, overwrite }
}

fn names(artifact: &Artifact) -> Vec<&str> {
    artifact.files.iter().map(|file| file.name.as_str()).collect()
}

#[test]
fn a_loop_has_no_predicted_end_and_its_commands_order_the_checkpoints_of_a_step() {
    let (mut fleet, job) = running();
    store(&mut fleet, job, 1, 10);
    store(&mut fleet, job, 1, 9);
    let job = fleet.job(job);
    assert_eq!((job.stored_sequence(), job.steps_total, job.ends_ms()), (10, None, None));
}

#[test]
fn an_idle_loop_costs_nothing_and_waits_for_a_gpu_when_it_wakes() {
    let (mut fleet, job) = idle();
    let other = fleet.submit(needs(8.0));
    fleet.limit(None, Limits { job_ms_max: Some(HOUR), ..Limits::default() });
    fleet.wait(2 * HOUR);
    fleet.settle();
    assert_eq!((phase(fleet.job(job)), fleet.place(other)), ("paused", Some("one")));
    change(&mut fleet, job, LoopChange::Wake).unwrap();
    fleet.settle();
    assert_eq!(phase(fleet.job(job)), "queued");
    // A warning about the time limit would advise `job resume`, which refuses a loop.
    assert!(matches!(fleet.explain(job).limits[..], [JobLimit::Time { expected_ms: None, .. }]));
    fleet.start(other);
    fleet.finish(other);
    fleet.settle();
    change(&mut fleet, job, LoopChange::Wake).unwrap();
    assert_eq!((fleet.place(job), fleet.job(job).ends_ms()), (Some("one"), None));
}

#[test]
fn a_wake_undoes_neither_a_stop_nor_a_cancellation() {
    for (is_stopped, expected) in [(true, "succeeded"), (false, "cancelled")] {
        let (mut fleet, job) = idle();
        match is_stopped {
            true => fleet.stop(job, None),
            false => fleet.apply(Command::Cancel { job, now_ms: fleet.now_ms }),
        };
        change(&mut fleet, job, LoopChange::Wake).unwrap();
        assert!(fleet.job(job).loop_ending().is_some());
        fleet.settle();
        fleet.end_stops(&TrainSummary::default());
        assert_eq!(phase(fleet.job(job)), expected);
        assert!(names(&fleet.job(job).saves[0].artifact).contains(&"optimizer.safetensors"));
        assert!(fleet.job(job).files().all(|file| file.name.as_str() != "loop.snapshot"));
    }
}

#[test]
fn a_loop_without_its_gateway_ends_with_its_last_weights() {
    let (mut fleet, job) = idle();
    let stops = |fleet: &Fleet, seconds| {
        fleet.state.abandoned_loops(|_| Duration::from_secs(seconds), fleet.now_ms)
    };
    assert_eq!(stops(&fleet, 599), []);
    fleet.apply(stops(&fleet, 601).remove(0));
    assert_eq!(stops(&fleet, 601), []);
    fleet.end_stops(&TrainSummary::default());
    let view = fleetune_scheduler::view::job(&fleet.state, &fleet.liveness, fleet.job(job));
    assert_eq!(names(&view.artifact.unwrap()), ["adapter_config.json"]);
    assert!(view.stop.is_some());
}

#[test]
fn a_loop_that_its_script_ends_is_not_listed_as_stopped() {
    let (mut fleet, job) = idle();
    fleet.apply(Command::finish_loop(job, ScriptEnd::Success, fleet.now_ms));
    fleet.end_stops(&TrainSummary::default());
    assert!(fleet.job(job).has_result() && fleet.job(job).stop.is_none());
    assert_eq!(fleet.job(job).saves, []);
}

#[test]
fn an_early_end_names_the_last_checkpoint_unless_the_script_has_used_the_name() {
    for (is_name_used, step) in [(false, 2), (true, 1)] {
        let (mut fleet, job) = running();
        if is_name_used {
            change(&mut fleet, job, save("weights/interrupted", 2, None, false)).unwrap();
        }
        fleet.apply(Command::finish_loop(job, ScriptEnd::Failure, fleet.now_ms));
        store(&mut fleet, job, 2, 5);
        fleet.release(job);
        fleet.end_stops(&TrainSummary::default());
        assert_eq!(fleet.explain(job).summary, "was stopped by an error or a signal in its script");
        let [saved] = &fleet.job(job).saves[..] else { panic!("expected one save") };
        assert_eq!(saved.path.to_string(), "tinker://1/weights/interrupted");
        assert_eq!(saved.artifact.step, step);
    }
}

#[test]
fn a_preempted_loop_stays_open_and_continues_after_the_urgent_job() {
    let (mut fleet, job) = running();
    fleet.wait(Policy::RUN_MS_MIN);
    let urgent = fleet.submit(JobSpec { priority: 9, ..needs(8.0) });
    fleet.settle();
    assert_eq!(fleet.job(job).lease().unwrap().preempted_by, Some(urgent));
    store(&mut fleet, job, 2, 5);
    fleet.release(job);
    fleet.settle();
    assert_eq!((fleet.place(urgent), fleet.job(job).loop_ending()), (Some("one"), None));
    fleet.start(urgent);
    fleet.finish(urgent);
    fleet.settle();
    assert_eq!((fleet.place(job), fleet.job(job).stored_sequence()), (Some("one"), 5));
}

#[test]
fn a_name_keeps_its_weights_until_it_is_overwritten_or_deleted() {
    let (mut fleet, job) = running();
    for name in ["weights/a", "weights/a", "sampler_weights/a"] {
        change(&mut fleet, job, save(name, 2, None, false)).unwrap();
    }
    let [state, adapter] = &fleet.job(job).saves[..] else { panic!("expected two saves") };
    assert_eq!(
        names(&state.artifact),
        ["adapter_config.json", "optimizer.safetensors", "report.json"]
    );
    assert_eq!(names(&adapter.artifact), ["adapter_config.json", "report.json"]);
    assert_eq!(fleet.job(job).files().count(), 5 + 3 + 2);
    let delete = LoopChange::Delete { path: adapter.path.clone() };

    store(&mut fleet, job, 2, 5);
    let mut refusal = |save| change(&mut fleet, job, save).unwrap_err();
    assert!(refusal(save("weights/b", 2, None, false)).contains("command 2"));
    assert!(refusal(save("weights/a", 5, None, false)).contains("exists"));
    change(&mut fleet, job, save("weights/a", 5, None, true)).unwrap();
    change(&mut fleet, job, delete).unwrap();
    assert_eq!(Vec::from_iter(fleet.job(job).saves.iter().map(|it| it.artifact.step)), [2]);
    let snapshot = serde_json::to_vec(&fleet.state).unwrap();
    assert_eq!(serde_json::from_slice::<State>(&snapshot).unwrap(), fleet.state);
}

#[test]
fn a_name_expires_by_measured_time_only() {
    let (mut fleet, job) = idle();
    for name in ["weights/short", "weights/extended"] {
        change(&mut fleet, job, save(name, 2, Some(3 * HOUR), false)).unwrap();
    }
    fleet.now_ms += 100 * HOUR;
    fleet.wait(2 * HOUR);
    let path = fleet.job(job).saves[1].path.clone();
    change(&mut fleet, job, LoopChange::SetExpiry { path, ttl_ms: Some(3 * HOUR) }).unwrap();
    assert_eq!(fleet.state.expired_saves(fleet.now_ms), []);
    fleet.wait(2 * HOUR);
    fleet.apply(Command::Clock { now_ms: fleet.now_ms });
    fleet.apply(fleet.state.expired_saves(fleet.now_ms).remove(0));
    assert_eq!(Vec::from_iter(fleet.job(job).saves.iter().map(|it| &it.path.name)), ["extended"]);
}
