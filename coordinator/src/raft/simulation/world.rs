//! The machines, the network between them, and an admin who keeps the number of voters.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use raft::prelude::{Message, MessageType};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::sync::oneshot;

use super::member::Member;
use super::terms::Terms;
use crate::fleet_state::{FleetState, own_profile};
use crate::raft::protocol::{Delivery, Input, Received};
use crate::raft::{Machine as _, MemberChange, Status};

/// Length of a step.
pub(super) const STEP_MS: u64 = 10;

/// Message, and the file of a snapshot.
type Packet = (Message, Option<Vec<u8>>);

/// Faults of the network.
#[derive(Clone, Debug, Default)]
pub(super) struct Network {
    /// Pairs of a sender and a receiver between which nothing arrives.
    pub(super) cuts: BTreeSet<(u64, u64)>,
    /// Probabilities for each message.
    pub(super) loss: f64,
    pub(super) repetition: f64,
    /// Longest additional delay, which reorders messages.
    pub(super) delay_ms: u64,
    /// Probability that the transfer of a snapshot is cut.
    pub(super) snapshot_loss: f64,
}

pub(super) struct World {
    pub(super) random: ChaCha8Rng,
    pub(super) now_ms: u64,
    pub(super) members: BTreeMap<u64, Member>,
    pub(super) network: Network,
    /// Number of voters that the admin wants.
    pub(super) size: usize,
    /// Member that the admin wants to remove.
    pub(super) retiring: Option<u64>,
    /// Numbers of snapshots that were cut, and that arrived.
    pub(super) snapshots: (usize, usize),
    /// Messages by time of arrival and number.
    packets: BTreeMap<(u64, u64), Packet>,
    sent: u64,
    /// Leader of each term so far.
    pub(super) leaders: BTreeMap<u64, u64>,
    pub(super) terms: Terms,
    /// `true` while disks are set back. The admin waits meanwhile, and members may report forks.
    pub(super) has_old_copies: bool,
}

impl World {
    /// Creates a cluster of one, which the admin grows to `size` voters.
    pub(super) fn new(seed: u64, size: usize) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let founder = random.random_range(1..u64::MAX);
        let members = BTreeMap::from([(founder, Member::new(founder, true))]);
        let (network, retiring, snapshots, packets, leaders) = Default::default();
        Self {
            random,
            now_ms: 0,
            members,
            network,
            size,
            retiring,
            snapshots,
            packets,
            sent: 0,
            leaders,
            terms: Terms::default(),
            has_old_copies: false,
        }
    }

    pub(super) fn draw(&mut self, range: Range<u64>) -> u64 {
        self.random.random_range(range)
    }

    pub(super) fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    pub(super) fn any_member(&mut self) -> u64 {
        let ids = self.ids();
        ids[self.draw(0..ids.len() as u64) as usize]
    }

    pub(super) fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).unwrap()
    }

    /// Returns all members that take themselves for the leader, by term.
    pub(super) fn leading(&self) -> Vec<(u64, Status)> {
        let statuses = self.members.iter().filter_map(|(id, it)| Some((*id, it.status()?)));
        let mut leading: Vec<_> = statuses.filter(|(_, status)| status.is_leading).collect();
        leading.sort_by_key(|(_, status)| status.term);
        leading
    }

    pub(super) fn leader(&self) -> Option<u64> {
        self.leading().pop().map(|(id, _)| id)
    }

    /// Cuts all links between these members and the others.
    pub(super) fn isolate(&mut self, side: &[u64]) {
        for other in self.ids().into_iter().filter(|id| !side.contains(id)) {
            self.network.cuts.extend(side.iter().flat_map(|id| [(*id, other), (other, *id)]));
        }
    }

    /// Ends all faults, and starts all processes.
    pub(super) fn heal(&mut self) {
        self.network = Network::default();
        for member in self.members.values_mut() {
            let mut disk = member.disk.lock();
            (disk.is_full, disk.sync_ms, disk.fails_during_write) = (false, 0, None);
            drop(disk);
            (member.tick_ms, member.busy_until_ms) = (100, 0);
            member.start();
        }
    }

    /// Goes on with one member. It founds a new cluster, whose gate refuses all of the old one.
    pub(super) fn recover(&mut self, survivor: u64) {
        self.members.retain(|id, _| *id == survivor);
        self.packets.clear();
        self.member(survivor).recover();
    }

    /// Ends the time of old copies. All checks begin anew, and the admin replaces who has ended.
    pub(super) fn end_disaster(&mut self) {
        self.members.retain(|_, member| !member.has_ended);
        let ids = self.ids();
        self.packets.retain(|_, (message, _)| ids.contains(&message.from));
        self.leaders.clear();
        self.has_old_copies = false;
    }

    /// Returns whether exactly `size` machines run, and know each other as the only members.
    pub(super) fn is_complete(&self) -> bool {
        let knows_all = |status: Status| {
            status.members.voters().eq(self.ids()) && status.members.iter().count() == self.size
        };
        self.retiring.is_none()
            && !self.has_old_copies
            && self.members.values().all(|it| it.status().is_some_and(knows_all))
    }

    /// Returns whether the cluster is complete, has a leader, and all have applied the same entries.
    pub(super) fn is_settled(&self) -> bool {
        let applied = self.members.values().map(|member| member.state().map(|(index, _)| index));
        self.is_complete()
            && self.leading().len() == 1
            && applied.collect::<BTreeSet<_>>().len() == 1
    }

    /// Returns a line for each machine, with its view of the cluster.
    pub(super) fn describe(&self) -> String {
        let line = |(id, member): (&u64, &Member)| {
            let view = member.status().zip(member.state()).map(|(status, (applied, _))| {
                let members = status.members.iter().map(|(id, it)| (id, it.is_voter));
                (status.term, status.leader, applied, members.collect::<Vec<_>>())
            });
            format!("{id}: term, leader, applied, members: {view:?}\n")
        };
        self.members.iter().map(line).collect()
    }

    pub(super) fn assert_equal_states(&self) {
        let hashes = self.members.values().map(|member| member.state().unwrap().1.state.hash());
        assert_eq!(hashes.collect::<BTreeSet<_>>().len(), 1, "the states differ");
    }

    /// Advances the time by [`STEP_MS`].
    pub(super) fn step(&mut self) {
        self.now_ms += STEP_MS;
        while let Some(packet) = self.packets.first_entry().filter(|it| it.key().0 <= self.now_ms) {
            let (message, file) = packet.remove();
            self.deliver(message, file);
        }
        for id in self.ids() {
            let now_ms = self.now_ms;
            for (waited_ms, message) in self.member(id).run(now_ms) {
                self.terms.observe(self.members[&id].process_id, &message);
                self.send(waited_ms, message);
            }
            assert!(self.has_old_copies || !self.members[&id].has_ended, "a healthy member ends");
        }
        for (id, status) in self.leading() {
            let first = *self.leaders.entry(status.term).or_insert(id);
            assert!(first == id || self.has_old_copies, "two leaders in term {}", status.term);
            self.terms.commit(status.term, self.members[&id].state().unwrap().0);
        }
        if self.now_ms.is_multiple_of(200) && !self.has_old_copies {
            self.end_removed();
            self.administer();
        }
    }

    fn send(&mut self, waited_ms: u64, message: Message) {
        let file = (message.msg_type == MessageType::MsgSnapshot).then(|| {
            let index = message.get_snapshot().get_metadata().index;
            self.member(message.from).disk.lock().snapshots.get(&index).cloned()
        });
        let copies = 1 + usize::from(file.is_none() && self.chance(self.network.repetition));
        for _ in 0..copies {
            let transfer_ms = if file.is_some() { 150 } else { 1 };
            let at_ms =
                self.now_ms + waited_ms + transfer_ms + self.draw(0..self.network.delay_ms + 1);
            self.sent += 1;
            self.packets.insert((at_ms, self.sent), (message.clone(), file.clone().flatten()));
        }
    }

    fn deliver(&mut self, message: Message, file: Option<Vec<u8>>) {
        let (from, to) = (message.from, message.to);
        let is_snapshot = message.msg_type == MessageType::MsgSnapshot;
        let loss = if is_snapshot { self.network.snapshot_loss } else { self.network.loss };
        let is_lost = self.network.cuts.contains(&(from, to)) || self.chance(loss);
        let receiver = self.members.get(&to).and_then(Member::status).filter(|_| !is_lost);
        if receiver.as_ref().is_some_and(|status| status.members.was_removed(from)) {
            // The gate refuses the sender.
            return;
        }
        let mut report = |delivery| {
            self.members
                .get_mut(&from)
                .into_iter()
                .for_each(|it| it.push(Input::Delivery(delivery)));
        };
        match (receiver, file) {
            (Some(_), Some(file)) => {
                report(Delivery::Snapshot { to, has_arrived: true });
                self.snapshots.1 += 1;
                let snapshot = message.get_snapshot();
                if snapshot.get_metadata().index <= self.member(to).state().unwrap().0 {
                    return self.member(to).push(Input::Message(message));
                }
                let members = serde_json::from_slice(&snapshot.data).unwrap();
                let state = FleetState::restore(&file[..]).unwrap();
                self.member(to).disk.lock().snapshots.insert(snapshot.get_metadata().index, file);
                self.member(to)
                    .push(Input::Snapshot(message, Received { state, members, bytes: 1 }));
            }
            _ if is_snapshot => {
                report(Delivery::Snapshot { to, has_arrived: false });
                self.snapshots.0 += 1;
            }
            (Some(_), None) => self.member(to).push(Input::Message(message)),
            // A sender notices only some losses.
            (None, _) if message.index.is_multiple_of(2) => report(Delivery::Unreachable { to }),
            (None, _) => {}
        }
    }

    /// Ends the processes whose links another member refuses, because it knows of their removal.
    fn end_removed(&mut self) {
        let running = self.members.iter().filter_map(|(id, it)| Some((*id, it.status()?.members)));
        let (running, cuts): (BTreeMap<_, _>, _) = (running.collect(), &self.network.cuts);
        self.members.retain(|id, _| {
            let mut reached =
                running.iter().filter(|(other, _)| *other != id && !cuts.contains(&(*id, **other)));
            !running.contains_key(id) || !reached.any(|(_, members)| members.was_removed(*id))
        });
    }

    /// Takes the next step towards `size` voters, without waiting for its outcome.
    fn administer(&mut self) {
        let Some((leader, Status { members, .. })) = self.leading().pop() else { return };
        self.retiring.take_if(|id| members.was_removed(*id));
        let applied = |id| self.members.get(&id).and_then(Member::state).map_or(0, |it| it.0);
        let is_leaving = |id: &u64| !self.members.contains_key(id) || self.retiring == Some(*id);
        let leaving = members.iter().map(|(id, _)| id).find(is_leaving);
        let learner = members.iter().find(|(id, it)| !it.is_voter && applied(*id) > 0);
        let is_new = |id: &u64| members.get(*id).is_none() && !members.was_removed(*id);
        let change = match (leaving, learner, self.ids().into_iter().find(is_new)) {
            (Some(id), ..) if id == leader && self.chance(0.7) => {
                let successor = self.any_member();
                return self.member(leader).push(Input::Transfer(successor));
            }
            // A leader can also find its own removal in the log of an earlier term.
            (Some(id), ..) => MemberChange::Remove { id },
            (_, Some((id, _)), _) => MemberChange::Promote { id },
            (.., Some(id)) => MemberChange::AddLearner { id, profile: own_profile(String::new()) },
            _ if members.iter().count() < self.size => {
                let id = self.draw(1..u64::MAX);
                self.members.insert(id, Member::new(id, false));
                return;
            }
            _ => return,
        };
        self.member(leader).push(Input::Change(change, oneshot::channel().0));
    }
}
