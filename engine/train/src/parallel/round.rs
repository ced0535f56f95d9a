//! The answers to one round, as the lead collects them.

use std::collections::BTreeMap;
use std::time::Instant;

use fleetune_shared::JobId;

use super::messages::{Message, Order, Outcome, Packet, hash};
use super::values::{CHUNK_BYTES, Number};

/// Reason why a round does not count.
#[derive(Debug)]
pub(super) struct Miss {
    /// The worker that has probably caused it.
    pub(super) worker: JobId,
    /// Continues the name of its agent.
    pub(super) why: String,
}

/// A round that has been ordered.
pub(super) struct Round {
    pub(super) order: Order,
    pub(super) sent: Instant,
    pub(super) deadline: Instant,
    /// With the times of their arrival.
    pub(super) outcomes: BTreeMap<JobId, (Instant, Outcome)>,
    /// `None` for a round without gradients.
    pub(super) sum: Option<Sum>,
}

/// The sum of all workers' gradients.
pub(super) struct Sum {
    number: Number,
    /// Its size when it is whole, and the number of its tensors.
    expected: (usize, usize),
    pub(super) bytes: Vec<u8>,
    /// Once it is verified: the time, and for each tensor whether it has a gradient.
    pub(super) end: Option<(Instant, Vec<bool>)>,
}

impl Sum {
    pub(super) fn new(number: Number, bytes: usize, tensors: usize) -> Self {
        Self { number, expected: (bytes, tensors), bytes: Vec::with_capacity(bytes), end: None }
    }

    fn is_finite(&self) -> bool {
        let is_finite = |chunk| self.number.read(chunk).iter().all(|it| it.is_finite());
        self.bytes.chunks(CHUNK_BYTES).all(is_finite)
    }
}

impl Round {
    /// Iterates over its workers in the order of the chain.
    pub(super) fn workers(&self) -> impl Iterator<Item = JobId> {
        self.order.shares.iter().map(|it| it.worker)
    }

    /// Returns the first worker whose answer is missing. A frozen worker also holds up the weights of later
    /// ones.
    pub(super) fn awaited(&self) -> Option<JobId> {
        let lacks_sum = self.sum.as_ref().is_some_and(|it| it.end.is_none());
        let silent = self.workers().find(|it| !self.outcomes.contains_key(it));
        silent.or_else(|| self.workers().next().filter(|_| lacks_sum))
    }

    /// Takes a packet that has arrived at `at`; `None` stands for one that cannot be read.
    pub(super) fn take(
        &mut self,
        from: JobId,
        packet: Option<Packet<'_>>,
        at: Instant,
    ) -> Result<(), Miss> {
        let Some(place) = self.workers().position(|it| it == from) else { return Ok(()) };
        let miss = |why: &str| Err(Miss { worker: from, why: why.into() });
        let sum = self.sum.as_mut().filter(|it| place == 0 && it.end.is_none());
        let number = self.order.round;
        match (packet, sum) {
            (None, _) => return miss("has sent a damaged message, or a loss that is not finite"),
            (Some(Packet::Values { round, bytes }), Some(sum)) if round == number => {
                if sum.bytes.len() + bytes.len() > sum.expected.0 {
                    return miss("has sent a damaged sum");
                }
                sum.bytes.extend_from_slice(bytes);
            }
            (
                Some(Packet::Message(Message::Sum { round, hash: stated, has_gradient })),
                Some(sum),
            ) if round == number => {
                let is_whole = (sum.bytes.len(), has_gradient.len()) == sum.expected;
                if !is_whole || hash(&sum.bytes) != stated {
                    return miss("has sent a damaged sum");
                }
                if !sum.is_finite() {
                    return miss("has sent a sum that is not finite");
                }
                sum.end = Some((at, has_gradient));
            }
            (Some(Packet::Message(Message::Done { round, outcome })), _) if round == number => {
                self.outcomes.insert(from, (at, outcome));
            }
            (Some(Packet::Message(Message::Failed { round, worker, why })), _)
                if round == number =>
            {
                return Err(Miss { worker, why });
            }
            _ => {}
        }
        Ok(())
    }
}
