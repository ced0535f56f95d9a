//! Invariants that hold after any sequence of random events.

use std::collections::BTreeMap;

use crate::scenario::{Fleet, LEASE_MS, checkpoint_with, finished, name, needs};
use fleetune_scheduler::state::{Command, Report, State};
use fleetune_scheduler::{list, view};
use fleetune_shared::view::JobFilter;
use fleetune_shared::{Attempt, FailureKind, JobId, Limits, UsageFilter};
use proptest::option;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Event {
    Submit(u8),
    Report { job: u64, attempt: u32, agent: usize, what: u8 },
    Join { agent: usize, active: Vec<(u64, u32)> },
    Vanish(usize),
    Cancel(u64),
    Drain(usize, bool),
    Pause(usize, bool),
    Forget(usize),
    Remove(u64),
    Stop(u64),
    EndStops,
    Priority(u64, i32),
    Limit(Limits),
    Wait(u64),
}

const AGENTS: [&str; 3] = ["a", "b", "c"];

fn event() -> impl Strategy<Value = Event> {
    let agent = 0..AGENTS.len();
    prop_oneof![
        (1..9u8).prop_map(Event::Submit),
        (1..8u64, 1..4u32, agent.clone(), 0..6u8)
            .prop_map(|(job, attempt, agent, what)| Event::Report { job, attempt, agent, what }),
        (agent.clone(), prop::collection::vec((1..8u64, 1..4u32), 0..3))
            .prop_map(|(agent, active)| Event::Join { agent, active }),
        agent.clone().prop_map(Event::Vanish),
        (1..8u64).prop_map(Event::Cancel),
        (agent.clone(), any::<bool>()).prop_map(|(agent, draining)| Event::Drain(agent, draining)),
        (agent.clone(), any::<bool>()).prop_map(|(agent, paused)| Event::Pause(agent, paused)),
        agent.prop_map(Event::Forget),
        (1..8u64).prop_map(Event::Remove),
        (1..8u64).prop_map(Event::Stop),
        Just(Event::EndStops),
        (1..8u64, -2..3).prop_map(|(job, priority)| Event::Priority(job, priority)),
        (option::of(0..2), option::of(0..3u32), option::of(1_000..6 * LEASE_MS)).prop_map(
            |(priority_max, gpus_max, job_ms_max)| {
                Event::Limit(Limits { priority_max, gpus_max, job_ms_max })
            }
        ),
        (1..3 * LEASE_MS).prop_map(Event::Wait),
    ]
}

fn play(fleet: &mut Fleet, event: Event) {
    match event {
        Event::Submit(gib) => drop(fleet.try_submit(needs(f64::from(gib)))),
        Event::Report { job, attempt, agent, what } => {
            let report = match what {
                0 => Report::Started { steps_total: 9 },
                1 => Report::Checkpoint { artifact: checkpoint_with(4, "report.json w") },
                2 => finished(),
                3 => Report::OutOfMemory { message: String::new(), vram_bytes_peak: None },
                4 => Report::Failed {
                    kind: FailureKind::Machine,
                    message: String::new(),
                    vram_bytes_peak: None,
                },
                _ => Report::Released { message: String::new(), vram_bytes_peak: None },
            };
            fleet.report(JobId(job), attempt, AGENTS[agent], report);
        }
        Event::Join { agent, active } => {
            let active: Vec<_> = active.iter().map(|(j, a)| (JobId(*j), Attempt(*a))).collect();
            fleet.join(AGENTS[agent], 10.0, &active);
        }
        Event::Vanish(agent) => fleet.disconnect(AGENTS[agent]),
        Event::Cancel(job) => {
            let now_ms = fleet.now_ms;
            fleet.apply(Command::Cancel { job: JobId(job), now_ms });
        }
        Event::Drain(agent, draining) => {
            fleet.apply(Command::Drain { agent: name(AGENTS[agent]), draining });
        }
        Event::Pause(agent, paused) => {
            fleet.apply(Command::Pause { agent: name(AGENTS[agent]), paused });
        }
        Event::Forget(agent) => {
            let (agent, now_ms) = (name(AGENTS[agent]), fleet.now_ms);
            fleet.liveness.connected.remove(&agent);
            fleet.apply(Command::Forget { agent, now_ms });
        }
        Event::Remove(job) => {
            fleet.apply(Command::RemoveJobs { jobs: [JobId(job)].into() });
        }
        Event::Stop(job) => drop(fleet.stop(JobId(job), None)),
        Event::EndStops => fleet.end_stops(&Default::default()),
        Event::Priority(job, priority) => {
            fleet.apply(Command::SetPriority { job: JobId(job), priority });
            let [add, remove] = [priority, priority + 1].map(|tag| vec![format!("p{tag}")]);
            let change = fleetune_shared::AnnotationChange { add, remove, note: Some("n".into()) };
            // Only a user changes the tags of an ended job, and this test expects none to change.
            if fleet.state.job(JobId(job)).is_some_and(|job| !job.is_final()) {
                fleet.apply(Command::Annotate { job: JobId(job), change });
            }
        }
        Event::Limit(limits) => fleet.limit(None, limits),
        Event::Wait(ms) => fleet.wait(ms),
    }
    fleet.settle();
}

proptest! {
    #[test]
    fn reservations_never_exceed_a_gpu_and_the_past_never_changes(events in prop::collection::vec(event(), 1..80)) {
        let mut fleet = Fleet::with(&[("a", 10.0), ("b", 10.0)]);
        let mut gpu_ms = BTreeMap::new();
        for event in events {
            let ended: Vec<_> = fleet.state.jobs().filter(|j| j.is_final()).cloned().collect();
            let attempts: Vec<_> = fleet.state.jobs().map(|j| (j.id, j.attempt)).collect();
            play(&mut fleet, event);
            let limits = fleet.state.limits_of("");
            let on_gpus = || fleet.state.jobs().filter(|job| job.lease().is_some());
            let has_placed = on_gpus().any(|job| !attempts.contains(&(job.id, job.attempt)));
            prop_assert!(!has_placed || limits.gpus_max.is_none_or(|max| on_gpus().count() as u32 <= max));
            for job in fleet.state.jobs().filter(|job| !job.is_final()) {
                prop_assert!(limits.priority_max.is_none_or(|max| job.priority() <= max));
                let has_time = limits.job_ms_max.is_none_or(|max| job.gpu_ms(fleet.now_ms) < max);
                prop_assert!(has_time || job.stop.is_some());
            }
            // The report has the time of all jobs, also of removed ones.
            gpu_ms.extend(fleet.state.jobs().map(|job| (job.id, job.gpu_ms(fleet.now_ms))));
            let rows = fleet.state.usage_report(UsageFilter::default(), fleet.now_ms).rows;
            prop_assert_eq!(rows.iter().map(|row| row.gpu_ms).sum::<u64>(), gpu_ms.values().sum::<u64>());
            for agent in fleet.state.agents() {
                let reserved = fleet.state.vram_bytes_reserved(&agent.name);
                prop_assert!(reserved <= agent.offer.gpu.usable().0, "{} has too much reserved", agent.name);
            }
            for job in ended {
                prop_assert!(fleet.state.job(job.id).is_none_or(|now| *now == job));
            }
            for (id, attempt) in attempts {
                prop_assert!(fleet.state.job(id).map_or(fleet.state.was_removed(id), |j| j.attempt >= attempt));
            }
        }
        // A snapshot does not change when it is written and read: the hash stays the same.
        let bytes = serde_json::to_vec(&fleet.state).unwrap();
        let read: State = serde_json::from_slice(&bytes).unwrap();
        prop_assert_eq!(read.hash(), fleet.state.hash());
        // Derived indexes are the same too.
        let lists = |state: &State| {
            let history = view::history(state);
            (history, list::page(state, &fleet.liveness, &JobFilter::default()))
        };
        prop_assert_eq!(lists(&read), lists(&fleet.state));
    }
}
