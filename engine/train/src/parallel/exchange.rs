//! Sending and waiting on the links of a trainer.

use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use fleetune_shared::JobId;

use super::messages::{Message, Packet};
use crate::Observer;
use crate::links::{LinkEvent, Links};
use crate::step_source::Halt;

/// Longest time for which a wait misses a request to stop.
const STOP_CHECK: Duration = Duration::from_millis(100);

impl Links {
    pub(super) fn send(&self, to: JobId, message: Message) {
        self.send_packet(to, &Packet::Message(message));
    }

    pub(super) fn send_packet(&self, to: JobId, packet: &Packet<'_>) {
        // Without a carrier no answer comes, which each side handles anyway.
        let _ = self.outgoing.send((to, packet.encode()));
    }

    /// Returns the next event, or `None` if none arrives until `deadline`. Events that have
    /// arrived count also after it.
    pub(super) fn next_before(
        &self,
        deadline: Instant,
        observer: &dyn Observer,
    ) -> Result<Option<(Instant, LinkEvent)>, Halt> {
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.incoming.recv_timeout(left.min(STOP_CHECK)) {
                Ok(event) => return Ok(Some(event)),
                Err(RecvTimeoutError::Timeout) if left > STOP_CHECK => {
                    Halt::if_requested(observer)?;
                }
                Err(_) => return Ok(None),
            }
            // The wait has a deadline, so the watchdog need not end it.
            fleetune_shared::progress::advance();
        }
    }
}
