//! Decides which worker runs which step of which episode, and what a lost worker means. Pure.
//!
//! An environment has a worker of its own from its reset to its close, so the loss of that worker
//! touches one episode. Functions run in any idle worker of their file.

mod episode;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::time::{Duration, Instant};

use fleetune_spec::Notice;
use fleetune_spec::abridge::abridged;

use self::episode::{Environment, Episode, Kind, Run, Step, Worker};
use super::catalog::Catalog;
use super::limits::{ENVIRONMENTS_MAX, HELD_BYTES_MAX, LOGGED_FAILURES_MAX, RUNNING_CALLS_MAX};
use super::messages::{CallResult, EpisodeId, ToolReply, ToolRequest};
use super::refusal::error_result;
use super::tasks::{CAUSE_CHARS_MAX, Command, Outcome, Report, WorkerId};
use crate::score::checked;

/// Time in which a host must confirm the end of a worker.
const END_TIME_MAX: Duration = Duration::from_secs(60);
/// Factor of the timeout of a repeated step, which may have needed nearly all its time before.
const REPEAT_PATIENCE: u32 = 4;

pub(super) enum Event<'a> {
    Request(EpisodeId, ToolRequest),
    /// Line from the host of a file.
    Report(usize, Report<'a>),
    Time,
}

/// Action for the host or the log of a file.
#[derive(Debug, PartialEq)]
pub(super) enum Effect {
    Send(usize, Command),
    Log(usize, Notice),
}

/// Error of the run, with the file that has caused it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) file: Option<usize>,
    pub(super) cause: String,
}

/// Step that a worker is running.
struct Work {
    episode: EpisodeId,
    run: Run,
    is_repeat: bool,
}

/// One of the [`RUNNING_CALLS_MAX`] places. A worker keeps its place until its end is confirmed, which
/// bounds the number of processes and of unread commands.
struct Place {
    /// `None` while the worker is being ended.
    work: Option<Work>,
    deadline: Instant,
}

pub(super) struct Scheduler {
    catalog: Catalog,
    now: Instant,
    episodes: BTreeMap<EpisodeId, Episode>,
    /// Episodes that may have an environment, and those that wait for the permission.
    admitted: BTreeSet<EpisodeId>,
    waiting: VecDeque<EpisodeId>,
    /// Episodes whose next step waits for a place.
    ready: VecDeque<EpisodeId>,
    /// Episodes with a reply, the oldest first.
    answered: VecDeque<EpisodeId>,
    places: BTreeMap<Worker, Place>,
    /// Workers for functions.
    idle: Vec<Worker>,
    /// Workers of discarded environments, which wait for a place to be ended.
    unwanted: Vec<Worker>,
    next_worker: WorkerId,
    held_bytes: usize,
    failures: BTreeMap<String, usize>,
    effects: Vec<Effect>,
}

impl Scheduler {
    pub(super) fn new(catalog: Catalog, first_worker: WorkerId, now: Instant) -> Self {
        Self {
            catalog,
            now,
            episodes: BTreeMap::new(),
            admitted: BTreeSet::new(),
            waiting: VecDeque::new(),
            ready: VecDeque::new(),
            answered: VecDeque::new(),
            places: BTreeMap::new(),
            idle: Vec::new(),
            unwanted: Vec::new(),
            next_worker: first_worker,
            held_bytes: 0,
            failures: BTreeMap::new(),
            effects: Vec::new(),
        }
    }

    /// Applies an event, and returns what to do. After a fault, the scheduler must not be used.
    pub(super) fn handle(&mut self, event: Event<'_>, now: Instant) -> Result<Vec<Effect>, Fault> {
        self.now = now;
        match event {
            Event::Request(id, request) => self.on_request(id, request)?,
            Event::Report(file, Report::Reply(id, text)) => {
                self.on_reply(Worker { file, id }, text)?;
            }
            Event::Report(file, Report::Ended(id, how)) => self.on_end(Worker { file, id }, how)?,
            Event::Time => {}
        }
        self.end_overdue()?;
        self.fill_places();
        if self.held_bytes as u64 > HELD_BYTES_MAX.0 {
            let cause = format!(
                "the rows, calls and results of {} open episodes have more than {HELD_BYTES_MAX}; \
                 remove large columns from the data",
                self.episodes.len()
            );
            return Err(Fault { file: None, cause });
        }
        Ok(mem::take(&mut self.effects))
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.places.is_empty()
    }

    pub(super) fn has_reply(&self) -> bool {
        !self.answered.is_empty()
    }

    pub(super) fn take_reply(&mut self) -> Option<(EpisodeId, ToolReply)> {
        let id = self.answered.pop_front()?;
        let episode = self.episodes.get_mut(&id)?;
        let reply = episode.reply.take()?;
        if episode.environment.is_none() {
            self.held_bytes -= episode.bytes;
            self.episodes.remove(&id);
        }
        Some((id, reply))
    }

    fn on_request(&mut self, id: EpisodeId, request: ToolRequest) -> Result<(), Fault> {
        let episode = self.episodes.entry(id).or_default();
        let seed_of_reset = episode.environment.as_ref().map(|it| it.seed);
        let is_prepared = seed_of_reset.is_some() == self.catalog.factory.is_some();
        let steps = match request {
            ToolRequest::Discard => {
                self.discard(id);
                return Ok(());
            }
            _ if episode.awaits_reply() => Vec::new(),
            ToolRequest::Reset { row, seed } if seed_of_reset.is_none() => {
                episode.environment = Some(Environment { seed, ..Environment::default() });
                Vec::from_iter(Step::reset(&self.catalog, &row, seed))
            }
            ToolRequest::Call { calls, seed } if is_prepared => {
                let step = |(index, call)| Step::call(&self.catalog, call, index, seed);
                calls.iter().enumerate().map(step).collect()
            }
            ToolRequest::Close => {
                Vec::from_iter(seed_of_reset.and_then(|seed| Step::close(&self.catalog, seed)))
            }
            ToolRequest::Reset { .. } | ToolRequest::Call { .. } => Vec::new(),
        };
        if steps.is_empty() {
            let cause = format!("episode {id} has sent a request that its state does not allow");
            return Err(Fault { file: None, cause });
        }
        let bytes = steps.iter().map(Step::bytes).sum::<usize>();
        episode.bytes += bytes;
        self.held_bytes += bytes;
        episode.steps = steps.into();
        if episode.environment.is_some() && seed_of_reset.is_none() {
            self.waiting.push_back(id);
        } else {
            self.advance(id);
        }
        Ok(())
    }

    fn discard(&mut self, id: EpisodeId) {
        let Some(episode) = self.episodes.remove(&id) else { return };
        self.held_bytes -= episode.bytes;
        self.admitted.remove(&id);
        for queue in [&mut self.waiting, &mut self.ready, &mut self.answered] {
            queue.retain(|other| *other != id);
        }
        let is_its = |place: &Place| place.work.as_ref().is_some_and(|work| work.episode == id);
        let running =
            self.places.iter().find(|(_, place)| is_its(place)).map(|(worker, _)| *worker);
        let own = episode.environment.and_then(|environment| environment.worker);
        self.unwanted.extend(own.filter(|own| Some(*own) != running));
        if let Some(worker) = running {
            self.end(worker);
        }
    }

    /// Queues an episode for its next step, or for the caller if all its calls have results.
    fn advance(&mut self, id: EpisodeId) {
        let Some(episode) = self.episodes.get_mut(&id) else { return };
        episode.skip_refused();
        if !episode.steps.is_empty() {
            return self.ready.push_back(id);
        }
        let results = mem::take(&mut episode.results);
        episode.reply.get_or_insert(ToolReply::Call(results));
        self.answered.push_back(id);
    }

    fn on_reply(&mut self, worker: Worker, text: &str) -> Result<(), Fault> {
        // The reply is late if the worker is being ended.
        let Some(work) = self.places.get_mut(&worker).and_then(|place| place.work.take()) else {
            return Ok(());
        };
        let Work { episode: id, run, is_repeat } = &work;
        let outcome = match (run.kind, serde_json::from_str(text)) {
            (Kind::Function | Kind::Method, Ok(outcome @ Outcome::Result { .. }))
            | (Kind::Reset, Ok(outcome @ Outcome::Reset(_)))
            | (Kind::Close, Ok(outcome @ Outcome::Closed { .. })) => outcome,
            (_, other) => {
                self.end(worker);
                return self.on_loss(&work, &trouble_of(other.ok()));
            }
        };
        match run.kind {
            Kind::Close => self.end(worker),
            _ => _ = self.places.remove(&worker),
        }
        self.idle.extend((run.kind == Kind::Function).then_some(worker));
        self.record(&work, blake3::hash(text.as_bytes()));
        if !*is_repeat {
            self.held_bytes += text.len();
            self.finish_step(&work, outcome, text.len())?;
        }
        self.advance(*id);
        Ok(())
    }

    /// Adds a step to the history of its environment, or compares a repeated step with that history.
    fn record(&mut self, Work { episode, run, is_repeat }: &Work, outcome: blake3::Hash) {
        let environment = self.episodes.get_mut(episode).and_then(|it| it.environment.as_mut());
        let Some(environment) = environment.filter(|_| run.kind != Kind::Function) else { return };
        if !is_repeat {
            environment.history.push((run.clone(), outcome));
        } else if environment.history[environment.done].1 != outcome {
            let warning = Notice::warning(format!(
                "after a call had lost its process, {} gave another result when it was repeated, so \
                 that episode went on in another state; let only the row and `random` decide",
                title_of(run)
            ));
            self.effects.push(Effect::Log(run.file, warning));
        }
        environment.done += 1;
    }

    /// Takes the outcome of an episode's first step, whose text has `bytes`.
    fn finish_step(&mut self, work: &Work, outcome: Outcome, bytes: usize) -> Result<(), Fault> {
        let Some(episode) = self.episodes.get_mut(&work.episode) else { return Ok(()) };
        episode.bytes += bytes;
        episode.steps.pop_front();
        match outcome {
            Outcome::Reset(observation) => episode.reply = Some(ToolReply::Reset { observation }),
            Outcome::Result { content, cause } => {
                episode.results.push(CallResult { content, is_failure: cause.is_some() });
                if let Some(cause) = cause {
                    let cause = abridged(&cause, CAUSE_CHARS_MAX);
                    self.log_failure(&work.run, &format!("failed: {cause}"));
                }
            }
            Outcome::Closed { reward, attributes } => {
                let reward = reward.map(checked).transpose().map_err(|why| fault_of(work, &why))?;
                episode.reply = Some(ToolReply::Close { reward, attributes });
                episode.environment = None;
                self.admitted.remove(&work.episode);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_end(&mut self, worker: Worker, how: &str) -> Result<(), Fault> {
        if let Some(place) = self.places.remove(&worker) {
            let trouble = format!("failed: its process {}", abridged(how, 100));
            return place.work.map_or(Ok(()), |work| self.on_loss(&work, &trouble));
        }
        // A thread or a timer has ended the worker between two steps.
        self.idle.retain(|other| *other != worker);
        self.unwanted.retain(|other| *other != worker);
        let environments = self.episodes.values_mut().filter_map(|it| it.environment.as_mut());
        environments.filter(|it| it.worker == Some(worker)).for_each(Environment::lose_worker);
        Ok(())
    }

    /// Answers a step whose worker is lost. `trouble` completes a sentence that begins with its name.
    fn on_loss(&mut self, work: &Work, trouble: &str) -> Result<(), Fault> {
        let Work { episode: id, run, is_repeat } = work;
        if *is_repeat || matches!(run.kind, Kind::Reset | Kind::Close) {
            return Err(fault_of(work, trouble));
        }
        let Some(episode) = self.episodes.get_mut(id) else { return Ok(()) };
        episode.steps.pop_front();
        episode.results.push(error_result(&format!("Tool {} {trouble}.", run.name)));
        if let Some(environment) = episode.environment.as_mut().filter(|_| run.kind == Kind::Method)
        {
            environment.lose_worker();
        }
        self.log_failure(run, trouble);
        self.advance(*id);
        Ok(())
    }

    /// Explains the first failures of each tool, which only the model would see otherwise.
    fn log_failure(&mut self, run: &Run, trouble: &str) {
        let count = self.failures.entry(run.name.clone()).or_default();
        *count += 1;
        if *count <= LOGGED_FAILURES_MAX {
            let is_last = *count == LOGGED_FAILURES_MAX;
            let end = if is_last { " (its further failures are only counted)" } else { "" };
            let note = Notice::note(format!("{} {trouble}{end}", title_of(run)));
            self.effects.push(Effect::Log(run.file, note));
        }
    }

    fn end_overdue(&mut self) -> Result<(), Fault> {
        let now = self.now;
        while let Some((&worker, place)) = self.places.iter_mut().find(|it| it.1.deadline <= now) {
            let Some(work) = place.work.take() else {
                let cause = format!("their process has not answered for {END_TIME_MAX:?}");
                return Err(Fault { file: Some(worker.file), cause });
            };
            self.end(worker);
            self.on_loss(&work, &format!("exceeded its timeout of {:?}", work.run.timeout))?;
        }
        Ok(())
    }

    fn end(&mut self, worker: Worker) {
        self.places.insert(worker, Place { work: None, deadline: self.now + END_TIME_MAX });
        self.effects.push(Effect::Send(worker.file, Command::End(worker.id)));
    }

    fn fill_places(&mut self) {
        while self.admitted.len() < ENVIRONMENTS_MAX
            && let Some(id) = self.waiting.pop_front()
        {
            self.admitted.insert(id);
            self.ready.push_back(id);
        }
        while self.places.len() < RUNNING_CALLS_MAX {
            if let Some(worker) = self.unwanted.pop() {
                self.end(worker);
            } else if let Some(id) = self.ready.pop_front() {
                self.start_step(id);
            } else {
                break;
            }
        }
    }

    fn start_step(&mut self, id: EpisodeId) {
        let Some(episode) = self.episodes.get_mut(&id) else { return };
        let Some((run, is_repeat)) = episode.next_run() else { return };
        let run = run.clone();
        let new = Worker { file: run.file, id: self.next_worker };
        let worker = match episode.environment.as_mut().filter(|_| run.kind != Kind::Function) {
            Some(environment) => *environment.worker.get_or_insert(new),
            None => match self.idle.iter().rposition(|worker| worker.file == run.file) {
                Some(at) => self.idle.remove(at),
                None => new,
            },
        };
        self.next_worker += u64::from(worker == new);
        let command = if worker == new { Command::Start } else { Command::Run };
        self.effects.push(Effect::Send(worker.file, command(worker.id, run.task.clone())));
        let deadline = self.now + run.timeout * if is_repeat { REPEAT_PATIENCE } else { 1 };
        let work = Some(Work { episode: id, run, is_repeat });
        self.places.insert(worker, Place { work, deadline });
    }
}

/// Describes an outcome that does not answer its task; `None` stands for a text that is no outcome.
fn trouble_of(outcome: Option<Outcome>) -> String {
    match outcome {
        Some(Outcome::OutOfMemory) => "ran out of memory (MemoryError)".into(),
        Some(Outcome::Error(cause)) => format!("failed: {}", abridged(&cause, CAUSE_CHARS_MAX)),
        _ => "wrote to the pipe of its results".into(),
    }
}

fn title_of(run: &Run) -> String {
    match run.kind {
        Kind::Function | Kind::Method => format!("a call of `{}`", run.name),
        Kind::Reset | Kind::Close => run.name.clone(),
    }
}

fn fault_of(Work { run, is_repeat, .. }: &Work, trouble: &str) -> Fault {
    let when = if *is_repeat { ", repeated to rebuild an environment," } else { "" };
    Fault { file: Some(run.file), cause: format!("{}{when} {trouble}", title_of(run)) }
}
