//! Seeded simulation of a cluster: the real consensus, log and state machine on one thread, with
//! faulty disks, network and clocks.
//!
//! A run checks that no term has two leaders, that the users' history is linearizable, that each
//! acknowledged result is kept and published once, and that all members end with the same state.
//! No member may report a fork up to there. Then come the `disasters`.
//! `FLEETUNE_SEEDS=0..10000` chooses the seeds.

mod disasters;
mod disk;
mod history;
mod member;
mod scenarios;
mod terms;
mod users;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use disasters::{Aftermath, strike};
use users::Users;
use world::{Network, STEP_MS, World};

/// Simulated time with faults, and the time in which the cluster must settle after them.
const FAULTS_MS: u64 = 30_000;
const SETTLED_WITHIN_MS: u64 = 60_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum PlantedBug {
    AcknowledgementBeforeSync,
    ReadWithoutBarrier,
}

/// Begins or ends a random fault, preferably at the leader.
fn disturb(world: &mut World) {
    let any = world.any_member();
    let target = world.leader().filter(|_| world.chance(0.5)).unwrap_or(any);
    let later_ms = world.now_ms + world.draw(200..5_000);
    let (is_heads, other) = (world.chance(0.5), world.any_member());
    match world.draw(0..24) {
        0 => world.member(target).lose_power(),
        1 | 2 => world.member(target).disk.lock().fails_during_write = Some(is_heads),
        3 => {
            world.members.values_mut().for_each(member::Member::lose_power);
            world.heal();
        }
        4 => world.member(target).busy_until_ms = later_ms,
        5 | 6 => world.isolate(&[target, if is_heads { other } else { target }]),
        7 => {
            world.network.cuts.insert(if is_heads { (target, other) } else { (other, target) });
        }
        8 => {
            let (cuts, delay_ms) = (world.network.cuts.clone(), world.draw(0..400));
            world.network =
                Network { cuts, loss: 0.15, repetition: 0.2, delay_ms, snapshot_loss: 0.5 };
        }
        9 => world.member(target).disk.lock().is_full = true,
        10 => world.member(target).disk.lock().sync_ms = if is_heads { 40 } else { 2_500 },
        11 => {
            let (tick_ms, offset_ms) = (world.draw(30..300), world.draw(0..7_200_000));
            // The wall clock jumps by up to an hour, or by up to 14 months.
            let offset_ms = (offset_ms as i64 - 3_600_000) * if is_heads { 1 } else { 10_000 };
            let member = world.member(target);
            (member.tick_ms, member.clock_offset_ms) = (tick_ms, offset_ms);
        }
        12 => world.member(target).push(super::protocol::Input::Transfer(other)),
        // The admin replaces one member at a time.
        13 | 14 if world.is_complete() => world.retiring = Some(target),
        15 | 16 if world.is_complete() => drop(world.members.remove(&target)),
        17 | 18 => world.members.values_mut().for_each(member::Member::start),
        _ => world.heal(),
    }
}

/// Runs until the cluster has settled and the users have all replies.
fn settle(world: &mut World, users: &mut Users) {
    let deadline_ms = world.now_ms + SETTLED_WITHIN_MS;
    // A leader that is about to be replaced looks settled for up to an election.
    let mut settled_ms = 0;
    while settled_ms < 2_500 {
        assert!(world.now_ms < deadline_ms, "the cluster does not settle:\n{}", world.describe());
        world.step();
        users.step(world, false);
        let is_settled = users.are_done() && world.is_settled();
        settled_ms = if is_settled { settled_ms + STEP_MS } else { 0 };
    }
    world.assert_equal_states();
}

/// Ends all faults, and checks what the users were told.
fn verify(world: &mut World, users: &mut Users) {
    world.heal();
    settle(world, users);
    users.read_last(world);
    assert!(history::is_linearizable(&users.records), "the history is not linearizable");
    assert!(!world.terms.have_forked(), "a leader lacks committed entries");
    let leader = world.leader().unwrap();
    users.assert_results_are_in(&world.member(leader).state().unwrap().1.state);
}

fn run(seed: u64, bug: Option<PlantedBug>) -> (World, Users) {
    let mut world = World::new(seed, if seed.is_multiple_of(3) { 5 } else { 3 });
    let mut users = Users::default();
    users.skips_barrier = bug == Some(PlantedBug::ReadWithoutBarrier);
    while world.now_ms < FAULTS_MS {
        if world.chance(0.012) {
            disturb(&mut world);
        }
        if bug == Some(PlantedBug::AcknowledgementBeforeSync) {
            world.members.values_mut().for_each(|member| member.has_guard = false);
            for mut disk in world.members.values().map(|member| member.disk.lock()) {
                disk.acknowledges_early = true;
                // The operating system writes its cache once a second.
                world.now_ms.is_multiple_of(1_000).then(|| disk.sync());
            }
        }
        world.step();
        users.step(&mut world, true);
        assert!(
            world.members.values().all(|it| !it.has_seen_fork),
            "a fork is reported without one"
        );
    }
    verify(&mut world, &mut users);
    (world, users)
}

/// Returns the message of a run's failure.
fn failure<T>(run: impl FnOnce() -> T) -> Option<String> {
    let panic = catch_unwind(AssertUnwindSafe(run)).err()?;
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    text.or_else(|| panic.downcast_ref::<String>().cloned())
}

#[test]
fn random_faults_lose_nothing() {
    let seeds = std::env::var("FLEETUNE_SEEDS").unwrap_or_else(|_| "0..6".into());
    let (first, end) = seeds.split_once("..").expect("FLEETUNE_SEEDS=FIRST..END");
    let (mut totals, mut failed) = ([0; 7], Vec::new());
    let mut bookings = 0;
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let count = || {
            let (mut world, users) = run(seed, None);
            let leader = world.leader().unwrap();
            bookings += world.member(leader).state().unwrap().1.state.open_bookings().count();
            let counts =
                [users.records.len(), users.results.len(), world.leaders.len(), world.snapshots.1];
            let Aftermath { has_reported_fork, has_rivals, has_recovered } = strike(&mut world);
            let events = [has_reported_fork, has_reported_fork && has_rivals, has_recovered];
            let counts = counts.into_iter().chain(events.map(usize::from));
            totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
        };
        failed.extend(catch_unwind(AssertUnwindSafe(count)).is_err().then_some(seed));
    }
    assert!(failed.is_empty(), "failed seeds: {failed:?}; FLEETUNE_SEEDS=N..N+1 repeats one");
    let [operations, results, leaders, snapshots, forks, rivals, recoveries] = totals;
    eprintln!(
        "{operations} operations, {results} results, {leaders} leaders, {snapshots} snapshots sent, \
         {forks} forks reported ({rivals} with equal terms), {recoveries} recoveries"
    );
    assert!(operations > 0 && leaders > 0 && bookings > 0);
}

#[test]
fn a_seed_gives_the_same_run_again() {
    let [first, second] = [7, 7].map(|seed| run(seed, None));
    assert_eq!((first.0.leaders, first.1.records), (second.0.leaders, second.1.records));
}

#[test]
#[ignore = "slow"]
fn planted_bugs_are_found_as_histories_that_are_not_linearizable() {
    for bug in [PlantedBug::AcknowledgementBeforeSync, PlantedBug::ReadWithoutBarrier] {
        let is_found = |seed: &u64| {
            failure(|| run(*seed, Some(bug))).is_some_and(|it| it.contains("not linearizable"))
        };
        let seed = (0..100).find(is_found).expect("no seed finds the bug");
        eprintln!("found by seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn without_the_guard_old_copies_lose_jobs_and_hide_forks() {
    let mut expected = vec!["a disk has lost a job", "a fork is not reported"];
    let is_last = |seed: &u64| {
        let mut world = World::new(*seed, 3);
        settle(&mut world, &mut Users::default());
        world.members.values_mut().for_each(|member| member.has_guard = false);
        let failure = failure(|| strike(&mut world)).unwrap_or_default();
        expected.retain(|text| !failure.contains(text));
        expected.is_empty()
    };
    let seed = (0..200).find(is_last).unwrap_or_else(|| panic!("no seed finds {expected:?}"));
    eprintln!("both found up to seed {seed}");
}
