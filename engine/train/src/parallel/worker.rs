//! A worker's side: it computes its share of each round, and passes weights and sums on.

use std::time::{Duration, Instant};

use fleetune_compute::memory;
use fleetune_model::Model;
use fleetune_shared::{BlobHash, JobId};

use super::messages::{Greeting, Message, Order, Outcome, Packet, hash};
use super::values::{CHUNK_BYTES, Number, add, take_gradients};
use crate::links::{LinkEvent, Links};
use crate::passes::{PassSource, Totals};
use crate::step_source::Halt;
use crate::{EngineError, Observer};

/// Time without a packet after which a worker gives its GPU back.
const SILENCE_MAX: Duration = Duration::from_mins(15);

const NEVER_GREETED: &str = "the job's own agent has not reached it at the address in --share";
const UNUSED: &str = "the job has had no rows for it for a long time";

/// Reason why a worker leaves a round.
enum Break {
    /// A greeting or an order of a later round has come from this trainer.
    Later(JobId, Box<Message>),
    /// It cannot go on, probably because of this trainer.
    Failed(JobId, &'static str),
    Halt(Halt),
}

impl<E: Into<Halt>> From<E> for Break {
    fn from(error: E) -> Self {
        Self::Halt(error.into())
    }
}

/// A worker that its lead has greeted.
pub(crate) struct Worker {
    links: Links,
    number: Number,
    lead: JobId,
    /// The latest round that it knows of. All earlier ones have ended.
    round: u64,
    /// Hash of the weights that its model has from the lead.
    weights: Option<BlobHash>,
}

impl Worker {
    /// Waits for the first greeting.
    pub(crate) fn greeted(
        links: Links,
        number: Number,
        observer: &dyn Observer,
    ) -> Result<(Self, Greeting), Halt> {
        loop {
            if let LinkEvent::Packet(lead, bytes) = next_event(&links, NEVER_GREETED, observer)?
                && let Some(Packet::Message(Message::Hello { round, greeting })) =
                    Packet::decode(&bytes)
            {
                return Ok((Self { links, number, lead, round, weights: None }, greeting));
            }
        }
    }

    /// Answers that greeting, and computes rounds until it is stopped or dismissed.
    pub(crate) fn serve(
        mut self,
        source: &mut dyn PassSource<'_>,
        model: &mut Model,
        observer: &mut dyn Observer,
    ) -> Halt {
        self.links.send(self.lead, Message::Ready { round: self.round });
        let mut next = self.idle(observer);
        loop {
            next = match next {
                Break::Halt(halt) => return halt,
                Break::Failed(worker, why) => {
                    let (round, why) = (self.round, why.into());
                    self.links.send(self.lead, Message::Failed { round, worker, why });
                    self.idle(observer)
                }
                Break::Later(from, message) => match *message {
                    Message::Order(order) => {
                        self.round = order.round;
                        let ended = self.compute(from, order, source, model, observer);
                        model.clear_gradients();
                        ended.err().unwrap_or_else(|| self.idle(observer))
                    }
                    Message::Hello { round, .. } => {
                        self.round = self.round.max(round);
                        self.links.send(self.lead, Message::Ready { round });
                        self.idle(observer)
                    }
                    _ => self.idle(observer),
                },
            };
        }
    }

    /// Waits for the next greeting or order.
    fn idle(&self, observer: &dyn Observer) -> Break {
        loop {
            if let Err(next) = self.receive(None, observer, |_| Ok(())) {
                return next;
            }
        }
    }

    /// Waits for the next values or sum of the present round from the trainer `awaited`, for `take`.
    fn receive<T>(
        &self,
        awaited: Option<JobId>,
        observer: &dyn Observer,
        take: impl FnOnce(Packet<'_>) -> Result<T, Break>,
    ) -> Result<T, Break> {
        loop {
            let (from, bytes) = match next_event(&self.links, UNUSED, observer)? {
                LinkEvent::Packet(from, bytes) => (from, bytes),
                LinkEvent::Closed(peer, _) if Some(peer) == awaited => {
                    return Err(Break::Failed(peer, "has lost the link to another worker"));
                }
                LinkEvent::Closed(..) | LinkEvent::Peers(_) => continue,
            };
            let Some(packet) = Packet::decode(&bytes) else { continue };
            let later = |message| Err(Break::Later(from, Box::new(message)));
            match packet {
                Packet::Message(Message::Dismiss { why }) if from == self.lead => {
                    return Err(EngineError::input(why).into());
                }
                Packet::Message(hello @ Message::Hello { .. }) if from == self.lead => {
                    return later(hello);
                }
                Packet::Message(Message::Order(order)) if order.round > self.round => {
                    return later(Message::Order(order));
                }
                Packet::Values { round, .. } | Packet::Message(Message::Sum { round, .. })
                    if round == self.round && Some(from) == awaited =>
                {
                    return take(packet);
                }
                _ => {}
            }
        }
    }

    /// Takes part in the round that `upstream` has ordered.
    fn compute(
        &mut self,
        upstream: JobId,
        mut order: Order,
        source: &mut dyn PassSource<'_>,
        model: &mut Model,
        observer: &mut dyn Observer,
    ) -> Result<(), Break> {
        Halt::if_requested(observer)?;
        if order.shares.is_empty() {
            return Ok(());
        }
        let share = order.shares.remove(0);
        let downstream = order.shares.first().map(|it| it.worker);
        let (task, regroups, weights, round) =
            (order.task, order.regroups, order.weights, order.round);
        let sends_weights = order.sends_weights;
        if let Some(next) = downstream {
            self.links.send(next, Message::Order(order));
        }
        if sends_weights {
            self.weights = None;
            self.weights = Some(self.pass_weights((upstream, downstream), model, observer)?);
        }
        if self.weights != Some(weights) {
            return Err(Break::Failed(share.worker, "has received damaged weights"));
        }
        let (begun, mut totals) = (Instant::now(), Totals::default());
        let mut keep = |_: &mut _| Ok(());
        let mut passes = source.passes(task, &mut keep)?;
        passes.keep_references(&share.references);
        passes.regroups = regroups;
        passes.run_pieces(model, &share.pieces, &mut totals, observer)?;
        memory::check()?;
        let gradients = task.has_gradients().then(|| take_gradients(model)).transpose()?;
        let (references, seconds) =
            (passes.references_of(&share.pieces), begun.elapsed().as_secs_f64());
        let outcome = Outcome { totals, references, seconds };
        self.links.send(self.lead, Message::Done { round, outcome });
        gradients.map_or(Ok(()), |own| self.pass_sum((upstream, downstream), own, observer))
    }

    /// Gives `model` the weights from `upstream`, and passes each chunk on as it arrives. Returns their hash.
    fn pass_weights(
        &self,
        (upstream, downstream): (JobId, Option<JobId>),
        model: &mut Model,
        observer: &dyn Observer,
    ) -> Result<BlobHash, Break> {
        let size = self.number.weight_bytes(model);
        let mut weights = Vec::with_capacity(size);
        while weights.len() < size {
            self.receive(Some(upstream), observer, |packet| {
                if let Packet::Values { bytes, .. } = packet {
                    weights.extend_from_slice(&bytes[..bytes.len().min(size - weights.len())]);
                    downstream.inspect(|next| self.links.send_packet(*next, &packet));
                }
                Ok(())
            })?;
        }
        self.number.set_weights(model, &weights)?;
        Ok(hash(&weights))
    }

    /// Sends `upstream` the sum of its own gradient and that from `downstream`, each chunk as it arrives.
    fn pass_sum(
        &self,
        (upstream, downstream): (JobId, Option<JobId>),
        (mut values, mut has_gradient): (Vec<f32>, Vec<bool>),
        observer: &dyn Observer,
    ) -> Result<(), Break> {
        let (round, number) = (self.round, self.number);
        let damaged = |worker| Break::Failed(worker, "has sent a damaged sum");
        let (mut received, mut sent) = (blake3::Hasher::new(), blake3::Hasher::new());
        for own in values.chunks_mut(CHUNK_BYTES / number.bytes()) {
            if let Some(from) = downstream {
                self.receive(downstream, observer, |packet| match packet {
                    Packet::Values { bytes, .. } if bytes.len() == own.len() * number.bytes() => {
                        received.update(bytes);
                        add(own, &number.read(bytes));
                        Ok(())
                    }
                    _ => Err(damaged(from)),
                })?;
            }
            let mut bytes = Vec::with_capacity(CHUNK_BYTES);
            number.write(own, &mut bytes);
            sent.update(&bytes);
            self.links.send_packet(upstream, &Packet::Values { round, bytes: &bytes });
        }
        if let Some(from) = downstream {
            self.receive(downstream, observer, |packet| match packet {
                Packet::Message(Message::Sum { hash, has_gradient: theirs, .. })
                    if hash.0 == *received.finalize().as_bytes()
                        && theirs.len() == has_gradient.len() =>
                {
                    has_gradient.iter_mut().zip(theirs).for_each(|(own, other)| *own |= other);
                    Ok(())
                }
                _ => Err(damaged(from)),
            })?;
        }
        let hash = BlobHash(*sent.finalize().as_bytes());
        self.links.send(upstream, Message::Sum { round, hash, has_gradient });
        Ok(())
    }
}

/// Fails with `why` after a long silence.
fn next_event(links: &Links, why: &str, observer: &dyn Observer) -> Result<LinkEvent, Halt> {
    match links.next_before(Instant::now() + SILENCE_MAX, observer)? {
        Some((_, event)) => Ok(event),
        None => {
            Halt::if_requested(observer)?;
            Err(EngineError::input(why).into())
        }
    }
}
