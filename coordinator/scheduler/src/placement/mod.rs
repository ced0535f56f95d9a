//! Placement of jobs on GPUs.
//!
//! Jobs are sorted by urgency, fair share and age (`state::fair_share`). A round has two passes. The
//! first gives each job the GPU with the least memory left over, an idle one if possible, and so
//! decides which jobs start. In the second, each of them changes to the remaining GPU on which it is
//! expected to end first. Speed therefore never takes a GPU from a job that waits.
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

pub(crate) mod arrivals;
pub mod bookings;
mod capacity;
pub(crate) mod forecast;
pub mod idle_gpus;
pub mod moves;
mod other_protocol;
pub(crate) mod outlook;
mod preemption;
mod time_limit;

use fleetune_shared::booking::BookingId;
use fleetune_shared::{AgentName, ByteSize, JobId};

use crate::Liveness;
use crate::state::{Agent, Command, FairShareQueue, State, Turn};
use capacity::whole_gpus::Claim;
use capacity::{Placement, PlacementState};
use preemption::Preemptions;

pub use forecast::{Forecast, Start};

/// Ratio of two times up to which they count as equal, because measured speeds vary.
pub(crate) const NEAR_TIE: f64 = 1.1;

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
    plan_on(state, &agents(state, liveness), liveness, policy, now_ms).0
}

/// Returns the commands of a plan, and the decisions of its round if it has one.
fn plan_on(
    state: &State,
    agents: &[(&Agent, bool)],
    liveness: &Liveness,
    policy: Policy,
    now_ms: u64,
) -> (Vec<Command>, Option<Vec<Decision>>) {
    if state.clock_was_set(now_ms) {
        return (vec![Command::Clock { now_ms }], None);
    }
    let mut commands = expired_agents(agents, liveness, policy, now_ms);
    commands.retain(|command| !bookings::is_early_loss(state, liveness, policy, command));
    // A job that is stopped or has moved must get no turn, so the round waits for the next plan.
    let mut first = time_limit::stops(state, now_ms);
    if first.is_empty() {
        first = arrivals::assignments(state, liveness, now_ms);
    }
    let mut decided = first.is_empty().then(|| decisions(state, agents, now_ms));
    if let Some(decisions) = &mut decided {
        outlook::spare_victims(state, liveness, decisions, now_ms);
    }
    commands.extend(decided.as_deref().map_or(first, |it| assignments(it, now_ms)));
    commands.extend(other_protocol::releases(state, liveness, now_ms));
    (commands, decided)
}

/// Returns the assignments and preemptions of a round, without the other commands of a plan.
pub(crate) fn assignments_now(state: &State, liveness: &Liveness, now_ms: u64) -> Vec<Command> {
    assignments(&decisions(state, &agents(state, liveness), now_ms), now_ms)
}

/// Iterates over the connected agents that take jobs now.
pub(crate) fn open_agents<'a>(
    state: &'a State,
    liveness: &Liveness,
    now_ms: u64,
) -> impl Iterator<Item = &'a Agent> {
    state.agents().filter(move |it| liveness.is_connected(&it.name) && state.is_open(it, now_ms))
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
    let reserved = arrivals::reserved(state, now_ms);
    let offered = agents.iter().filter(|(agent, connected)| {
        *connected && state.is_open(agent, now_ms) && !reserved.contains_key(&agent.name)
    });
    let mut fleet = PlacementState::new(state, offered.map(|(agent, _)| (*agent, None)), now_ms);
    let mut preemptions = Preemptions::new(state, now_ms);
    if is_settled(&fleet, &preemptions) && !state.has_waiting_bookings() {
        return Vec::new();
    }
    let mut fair_share = FairShareQueue::new(state, now_ms);
    round(state, &mut fleet, &mut fair_share, &mut preemptions).0
}

fn assignments(decisions: &[Decision], now_ms: u64) -> Vec<Command> {
    let mut commands = Vec::new();
    for decision in decisions.iter().cloned() {
        match decision {
            Decision::Place { job, agent, vram_bytes } => {
                commands.push(Command::Assign { job, agent, vram_bytes, now_ms });
            }
            Decision::Wait { job: waiting, victims } => {
                let preempt = |job| Command::Preempt { job, waiting, now_ms };
                commands.extend(victims.into_iter().map(preempt));
            }
            Decision::Book { .. } => {}
        }
    }
    commands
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
    let (mut backfill_reservations, mut placements, mut placed) = (0, Vec::new(), Vec::new());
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
            placed.push((request, job));
            decisions.push(Decision::Place { job: job.id, agent, vram_bytes });
        } else if backfill_reservations == Policy::BACKFILL_RESERVATIONS_MAX {
            if fleet.is_full() && !fair_share.has_bookings() {
                break;
            }
            // A request that fits nowhere now fits nowhere later in this plan: its other jobs are
            // skipped.
        } else if let Some((agent, host)) = fleet.reserve_backfill(request, job) {
            backfill_reservations += 1;
            let victims = preemptions.preempt_for(fleet, request, job);
            fleet.hosts.set_aside(agent, host);
            decisions.push(Decision::Wait { job: job.id, victims });
            fair_share.skip(&queued);
        }
    }
    for ((at, placement), (request, job)) in placements.iter_mut().zip(placed) {
        if let Decision::Place { agent, .. } = &mut decisions[*at]
            && let Some(sooner) = fleet.change_to_earliest_end(placement, request, job)
        {
            *agent = sooner;
        }
    }
    for (at, placement) in &placements {
        if let Decision::Place { vram_bytes, .. } = &mut decisions[*at] {
            *vram_bytes = ByteSize(fleet.grow_reservation(placement));
        }
    }
    (decisions, placements)
}
