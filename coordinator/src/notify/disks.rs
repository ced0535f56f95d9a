//! Notifications about disks of coordinators that fill up.

use fleetune_proto::health::{FleetHealth, ProblemKind};
use fleetune_shared::NotifyTarget;

use super::Notifier;
use super::delivery::Delivery;
use super::message::about_disk;
use super::outbox::Receiver;
use crate::coordinator::Coordinator;

/// Period in which a disk gets one message, however often its free space crosses the threshold.
const WEEK_MS: u64 = 7 * 24 * 3_600_000;

impl Notifier {
    /// Notifies webhooks and topics. A program may rely on hearing only of jobs and sweeps.
    pub(crate) fn check_disks(&mut self, coordinator: &Coordinator, fleet: &FleetHealth) {
        if coordinator.is_isolated {
            return;
        }
        let week = coordinator.clock.now_ms() / WEEK_MS;
        for (member, problem) in fleet.problems() {
            if !matches!(problem.kind, ProblemKind::Filling | ProblemKind::Disk) {
                continue;
            }
            for target in self.targets.iter().filter(|it| !matches!(it, NotifyTarget::Program(_))) {
                let address = target.to_string();
                let receiver = blake3::hash(address.as_bytes()).to_hex();
                let record = format!("disk {} in week {week} to {receiver:.16}", member.id);
                if self.done.insert(record.clone()) {
                    let message = about_disk(member, problem);
                    let delivery = Delivery { record, job: None, target: target.clone(), message };
                    self.deliveries.push(Receiver { user: None, address }, delivery);
                }
            }
        }
    }
}
