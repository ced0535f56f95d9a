//! End of servers: when they are idle, and when other jobs need their GPU.

use std::fmt;

use fleetune_shared::booking::BookingId;
use fleetune_shared::{JobId, format_duration};
use serde::{Deserialize, Serialize};

use super::judges::judges_running_job;
use super::sizing::is_oversized;
use crate::Liveness;
use crate::placement::outlook::gets_gpu_of_worker;
use crate::placement::{Policy, open_agents};
use crate::state::bookings::booking::Booking;
use crate::state::{Hosts, Job, Lease, Phase, Room, State};

/// Pause of requests after which a server leaves its GPU to a waiting job.
const PAUSE_MS: u64 = 10_000;

/// Use of a server, which only the leader knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerUse {
    /// Time since the end of its last request; 0 while one is open or waits for it.
    pub idle_ms: u64,
    /// Idle time after which it ends.
    pub idle_ms_max: u64,
}

/// Reason to end a server. Journals store its JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    /// It had no request for this time, in milliseconds.
    Idle(u64),
    /// This job waits for its GPU.
    Yield(JobId),
    /// Its agent is draining.
    Drained,
    /// It waits, and a smaller one would not.
    Oversized,
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Idle(ms) => write!(f, "no request for {}", format_duration(*ms)),
            Self::Yield(job) => write!(f, "job {job} waits for its GPU"),
            Self::Drained => f.write_str("its agent is draining"),
            Self::Oversized => f.write_str("a smaller server can start sooner"),
        }
    }
}

/// Any reason to end a server, also one that the closed [`Ending`] lacks. Journals store its JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerEnding {
    /// This booking waits for its GPU.
    Booking(BookingId),
    /// Any other reason, with the JSON of [`Ending`].
    #[serde(untagged)]
    Other(Ending),
}

impl fmt::Display for ServerEnding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Booking(booking) => write!(f, "booking {booking} waits for its GPU"),
            Self::Other(ending) => write!(f, "{ending}"),
        }
    }
}

/// Returns why a server should end now, after the placement of all jobs that can start.
///
/// A server leaves its GPU to a waiting job in a pause of its requests. Without a pause it leaves
/// after both its attempt and the wait have lasted [`Policy::RUN_MS_MIN`]. The judge of a running
/// job does not, because that job would wait for it on its own GPU.
#[must_use]
pub fn ending(
    state: &State,
    liveness: &Liveness,
    server: &Job,
    used: ServerUse,
    now_ms: u64,
) -> Option<Ending> {
    let idle = |idle_ms| (idle_ms >= used.idle_ms_max).then_some(Ending::Idle(used.idle_ms_max));
    match &server.phase {
        Phase::Queued => idle(used.idle_ms)
            .or_else(|| is_oversized(state, liveness, server, now_ms).then_some(Ending::Oversized)),
        Phase::Running(lease) if state.agent(&lease.agent)?.draining => Some(Ending::Drained),
        Phase::Running(lease) => {
            let tenure = Tenure::of(server, used, now_ms)?;
            let is_due = |job: &&Job| tenure.yields_to(job.priority(), job.submitted_ms);
            idle(tenure.idle_ms).or_else(|| {
                let job = blocked_jobs(state, liveness, lease, now_ms).into_iter().find(is_due)?;
                (!judges_running_job(state, server)).then_some(Ending::Yield(job.id))
            })
        }
        _ => None,
    }
}

/// Returns the result of [`ending`], or else the booking to which a server leaves its GPU by the
/// same rule as to a job.
#[must_use]
pub fn server_ending(
    state: &State,
    liveness: &Liveness,
    server: &Job,
    used: ServerUse,
    now_ms: u64,
) -> Option<ServerEnding> {
    if let Some(why) = ending(state, liveness, server, used, now_ms) {
        return Some(ServerEnding::Other(why));
    }
    let Phase::Running(lease) = &server.phase else { return None };
    let tenure = Tenure::of(server, used, now_ms)?;
    let is_due = |it: &&Booking| tenure.yields_to(state.booking_priority(it), it.requested_ms);
    let booking = blocked_bookings(state, lease, now_ms).into_iter().find(is_due)?;
    (!judges_running_job(state, server)).then_some(ServerEnding::Booking(booking.id))
}

/// Hold of a running server on its GPU.
struct Tenure {
    priority: i32,
    running_ms: u64,
    idle_ms: u64,
    now_ms: u64,
}

impl Tenure {
    fn of(server: &Job, used: ServerUse, now_ms: u64) -> Option<Self> {
        let running_ms = now_ms.saturating_sub(server.progress?.began.1);
        // The clients may have given up while it loaded, and come back.
        let idle_ms = used.idle_ms.min(running_ms);
        Some(Self { priority: server.priority(), running_ms, idle_ms, now_ms })
    }

    /// Returns whether the server leaves for work of this priority that waits since `since_ms`.
    fn yields_to(&self, priority: i32, since_ms: u64) -> bool {
        let waited_ms = self.now_ms.saturating_sub(since_ms).min(self.running_ms);
        self.idle_ms >= PAUSE_MS || (priority >= self.priority && waited_ms >= Policy::RUN_MS_MIN)
    }
}

/// Returns waiting jobs that could start on the GPU of `lease` if it had no servers, and not with them.
fn blocked_jobs<'a>(
    state: &'a State,
    liveness: &Liveness,
    lease: &Lease,
    now_ms: u64,
) -> Vec<&'a Job> {
    let Some(agent) = state.agent(&lease.agent).filter(|agent| state.is_open(agent, now_ms)) else {
        return Vec::new();
    };
    let hosts = Hosts::for_requests(state, state.oldest_of_classes().map(|(it, _)| &it.request));
    let can_leave = |job: &Job| job.spec.kind().serves() || state.is_spare_worker(job);
    let leaves =
        |id| state.job(id).is_some_and(|it| it.agent() == Some(&agent.name) && can_leave(it));
    let gets_other_gpu = gets_gpu_of_worker(state, liveness, now_ms);
    let waiting = state.oldest_of_classes().filter(|(class, job)| {
        let request = &class.request;
        let avoidance = state.avoidance(request, open_agents(state, liveness, now_ms), now_ms);
        let room = Room::now(agent, &hosts).avoiding(avoidance);
        class.retry_ms <= now_ms
            && !state.is_at_gpu_limit(&job.spec)
            && state.fit(request, &room.without(&leaves)).is_ok()
            && state.fit(request, &room).is_err()
            && !gets_other_gpu(job.id)
    });
    waiting.map(|(_, job)| job).collect()
}

/// Returns waiting bookings that could start on the GPU of `lease` if it had no servers.
fn blocked_bookings<'a>(state: &'a State, lease: &Lease, now_ms: u64) -> Vec<&'a Booking> {
    let Some(agent) = state.agent(&lease.agent) else { return Vec::new() };
    let has_only_servers = state.jobs_on(&agent.name).all(|job| job.spec.kind().serves());
    if !has_only_servers {
        return Vec::new();
    }
    let waiting = state.waiting_bookings().filter(|booking| {
        state.could_book(&booking.asked, agent, now_ms)
            && !state.is_user_at_gpu_limit(&booking.asked.user)
    });
    waiting.collect()
}
