//! Seeded faults of a minority of the coordinators, and disasters of a majority.

use std::time::Duration;

use fleetune_tests::network::Network;
use nix::sys::signal::Signal;

use crate::chaos::Moments;
use crate::chaos::coordinators::Coordinators;
use crate::chaos::failover::BEYOND_ALL_TIMEOUTS;

/// Every so many rounds, the faults last longer than all timeouts.
const LONG_EVERY: u64 = 25;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL, then a restart.
    Kill,
    /// SIGSTOP, then SIGCONT.
    Stop,
    /// SIGKILL and a deleted data folder, then a new join.
    Wipe,
    /// Loss of all packets, also those of users and agents.
    Unplug,
    /// Loss of the packets from and to the majority. Users and agents reach both sides.
    Partition,
    /// Loss of the packets to the majority.
    CannotSend,
    /// Loss of the packets from the majority.
    CannotReceive,
    /// Space for the log, but not for files.
    ShortDisk,
    FullDisk,
    /// Jump of the wall clock by this offset, and back.
    Clock(&'static str),
}

/// Fault of a majority. It ends with `recover`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Disaster {
    OldCopies,
    LostMajority,
}

use Fault::{
    CannotReceive, CannotSend, Clock, FullDisk, Kill, Partition, ShortDisk, Stop, Unplug, Wipe,
};

const FAULTS: [Fault; 13] = [
    Kill,
    Kill,
    Stop,
    Wipe,
    Wipe,
    Unplug,
    Partition,
    CannotSend,
    CannotReceive,
    ShortDisk,
    FullDisk,
    Clock("+40d"),
    Clock("-3h"),
];

/// Course of one round. It depends on the seed alone.
pub(super) struct Plan {
    /// Faults, each with the distance of its member from the leader: 0 is the leader.
    faults: Vec<(Fault, usize)>,
    /// Time from the start of a training's submission to the faults.
    pub(super) delay: Duration,
    /// Time from the first of the quick submissions to the faults.
    pub(super) lead: Duration,
    /// Whether an agent is killed with the faults, after a checkpoint instead of the delay.
    pub(super) kills_agent: bool,
    /// Whether a second training is submitted during the faults.
    pub(super) submits_meanwhile: bool,
    /// Whether the faults last until the majority has acknowledged commands.
    pub(super) awaits_majority: bool,
    /// Further time that the faults last.
    pub(super) hold: Duration,
}

/// Source of plans. It uses all of [`FAULTS`] before it repeats one.
pub(super) struct Planner {
    moments: Moments,
    unused: Vec<Fault>,
    members: usize,
}

impl Planner {
    pub(super) fn new(moments: Moments, members: usize) -> Self {
        Self { moments, unused: Vec::new(), members }
    }

    fn below(&mut self, count: usize) -> usize {
        self.moments.below(count as u64) as usize
    }

    fn fault(&mut self) -> Fault {
        if self.unused.is_empty() {
            self.unused = FAULTS.to_vec();
        }
        let drawn = self.below(self.unused.len());
        self.unused.swap_remove(drawn)
    }

    /// Returns a disaster for one round in six, with the distance of its survivor from the leader.
    pub(super) fn disaster(&mut self) -> Option<(Disaster, usize)> {
        let drawn = *[Disaster::OldCopies, Disaster::LostMajority].get(self.below(12))?;
        Some((drawn, self.below(self.members)))
    }

    pub(super) fn plan(&mut self, round: u64) -> Plan {
        let count = if self.below(4) == 0 { 1 } else { self.members / 2 };
        let mut followers: Vec<usize> = (1..self.members).collect();
        let mut faults = Vec::new();
        for _ in 0..count {
            let follower = followers.swap_remove(self.below(followers.len()));
            let hits_leader = faults.is_empty() && self.below(5) > 0;
            faults.push((self.fault(), if hits_leader { 0 } else { follower }));
        }
        let awaits_majority = self.below(5) > 0;
        let hold = self.moments.next(if awaits_majority { 300 } else { 2_000 });
        Plan {
            faults,
            delay: self.moments.next(1_200),
            lead: self.moments.next(100),
            kills_agent: self.below(4) == 0,
            submits_meanwhile: self.below(3) == 0,
            awaits_majority,
            hold: if round.is_multiple_of(LONG_EVERY) { BEYOND_ALL_TIMEOUTS } else { hold },
        }
    }
}

/// Faults that last until [`Self::end`].
pub(super) struct Outage {
    faults: Vec<(Fault, usize)>,
    /// Members without a fault.
    pub(super) majority: Vec<usize>,
    pub(super) description: String,
}

impl Outage {
    pub(super) fn of(plan: &Plan, fleet: &Coordinators, leader: usize) -> Self {
        let aim = |&(fault, distance)| (fault, (leader + distance) % fleet.members.len());
        let faults: Vec<(Fault, usize)> = plan.faults.iter().map(aim).collect();
        let victims: Vec<_> = faults.iter().map(|(_, member)| *member).collect();
        let describe = |&(fault, member): &(Fault, usize)| {
            let role = if member == leader { "leader" } else { "follower" };
            format!("{fault:?} {role} {}", fleet.members[member].machine.name)
        };
        let description = faults.iter().map(describe).collect::<Vec<_>>().join(", ");
        Self { faults, majority: fleet.others(&victims), description }
    }

    pub(super) fn begin(&self, fleet: &mut Coordinators, network: &Network) {
        let name = |member: &usize| fleet.members[*member].machine.name.clone();
        let majority: Vec<_> = self.majority.iter().map(name).collect();
        for &(fault, member) in &self.faults {
            let machine = &mut fleet.members[member].machine;
            match fault {
                Kill => machine.kill_9(),
                Stop => machine.signal(Signal::SIGSTOP),
                Wipe => machine.wipe(),
                ShortDisk => machine.disk().shrink(),
                FullDisk => {
                    machine.disk().shrink();
                    machine.disk().fill();
                }
                Clock(offset) => machine.set_clock(offset),
                Unplug => network.unplug(&machine.name),
                Partition | CannotSend | CannotReceive => {
                    for other in &majority {
                        if fault != CannotReceive {
                            network.cut(&machine.name, other);
                        }
                        if fault != CannotSend {
                            network.cut(other, &machine.name);
                        }
                    }
                }
            }
        }
    }

    pub(super) async fn end(&self, fleet: &mut Coordinators, network: &Network) {
        for &(fault, member) in &self.faults {
            match fault {
                Kill => fleet.start(member),
                Stop => fleet.members[member].machine.signal(Signal::SIGCONT),
                Wipe => fleet.join(member, self.majority[0]).await,
                ShortDisk | FullDisk => {
                    fleet.wait_for_problem(self.majority[0], member, "disk").await;
                    fleet.members[member].machine.disk().free();
                }
                Clock(_) => {
                    fleet.wait_for_problem(self.majority[0], member, "clock").await;
                    fleet.members[member].machine.set_clock("+0");
                }
                Unplug | Partition | CannotSend | CannotReceive => {
                    fleet.members.iter().for_each(|it| network.repair(&it.machine.name));
                }
            }
        }
    }
}
