//! The lead's side: it greets workers, deals the rows of each round, and adds up the answers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fleetune_data::batch::TokenBatch;
use fleetune_estimate::dealing::{Deal, Speed, deal};
use fleetune_model::Model;
use fleetune_shared::recipe::known_metrics::{GPU_SPEEDUP, GPUS};
use fleetune_shared::{BlobHash, JobId, TrainerEvent};

use super::member::{Member, Standing};
use super::messages::{Greeting, Message, Order, Packet, Share, hash};
use super::pace::{Average, Baseline};
use super::round::{Miss, Round, Sum};
use super::values::{CHUNK_BYTES, Number};
use crate::links::{LinkEvent, Links, Pacing};
use crate::passes::{Passes, Piece, Task, Totals, numbered};
use crate::step_source::Halt;
use crate::{Observer, Result};

/// Time that a round gets beyond twice its expected one.
const DEADLINE_SLACK: Duration = Duration::from_secs(2);
/// Assumed time of a late worker, as a multiple of that for which the lead has waited.
const LATE_FACTOR: f64 = 2.0;
/// Bytes per second that the deadline allows for a link whose speed is not known yet.
const UNKNOWN_LINK_RATE: f64 = 5e6;

/// Effect of the workers on a round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gain {
    /// GPUs whose rows have counted, with that of the lead.
    gpus: usize,
    /// Time that the lead alone would have needed, over the real time.
    speedup: f64,
}

impl Gain {
    /// Returns the metrics of a step, by their names.
    pub(crate) fn metrics(self) -> [(String, f64); 2] {
        [(GPUS.into(), self.gpus as f64), (GPU_SPEEDUP.into(), self.speedup)]
    }
}

/// The workers of a lead.
pub(crate) struct Workers {
    links: Links,
    greeting: Greeting,
    number: Number,
    members: BTreeMap<JobId, Member>,
    /// Number of the latest round.
    round: u64,
    /// The lead's seconds for a token, by [`Task::kind`].
    paces: [Average; Task::KINDS],
    baseline: Baseline,
    /// Seconds from the last worker's last pass to the end of the sum.
    returning: Average,
    /// Seconds that the lead needs to add a sum to its gradients.
    adding: Average,
}

impl Workers {
    pub(crate) fn new(links: Links, greeting: Greeting, number: Number) -> Self {
        let (members, paces, baseline, returning, adding) = Default::default();
        Self { links, greeting, number, members, round: 0, paces, baseline, returning, adding }
    }

    /// Does what [`Passes::run`] does with `batches`, together with the workers that save time.
    pub(crate) fn run(
        &mut self,
        passes: &mut Passes<'_, '_>,
        model: &mut Model,
        batches: &[TokenBatch],
        totals: &mut Totals,
        observer: &mut dyn Observer,
    ) -> Result<Gain, Halt> {
        self.meet_workers(observer)?;
        let (begun, pieces) = (Instant::now(), passes.pieces(batches)?);
        let per_token = || begun.elapsed().as_secs_f64() / tokens(&pieces) as f64;
        let is_judged =
            passes.task.has_gradients() && matches!(self.links.pacing, Pacing::Measured);
        let ready = self.members.iter().filter(|(_, it)| it.standing == Standing::Ready);
        let ready = ready.map(|(id, _)| *id).filter(|_| !(is_judged && self.baseline.is_due()));
        let ready = Vec::from_iter(ready);
        let ordered = self.order(passes, model, &pieces, &ready)?;
        let is_divided = ordered.is_some();
        let helpers = match ordered {
            Some((round, own)) => self.finish(round, &own, (passes, model), totals, observer)?,
            None => {
                let begun = Instant::now();
                passes.run(model, numbered(batches), totals, observer)?;
                self.record_pace(passes.task, tokens(&pieces), begun);
                Some(Vec::new())
            }
        };
        let gpus = 1 + helpers.as_ref().map_or(0, Vec::len);
        if !is_judged {
            return Ok(Gain { gpus, speedup: 1.0 });
        }
        if !is_divided {
            self.baseline.count_alone(per_token());
        }
        if !is_divided && !ready.is_empty() {
            // No round would correct a time that one slow moment has made too long.
            (self.returning, self.adding) = Default::default();
        }
        let (speedup, gains) =
            if is_divided { self.baseline.count_divided(per_token()) } else { (1.0, false) };
        // A round that does not count has been held against one worker already.
        if let Some(helpers) = helpers {
            self.count_step(&ready, if gains { &helpers } else { &[] }, observer);
        }
        Ok(Gain { gpus, speedup })
    }

    /// Computes the lead's `own` pieces of a round, and adds the answers. Returns the workers whose rows have
    /// counted, or `None` if the lead had to compute them.
    fn finish(
        &mut self,
        mut round: Round,
        own: &[Piece],
        (passes, model): (&mut Passes<'_, '_>, &mut Model),
        totals: &mut Totals,
        observer: &mut dyn Observer,
    ) -> Result<Option<Vec<JobId>>, Halt> {
        passes.run_pieces(model, own, totals, observer)?;
        self.record_pace(passes.task, tokens(own), round.sent);
        let answered = self.collect(&mut round, observer)?;
        self.measure(&round);
        let Err(miss) = answered else {
            let helpers = Vec::from_iter(round.workers());
            self.add_up(round, passes, model, totals)?;
            return Ok(Some(helpers));
        };
        self.give_up(&round, &miss, observer);
        drop(round.sum);
        let missing = Vec::from_iter(round.order.shares.into_iter().flat_map(|it| it.pieces));
        passes.run_pieces(model, &missing, totals, observer)?;
        Ok(None)
    }

    /// Handles the events since the last round, and greets the workers that need it.
    fn meet_workers(&mut self, observer: &mut dyn Observer) -> Result<(), Halt> {
        let begun = Instant::now();
        loop {
            let is_new =
                |it: &Member| !it.has_joined && matches!(it.standing, Standing::Greeted(_));
            let until = match self.links.pacing {
                Pacing::Even(wait) if self.members.values().any(is_new) => begun + wait,
                Pacing::Even(_) | Pacing::Measured => begun,
            };
            match self.links.next_before(until, observer)? {
                Some((_, event)) => self.on_event(&event, observer),
                None if self.greet() => {}
                None => return Ok(()),
            }
        }
    }

    /// Greets the workers whose time has come, and returns whether there are any.
    fn greet(&mut self) -> bool {
        let (now, mut has_greeted) = (Instant::now(), false);
        for (id, member) in &mut self.members {
            if matches!(member.standing, Standing::Unlinked(from) if from <= now) {
                self.links.send(*id, Message::Hello { round: self.round, greeting: self.greeting });
                (member.standing, has_greeted) = (Standing::Greeted(self.round), true);
            }
        }
        has_greeted
    }

    /// Follows the workers' coming and going.
    fn on_event(&mut self, event: &LinkEvent, observer: &mut dyn Observer) {
        match event {
            LinkEvent::Peers(peers) => {
                for (_, member) in self.members.extract_if(.., |id, _| !peers.contains_key(id)) {
                    if member.has_joined && member.standing != Standing::Dismissed {
                        log(observer, format!("`{}` has left the training", member.agent));
                    }
                }
                for (id, agent) in peers {
                    self.members.entry(*id).or_insert_with(|| Member::new(agent.clone()));
                }
            }
            LinkEvent::Closed(id, error) => {
                let Some(member) = self.members.get_mut(id) else { return };
                member.unlink();
                if !member.has_joined
                    && !error.is_empty()
                    && !std::mem::replace(&mut member.is_reported, true)
                {
                    log(observer, format!("`{}` cannot be reached yet: {error}", member.agent));
                }
            }
            LinkEvent::Packet(id, bytes) => {
                if let Some(member) = self.members.get_mut(id)
                    && let Standing::Greeted(asked) = member.standing
                    && let Some(Packet::Message(Message::Ready { round })) = Packet::decode(bytes)
                    && round == asked
                {
                    member.standing = Standing::Ready;
                    if !std::mem::replace(&mut member.has_joined, true) {
                        log(observer, format!("`{}` joins the training", member.agent));
                    }
                }
            }
        }
    }

    /// Sends a round to the `ready` workers that save time, if any do. Returns it with the lead's own pieces.
    fn order(
        &mut self,
        passes: &Passes<'_, '_>,
        model: &Model,
        pieces: &[Piece],
        ready: &[JobId],
    ) -> Result<Option<(Round, Vec<Piece>)>> {
        let pace = match self.links.pacing {
            Pacing::Measured => self.paces[passes.task.kind()].get(),
            Pacing::Even(_) => Some(1.0),
        };
        let Some(pace) = pace.filter(|_| !ready.is_empty()) else { return Ok(None) };
        let begun = Instant::now();
        let bytes = self.number.weights(model)?;
        let (weights, encoding) = (hash(&bytes), begun.elapsed().as_secs_f64());
        let dealt = self.deal(ready, (passes.task, pace), pieces, (weights, encoding));
        let owned_by = |owner: Option<usize>| {
            let owners = dealt.iter().flat_map(|it| &it.owners).zip(pieces);
            Vec::from_iter(owners.filter(|(it, _)| **it == owner).map(|(_, piece)| piece.clone()))
        };
        let share = |(at, worker): (usize, &JobId)| {
            let pieces = Some(owned_by(Some(at))).filter(|it| !it.is_empty())?;
            Some(Share { worker: *worker, references: passes.references_of(&pieces), pieces })
        };
        let shares = Vec::from_iter(ready.iter().enumerate().filter_map(share));
        let (Some(dealt), Some(first)) = (&dealt, shares.first().map(|it| it.worker)) else {
            return Ok(None);
        };
        self.round += 1;
        let members = || shares.iter().map(|it| &self.members[&it.worker]);
        let sends_weights = members().any(|it| it.weights != Some(weights));
        let unknown_bytes =
            2 * bytes.len() * usize::from(members().any(|it| it.transfer.get().is_none()));
        let allowed = match self.links.pacing {
            Pacing::Measured => {
                let seconds = 2.0 * dealt.seconds + unknown_bytes as f64 / UNKNOWN_LINK_RATE;
                Duration::from_secs_f64(seconds) + DEADLINE_SLACK
            }
            Pacing::Even(wait) => wait,
        };
        let (round, task, regroups) = (self.round, passes.task, passes.regroups);
        let order = Order { round, task, regroups, weights, sends_weights, shares };
        let sent = Instant::now();
        self.links.send(first, Message::Order(order.clone()));
        for bytes in bytes.chunks(CHUNK_BYTES).filter(|_| sends_weights) {
            self.links.send_packet(first, &Packet::Values { round, bytes });
        }
        drop(bytes);
        let sum = task.has_gradients().then(|| {
            Sum::new(self.number, self.number.sum_bytes(model), model.trainables().count())
        });
        let round = Round { order, sent, deadline: sent + allowed, outcomes: BTreeMap::new(), sum };
        Ok(Some((round, owned_by(None))))
    }

    /// Divides `pieces` among the lead and the `ready` workers. The lead needs `pace` seconds for a token,
    /// and has needed `encoding` seconds for these `weights`.
    fn deal(
        &self,
        ready: &[JobId],
        (task, pace): (Task, f64),
        pieces: &[Piece],
        (weights, encoding): (BlobHash, f64),
    ) -> Option<Deal> {
        let sizes = Vec::from_iter(pieces.iter().map(|it| it.tokens));
        if let Pacing::Even(_) = self.links.pacing {
            let speeds = vec![Speed { per_token: pace, transfers: 0.0 }; ready.len()];
            return deal(&sizes, pace, &speeds, 0.0);
        }
        let members = ready.iter().map(|id| &self.members[id]);
        let of_sum = |time: Average| time.get().filter(|_| task.has_gradients()).unwrap_or(0.0);
        let speeds =
            members.map(|it| it.speed(pace, it.weights != Some(weights), of_sum(self.returning)));
        deal(&sizes, pace, &Vec::from_iter(speeds), encoding + of_sum(self.adding))
    }

    /// Notes which of the `ready` workers have made a step faster, and dismisses one that saves no time.
    fn count_step(&mut self, ready: &[JobId], helpers: &[JobId], observer: &mut dyn Observer) {
        for id in ready {
            if self.members.get_mut(id).is_some_and(|it| it.count_step(helpers.contains(id))) {
                self.dismiss(*id, "saves no time", observer);
                // Its link may have delayed the weights of the later workers.
                self.members.range_mut(*id..).for_each(|(_, it)| it.forget_speed());
                return;
            }
        }
    }

    fn dismiss(&mut self, id: JobId, why: &str, observer: &mut dyn Observer) {
        let Some(member) = self.members.get_mut(&id) else { return };
        member.standing = Standing::Dismissed;
        self.links.send(id, Message::Dismiss { why: format!("it {why}") });
        log(observer, format!("`{}` {why}, so the job gives it back", member.agent));
    }

    fn record_pace(&mut self, task: Task, tokens: usize, begun: Instant) {
        if tokens > 0 {
            self.paces[task.kind()].follow(begun.elapsed().as_secs_f64() / tokens as f64);
        }
    }

    /// Waits until `round` has all its answers, or cannot get them.
    fn collect(
        &mut self,
        round: &mut Round,
        observer: &mut dyn Observer,
    ) -> Result<Result<(), Miss>, Halt> {
        while let Some(worker) = round.awaited() {
            let Some((at, event)) = self.links.next_before(round.deadline, observer)? else {
                let seconds = round.sent.elapsed().as_secs_f64();
                return Ok(Err(Miss {
                    worker,
                    why: format!("has not answered in {seconds:.1} s"),
                }));
            };
            let taken = match &event {
                LinkEvent::Packet(from, bytes) => round.take(*from, Packet::decode(bytes), at),
                LinkEvent::Closed(worker, error) if round.workers().any(|it| it == *worker) => {
                    let why = if error.is_empty() {
                        "has left".into()
                    } else {
                        format!("has lost its link ({error})")
                    };
                    Err(Miss { worker: *worker, why })
                }
                LinkEvent::Peers(peers) => match round.workers().find(|it| !peers.contains_key(it))
                {
                    Some(worker) => Err(Miss { worker, why: "has left".into() }),
                    None => Ok(()),
                },
                LinkEvent::Closed(..) => Ok(()),
            };
            self.on_event(&event, observer);
            if taken.is_err() {
                return Ok(taken);
            }
        }
        Ok(Ok(()))
    }

    /// Takes the speeds of the workers from the answers that a round has, also if it does not count.
    fn measure(&mut self, round: &Round) {
        let pace = self.paces[round.order.task.kind()].get();
        for share in &round.order.shares {
            let (Some(member), Some((arrived, outcome)), Some(pace)) =
                (self.members.get_mut(&share.worker), round.outcomes.get(&share.worker), pace)
            else {
                continue;
            };
            let elapsed = arrived.saturating_duration_since(round.sent).as_secs_f64();
            let seconds = outcome.seconds.clamp(0.0, elapsed);
            member.slowness.follow(seconds / (pace * tokens(&share.pieces) as f64));
            if round.order.sends_weights {
                member.transfer.add(elapsed - seconds);
            }
        }
        let last_pass = round.outcomes.values().map(|(arrived, _)| *arrived).max();
        if let Some((Some((ended, _)), last_pass)) =
            round.sum.as_ref().map(|it| &it.end).zip(last_pass)
        {
            self.returning.add(ended.saturating_duration_since(last_pass).as_secs_f64());
        }
    }

    /// Adds the answers of a complete round to the lead's own.
    fn add_up(
        &mut self,
        round: Round,
        passes: &mut Passes<'_, '_>,
        model: &mut Model,
        totals: &mut Totals,
    ) -> Result<()> {
        if let Some(Sum { bytes, end: Some((_, has_gradient)), .. }) = &round.sum {
            let begun = Instant::now();
            self.number.add_sum(model, bytes, has_gradient)?;
            self.adding.add(begun.elapsed().as_secs_f64());
        }
        for (id, (_, outcome)) in round.outcomes {
            totals.merge(outcome.totals);
            passes.keep_references(&outcome.references);
            self.members.entry(id).and_modify(|it| it.count_success(round.order.weights));
        }
        Ok(())
    }

    /// Ends a round that does not count. Its workers get rows again only after they have answered a new
    /// greeting, so a frozen one costs one deadline.
    fn give_up(&mut self, round: &Round, miss: &Miss, observer: &mut dyn Observer) {
        for id in round.workers() {
            if let Some(member) =
                self.members.get_mut(&id).filter(|it| it.standing == Standing::Ready)
            {
                (member.standing, member.weights) = (Standing::Unlinked(Instant::now()), None);
            }
        }
        if let Some(member) = self.members.get_mut(&miss.worker) {
            // A worker that has become slow would miss every deadline with the same share.
            let share = round.order.shares.iter().find(|it| it.worker == miss.worker);
            if let Some((share, pace)) = share.zip(self.paces[round.order.task.kind()].get())
                && Instant::now() >= round.deadline
                && !round.outcomes.contains_key(&miss.worker)
            {
                member.forget_speed();
                let least =
                    round.sent.elapsed().as_secs_f64() / (pace * tokens(&share.pieces) as f64);
                member.slowness.add(LATE_FACTOR * least);
            }
            let (agent, why) = (&member.agent, &miss.why);
            log(observer, format!("`{agent}` {why}; this GPU computes the missing rows"));
            if member.count_miss() {
                self.dismiss(miss.worker, "has failed several times in a row", observer);
            }
        }
        self.greet();
    }
}

fn tokens(pieces: &[Piece]) -> usize {
    pieces.iter().map(|it| it.tokens).sum()
}

fn log(observer: &mut dyn Observer, message: String) {
    observer.event(TrainerEvent::Log { message });
}
