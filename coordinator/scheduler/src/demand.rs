//! Demand for further GPUs, found on a copy of the state that one such GPU has joined.
//!
//! ```text
//!   the GPU joins ─▶ sweeps queue all trials that may run ─▶ present GPUs take their jobs
//!                 ─▶ the rest of the fair-share queue counts, as far as it fits that GPU
//! ```

use fleetune_shared::demand::{Demand, GpuKind};
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{AgentName, ByteSize, JobId, SweepPhase};

use crate::Liveness;
use crate::placement::assignments_now;
use crate::placement::bookings::claiming_bookings;
use crate::state::{Command, FairShareQueue, Room, State, Sweep, TrialStart, Turn};
use crate::sweep::startable_trials;

/// Maximum number of GPUs in a demand.
pub const GPUS_MAX: u32 = 1_000;
/// Maximum number of new trials that count for one sweep. Each needs a draw and an estimate.
pub const TRIALS_PER_SWEEP_MAX: usize = 64;
/// Number of new trials that the running sweeps share. Each sweep gets at least one.
pub const TRIALS_MAX: usize = 256;

/// Returns the work that could start now on further GPUs of a kind.
#[must_use]
pub fn demand(state: &State, liveness: &Liveness, kind: &GpuKind, now_ms: u64) -> Demand {
    let mut then = state.clone();
    let name = join(&mut then, kind, now_ms);
    let mut demand = Demand { capped: queue_trials(&mut then, now_ms), ..Demand::default() };
    let is_queued = |id: JobId| state.job(id).is_some_and(|it| it.phase.kind() == JobPhase::Queued);
    let mut waiting = state.in_phase(JobPhase::Queued).len() as u32;
    // The further GPU has no session, so it gets nothing here.
    for command in assignments_now(&then, liveness, now_ms) {
        if let Command::Assign { job, .. } = command
            && then.apply(command).reply.is_ok()
        {
            waiting -= u32::from(is_queued(job));
        }
    }
    let agent = then.agent(&name).expect("an agent may join under a free name");
    let mut queue = FairShareQueue::new(&then, now_ms);
    let claiming = claiming_bookings(&then, liveness, now_ms);
    while let Some(turn) = queue.next_turn() {
        let queued = match turn {
            Turn::Job(queued) => queued,
            // A further GPU is temporary, so no booking gets it.
            Turn::Booking(queued) => {
                if claiming.contains(&queued.booking.id) {
                    queue.hold(&queued);
                }
                continue;
            }
        };
        // Without a plan, the queue also leaves out the other jobs of the class.
        let Ok(plan) = then.fit(&queued.class.request, &Room::without_jobs(agent)) else {
            continue;
        };
        if demand.gpus == GPUS_MAX {
            demand.capped = true;
            break;
        }
        queue.place(&queued, plan.vram_bytes.0);
        demand.gpus += 1;
        demand.jobs += u32::from(is_queued(queued.job));
    }
    demand.unknown_size =
        kind.reported_sizes().is_some_and(|sizes| has_only_smaller_gpus(state, *sizes.start()));
    Demand { new_trials: demand.gpus - demand.jobs, left_out: waiting - demand.jobs, ..demand }
}

/// Returns whether the fleet refuses work for a GPU of this size. A fleet without agents refuses nothing.
fn has_only_smaller_gpus(state: &State, least: ByteSize) -> bool {
    state.agents().next().is_some()
        && state.supply().gpus().all(|agent| agent.offer.gpu.vram_bytes_total < least)
}

/// Lets an agent of this version join with a GPU of this kind, and returns its name.
fn join(state: &mut State, kind: &GpuKind, now_ms: u64) -> AgentName {
    let names = (0..u32::MAX).map(|number| format!("further-{number}"));
    let name = names
        .filter_map(|name| AgentName::try_from(name).ok())
        .find(|name| state.agent(name).is_none())
        .expect("a fleet has fewer agents");
    let vram_bytes = state.supply().real_size(kind).or(kind.vram_bytes);
    let _ = state.apply(Command::Join {
        agent: name.clone(),
        key_hash: [0; 32],
        instance: 0,
        offer: GpuKind { vram_bytes, ..kind.clone() }.offer(),
        active: Vec::new(),
        version: env!("CARGO_PKG_VERSION").into(),
        protocol: Some(PROTOCOL),
        now_ms,
    });
    name
}

/// Queues the trials that sweeps would run with enough GPUs. Returns whether a sweep may have more.
fn queue_trials(state: &mut State, now_ms: u64) -> bool {
    let sweeps: Vec<&Sweep> =
        state.unfinished_sweeps().filter(|it| it.phase == SweepPhase::Running).collect();
    let share = (TRIALS_MAX / sweeps.len().max(1)).clamp(1, TRIALS_PER_SWEEP_MAX);
    let plans: Vec<Vec<Command>> =
        sweeps.into_iter().map(|sweep| startable_trials(state, sweep, share, now_ms)).collect();
    let is_capped = plans.iter().any(|commands| commands.len() == share);
    for mut command in plans.into_iter().flatten() {
        // A refusal would search for advice, which nobody reads here.
        if let Command::BeginTrial { start, .. } = &mut command
            && matches!(&*start, TrialStart::Job { spec, .. } if state.refuses_as_unfit(spec))
        {
            *start = TrialStart::Invalid { message: String::new() };
        }
        let _ = state.apply(command);
    }
    is_capped
}
