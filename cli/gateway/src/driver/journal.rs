//! Commands since the last stored checkpoint, and what to send next. No IO and no clock.
//!
//! ```text
//!   queued ──▶ numbered ──▶ sent ──▶ answered ──▶ in a stored checkpoint: dropped
//!                 ▲───────────┴─────────┘ new stream or new trainer
//! ```

use std::collections::{BTreeMap, VecDeque};

use fleetune_shared::loop_commands::images::WithImages;
use fleetune_shared::loop_commands::{COMMANDS_OPEN_MAX, Command, Reply, Request, Sample};
use fleetune_shared::{Attempt, ScriptEnd};

use super::snapshots::Snapshots;
use super::work::{Work, command_bytes, sample_bytes};

/// Id of the request for the trainer's position. The id of a command is its sequence number.
const STATUS_ID: u64 = 0;
/// Ids above this one belong to samples.
const SAMPLE_IDS: u64 = 1 << 63;
/// Maximum number of open requests at which another sample is sent.
const REQUESTS_OPEN_MAX: usize = 256;

/// Limits of memory. One request may exceed each.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Size of the journal at which commands wait. At half of it, a checkpoint is requested.
    pub(super) journal_bytes: usize,
    /// Size of the requests that the trainer holds.
    pub(super) open_bytes: usize,
}

/// Next step for the journal's owner. `T` identifies the sender of some work.
#[derive(Debug)]
pub(super) enum Action<T> {
    /// Send a request with this id.
    Send(u64, WithImages<Request>),
    /// Tell the trainer to drop the sample with this id. No reply is expected.
    Withdraw(u64),
    /// Pass on the reply to the request with this id.
    Answer(T, u64, Reply),
    /// Refuse a sample whose snapshot has expired.
    Expired(T),
    /// Complete a save or a finish. After a save, the stored checkpoint has this sequence number
    /// until the next action is taken.
    Stored(T, u64),
}

/// Request with its id and its size.
type Outgoing = (u64, usize, WithImages<Request>);

/// Numbered command.
#[derive(Debug)]
struct Entry<T> {
    command: WithImages<Command>,
    /// `None` after the first reply, and for a save.
    ticket: Option<T>,
    /// Outcome of the first run, which a replay must repeat.
    was_refused: Option<bool>,
}

/// Requests on the current stream.
#[derive(Debug, Default)]
struct Stream {
    /// Sizes of the unanswered requests by id.
    open: BTreeMap<u64, usize>,
    /// Last command that need not be sent; `None` until the trainer has told its position.
    sent: Option<u64>,
    /// Id of the last sample that was sent.
    last_sample: u64,
    /// Ids of sent samples that were cancelled, of which the trainer does not know yet.
    cancelled: Vec<u64>,
}

#[derive(Debug)]
pub(super) struct Journal<T> {
    limits: Limits,
    /// Work without a number, except samples.
    queue: VecDeque<(Work, T)>,
    entries: BTreeMap<u64, Entry<T>>,
    entry_bytes: usize,
    /// Unanswered samples by id.
    samples: BTreeMap<u64, (WithImages<Sample>, T)>,
    last_sample: u64,
    snapshots: Snapshots,
    answers: VecDeque<Action<T>>,
    /// Save or finish that holds back the queue until this command is stored.
    barrier: Option<(u64, T)>,
    stream: Stream,
    attempt: Attempt,
    /// Number of the last command.
    numbered: u64,
    /// Number of the last save.
    saved: u64,
    /// Last command that was sent to any trainer.
    sent: u64,
    /// All commands up to this one have had a reply.
    answered: u64,
    /// Last command that the current attempt is known to have.
    applied: u64,
    /// Last command in the stored checkpoint.
    stored: u64,
}

impl<T> Journal<T> {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            queue: VecDeque::new(),
            entries: BTreeMap::new(),
            entry_bytes: 0,
            samples: BTreeMap::new(),
            last_sample: SAMPLE_IDS,
            snapshots: Snapshots::default(),
            answers: VecDeque::new(),
            barrier: None,
            stream: Stream::default(),
            attempt: Attempt(0),
            numbered: 0,
            saved: 0,
            sent: 0,
            answered: 0,
            applied: 0,
            stored: 0,
        }
    }

    /// Accepts work. Its ticket comes back in exactly one action, or from [`Self::close`],
    /// unless [`Self::cancel_samples`] drops it.
    pub(super) fn push(&mut self, work: Work, ticket: T) {
        if let Err(why) = work.check() {
            return self.refuse(ticket, why);
        }
        match work {
            Work::Sample(sample) => self.add_sample(sample, ticket),
            Work::InflightSample(mut sample) => {
                sample.text.snapshot = self.snapshots.inflight;
                match sample.text.snapshot {
                    Some(_) => self.add_sample(sample, ticket),
                    None => self.refuse(ticket, "no in-flight weights have been saved".into()),
                }
            }
            Work::Finish(end) => self.finish(end, ticket),
            Work::Command(_) | Work::InflightSnapshot | Work::Save => {
                self.queue.push_back((work, ticket));
            }
        }
    }

    fn add_sample(&mut self, sample: WithImages<Sample>, ticket: T) {
        if sample.text.snapshot.is_some_and(|id| !self.snapshots.touch(id)) {
            return self.answers.push_back(Action::Expired(ticket));
        }
        self.last_sample += 1;
        self.samples.insert(self.last_sample, (sample, ticket));
    }

    /// Drops the unanswered samples whose ticket `is_unwanted`. Returns whether there were any.
    pub(super) fn cancel_samples(&mut self, mut is_unwanted: impl FnMut(&mut T) -> bool) -> bool {
        let (before, stream) = (self.samples.len(), &mut self.stream);
        self.samples.retain(|id, (_, ticket)| {
            let is_cancelled = is_unwanted(ticket);
            if is_cancelled && stream.open.remove(id).is_some() {
                stream.cancelled.push(*id);
            }
            !is_cancelled
        });
        self.samples.len() < before
    }

    /// Accepts a snapshot of the weights of the last [`Action::Stored`], ahead of the queued work.
    pub(super) fn snapshot_stored(&mut self, ticket: T) {
        self.queue.push_front((Work::snapshot(), ticket));
    }

    fn refuse(&mut self, ticket: T, why: String) {
        self.answers.push_back(Action::Answer(ticket, STATUS_ID, Reply::Refused(why)));
    }

    fn finish(&mut self, end: ScriptEnd, ticket: T) {
        for (_, ticket) in std::mem::take(&mut self.samples).into_values() {
            self.refuse(ticket, "the loop has finished".into());
        }
        let has_trainer = self.stream.sent.is_some();
        if end == ScriptEnd::Failure && !has_trainer && !self.has_unstored_step(self.answered) {
            self.answers.push_back(Action::Stored(ticket, self.stored));
        } else {
            self.queue.push_back((Work::Finish(end), ticket));
        }
    }

    fn has_unstored_step(&self, up_to: u64) -> bool {
        let mut unstored = self.entries.range(self.stored + 1..);
        unstored.any(|(number, it)| *number <= up_to && matches!(it.command.text, Command::Step(_)))
    }

    /// Returns whether a step or a save would be lost if the loop ended now.
    pub(super) fn has_unstored_work(&self) -> bool {
        let is_lasting = |work: &Work| {
            matches!(work, Work::Save | Work::Command(WithImages { text: Command::Step(_), .. }))
        };
        self.has_unstored_step(self.numbered)
            || self.barrier.is_some()
            || self.queue.iter().any(|(work, _)| is_lasting(work))
    }

    /// Returns the tickets of all open work, and frees the commands.
    pub(super) fn close(self) -> impl Iterator<Item = T> {
        let decided = self.answers.into_iter().filter_map(|action| match action {
            Action::Answer(ticket, ..) | Action::Expired(ticket) | Action::Stored(ticket, _) => {
                Some(ticket)
            }
            Action::Send(..) | Action::Withdraw(_) => None,
        });
        decided
            .chain(self.entries.into_values().filter_map(|entry| entry.ticket))
            .chain(self.barrier.map(|(_, ticket)| ticket))
            .chain(self.queue.into_iter().map(|(_, ticket)| ticket))
            .chain(self.samples.into_values().map(|(_, ticket)| ticket))
    }

    /// Forgets what was sent on the last stream.
    pub(super) fn on_new_stream(&mut self) {
        self.stream = Stream::default();
    }

    /// Records the job's position. Returns whether the stream must be replaced, because it may lead
    /// to the trainer of an earlier attempt. An error ends the loop.
    pub(super) fn on_position(&mut self, attempt: Attempt, stored: u64) -> Result<bool, String> {
        self.require_sent(stored)?;
        if stored < self.stored {
            return Err("the fleet has lost a checkpoint of the loop; resume from a save".into());
        }
        let is_new = std::mem::replace(&mut self.attempt, attempt) != attempt;
        self.applied = if is_new { stored } else { self.applied.max(stored) };
        self.stored = stored;
        self.trim();
        Ok(is_new && (self.stream.sent.is_some() || !self.stream.open.is_empty()))
    }

    fn require_sent(&self, sequence: u64) -> Result<(), String> {
        if sequence > self.sent {
            return Err("another gateway has sent commands to this loop; start a new one".into());
        }
        Ok(())
    }

    /// Records a reply on the current stream. An error ends the loop.
    pub(super) fn on_reply(&mut self, id: u64, reply: Reply) -> Result<(), String> {
        self.stream.open.remove(&id);
        match (id, reply) {
            (STATUS_ID, Reply::Status { applied }) => {
                self.require_sent(applied)?;
                self.applied = applied.max(self.stored);
                // The trainer repeats the replies that were lost.
                self.stream.sent = Some(self.applied.min(self.answered));
            }
            (STATUS_ID, other) => return Err(format!("the trainer has no position: {other:?}")),
            (SAMPLE_IDS.., reply) => {
                if let Some((_, ticket)) = self.samples.remove(&id) {
                    self.answers.push_back(Action::Answer(ticket, id, reply));
                }
            }
            (sequence, reply) => self.on_applied(sequence, reply)?,
        }
        Ok(())
    }

    fn on_applied(&mut self, sequence: u64, reply: Reply) -> Result<(), String> {
        let Some(entry) = self.entries.get_mut(&sequence) else { return Ok(()) };
        entry.record(&reply)?;
        if entry.was_refused == Some(true) {
            self.snapshots.remove(sequence);
        }
        self.answers.extend(entry.ticket.take().map(|it| Action::Answer(it, sequence, reply)));
        self.applied = self.applied.max(sequence);
        while self.entries.get(&(self.answered + 1)).is_some_and(|it| it.was_refused.is_some()) {
            self.answered += 1;
        }
        self.trim();
        Ok(())
    }

    fn trim(&mut self) {
        let kept = self.entries.split_off(&(self.stored.min(self.answered) + 1));
        for entry in std::mem::replace(&mut self.entries, kept).values() {
            self.entry_bytes -= command_bytes(&entry.command);
        }
    }

    /// Returns whether the trainer has something to do.
    pub(super) fn needs_trainer(&self) -> bool {
        !self.samples.is_empty() || self.answered.min(self.applied) < self.numbered
    }

    /// Returns the reason why work waits although a trainer is connected, or none is needed.
    pub(super) fn delay(&self) -> Option<&'static str> {
        if self.applied < self.answered {
            return Some("its new trainer repeats the commands since the last checkpoint");
        }
        let is_held = self.barrier.is_some() || !self.queue.is_empty();
        (is_held && !self.needs_trainer()).then_some("its checkpoint is being uploaded")
    }

    /// Returns the next step, or `None` until the next event.
    pub(super) fn next_action(&mut self) -> Option<Action<T>> {
        if let Some(answer) = self.answers.pop_front() {
            return Some(answer);
        }
        if let Some(id) = self.stream.cancelled.pop() {
            return Some(Action::Withdraw(id));
        }
        self.number_queued();
        let settled = self.stored.min(self.answered);
        if let Some((_, ticket)) = self.barrier.take_if(|(sequence, _)| *sequence <= settled) {
            return Some(Action::Stored(ticket, self.stored));
        }
        let (id, bytes, request) = self.next_request()?;
        self.stream.open.insert(id, bytes);
        Some(Action::Send(id, request))
    }

    /// Moves queued work into the journal, as far as its limit and the barrier allow.
    fn number_queued(&mut self) {
        while self.barrier.is_none()
            && let Some((work, ticket)) = self.queue.pop_front()
        {
            match work {
                Work::Command(mut command) => {
                    if !self.prepare(&mut command.text) {
                        return self.queue.push_front((Work::Command(command), ticket));
                    }
                    self.append(command, Some(ticket));
                }
                Work::InflightSnapshot => {
                    let mut command = Command::Snapshot { keep: Vec::new() };
                    if !self.prepare(&mut command) {
                        return self.queue.push_front((work, ticket));
                    }
                    self.append(command.into(), Some(ticket));
                    self.snapshots.inflight = Some(self.numbered);
                }
                Work::Finish(_) if !self.has_unstored_step(self.numbered) => {
                    self.barrier = Some((0, ticket));
                }
                _ => {
                    // Several names can share a checkpoint, also that of an idle job.
                    if self.numbered == 0 || self.stored < self.numbered {
                        self.append(Command::Save.into(), None);
                    }
                    self.barrier = Some((self.numbered, ticket));
                }
            }
        }
    }

    /// Returns whether a command can be appended now, and chooses what a snapshot keeps.
    fn prepare(&mut self, command: &mut Command) -> bool {
        let is_saving = self.entries.contains_key(&self.saved);
        if self.entry_bytes >= self.limits.journal_bytes / 2 && !is_saving {
            self.append(Command::Save.into(), None);
        }
        if self.entry_bytes >= self.limits.journal_bytes {
            return false;
        }
        let Command::Snapshot { keep } = command else { return true };
        *keep = self.snapshots.evict();
        // An open sample may have to be sent again, so its snapshot must still exist.
        self.samples
            .values()
            .filter_map(|(sample, _)| sample.text.snapshot)
            .all(|id| keep.contains(&id))
    }

    fn append(&mut self, command: WithImages<Command>, ticket: Option<T>) {
        self.numbered += 1;
        match command.text {
            Command::Save => self.saved = self.numbered,
            Command::Snapshot { .. } => self.snapshots.add(self.numbered),
            Command::Forward { .. } | Command::Step(_) => {}
        }
        self.entry_bytes += command_bytes(&command);
        self.entries.insert(self.numbered, Entry { command, ticket, was_refused: None });
    }

    /// Returns the next request. An idle loop sends none, which would wake it.
    fn next_request(&mut self) -> Option<Outgoing> {
        let Some(sent) = self.stream.sent else {
            let is_due = self.stream.open.is_empty() && self.needs_trainer();
            return is_due.then(|| (STATUS_ID, 0, Request::Status.into()));
        };
        if self.stream.open.values().sum::<usize>() >= self.limits.open_bytes {
            return None;
        }
        self.next_command(sent).or_else(|| self.next_sample())
    }

    fn next_command(&mut self, sent: u64) -> Option<Outgoing> {
        let (&sequence, Entry { command, .. }) = self.entries.range(sent + 1..).next()?;
        let first_open = self.stream.open.keys().next().map_or(sequence, |id| sequence.min(*id));
        let acknowledged = first_open - 1;
        if sequence > acknowledged + COMMANDS_OPEN_MAX {
            return None;
        }
        (self.stream.sent, self.sent) = (Some(sequence), self.sent.max(sequence));
        let request =
            command.clone().map(|command| Request::Command { sequence, acknowledged, command });
        Some((sequence, command_bytes(command), request))
    }

    fn next_sample(&mut self) -> Option<Outgoing> {
        let (&id, (sample, _)) = self.samples.range(self.stream.last_sample + 1..).next()?;
        let awaits_replay = sample.text.snapshot.is_some_and(|snapshot| snapshot > self.applied);
        if awaits_replay || self.stream.open.len() >= REQUESTS_OPEN_MAX {
            return None;
        }
        self.stream.last_sample = id;
        Some((id, sample_bytes(sample), sample.clone().map(Request::Sample)))
    }

    /// Returns the size of the numbered commands.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.entries.values().map(|entry| command_bytes(&entry.command)).sum()
    }
}

impl<T> Entry<T> {
    /// Records the outcome of a run. Returns an error if the loop cannot continue with it.
    fn record(&mut self, reply: &Reply) -> Result<(), String> {
        let refusal = if let Reply::Refused(why) = reply { Some(why) } else { None };
        let was_refused = *self.was_refused.get_or_insert(refusal.is_some());
        match (&self.command.text, refusal) {
            (Command::Forward { backward: false, .. }, _) => Ok(()),
            (Command::Save, Some(why)) => Err(format!("the trainer wrote no checkpoint: {why}")),
            (_, Some(why)) if !was_refused => {
                Err(format!("a new trainer refused a command that the last one had applied: {why}"))
            }
            (_, None) if was_refused => {
                Err("a new trainer applied a command that the last one had refused".into())
            }
            _ => Ok(()),
        }
    }
}
