//! Requests that wait, the order in which they run, and the replies that may be requested again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use fleetune_shared::loop_commands::images::WithImages;
use fleetune_shared::loop_commands::{COMMANDS_OPEN_MAX, Command, Reply, Request, Sample};
use serde::{Deserialize, Serialize};

use crate::step_source::Halt;

/// Most sample requests that wait for the decoder.
const SAMPLES_WAITING_MAX: usize = 4096;

/// Sender of one request.
pub trait LoopCaller: Send {
    /// Takes the encoded [`Reply`]. It must not block.
    fn reply(self: Box<Self>, body: Vec<u8>);

    /// Returns whether the sender has disconnected or withdrawn its request, which cancels its sample.
    fn has_left(&self) -> bool;
}

/// Request to [`run_loop`](crate::run_loop), with its sender.
pub struct LoopCall {
    request: Result<WithImages<Request>, String>,
    caller: Box<dyn LoopCaller>,
}

impl LoopCall {
    /// Reads an encoded [`Request`]. One that cannot be read gets a refusal.
    #[must_use]
    pub fn new(body: &[u8], caller: Box<dyn LoopCaller>) -> Self {
        Self { request: WithImages::<Request>::decode(body), caller }
    }
}

/// Sends a refusal.
pub(super) fn refuse(caller: Box<dyn LoopCaller>, why: String) {
    caller.reply(Reply::Refused(why).encode());
}

/// Commands that have run. A checkpoint stores this, because a lost reply cannot be computed again
/// after later steps.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Applied {
    /// Number of the last one.
    pub(super) sequence: u64,
    /// Replies that are not acknowledged, by number.
    replies: BTreeMap<u64, Reply>,
}

struct OpenCommand {
    /// Position among all requests of this process.
    arrival: u64,
    /// `None` once it runs.
    command: Option<WithImages<Command>>,
    /// One for each time that it was sent.
    callers: Vec<Box<dyn LoopCaller>>,
}

struct WaitingSample {
    arrival: u64,
    sample: WithImages<Sample>,
    caller: Box<dyn LoopCaller>,
}

/// Receiver of requests. It answers those that need no model.
pub(super) struct Inbox {
    calls: Receiver<LoopCall>,
    arrivals: u64,
    applied: Applied,
    commands: BTreeMap<u64, OpenCommand>,
    samples: VecDeque<WaitingSample>,
}

impl Inbox {
    pub(super) fn new(calls: Receiver<LoopCall>, applied: Applied) -> Self {
        Self { calls, arrivals: 0, applied, commands: BTreeMap::new(), samples: VecDeque::new() }
    }

    pub(super) fn applied(&self) -> &Applied {
        &self.applied
    }

    /// Takes all calls that have arrived, and waits up to `timeout` for the first. Halts if no sender
    /// is left.
    pub(super) fn receive(&mut self, mut timeout: Duration) -> Result<(), Halt> {
        loop {
            match self.calls.recv_timeout(timeout) {
                Ok(call) => self.accept(call),
                Err(RecvTimeoutError::Timeout) => return Ok(()),
                Err(RecvTimeoutError::Disconnected) => return Err(Halt::Stop),
            }
            timeout = Duration::ZERO;
        }
    }

    fn accept(&mut self, LoopCall { request, caller }: LoopCall) {
        self.arrivals += 1;
        let WithImages { images, text } = match request {
            Ok(request) => request,
            Err(why) => return refuse(caller, why),
        };
        match text {
            Request::Status => {
                caller.reply(Reply::Status { applied: self.applied.sequence }.encode());
            }
            Request::Sample(text) => self.accept_sample(WithImages { images, text }, caller),
            Request::Command { sequence, acknowledged, command } => {
                self.applied.replies.retain(|number, _| *number > acknowledged);
                let last = acknowledged.min(self.applied.sequence) + COMMANDS_OPEN_MAX;
                if sequence <= last {
                    self.accept_command(sequence, WithImages { images, text: command }, caller);
                } else {
                    refuse(caller, format!("command {sequence} came early, expected up to {last}"));
                }
            }
        }
    }

    fn accept_command(
        &mut self,
        sequence: u64,
        command: WithImages<Command>,
        caller: Box<dyn LoopCaller>,
    ) {
        if sequence <= self.applied.sequence {
            return caller.reply(self.reply_to(sequence));
        }
        let new = OpenCommand { arrival: self.arrivals, command: Some(command), callers: vec![] };
        let open = self.commands.entry(sequence).or_insert(new);
        open.callers.retain(|earlier| !earlier.has_left());
        open.callers.push(caller);
    }

    fn accept_sample(&mut self, sample: WithImages<Sample>, caller: Box<dyn LoopCaller>) {
        self.samples.retain(|waiting| !waiting.caller.has_left());
        if self.samples.len() >= SAMPLES_WAITING_MAX {
            let why = format!("{SAMPLES_WAITING_MAX} sample requests wait; send fewer at a time");
            return refuse(caller, why);
        }
        self.samples.push_back(WaitingSample { arrival: self.arrivals, sample, caller });
    }

    fn reply_to(&self, sequence: u64) -> Vec<u8> {
        self.applied.replies.get(&sequence).unwrap_or(&Reply::Done).encode()
    }

    /// Takes the oldest sample that `fits` the decoder, if it arrived before the next command and the
    /// command of its snapshot has run.
    pub(super) fn take_sample(
        &mut self,
        fits: impl Fn(&Sample) -> bool,
    ) -> Option<(WithImages<Sample>, Box<dyn LoopCaller>)> {
        self.samples.retain(|waiting| !waiting.caller.has_left());
        let applied = self.applied.sequence;
        let next_command = self.commands.get(&(applied + 1));
        let is_due = |waiting: &WaitingSample| {
            next_command.is_none_or(|command| waiting.arrival < command.arrival)
                && waiting.sample.text.snapshot.is_none_or(|id| id <= applied)
                && fits(&waiting.sample.text)
        };
        let index = self.samples.iter().position(is_due)?;
        self.samples.remove(index).map(|waiting| (waiting.sample, waiting.caller))
    }

    /// Takes the next command with its number, if it has arrived.
    pub(super) fn take_command(&mut self) -> Option<(u64, WithImages<Command>)> {
        let sequence = self.applied.sequence + 1;
        Some((sequence, self.commands.get_mut(&sequence)?.command.take()?))
    }

    /// Marks the command that was taken as applied.
    pub(super) fn record(&mut self, reply: Reply) {
        self.applied.sequence += 1;
        self.applied.replies.insert(self.applied.sequence, reply);
    }

    /// Sends the reply that was recorded last.
    pub(super) fn send_reply(&mut self) {
        let sequence = self.applied.sequence;
        for caller in self.commands.remove(&sequence).into_iter().flat_map(|open| open.callers) {
            caller.reply(self.reply_to(sequence));
        }
    }
}
