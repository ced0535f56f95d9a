//! Placement of jobs on GPUs.
//!
//! Jobs are sorted by urgency, fair share and age (`state::fair_share`). Each job goes to an idle GPU if
//! one is suitable, and else shares one. Of several it gets the one with the least memory left over
//! (best fit). Ties go to a GPU whose agent caches the base model, then to the fastest one.
//!
//! A job that has to wait gets a *backfill reservation* on the GPU with the earliest expected
//! start. A later job may use that GPU only if both fit after the running jobs have ended, or if it
//! ends before the reserved start. So later jobs never delay earlier ones, and GPUs that the
//! waiting job cannot use stay busy. If only less urgent jobs block it, they are preempted: they
//! write a checkpoint and stop.
//!
//! A job beyond its user's limit of GPUs is passed over: it gets no backfill reservation and
//! preempts nothing. A backfill reservation counts towards that limit.
//!
//! A booking takes its turn among the jobs. It gets a GPU without jobs, or else holds one as a
//! backfill reservation does. It preempts nothing, and a booked GPU gets no job.
//!
//! A job that locks host memory also needs that much free on the machine, beside the jobs of all its agents.
//!
//! A job with `gradient_checkpointing: auto` adapts to its reservation, so it is placed by its
//! minimum. After all jobs are placed, they get the remaining unreserved memory in the same order.

pub(crate) mod bookings;
mod capacity;
mod downgrade;
pub(crate) mod forecast;
mod hosts;
mod preemption;
mod time_limit;

use fleetune_shared::internal::BookingId;
use fleetune_shared::{AgentName, ByteSize, JobId};

use crate::Liveness;
use crate::state::bookings::BookingLookups;
use crate::state::{Agent, Command, FairShareQueue, State, Turn};
use capacity::whole_gpus::Claim;
use capacity::{Placement, PlacementState};
use preemption::Preemptions;

pub use forecast::{Forecast, Start};
pub(crate) use hosts::Hosts;

/// Time limits of the planner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Time after which a silent agent loses its jobs.
    pub lease_ms: u64,
}

impl Policy {
    /// Number of leases granted if most agents disappear at once: the cause is then probably the
    /// coordinator.
    const FREEZE_LEASES: u64 = 6;
    /// Maximum number of backfill reservations. Further jobs only wait.
    pub const BACKFILL_RESERVATIONS_MAX: usize = 16;
    /// Minimum run time of a job before it can be preempted.
    pub const RUN_MS_MIN: u64 = 600_000;
}

/// Returns the commands that the leader should propose next, in order.
#[must_use]
pub fn plan(state: &State, liveness: &Liveness, policy: Policy, now_ms: u64) -> Vec<Command> {
    if state.clock_was_set(now_ms) {
        return vec![Command::Clock { now_ms }];
    }
    let agents = agents(state, liveness);
    let mut commands = expired_agents(&agents, liveness, policy, now_ms);
    // A job that is stopped must not be placed, so the next plan makes the assignments.
    let stops = time_limit::stops(state, now_ms);
    commands.extend(if stops.is_empty() { assignments(state, &agents, now_ms) } else { stops });
    commands.extend(downgrade::releases(state, now_ms));
    commands
}

/// Returns the assignments and preemptions of a plan, without its other commands.
pub(crate) fn assignments_now(state: &State, liveness: &Liveness, now_ms: u64) -> Vec<Command> {
    assignments(state, &agents(state, liveness), now_ms)
}

/// Returns all agents and whether each is connected. Both lists are sorted, so no lookup is needed.
fn agents<'a>(state: &'a State, liveness: &Liveness) -> Vec<(&'a Agent, bool)> {
    let mut connected = liveness.connected.iter().peekable();
    let with_connection = state.agents().map(|agent| {
        while connected.next_if(|name| **name < agent.name).is_some() {}
        (agent, connected.next_if(|name| **name == agent.name).is_some())
    });
    with_connection.collect()
}

/// Returns commands for agents that were silent for too long.
fn expired_agents(
    agents: &[(&Agent, bool)],
    liveness: &Liveness,
    policy: Policy,
    now_ms: u64,
) -> Vec<Command> {
    let away = || agents.iter().filter(|(agent, connected)| agent.present && !connected);
    let silent_for = |leases: u64| -> Vec<_> {
        let names = away().map(|(agent, _)| &agent.name);
        let silent =
            |name: &&AgentName| liveness.silence_ms(name, now_ms) > leases * policy.lease_ms;
        names.filter(silent).cloned().collect()
    };
    let present = agents.iter().filter(|(agent, _)| agent.present).count();
    let mut gone = silent_for(1);
    if gone.len() >= 2 && gone.len() * 2 > present {
        gone = silent_for(Policy::FREEZE_LEASES);
    }
    gone.into_iter().map(|agent| Command::AgentLost { agent, now_ms }).collect()
}

/// Returns the decisions of one round on the GPUs that are open now.
fn decisions(state: &State, agents: &[(&Agent, bool)], now_ms: u64) -> Vec<Decision> {
    let offered = agents.iter().filter(|(agent, connected)| {
        *connected && agent.accepts_jobs(now_ms) && state.booking_on(&agent.name).is_none()
    });
    let mut fleet = PlacementState::new(state, offered.map(|(agent, _)| (*agent, None)), now_ms);
    let mut preemptions = Preemptions::new(state, now_ms);
    if is_settled(&fleet, &preemptions) && !state.has_waiting_bookings() {
        return Vec::new();
    }
    let mut fair_share = FairShareQueue::new(state, now_ms);
    round(state, &mut fleet, &mut fair_share, &mut preemptions).0
}

fn assignments(state: &State, agents: &[(&Agent, bool)], now_ms: u64) -> Vec<Command> {
    let commands = |decision| match decision {
        Decision::Place { job, agent, vram_bytes } => {
            vec![Command::Assign { job, agent, vram_bytes, now_ms }]
        }
        Decision::Wait { job: waiting, victims, .. } => {
            victims.into_iter().map(|job| Command::Preempt { job, waiting, now_ms }).collect()
        }
        Decision::Book { .. } => Vec::new(),
    };
    decisions(state, agents, now_ms).into_iter().flat_map(commands).collect()
}

/// Decision of a plan about a job or a booking.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Decision {
    /// Place the job.
    Place { job: JobId, agent: AgentName, vram_bytes: ByteSize },
    /// Keep the job waiting, with a backfill reservation.
    Wait {
        job: JobId,
        /// Less urgent jobs to preempt.
        victims: Vec<JobId>,
    },
    /// Start the booking, or hold a GPU for it.
    Book { booking: BookingId, agent: AgentName, claim: Claim },
}

/// Returns whether the plan can add no more commands.
fn is_settled(fleet: &PlacementState<'_>, preemptions: &Preemptions<'_>) -> bool {
    fleet.is_full() && preemptions.is_disabled()
}

/// Decides about jobs in scheduling order until no more commands are possible. Also returns the
/// placements, with the index of their decision.
fn round<'a>(
    state: &'a State,
    fleet: &mut PlacementState<'a>,
    fair_share: &mut FairShareQueue<'a>,
    preemptions: &mut Preemptions<'a>,
) -> (Vec<Decision>, Vec<(usize, Placement)>) {
    let mut decisions = Vec::new();
    let (mut backfill_reservations, mut placements) = (0, Vec::new());
    while (!is_settled(fleet, preemptions) || fair_share.has_bookings())
        && let Some(turn) = fair_share.next_turn()
    {
        let queued = match turn {
            Turn::Job(queued) => queued,
            Turn::Booking(queued) => {
                let Some(claim) = fleet.claim(queued.booking) else { continue };
                let agent = fleet.capacities()[claim.capacity].agent;
                if claim.starts {
                    fair_share.book(&queued, agent.offer.gpu.vram_bytes_total.0);
                } else {
                    fair_share.hold(&queued);
                }
                let booking = queued.booking.id;
                decisions.push(Decision::Book { booking, agent: agent.name.clone(), claim });
                continue;
            }
        };
        let Some(job) = state.job(queued.job) else { continue };
        let request = &queued.class.request;
        if let Some(placement) = fleet.find_best_fit(request, job) {
            let agent = fleet.place(&placement, request, job.id);
            let vram_bytes = ByteSize(placement.vram_bytes);
            fair_share.place(&queued, placement.vram_bytes);
            placements.push((decisions.len(), placement));
            decisions.push(Decision::Place { job: job.id, agent, vram_bytes });
        } else if backfill_reservations == Policy::BACKFILL_RESERVATIONS_MAX {
            if fleet.is_full() && !fair_share.has_bookings() {
                break;
            }
            // A request that fits nowhere now fits nowhere later in this plan: its other jobs are
            // skipped.
        } else if let Some(agent) = fleet.reserve_backfill(request, job) {
            backfill_reservations += 1;
            let victims = preemptions.preempt_for(fleet, request, job);
            fleet.hosts.set_aside(agent, request);
            decisions.push(Decision::Wait { job: job.id, victims });
            fair_share.skip(&queued);
        }
    }
    for (at, placement) in &placements {
        if let Decision::Place { vram_bytes, .. } = &mut decisions[*at] {
            *vram_bytes = ByteSize(fleet.grow_reservation(placement));
        }
    }
    (decisions, placements)
}
