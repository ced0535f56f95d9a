//! Priority of the GPU's owner: preempted jobs, placement and explanations.

mod rewards;

use crate::scenario::{Fleet, is_queued, name, needs, offer};
use fleetune_scheduler::state::stored::read_command;
use fleetune_scheduler::state::{Command, Effect, State, StopReason};
use fleetune_scheduler::view;
use fleetune_shared::view::Verdict;
use fleetune_shared::{Attempt, Availability, ByteSize, JobId, Offer, OwnerActivity};

fn blender() -> Availability {
    let activity = OwnerActivity::Programs {
        name: Some("blender".into()),
        count: 1,
        vram_bytes: ByteSize(6_549_825_126),
    };
    Availability::Owner { activity, available_at_ms: None }
}

fn offers(fleet: &mut Fleet, agent: &str, availability: Availability) {
    let offer = Offer { availability, ..offer(10.0) };
    let applied = fleet.apply(Command::Offer { agent: name(agent), offer });
    assert!(applied.reply.is_ok());
}

fn pause(fleet: &mut Fleet, paused: bool) -> Vec<Effect> {
    fleet.apply(Command::Pause { agent: name("one"), paused }).effects
}

fn asked(effects: &[Effect]) -> Vec<JobId> {
    let for_the_owner = |e: &Effect| match e {
        Effect::Stop { job, reason: StopReason::Owner, .. } => Some(*job),
        _ => None,
    };
    effects.iter().filter_map(for_the_owner).collect()
}

/// Returns a fleet of one GPU with a running job.
fn busy() -> (Fleet, JobId) {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let job = fleet.submit(needs(4.0));
    fleet.settle();
    fleet.start(job);
    (fleet, job)
}

#[test]
fn no_placement_while_the_owner_is_active() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    offers(&mut fleet, "one", blender());
    let job = fleet.submit(needs(4.0));
    fleet.settle();
    assert!(is_queued(fleet.job(job)));
    let explained = fleet.explain(job);
    assert_eq!(
        explained.summary,
        "`one` is large enough but is unavailable (its owner uses it: blender, 6.10 GiB); if you are its owner, restart \
         `up` or the agent with --owner-first off"
    );
    let gpu = &explained.gpus[0];
    assert_eq!(gpu.verdict, Verdict::Unavailable);
    assert_eq!(gpu.reason.as_deref(), Some("its owner uses it: blender, 6.10 GiB"));

    offers(&mut fleet, "one", Availability::Available);
    fleet.settle();
    assert_eq!(fleet.place(job), Some("one"));
}

#[test]
fn opening_time_is_relative_to_the_last_contact() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let available_at_ms = Some(fleet.now_ms + 12_600_000);
    let hours = "Mon-Fri 19:00-08:00".to_owned();
    offers(&mut fleet, "one", Availability::OffHours { hours, available_at_ms });
    let job = fleet.submit(needs(4.0));
    fleet.wait(600_000);
    assert_eq!(
        fleet.explain(job).summary,
        "`one` is large enough but is unavailable (available Mon-Fri 19:00-08:00; next in 3 h 20 min)"
    );
}

#[test]
fn evicted_job_moves_without_counting_as_a_failure() {
    let (mut fleet, job) = busy();
    fleet.checkpoint(job, 4);
    fleet.join("two", 10.0, &[]);
    offers(&mut fleet, "one", blender());
    assert_eq!(
        fleet.explain(job).summary,
        "writes a checkpoint on `one` and leaves (its owner uses it: blender, 6.10 GiB)"
    );
    for _ in 0..20 {
        let (from, to) =
            if fleet.place(job) == Some("one") { ("one", "two") } else { ("two", "one") };
        offers(&mut fleet, from, blender());
        offers(&mut fleet, to, Availability::Available);
        fleet.release(job);
        fleet.settle();
        fleet.start(job);
        assert_eq!(fleet.place(job), Some(to));
    }
    assert_eq!(fleet.job(job).machine_failures, 0);
    assert_eq!(fleet.job(job).checkpoint.as_ref().map(|c| c.step), Some(4));
}

#[test]
fn paused_agent_releases_jobs_and_gets_none_until_resumed() {
    let (mut fleet, job) = busy();
    assert_eq!(asked(&pause(&mut fleet, true)), [job]);
    fleet.release(job);
    fleet.settle();
    assert!(is_queued(fleet.job(job)));
    let explained = fleet.explain(job);
    assert_eq!(explained.summary, "`one` is large enough but is unavailable (paused by a user)");
    assert_eq!(explained.hint.unwrap(), "`fleetune agent resume one` lets the job start there");

    // Offers of the agent do not end the pause.
    offers(&mut fleet, "one", Availability::Available);
    fleet.settle();
    assert!(is_queued(fleet.job(job)));
    assert_eq!(asked(&pause(&mut fleet, false)), []);
    fleet.settle();
    assert_eq!(fleet.place(job), Some("one"));
}

#[test]
fn pause_is_resent_on_reconnect() {
    let (mut fleet, job) = busy();
    let reserved = fleet.submit(needs(4.0));
    fleet.settle();
    fleet.disconnect("one");
    pause(&mut fleet, true);
    let applied = fleet.join("one", 10.0, &[(job, Attempt(1))]);
    assert_eq!(asked(&applied.effects), [job]);
    // The agent need not start an attempt whose start message it never received.
    let starts = |e: &Effect| matches!(e, Effect::Start { .. });
    assert!(!applied.effects.iter().any(starts), "{:?}", applied.effects);
    assert!(is_queued(fleet.job(reserved)));
}

#[test]
fn driver_error_lets_running_jobs_finish() {
    let (mut fleet, job) = busy();
    offers(&mut fleet, "one", Availability::DriverError { xid: 48 });
    let next = fleet.submit(needs(1.0));
    fleet.settle();
    assert_eq!(fleet.explain(job).summary, "running on `one` with 4.00 GiB reserved");
    assert!(fleet.explain(next).summary.contains("Xid 48"), "{}", fleet.explain(next).summary);
    fleet.finish(job);
    fleet.settle();
    assert!(is_queued(fleet.job(next)));
}

#[test]
fn gpus_of_a_snapshot_without_availability_are_available() {
    let (fleet, _) = busy();
    let mut value = serde_json::to_value(&fleet.state).unwrap();
    let agent = &mut value["agents"]["one"];
    agent.as_object_mut().unwrap().remove("paused").unwrap();
    agent["offer"].as_object_mut().unwrap().remove("availability").unwrap();
    let read: State = serde_json::from_value(value).unwrap();
    assert_eq!(read, fleet.state);
    let command = r#"{"command":"pause","agent":"one","paused":true}"#;
    let read = read_command(serde_json::from_str(command).unwrap()).unwrap();
    assert_eq!(read, Command::Pause { agent: name("one"), paused: true });
}

#[test]
fn stopped_agent_shows_no_memory_used_by_others() {
    let mut fleet = Fleet::with(&[("one", 10.0)]);
    let total = offer(10.0).gpu.vram_bytes_total;
    let withdrawn = Offer { vram_bytes_foreign: total, ..offer(10.0) };
    fleet.apply(Command::Offer { agent: name("one"), offer: withdrawn });
    let job = fleet.submit(needs(4.0));
    let shown = |fleet: &Fleet| {
        let agents = view::agents(&fleet.state, &fleet.liveness);
        [agents[0].offer.vram_bytes_foreign, fleet.explain(job).gpus[0].vram_bytes_foreign]
    };
    assert_eq!(shown(&fleet), [total; 2]);
    fleet.disconnect("one");
    assert_eq!(shown(&fleet), [ByteSize(0); 2]);
    let hint = "start the agent `one` again: it has enough memory for the job";
    assert_eq!(fleet.explain(job).hint.as_deref(), Some(hint));
}
