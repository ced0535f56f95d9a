//! Single faults of tests/README.md in the simulation.

use tokio::sync::oneshot;

use super::member::Member;
use super::users::{Answer, Outcome, Users, jobs_of, propose, read_barrier, submission};
use super::world::{Network, STEP_MS, World};
use super::{settle, verify};
use crate::raft::protocol::Input;
use crate::raft::{MemberChange, ProposeError};

/// Returns a settled cluster, its leader, and its followers.
fn cluster(seed: u64, size: usize) -> (World, u64, Vec<u64>) {
    let mut world = World::new(seed, size);
    settle(&mut world, &mut Users::default());
    let leader = world.leader().unwrap();
    let followers = world.ids().into_iter().filter(|id| *id != leader).collect();
    (world, leader, followers)
}

fn wait(world: &mut World, ms: u64) {
    (0..ms / STEP_MS).for_each(|_| world.step());
}

fn keep_busy(world: &mut World, users: &mut Users, ms: u64) {
    for _ in 0..ms / STEP_MS {
        world.step();
        users.step(world, true);
    }
}

fn submit(world: &mut World, to: u64, name: &str) -> Answer<Outcome> {
    propose(world, to, submission(name, 1))
}

/// Submits a job, and waits until the step in which it is acknowledged.
fn acknowledge(world: &mut World, to: u64, name: &str) {
    let mut answer = submit(world, to, name);
    while answer.is_empty() {
        world.step();
    }
    answer.try_recv().unwrap().unwrap().unwrap();
}

/// Ends all faults, and returns the names of the jobs on which all members agree.
fn final_jobs(world: &mut World) -> Vec<String> {
    world.heal();
    settle(world, &mut Users::default());
    let fleet = world.members.values().next().unwrap().state().unwrap().1;
    jobs_of(&fleet.state).into_iter().map(|(name, _)| name).collect()
}

#[test]
fn a_follower_refuses_commands_and_reads() {
    let (mut world, _, followers) = cluster(1, 3);
    let mut answer = submit(&mut world, followers[0], "refused");
    let mut read = read_barrier(&mut world, followers[0]);
    wait(&mut world, 50);
    assert_eq!(answer.try_recv(), Ok(Err(ProposeError::NotLeader)));
    assert_eq!(read.try_recv(), Ok(Err(ProposeError::NotLeader)));
    assert!(final_jobs(&mut world).is_empty());
}

#[test]
fn a_partitioned_leader_acknowledges_nothing_and_serves_no_stale_read() {
    let (mut world, old, _) = cluster(2, 3);
    world.isolate(&[old]);
    // With its slow clock, it still takes itself for the leader after the election.
    world.member(old).tick_ms = 1_000;
    wait(&mut world, 5_000);
    let [(first, _), (new, _)] = world.leading()[..] else { panic!("no second leader") };
    assert_eq!(first, old);
    acknowledge(&mut world, new, "kept");
    let (mut answer, mut read) = (submit(&mut world, old, "lost"), read_barrier(&mut world, old));
    wait(&mut world, 20_000);
    assert_eq!(answer.try_recv(), Ok(Err(ProposeError::Unknown)));
    assert_eq!(read.try_recv(), Ok(Err(ProposeError::NotLeader)));
    assert_eq!(final_jobs(&mut world), ["kept"]);
}

#[test]
fn commands_enter_the_log_only_after_the_previous_ones_are_committed() {
    let (mut world, leader, _) = cluster(12, 3);
    world.isolate(&[leader]);
    let mut appended = submit(&mut world, leader, "appended");
    wait(&mut world, 200);
    let mut gathered = submit(&mut world, leader, "gathered");
    wait(&mut world, 10_000);
    assert_eq!(appended.try_recv(), Ok(Err(ProposeError::Unknown)));
    assert_eq!(gathered.try_recv(), Ok(Err(ProposeError::NotLeader)));
}

#[test]
fn terms_stay_bounded_on_flapping_and_one_way_links() {
    let (mut world, leader, followers) = cluster(3, 3);
    let term = |world: &World| world.members.values().map(|it| it.status().unwrap().term).max();
    let (before, flapping) = (term(&world), followers[0]);
    for round in 0..30 {
        match round % 3 {
            0 => world.isolate(&[flapping]),
            1 => _ = world.network.cuts.insert((leader, flapping)),
            _ => _ = world.network.cuts.insert((flapping, leader)),
        }
        wait(&mut world, 4_000);
        world.heal();
        wait(&mut world, 300);
    }
    assert_eq!((term(&world), world.leader()), (before, Some(leader)));
    // A leader that hears nobody steps down, once.
    world.network.cuts.extend(followers.iter().map(|follower| (*follower, leader)));
    wait(&mut world, 60_000);
    assert!(world.leader().is_some_and(|new| new != leader));
    assert!(term(&world) <= before.map(|before| before + 3));
}

#[test]
fn a_leader_with_a_slow_sync_is_replaced_and_acknowledges_nothing_early() {
    let (mut world, slow, followers) = cluster(4, 3);
    // One follower's copy is no majority before the leader's own is durable.
    world.network.cuts.insert((slow, followers[0]));
    world.member(slow).disk.lock().sync_ms = 5_000;
    let answer = submit(&mut world, slow, "slow");
    wait(&mut world, 4_900);
    assert!(answer.is_empty());
    let new = world.leader().filter(|new| *new != slow).expect("a new leader within 5 s");
    acknowledge(&mut world, new, "quick");
    assert_eq!(final_jobs(&mut world), ["slow", "quick"]);
}

#[test]
fn a_leader_with_a_full_disk_is_replaced_and_names_its_successor() {
    let (mut world, full, _) = cluster(5, 3);
    world.member(full).disk.lock().is_full = true;
    let mut answer = submit(&mut world, full, "unknown");
    wait(&mut world, 5_000);
    assert_eq!(answer.try_recv(), Ok(Err(ProposeError::Unknown)));
    let [(new, _)] = world.leading()[..] else { panic!("not one leader") };
    assert_eq!((new == full, world.member(full).status().unwrap().leader), (false, Some(new)));
    acknowledge(&mut world, new, "kept");
    assert_eq!(final_jobs(&mut world), ["unknown", "kept"]);
}

#[test]
fn a_power_loss_on_all_members_loses_no_acknowledged_entry() {
    let (mut world, ..) = cluster(6, 3);
    for round in 1..=8 {
        let leader = world.leader().unwrap();
        acknowledge(&mut world, leader, &format!("job-{round}"));
        world.members.values_mut().for_each(Member::lose_power);
        // The others must have the entry too.
        for (_, member) in world.members.iter_mut().filter(|(id, _)| **id != leader) {
            member.start();
        }
        wait(&mut world, 6_000);
        assert_eq!(final_jobs(&mut world).len(), round);
    }
}

#[test]
fn after_a_power_loss_nobody_waits_for_the_vote_of_a_removed_member() {
    let (mut world, leader, followers) = cluster(11, 2);
    world.size = 1;
    let (reply, mut answer) = oneshot::channel();
    world.member(leader).push(Input::Change(MemberChange::Remove { id: followers[0] }, reply));
    while answer.is_empty() {
        world.step();
    }
    answer.try_recv().unwrap().unwrap().unwrap();
    world.members.values_mut().for_each(Member::lose_power);
    world.member(leader).start();
    wait(&mut world, 6_000);
    assert_eq!(world.leader(), Some(leader));
}

#[test]
fn a_crash_after_applying_applies_each_entry_once() {
    let (mut world, leader, _) = cluster(7, 1);
    for round in 1..=30 {
        acknowledge(&mut world, leader, &format!("job-{round}"));
        let applied = world.member(leader).state().unwrap().1;
        // The crashes fall before, into and after the writing of snapshots.
        wait(&mut world, round % 4 * 100);
        world.member(leader).lose_power();
        world.member(leader).start();
        assert!(world.member(leader).state().unwrap().1.state == applied.state, "round {round}");
    }
    assert!(world.member(leader).disk.lock().snapshots.keys().all(|index| *index > 24));
}

#[test]
fn a_cut_snapshot_is_sent_again_and_the_states_are_equal() {
    let (mut world, leader, followers) = cluster(8, 3);
    let fall_behind = |world: &mut World, names: std::ops::Range<u32>| {
        world.isolate(&followers[..1]);
        names.for_each(|name| acknowledge(world, leader, &name.to_string()));
        wait(world, 500);
        world.heal();
        world.snapshots = (0, 0);
    };
    // The tail of the log is enough for a follower that is a little behind a snapshot.
    for first in (0..30).step_by(5) {
        fall_behind(&mut world, first..first + 5);
        assert_eq!((final_jobs(&mut world).len(), world.snapshots), (first as usize + 5, (0, 0)));
    }
    fall_behind(&mut world, 30..80);
    world.network.snapshot_loss = 1.0;
    wait(&mut world, 3_000);
    assert!(world.snapshots.0 > 2, "{:?}", world.snapshots);
    assert_eq!((final_jobs(&mut world).len(), world.snapshots.1), (80, 1));
}

#[test]
#[ignore = "slow"]
fn a_crash_inside_a_change_of_members_ends_with_one_leader() {
    // The leader or a follower is replaced, and all lose power at each moment of that.
    for (round, delay_ms) in (0..1_600).step_by(30).enumerate() {
        let (mut world, leader, followers) = cluster(round as u64, 3);
        let retiring = if round % 2 == 0 { leader } else { followers[0] };
        world.retiring = Some(retiring);
        wait(&mut world, delay_ms);
        world.members.values_mut().for_each(Member::lose_power);
        assert!(final_jobs(&mut world).is_empty());
        assert!(world.leading().len() == 1 && !world.ids().contains(&retiring));
    }
}

#[test]
#[ignore = "slow"]
fn repeated_and_reordered_messages_apply_once() {
    let ((mut world, ..), mut users) = (cluster(9, 3), Users::default());
    world.network = Network { repetition: 0.9, delay_ms: 300, loss: 0.1, ..Network::default() };
    keep_busy(&mut world, &mut users, 30_000);
    verify(&mut world, &mut users);
    assert!(users.records.len() > 50);
    // A request that is repeated at another leader has the same reply.
    let (leader, before) = (world.leader().unwrap(), final_jobs(&mut world).len());
    acknowledge(&mut world, leader, "twice");
    world.member(leader).lose_power();
    wait(&mut world, 5_000);
    let next = world.leader().unwrap();
    acknowledge(&mut world, next, "twice");
    assert_eq!(final_jobs(&mut world).len(), before + 1);
}

/// Commits `lost` jobs, sets two disks back, and commits `later` jobs on those. Each branch begins
/// with an election, or only the second. Returns the third member, which is off.
fn fork(lost: usize, later: usize, has_equal_terms: bool) -> (World, u64) {
    let (mut world, _, followers) = cluster(11, 3);
    let keeper = followers[0];
    let others = world.ids().into_iter().filter(|id| *id != keeper);
    let copies: Vec<_> = others.map(|id| (id, world.member(id).disk.lock().clone())).collect();
    let branch = |world: &mut World, name: &str, jobs: usize, elects: bool| {
        if elects {
            world.member(keeper).lose_power();
            for (id, copy) in &copies {
                world.member(*id).set_back(copy.clone());
                world.member(*id).start();
            }
            wait(world, 6_000);
        }
        let (leader, status) = world.leading().pop().unwrap();
        (0..jobs).for_each(|job| acknowledge(world, leader, &format!("{name}-{job}")));
        (leader, status.term)
    };
    world.has_old_copies = true;
    let first = branch(&mut world, "lost", lost, has_equal_terms);
    world.heal();
    wait(&mut world, 1_500);
    assert_eq!(branch(&mut world, "later", later, true) == first, has_equal_terms);
    wait(&mut world, 500);
    (world, keeper)
}

#[test]
#[ignore = "slow"]
fn a_forked_member_ends_with_its_disk_unchanged_and_the_leader_names_it() {
    // Forty entries make a snapshot.
    for (lost, later) in [(1, 0), (3, 3), (40, 1), (1, 40)] {
        for has_equal_terms in [false, true] {
            let (mut world, keeper) = fork(lost, later, has_equal_terms);
            let (leader, before) =
                (world.leader().unwrap(), world.member(keeper).disk.lock().clone());
            world.heal();
            wait(&mut world, 1_500);
            let member = world.member(keeper);
            assert!(member.has_ended && member.disk.lock().has_all_of(&before), "{lost} {later}");
            assert_eq!(world.member(leader).status().unwrap().forked, [keeper].into());
            world.recover(keeper);
            world.end_disaster();
            assert_eq!(final_jobs(&mut world).len(), lost);
        }
    }
}

#[test]
fn a_forked_member_counts_as_no_copy() {
    let (mut world, keeper) = fork(8, 0, false);
    let leader = world.leader().unwrap();
    world.heal();
    world.isolate(&[leader, keeper]);
    let mut answer = submit(&mut world, leader, "on one disk");
    wait(&mut world, 4_000);
    assert!(!matches!(answer.try_recv(), Ok(Ok(_))), "it was acknowledged");
    assert!(world.member(keeper).has_ended);
}

#[test]
fn a_forked_member_with_the_longest_log_gets_no_vote() {
    let (mut world, keeper) = fork(8, 1, true);
    world.members.values_mut().for_each(Member::lose_power);
    world.heal();
    world.member(keeper).tick_ms = 20;
    wait(&mut world, 8_000);
    assert!(world.members.iter().all(|(id, it)| it.has_ended == (*id == keeper)));
    assert!(world.leader().is_some());
}

#[test]
fn a_forked_leader_that_wakes_up_ends_only_itself() {
    let (mut world, old, followers) = cluster(13, 3);
    let copies: Vec<_> = followers.iter().map(|id| world.member(*id).disk.lock().clone()).collect();
    acknowledge(&mut world, old, "lost");
    world.isolate(&[old]);
    (world.has_old_copies, world.member(old).busy_until_ms) = (true, u64::MAX);
    for (id, copy) in followers.iter().zip(copies) {
        world.member(*id).set_back(copy);
        world.member(*id).start();
    }
    wait(&mut world, 6_000);
    world.heal();
    wait(&mut world, 4_000);
    assert!(world.members.iter().all(|(id, it)| it.has_ended == (*id == old)));
}
