//! Duration of a plan in a fleet of 10,000 GPUs, after one event and from an empty state, by length
//! of the queue.

use std::time::{Duration, Instant};

use fleetune_scheduler::state::speed::relative_speed;
use fleetune_scheduler::state::{Command, Job};
use fleetune_shared::JobId;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::leader::{Leader, Mode};
use super::real::{Real, finished};
use super::workload::{self, Card};

const AGENTS: usize = 10_000;
const EVENTS: usize = 2_000;
const REPEATS: usize = 3;
/// Number of cards with timings of their own, about as many as the state keeps.
const MEASURED: usize = 1_000;

pub(crate) fn run() {
    println!("\n{AGENTS} agents of three speeds, at most two jobs per GPU, 50 users; milliseconds");
    println!(
        "| queued | full pass | jobs placed | event p50 | event p99 | first of four p50 | first of four p99 | commands applied p99 | resident MiB | cards of known speed |"
    );
    println!("|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|");
    for queued in [1_000, 10_000, 100_000] {
        one(queued);
    }
}

fn one(queued: usize) {
    // Jobs that fill the fleet and the queue, and one for every event.
    let tasks = workload::burst(2 * AGENTS + queued + EVENTS, 50, 7);
    let fleet = workload::unequal_gpus(AGENTS);
    let mut real = Real::new(&tasks, &fleet, 2, Mode::WithMoves);
    let filled_ms = real.measure(&fleet[..MEASURED]) + 2_000;
    let mut next = 0;
    let mut submit = |real: &mut Real<'_>, count: usize, now_ms: u64| {
        let end = next + count;
        while next < end {
            let upto = end.min(next + 1000);
            real.submit_all(next..upto, now_ms);
            next = upto;
        }
    };
    submit(&mut real, queued.max(2 * AGENTS), filled_ms - 1_000);
    let began = Instant::now();
    let plan = real.leader.plan(filled_ms);
    let full = began.elapsed();
    let placed = plan.commands.len();
    real.apply_plan(plan, filled_ms, &|_| 0);
    // Fills the queue to the requested length.
    let waiting = real.leader.state.jobs().filter(|job| job.is_waiting()).count();
    if waiting < queued {
        submit(&mut real, queued - waiting, filled_ms);
    }
    let mut running: Vec<JobId> =
        real.leader.state.jobs().filter(|job| job.is_running()).map(|job| job.id).collect();
    // Checkpoints add the timings of shared cards.
    let saved_ms = filled_ms + 30_000;
    for id in &running[..MEASURED] {
        let step = step_at(&real.leader, &fleet, *id, saved_ms);
        real.leader.checkpoint(*id, step, saved_ms);
    }
    let mut rng = ChaCha8Rng::seed_from_u64(3);
    let (mut firsts, mut plans, mut applied) = (Vec::new(), Vec::new(), Vec::new());
    for event in 0..EVENTS {
        // All events together take one hour, so that jobs may be preempted.
        let now_ms = saved_ms + 1_800 * event as u64;
        let began = Instant::now();
        if event % 2 == 0 {
            let ended = running.swap_remove(rng.random_range(0..running.len()));
            if real.leader.state.job(ended).is_none_or(|job: &Job| !job.is_running()) {
                continue;
            }
            let steps = step_at(&real.leader, &fleet, ended, now_ms);
            real.leader.report(ended, finished(steps), now_ms);
        } else {
            submit(&mut real, 1, now_ms);
        }
        let heard = began.elapsed();
        // A plan is a pure function. The minimum of several runs excludes interference by other
        // processes. Only the first run fits the speeds to a new timing.
        let plan = || {
            let began = Instant::now();
            let planned = real.leader.plan(now_ms);
            (began.elapsed(), planned)
        };
        let (first, planned) = plan();
        firsts.push(first);
        plans.push((0..REPEATS).map(|_| plan().0).min().unwrap_or(first).min(first));
        let began = Instant::now();
        for command in &planned.commands {
            if let Command::Assign { job, .. } = command {
                running.push(*job);
            }
        }
        real.apply_plan(planned, now_ms, &|_| 0);
        applied.push(heard + began.elapsed());
    }
    firsts.sort_unstable();
    plans.sort_unstable();
    applied.sort_unstable();
    let state = &real.leader.state;
    let known = state.agents().filter_map(|agent| relative_speed(state, agent)).count();
    let ms = |d: Duration| d.as_secs_f64() * 1e3;
    let at = |times: &[Duration], percent: usize| ms(times[(times.len() - 1) * percent / 100]);
    println!(
        "| {queued} | {:.1} | {placed} | {:.2} | {:.2} | {:.2} | {:.2} | {:.2} | {} | {known} |",
        ms(full),
        at(&plans, 50),
        at(&plans, 99),
        at(&firsts, 50),
        at(&firsts, 99),
        at(&applied, 99),
        resident_mib()
    );
}

/// Returns the step that a running job has reached at the full speed of its card.
fn step_at(leader: &Leader, fleet: &[Card], id: JobId, now_ms: u64) -> u64 {
    let (first, since_ms) = leader.job(id).progress.expect("it runs").began;
    let done_ms = (now_ms - since_ms) as f64 * fleet[leader.card_of(id)].speed;
    first + (done_ms as u64).div_ceil(Real::STEP_MS)
}

/// Returns the resident memory of this process, as reported by Linux.
fn resident_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) >> 10
}
