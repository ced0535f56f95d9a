//! Second part of a run: disks are set back to old copies, and the admin repairs or recovers.
//!
//! Acknowledged jobs may then be missing from the fleet. But no disk or backup loses a job that it
//! has held, and a fork is reported if and only if there is one.

use std::collections::BTreeMap;

use fleetune_scheduler::state::{Command, HistoryPoint};
use fleetune_shared::JobId;

use super::member::Member;
use super::users::{Users, any_leader, propose, submission};
use super::world::World;
use super::{disturb, settle};

/// Time in which all members of a healed network hear of each other.
const NOTICED_WITHIN_MS: u64 = 15_000;

#[derive(Clone, Copy)]
pub(super) struct Aftermath {
    pub(super) has_reported_fork: bool,
    pub(super) has_rivals: bool,
    pub(super) has_recovered: bool,
}

/// Place in its history and jobs of a backup.
type Backup = Option<(HistoryPoint, Vec<String>)>;

/// Replaces the backup by the leader's state, if that continues it.
fn back_up(world: &World, backup: &mut Backup) {
    let leader = world.leader().map(|id| &world.members[&id]);
    let Some(leader) = leader.filter(|it| it.has_guard) else { return };
    let state = &leader.state().unwrap().1.state;
    if backup.as_ref().is_none_or(|(point, _)| state.continues(*point)) {
        let held = backup.replace((state.point(), leader.jobs.clone()));
        assert!(held.is_none_or(|it| leader.jobs.starts_with(&it.1)), "a backup has lost a job");
    }
}

/// Strikes a settled cluster, and leaves a settled one.
pub(super) fn strike(world: &mut World) -> Aftermath {
    world.has_old_copies = true;
    let (mut copies, mut backup) = (BTreeMap::new(), None);
    for round in 0..world.draw(2..4) {
        let is_power_cut = world.chance(0.7);
        for id in world.ids() {
            if round == 0 || world.chance(0.1) {
                copies.insert(id, world.member(id).disk.lock().clone());
            } else if world.chance(0.6) {
                world.member(id).set_back(copies[&id].clone());
            }
            if is_power_cut {
                world.member(id).lose_power();
            }
        }
        world.heal();
        let minority: Vec<_> = (0..world.size / 2).map(|_| world.any_member()).collect();
        world.isolate(&minority);
        work(world);
        back_up(world, &mut backup);
    }
    world.heal();
    let (quiet_ms, deadline_ms) = (world.now_ms + 1_000, world.now_ms + NOTICED_WITHIN_MS);
    while world.now_ms < quiet_ms || !is_decided(world) {
        if world.now_ms >= deadline_ms {
            assert!(are_forks_reported(world), "a fork is not reported:\n{}", world.describe());
            let is_explained = world.members.values().any(|it| it.has_ended || it.has_seen_fork);
            assert!(is_explained, "the cluster hangs in silence:\n{}", world.describe());
            break;
        }
        world.step();
    }
    let has_reported_fork = world.members.values().any(|it| it.has_seen_fork);
    assert!(!has_reported_fork || world.terms.have_forked(), "a fork is reported without one");
    let has_rivals = world.terms.has_rivals;
    let has_recovered = !has_working_majority(world) || world.chance(0.3);
    if has_recovered {
        let survivor = world.any_member();
        world.recover(survivor);
    }
    world.end_disaster();
    settle(world, &mut Users::default());
    back_up(world, &mut backup);
    Aftermath { has_reported_fork, has_rivals, has_recovered }
}

/// Submits jobs for a few seconds with faults, at times with enough entries for a snapshot.
fn work(world: &mut World) {
    let (end_ms, rate) = (world.now_ms + world.draw(1_500..4_000), world.draw(0..3) as f64 * 0.12);
    while world.now_ms < end_ms {
        if world.chance(0.003) {
            disturb(world);
        }
        if world.chance(0.01 + rate)
            && let Some((leader, now_ms)) = any_leader(world)
        {
            let command = match world.chance(0.01 / (0.01 + rate)) {
                true => submission(&format!("at-{}", world.now_ms), now_ms),
                false => Command::SetPriority { job: JobId(1), priority: 0 },
            };
            drop(propose(world, leader, command));
        }
        world.step();
    }
}

fn running(world: &World) -> impl Iterator<Item = &Member> {
    world.members.values().filter(|member| !member.has_ended)
}

/// Returns whether of any two running members with contradicting jobs, one names the other.
fn are_forks_reported(world: &World) -> bool {
    let names = |a: &Member, b: &Member| a.status().is_some_and(|it| it.forked.contains(&b.id));
    let agree = |a: &Member, b: &Member| a.jobs.iter().zip(&b.jobs).all(|(a, b)| a == b);
    running(world).all(|a| running(world).all(|b| agree(a, b) || names(a, b) || names(b, a)))
}

/// Returns whether a majority runs, all of which has the state of its leader.
fn has_working_majority(world: &World) -> bool {
    let view = |it: &Member| Some((it.status()?.leader, it.state()?.0, it.jobs.clone()));
    let of_leader = world.leader().and_then(|leader| view(&world.members[&leader]));
    of_leader.is_some()
        && running(world).count() > world.size / 2
        && running(world).all(|it| view(it) == of_leader)
}

fn is_decided(world: &World) -> bool {
    has_working_majority(world)
        || running(world).count() <= world.size / 2 && are_forks_reported(world)
}
