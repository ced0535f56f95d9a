//! Notifications about disks of coordinators that fill up.

use fleetune_proto::health::{FleetHealth, ProblemKind};

use super::Notifier;
use super::message::about_disk;
use crate::coordinator::Coordinator;

/// Period in which a disk gets one message of each kind, however often its free space changes.
const WEEK_MS: u64 = 7 * 24 * 3_600_000;

impl Notifier {
    /// Notifies about disks that are filling up or full.
    pub(crate) fn check_disks(&mut self, coordinator: &Coordinator, fleet: &FleetHealth) {
        if coordinator.is_isolated {
            return;
        }
        let week = coordinator.clock.now_ms() / WEEK_MS;
        for (member, problem) in fleet.problems() {
            if matches!(problem.kind, ProblemKind::Filling | ProblemKind::Disk) {
                let key = format!("disk {} in week {week}: {}", member.id, problem.kind.as_str());
                self.notify(None, &key, || Some((about_disk(member, problem), None)));
            }
        }
    }
}
