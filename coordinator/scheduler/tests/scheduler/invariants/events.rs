//! Random events of a fleet.

use fleetune_shared::Limits;
use proptest::option;
use proptest::prelude::*;

use crate::scenario::LEASE_MS;

pub(super) const HOUR: u64 = 3_600_000;
pub(super) const DAY: u64 = 24 * HOUR;

/// The first two are present at the start. The last is always temporary, and changes its GPU.
pub(super) const AGENTS: [&str; 4] = ["a", "b", "c", "node"];
pub(super) const NODE: usize = 3;
/// The first submits all jobs.
pub(super) const USERS: [&str; 2] = ["", "ann"];

#[derive(Clone, Debug)]
pub(super) enum Event {
    Submit(u8),
    /// A report about any attempt, which is mostly stale.
    Report {
        job: u64,
        attempt: u32,
        agent: usize,
        what: u8,
    },
    /// A report about the first job of an agent.
    Progress {
        agent: usize,
        what: u8,
    },
    /// The first job of an agent does some steps in one lease, and yields if it was asked to.
    Train {
        agent: usize,
        steps: u64,
    },
    /// All booked agents are silent for longer than a booking waits.
    BookedAgentsFail,
    Join {
        agent: usize,
        active: Vec<(u64, u32)>,
    },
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
    Book {
        user: usize,
        duration_ms: u64,
        priority: i32,
    },
    /// A user ends the open booking at this place.
    EndBooking(usize),
    /// The owner types, a program makes load, or the GPU is free.
    Owner {
        agent: usize,
        what: u8,
    },
    /// An agent joins as a temporary one.
    Allocate {
        agent: usize,
        allocation: u64,
    },
    /// A temporary agent asks to leave.
    Leave(usize),
    /// The date steps, within a term or before the next one.
    Step {
        ms: i64,
        is_new_term: bool,
    },
}

/// Returns the events that a log without readings of the clock has too.
pub(super) fn untimed_event() -> BoxedStrategy<Event> {
    let agent = 0..AGENTS.len();
    let limits = (option::of(0..2), option::of(0..3u32), option::of(1_000..6 * LEASE_MS));
    let progress = prop::sample::select(vec![0, 2, 4u8]);
    let events = prop_oneof![
        2 => (1..9u8).prop_map(Event::Submit),
        1 => (1..8u64, 1..4u32, agent.clone(), 0..6u8)
            .prop_map(|(job, attempt, agent, what)| Event::Report { job, attempt, agent, what }),
        2 => (agent.clone(), progress).prop_map(|(agent, what)| Event::Progress { agent, what }),
        2 => (0..NODE, prop::collection::vec((1..8u64, 1..4u32), 0..3))
            .prop_map(|(agent, active)| Event::Join { agent, active }),
        2 => agent.clone().prop_map(Event::Vanish),
        1 => (1..8u64).prop_map(Event::Cancel),
        1 => (agent.clone(), any::<bool>()).prop_map(|(agent, is_on)| Event::Drain(agent, is_on)),
        1 => (agent.clone(), any::<bool>()).prop_map(|(agent, is_on)| Event::Pause(agent, is_on)),
        1 => agent.prop_map(Event::Forget),
        1 => (1..8u64).prop_map(Event::Remove),
        1 => (1..8u64).prop_map(Event::Stop),
        1 => Just(Event::EndStops),
        1 => (1..8u64, -2..3).prop_map(|(job, priority)| Event::Priority(job, priority)),
        1 => limits.prop_map(|(priority_max, gpus_max, job_ms_max)| {
            Event::Limit(Limits { priority_max, gpus_max, job_ms_max })
        }),
        2 => (1..3 * LEASE_MS).prop_map(Event::Wait),
    ];
    events.boxed()
}

/// Returns all events.
pub(super) fn event() -> BoxedStrategy<Event> {
    let temporary = || prop::sample::select(vec![0, 1, 2, NODE, NODE, NODE, NODE, NODE]);
    let (hour, day) = (HOUR as i64, DAY as i64);
    let steps = prop::sample::select(vec![20_000, 5 * hour, -5 * hour, 400 * day, -400 * day]);
    let events = prop_oneof![
        20 => untimed_event(),
        3 => (0..AGENTS.len(), 1..30u64).prop_map(|(agent, steps)| Event::Train { agent, steps }),
        1 => Just(Event::BookedAgentsFail),
        5 => (0..USERS.len(), prop_oneof![1..8 * LEASE_MS, Just(HOUR)], -1..2)
            .prop_map(|(user, duration_ms, priority)| Event::Book { user, duration_ms, priority }),
        1 => (0..2usize).prop_map(Event::EndBooking),
        2 => (0..2usize, 0..4u8).prop_map(|(agent, what)| Event::Owner { agent, what }),
        3 => (temporary(), 0..3u64)
            .prop_map(|(agent, allocation)| Event::Allocate { agent, allocation }),
        1 => temporary().prop_map(Event::Leave),
        2 => (steps, any::<bool>()).prop_map(|(ms, is_new_term)| Event::Step { ms, is_new_term }),
        1 => Just(Event::Wait(8 * DAY)),
    ];
    events.boxed()
}

/// Returns events that begin with a move: the first agent proves faster than the second, and falls
/// idle. Chance alone seldom measures two cards.
pub(super) fn events_after_move() -> impl Strategy<Value = Vec<Event>> {
    (1..30u64, prop::collection::vec(event(), 1..120)).prop_map(|(steps, later)| {
        let mut events = vec![Event::Submit(6); 2];
        events.extend([0, 1].map(|agent| Event::Train { agent, steps }));
        events.push(Event::Progress { agent: 0, what: 2 });
        events.extend(later);
        events
    })
}
