//! Comparison of the planner with a simple implementation of the same rules without indexes, on
//! random fleets. Only a fleet of one GPU is timed, because the speeds of cards are not modelled here.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::scenario::{Fleet, LEASE_MS, artifact, asks, gpu, name, of, offer};
use crate::speed::measure;
use fleetune_scheduler::placement::{Policy, plan};
use fleetune_scheduler::state::{Agent, Avoid, Command, Job, Phase, State, effective_priority};
use fleetune_shared::{
    ArtifactKind, Availability, ByteSize, Device, JobId, JobSpec, Limits, MeasuredBatch, Offer,
};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// GPU in the simple planner.
struct GpuCapacity<'a> {
    agent: &'a Agent,
    now: u64,
    later: u64,
    slots_now: u32,
    slots_later: u32,
    slots_max: u32,
    held: bool,
    /// Expected start of the first job that waits for it.
    start_ms: Option<u64>,
    words: BTreeSet<String>,
}

fn word(job: &Job) -> Option<String> {
    job.spec.requirements().and_then(|ask| ask.anti_affinity.clone())
}

/// Returns the priority of a job under its user's limit.
fn priority(state: &State, job: &Job) -> i32 {
    job.spec.priority.min(state.limits_of(&job.spec.user).priority_max.unwrap_or(i32::MAX))
}

fn need(state: &State, capacity: &GpuCapacity<'_>, job: &Job) -> Option<u64> {
    let offer = &capacity.agent.offer;
    let suits = job.spec.requirements().is_none_or(|ask| ask.unmet(offer).is_none());
    state.vram_bytes_needed(job, capacity.agent).map(|bytes| bytes.0).filter(|_| suits)
}

/// Returns the GPUs that a job avoids because it failed there. Empty if no other GPU could hold it.
fn avoided(
    state: &State,
    capacities: &[GpuCapacity<'_>],
    job: &Job,
    now_ms: u64,
) -> BTreeSet<usize> {
    let lasts = |avoid: &Avoid| matches!(avoid, Avoid::Fault { until_ms } if *until_ms > now_ms);
    // From its fifth fault, it avoids all of them in any case.
    let waits = job.machine_failures >= 5 && job.avoids.values().any(lasts);
    let failed = |capacity: &GpuCapacity<'_>| {
        job.avoids.get(&capacity.agent.name).is_some_and(|avoid| waits || lasts(avoid))
    };
    let could = |capacity: &GpuCapacity<'_>| {
        need(state, capacity, job).is_some_and(|bytes| bytes <= capacity.agent.offer.usable().0)
    };
    let elsewhere = waits || capacities.iter().any(|capacity| !failed(capacity) && could(capacity));
    (0..capacities.len()).filter(|at| elsewhere && failed(&capacities[*at])).collect()
}

/// Returns the time at which `bytes` are available on a GPU, if its jobs end as expected.
fn start_ms(
    state: &State,
    capacity: &GpuCapacity<'_>,
    job: &Job,
    bytes: u64,
    now_ms: u64,
) -> Option<u64> {
    if capacity.held {
        return None;
    }
    let mut ends: Vec<(u64, u64)> = state
        .jobs_on(&capacity.agent.name)
        .filter_map(|other| {
            let lease = other.lease()?;
            let yields = lease.preempted_by == Some(job.id);
            let end = if yields { now_ms } else { other.ends_ms()?.max(now_ms) };
            Some((end, lease.vram_bytes.0))
        })
        .collect();
    ends.sort_unstable();
    let (mut open, mut slots) = (capacity.now, capacity.slots_now);
    for (end, freed) in ends {
        open += freed;
        slots += 1;
        if open >= bytes && slots > 0 {
            return Some(end);
        }
    }
    None
}

/// Returns the commands of a round. `unit_ms` is the time for a unit of work in a timed fleet.
fn assignments(fleet: &Fleet, unit_ms: Option<f64>, now_ms: u64) -> Vec<Command> {
    let state = &fleet.state;
    let mut capacities: Vec<_> = state
        .agents()
        .filter(|a| a.present && !a.draining && !a.paused && a.offer.availability.is_available())
        .filter(|a| a.health.backoff(now_ms).is_none())
        .filter(|a| fleet.liveness.is_connected(&a.name))
        .map(|agent| {
            let held: Vec<_> =
                state.jobs().filter(|j| j.lease().is_some_and(|l| l.agent == agent.name)).collect();
            let taken: u64 = held.iter().filter_map(|j| j.lease()).map(|l| l.vram_bytes.0).sum();
            let usable = agent.offer.gpu.usable().0;
            let later = usable.saturating_sub(agent.offer.vram_bytes_foreign.0);
            let slots = if agent.health.is_on_probation() { 1 } else { agent.offer.jobs_max() };
            GpuCapacity {
                agent,
                now: later.saturating_sub(taken),
                later,
                slots_now: slots.saturating_sub(held.len() as u32),
                slots_later: slots,
                slots_max: slots,
                held: false,
                start_ms: None,
                words: held.iter().filter_map(|j| word(j)).collect(),
            }
        })
        .collect();
    let waits = |job: &&Job| job.phase == Phase::Queued && job.retry_ms <= now_ms;
    let mut waiting: Vec<&Job> = state.jobs().filter(waits).collect();
    let mut given: BTreeMap<&str, u64> = BTreeMap::new();
    // Users of the jobs that have a GPU or a backfill reservation.
    let mut holders: Vec<_> =
        state.jobs().filter(|job| job.lease().is_some()).map(|job| &job.spec.user).collect();
    let mut commands = Vec::new();
    let mut placed = Vec::new();
    let mut holds = 0;
    let mut searches = 0;
    let mut asked: BTreeSet<usize> = BTreeSet::new();
    while !waiting.is_empty() {
        let order = |job: &&Job| {
            let user = job.spec.user.as_str();
            let standing = state.fair_share_usage(user, now_ms) + given.get(user).unwrap_or(&0);
            let level = effective_priority(priority(state, job), job.submitted_ms, now_ms);
            (Reverse(level), standing, job.id)
        };
        let at = (0..waiting.len()).min_by_key(|i| order(&waiting[*i])).unwrap();
        let job = waiting.remove(at);
        let held = holders.iter().filter(|user| ***user == job.spec.user).count() as u32;
        if state.limits_of(&job.spec.user).gpus_max.is_some_and(|max| held >= max) {
            continue;
        }
        let avoided = avoided(state, &capacities, job, now_ms);
        // Whether the job must end before a waiting one starts; `None` if the GPU does not take it.
        let takes = |capacity: &GpuCapacity<'_>| {
            let bytes = need(state, capacity, job)
                .filter(|n| *n <= capacity.now && capacity.slots_now > 0)?;
            if word(job).is_some_and(|w| capacity.words.contains(&w)) {
                return None;
            }
            if bytes <= capacity.later && capacity.slots_later > 0 {
                return Some(false);
            }
            let work = job.spec.common().work_max()?.checked_next_power_of_two()?;
            let ends_ms = now_ms + (work as f64 * unit_ms?) as u64;
            (ends_ms <= capacity.start_ms?).then_some(true)
        };
        let keeps = |capacity: &GpuCapacity<'_>| {
            job.spec.base().is_some_and(|base| capacity.agent.offer.blobs_cached.contains(&base))
        };
        let takers = (0..capacities.len())
            .filter(|i| !avoided.contains(i) && takes(&capacities[*i]).is_some());
        let best = takers.min_by_key(|i| {
            let capacity = &capacities[*i];
            let shared = capacity.slots_now < capacity.slots_max;
            let tier = capacity.agent.offer.gpu.tier();
            (shared, tier, !keeps(capacity), capacity.now, *i)
        });
        if let Some(at) = best {
            let is_backfilled = takes(&capacities[at]).unwrap();
            let bytes = need(state, &capacities[at], job).unwrap();
            let capacity = &mut capacities[at];
            capacity.now -= bytes;
            capacity.slots_now -= 1;
            if !is_backfilled {
                placed.push((commands.len(), job, at));
                capacity.later -= bytes;
                capacity.slots_later -= 1;
            }
            capacity.words.extend(word(job));
            holders.push(&job.spec.user);
            *given.entry(&job.spec.user).or_default() += (bytes >> 20).max(1) * 3600;
            let (job, agent, vram_bytes) = (job.id, capacity.agent.name.clone(), ByteSize(bytes));
            commands.push(Command::Assign { job, agent, vram_bytes, now_ms });
            continue;
        }
        if holds == Policy::BACKFILL_RESERVATIONS_MAX {
            continue;
        }
        let start = |i: usize| {
            let bytes = need(state, &capacities[i], job)?;
            start_ms(state, &capacities[i], job, bytes, now_ms)
        };
        let held = (0..capacities.len())
            .filter(|i| !avoided.contains(i))
            .filter(|i| {
                let capacity = &capacities[*i];
                need(state, capacity, job)
                    .is_some_and(|n| n <= capacity.later && capacity.slots_later > 0)
            })
            .min_by_key(|i| {
                (
                    start(*i).unwrap_or(u64::MAX),
                    Reverse(capacities[*i].now),
                    Reverse(capacities[*i].later),
                    *i,
                )
            });
        let Some(at) = held else { continue };
        let start = start(at);
        let bytes = need(state, &capacities[at], job).unwrap();
        let capacity = &mut capacities[at];
        capacity.later -= bytes;
        capacity.slots_later -= 1;
        if !capacity.held {
            (capacity.held, capacity.start_ms) = (true, start);
        }
        holds += 1;
        holders.push(&job.spec.user);
        commands.extend(preemptions(state, &capacities, job, now_ms, &mut asked, &mut searches));
    }
    for (number, job, from) in placed {
        let Some(to) = less_crowded(state, &capacities, job, from, now_ms) else { continue };
        let [before, after] = [from, to].map(|at| need(state, &capacities[at], job).unwrap());
        let left = &mut capacities[from];
        (left.now, left.slots_now) = (left.now + before, left.slots_now + 1);
        left.words.retain(|it| Some(it) != word(job).as_ref());
        let joined = &mut capacities[to];
        (joined.now, joined.slots_now) = (joined.now - after, joined.slots_now - 1);
        joined.words.extend(word(job));
        let (job, agent, vram_bytes) = (job.id, joined.agent.name.clone(), ByteSize(after));
        commands[number] = Command::Assign { job, agent, vram_bytes, now_ms };
    }
    commands
}

/// Returns the GPU to which a placed job changes. Fleets of several GPUs have no timings, so
/// only the number of jobs makes one GPU faster than another.
fn less_crowded(
    state: &State,
    capacities: &[GpuCapacity<'_>],
    job: &Job,
    from: usize,
    now_ms: u64,
) -> Option<usize> {
    let jobs = |at: usize| capacities[at].slots_max - capacities[at].slots_now;
    let avoided = avoided(state, capacities, job, now_ms);
    let is_better = |at: &usize| {
        let capacity = &capacities[*at];
        need(state, capacity, job).is_some_and(|bytes| bytes <= capacity.now)
            && capacity.slots_now > 0
            && !capacity.held
            && !avoided.contains(at)
            && word(job).is_none_or(|it| !capacity.words.contains(&it))
            && capacity.agent.offer.gpu.tier() <= capacities[from].agent.offer.gpu.tier()
            && 11 * (2 * jobs(*at) + 1) < 10 * (2 * jobs(from) - 1)
    };
    (0..capacities.len()).filter(is_better).min_by_key(|at| (jobs(*at), capacities[*at].now, *at))
}

/// Cost of a preemption: highest priority, number and total memory of the preempted jobs, and the
/// index of the GPU.
type Cost = (i32, usize, u64, usize);

fn preemptions(
    state: &State,
    capacities: &[GpuCapacity<'_>],
    job: &Job,
    now_ms: u64,
    asked: &mut BTreeSet<usize>,
    searches: &mut usize,
) -> Vec<Command> {
    let leases = || state.jobs().filter_map(|other| Some((other, other.lease()?)));
    let awaited = leases().any(|(_, lease)| lease.preempted_by == Some(job.id));
    let in_the_way = leases().any(|(other, _)| priority(state, other) < priority(state, job));
    if awaited || !in_the_way || *searches == 1 {
        return Vec::new();
    }
    *searches += 1;
    let urgency = |job: &Job| effective_priority(priority(state, job), job.submitted_ms, now_ms);
    let avoided = avoided(state, capacities, job, now_ms);
    let mut best: Option<(Cost, Vec<JobId>)> = None;
    for (at, capacity) in capacities.iter().enumerate() {
        let here: Vec<_> = leases().filter(|(_, l)| l.agent == capacity.agent.name).collect();
        let Some(bytes) = need(state, capacity, job) else { continue };
        let usable =
            capacity.agent.offer.gpu.usable().0 - capacity.agent.offer.vram_bytes_foreign.0;
        // A job that this round has placed cannot be preempted.
        let clashes_with_placed = word(job).is_some_and(|it| capacity.words.contains(&it))
            && here.iter().all(|(other, _)| word(other) != word(job));
        if asked.contains(&at)
            || clashes_with_placed
            || avoided.contains(&at)
            || bytes > usable
            || here.iter().any(|(_, l)| l.preempted_by.is_some())
        {
            continue;
        }
        let mut victims: Vec<_> = here
            .iter()
            .filter(|(other, lease)| {
                other.is_running()
                    && priority(state, other) < priority(state, job)
                    && urgency(other) < urgency(job)
                    && lease.since_ms + Policy::RUN_MS_MIN <= now_ms
            })
            .collect();
        victims.sort_by_key(|(other, l)| (priority(state, other), Reverse(l.since_ms), other.id));
        let mut chosen = Vec::new();
        // After a smaller offer, a GPU can have more jobs and reservations than it takes.
        let taken: u64 = here.iter().map(|(_, lease)| lease.vram_bytes.0).sum();
        let bytes = bytes + taken.saturating_sub(usable);
        let excess = (here.len() as u32).saturating_sub(capacity.slots_max);
        let (mut open, mut slots, mut cost) =
            (capacity.now, capacity.slots_now, (i32::MIN, 0, 0, at));
        let clashes = |chosen: &[JobId]| {
            here.iter().any(|(other, _)| {
                word(job).is_some() && word(other) == word(job) && !chosen.contains(&other.id)
            })
        };
        for (other, lease) in victims {
            open += lease.vram_bytes.0;
            slots += 1;
            chosen.push(other.id);
            cost =
                (cost.0.max(priority(state, other)), chosen.len(), cost.2 + lease.vram_bytes.0, at);
            if open >= bytes && slots > excess && !clashes(&chosen) {
                break;
            }
        }
        let helps = !chosen.is_empty() && open >= bytes && slots > excess && !clashes(&chosen);
        if helps && best.as_ref().is_none_or(|(least, _)| cost < *least) {
            best = Some((cost, chosen));
        }
    }
    let Some((cost, chosen)) = best else { return Vec::new() };
    asked.insert(cost.3);
    let waiting = job.id;
    chosen.into_iter().map(|job| Command::Preempt { job, waiting, now_ms }).collect()
}

#[derive(Clone, Debug)]
enum Event {
    Submit {
        gib: u8,
        user: u8,
        priority: i8,
        keys: u8,
    },
    /// An event of one of the placed jobs.
    Step {
        job: usize,
        what: u8,
    },
    Offer {
        agent: u8,
        offer: u8,
    },
    Limit {
        user: Option<&'static str>,
        priority_max: Option<i32>,
        gpus_max: Option<u32>,
    },
    Vanish(u8),
    Wait(u32),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        6 => (1..18u8, 0..3u8, -1..2i8, 0..8u8)
            .prop_map(|(gib, user, priority, keys)| Event::Submit { gib, user, priority, keys }),
        6 => (0..64usize, 0..6u8).prop_map(|(job, what)| Event::Step { job, what }),
        2 => (0..5u8, 0..10u8).prop_map(|(agent, offer)| Event::Offer { agent, offer }),
        1 => (prop::option::of(Just("ann")), prop::option::of(0..2), prop::option::of(0..4u32))
            .prop_map(|(user, priority_max, gpus_max)| Event::Limit { user, priority_max, gpus_max }),
        1 => (0..5u8).prop_map(Event::Vanish),
        3 => (1..20_000_000u32).prop_map(Event::Wait),
    ]
}

fn spec(gib: u8, user: u8, priority: i8, keys: u8) -> JobSpec {
    let keys = match keys {
        0 => "labels: [night]",
        1 => "anti_affinity: noisy",
        2 => "gpu: '20 gib'",
        3 => "max_steps: 100\nper_device_train_batch_size: 1",
        4 => "max_steps: 2000\nper_device_train_batch_size: 1",
        _ => "",
    };
    let mut spec = asks(f64::from(gib), keys);
    spec.priority = i32::from(priority);
    // A real GPU needs a little more memory than a declared one.
    if let Some(estimate) = spec.estimates.get_mut(&Device::Cuda) {
        estimate.runtime = ByteSize(300 << 20);
    }
    of(["ann", "bob", ""][usize::from(user)], spec)
}

fn offered(number: u8) -> Offer {
    let plain = if number & 1 == 0 { offer(10.0) } else { offer(20.0) };
    match number / 2 {
        0 => plain,
        1 => Offer { labels: ["night".to_owned()].into(), ..plain },
        2 => Offer { max_jobs_per_gpu: Some(2), vram_bytes_foreign: ByteSize(1 << 30), ..plain },
        3 => gpu(16.0),
        _ => Offer { availability: Availability::TooHot { celsius: 87, celsius_max: 85 }, ..plain },
    }
}

const AGENTS: [&str; 5] = ["a", "b", "c", "d", "e"];

fn play(fleet: &mut Fleet, event: &Event) {
    match *event {
        Event::Submit { gib, user, priority, keys } => {
            drop(fleet.try_submit(spec(gib, user, priority, keys)));
        }
        Event::Step { job, what } => {
            let leased: Vec<_> =
                fleet.state.jobs().filter(|j| j.lease().is_some()).map(|j| j.id).collect();
            let Some(id) = leased.get(job % leased.len().max(1)).copied() else { return };
            let running = fleet.job(id).is_running();
            match what {
                _ if !running => fleet.start(id),
                0 => {
                    let (agent, attempt) =
                        (fleet.place(id).unwrap().to_owned(), fleet.job(id).attempt.0);
                    let mut report = crate::scenario::finished();
                    if let fleetune_scheduler::state::Report::Finished { summary, .. } = &mut report
                    {
                        // Some jobs use more memory than estimated, others less.
                        let estimate = fleet.job(id).spec.common().estimates[&Device::Cpu];
                        let tokens = 1024;
                        summary.measured_batch = Some(MeasuredBatch { rows: 1, tokens, estimate });
                        summary.memory_bytes_peak =
                            ByteSize(estimate.total().0 / 100 * (70 + id.0 % 50));
                    }
                    fleet.report(id, attempt, &agent, report);
                }
                1 => fleet.release(id),
                2 => fleet.fault(id, "disk full"),
                _ => {
                    let step = fleet.job(id).checkpoint.as_ref().map_or(0, |c| c.step) + 1;
                    let (agent, attempt) =
                        (fleet.place(id).unwrap().to_owned(), fleet.job(id).attempt.0);
                    let artifact = artifact(ArtifactKind::Checkpoint, step);
                    let report = fleetune_scheduler::state::Report::Checkpoint { artifact };
                    fleet.report(id, attempt, &agent, report);
                }
            }
        }
        Event::Offer { agent, offer } => {
            let agent = AGENTS[usize::from(agent)];
            let held: Vec<_> =
                fleet.state.jobs_on(&name(agent)).map(|j| (j.id, j.attempt)).collect();
            fleet.join_with(agent, offered(offer), &held);
        }
        Event::Limit { user, priority_max, gpus_max } => {
            fleet.limit(user, Limits { priority_max, gpus_max, job_ms_max: None });
        }
        Event::Vanish(agent) => fleet.disconnect(AGENTS[usize::from(agent)]),
        Event::Wait(ms) => fleet.wait(u64::from(ms)),
    }
}

fn compare_after_each(events: &[Event]) -> Result<(), TestCaseError> {
    let mut fleet = Fleet::new();
    for (number, agent) in AGENTS.iter().enumerate().take(3) {
        fleet.join_with(agent, offered(number as u8), &[]);
    }
    compare_on(&mut fleet, None, events)
}

/// Does the same on one timed GPU, and returns its fleet.
fn compare_with_durations(events: &[Event]) -> Result<Fleet, TestCaseError> {
    const TIMED_MS: u64 = 30_000;
    let mut fleet = Fleet::new();
    let timed = asks(1.0, "max_steps: 10\nper_device_train_batch_size: 1");
    fleet.join_with("a", offered(3), &[]);
    measure(&mut fleet, &["a"], &timed, TIMED_MS);
    let unit_ms = TIMED_MS as f64 / timed.work_max().unwrap() as f64;
    let mut events = events.to_vec();
    events.retain(|it| !matches!(it, Event::Offer { .. } | Event::Vanish(_)));
    compare_on(&mut fleet, Some(unit_ms), &events)?;
    Ok(fleet)
}

fn compare_on(
    fleet: &mut Fleet,
    unit_ms: Option<f64>,
    events: &[Event],
) -> Result<(), TestCaseError> {
    for event in events {
        play(fleet, event);
        let found =
            plan(&fleet.state, &fleet.liveness, Policy { lease_ms: LEASE_MS }, fleet.now_ms);
        let found: Vec<_> =
            found.into_iter().filter(|c| !matches!(c, Command::AgentLost { .. })).collect();
        prop_assert_eq!(&found, &assignments(fleet, unit_ms, fleet.now_ms), "after {:?}", event);
        // Derived indexes do not depend on the history of the state.
        let bytes = serde_json::to_vec(&fleet.state).unwrap();
        prop_assert_eq!(&serde_json::from_slice::<State>(&bytes).unwrap(), &fleet.state);
        fleet.settle();
    }
    Ok(())
}

#[test]
fn no_job_is_preempted_from_a_gpu_that_would_stay_full() {
    let submit = |gib, user, priority, keys| Event::Submit { gib, user, priority, keys };
    compare_after_each(&[
        submit(1, 0, 0, 3),
        submit(1, 0, 0, 0),
        submit(11, 0, 0, 1),
        submit(1, 0, 0, 3),
        submit(2, 1, 0, 4),
        Event::Step { job: 54, what: 5 },
        Event::Offer { agent: 4, offer: 7 },
        submit(12, 1, 1, 1),
        submit(8, 2, -1, 1),
        // The first agent now takes one job, and has more.
        Event::Offer { agent: 0, offer: 7 },
        Event::Wait(13_220_986),
        Event::Step { job: 5, what: 1 },
        submit(10, 2, 1, 7),
    ])
    .unwrap();
}

#[test]
fn only_a_job_that_ends_in_time_passes_a_waiting_one() {
    let submit = |gib, keys| Event::Submit { gib, user: 0, priority: 0, keys };
    let events = [submit(10, 4), submit(17, 4), submit(5, 4), submit(5, 3)];
    let fleet = compare_with_durations(&events).unwrap();
    assert_eq!([2, 3, 4, 5].map(|id| fleet.place(JobId(id)).is_some()), [true, false, false, true]);
}

#[test]
fn preemption_goes_on_until_the_job_with_the_same_anti_affinity_leaves() {
    let submit = |gib, user, priority, keys| Event::Submit { gib, user, priority, keys };
    compare_with_durations(&[
        submit(5, 1, 0, 5),
        submit(11, 0, 1, 6),
        submit(5, 0, 1, 3),
        Event::Step { job: 28, what: 4 },
        submit(2, 0, 0, 1),
        Event::Step { job: 27, what: 2 },
        submit(1, 1, 0, 4),
        submit(9, 1, 1, 1),
        Event::Wait(3_864_920),
        Event::Step { job: 56, what: 3 },
        Event::Limit { user: Some("ann"), priority_max: Some(0), gpus_max: Some(0) },
        Event::Step { job: 22, what: 2 },
    ])
    .unwrap();
}

#[test]
fn no_job_is_preempted_for_one_that_clashes_with_a_job_of_the_same_round() {
    let submit = |gib, user, priority, keys| Event::Submit { gib, user, priority, keys };
    compare_with_durations(&[
        submit(1, 1, 0, 2),
        submit(6, 1, 1, 1),
        submit(6, 1, 0, 2),
        submit(13, 0, 0, 2),
        Event::Step { job: 17, what: 1 },
        submit(1, 1, 1, 1),
        Event::Step { job: 61, what: 2 },
        Event::Step { job: 11, what: 1 },
        Event::Wait(6_705_168),
        submit(3, 2, 1, 7),
        Event::Step { job: 18, what: 3 },
        Event::Step { job: 34, what: 1 },
    ])
    .unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(32) })]
    #[test]
    #[ignore = "slow"]
    fn planner_matches_a_naive_implementation(events in prop::collection::vec(event(), 1..120)) {
        compare_after_each(&events)?;
        compare_with_durations(&events)?;
    }
}
