//! An open episode: the steps of its request, and what its environment has been through.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use fleetune_spec::abridge::abridged;
use serde_json::{Map, Value};

use super::super::catalog::{Catalog, Member};
use super::super::limits::TURN_CALLS_MAX;
use super::super::messages::{CallResult, FunctionCall, ToolReply};
use super::super::refusal::error_result;
use super::super::tasks::{Task, WorkerId};

/// Most characters of an unknown name that its result repeats.
const NAME_CHARS_MAX: usize = 200;
/// Least size that a step counts with.
const STEP_BYTES_MIN: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Worker {
    pub(super) file: usize,
    pub(super) id: WorkerId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Call that any worker of its file can run. The other kinds need the episode's own worker.
    Function,
    Reset,
    Method,
    Close,
}

/// Task for a worker.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub(super) kind: Kind,
    /// Name in messages.
    pub(super) name: String,
    pub(super) file: usize,
    pub(super) timeout: Duration,
    pub(super) task: Arc<str>,
}

impl Run {
    fn new(kind: Kind, name: String, member: &Member, task: &Task<'_>) -> Self {
        Self { kind, name, file: member.file, timeout: member.timeout, task: task.line() }
    }
}

/// Part of a request.
#[derive(Debug)]
pub(super) enum Step {
    Run(Run),
    /// Call that is answered without a worker.
    Refused(CallResult),
}

impl Step {
    /// Returns the step that makes and resets an environment; `None` if the tools have none.
    pub(super) fn reset(catalog: &Catalog, row: &Map<String, Value>, seed: u64) -> Option<Self> {
        let (factory, class) = catalog.factory.as_ref()?;
        let task = Task::Reset { factory: &factory.name, row, seed };
        Some(Self::Run(Run::new(Kind::Reset, format!("`{}.reset`", class.name), factory, &task)))
    }

    /// Returns the step that reads an environment's reward and attributes.
    pub(super) fn close(catalog: &Catalog, seed: u64) -> Option<Self> {
        let (factory, class) = catalog.factory.as_ref()?;
        let name = match class.has_reward {
            true => format!("`{}.get_reward` or a property", class.name),
            false => format!("a property of `{}`", class.name),
        };
        let task = Task::Close { has_reward: class.has_reward, seed };
        Some(Self::Run(Run::new(Kind::Close, name, factory, &task)))
    }

    /// Returns the step of the call at `index` in a turn with that `seed`.
    pub(super) fn call(catalog: &Catalog, call: &FunctionCall, index: usize, seed: u64) -> Self {
        let Some(member) = catalog.tools.get(&call.name) else {
            let name = abridged(&call.name, NAME_CHARS_MAX);
            return Self::Refused(error_result(&format!("Tool {name} not found.")));
        };
        if index >= TURN_CALLS_MAX {
            let message = format!("Only the first {TURN_CALLS_MAX} calls of a turn are run.");
            return Self::Refused(error_result(&message));
        }
        let task = Task::Call {
            member: &member.name,
            is_method: member.is_method,
            arguments: &call.arguments,
            seed: seed.wrapping_add(index as u64),
        };
        let kind = if member.is_method { Kind::Method } else { Kind::Function };
        Self::Run(Run::new(kind, call.name.clone(), member, &task))
    }

    pub(super) fn bytes(&self) -> usize {
        STEP_BYTES_MIN.max(match self {
            Self::Run(run) => run.task.len(),
            Self::Refused(result) => result.content.len(),
        })
    }
}

/// Environment of an episode. If its worker is lost, a new worker repeats its history.
#[derive(Debug, Default)]
pub(super) struct Environment {
    pub(super) seed: u64,
    pub(super) worker: Option<Worker>,
    /// Its reset and the calls of its methods that have returned or raised, each with the hash of the
    /// outcome.
    pub(super) history: Vec<(Run, blake3::Hash)>,
    /// Entries of the history that the present worker has run.
    pub(super) done: usize,
}

impl Environment {
    pub(super) fn lose_worker(&mut self) {
        (self.worker, self.done) = (None, 0);
    }
}

#[derive(Debug, Default)]
pub(super) struct Episode {
    pub(super) environment: Option<Environment>,
    /// Rest of its request. The first step stays here while it runs.
    pub(super) steps: VecDeque<Step>,
    /// Results of the calls before those steps.
    pub(super) results: Vec<CallResult>,
    /// Reply that the caller has not taken yet.
    pub(super) reply: Option<ToolReply>,
    /// Size of all its requests and outcomes so far.
    pub(super) bytes: usize,
}

impl Episode {
    pub(super) fn awaits_reply(&self) -> bool {
        !self.steps.is_empty() || self.reply.is_some()
    }

    /// Returns what a worker runs next, and whether that repeats the environment's history.
    pub(super) fn next_run(&self) -> Option<(&Run, bool)> {
        let Step::Run(run) = self.steps.front()? else { return None };
        let environment = self.environment.as_ref().filter(|_| run.kind != Kind::Function);
        match environment.and_then(|it| it.history.get(it.done)) {
            Some((earlier, _)) => Some((earlier, true)),
            None => Some((run, false)),
        }
    }

    /// Moves the refused calls at the front to the results.
    pub(super) fn skip_refused(&mut self) {
        while let Some(step) = self.steps.pop_front() {
            match step {
                Step::Refused(result) => self.results.push(result),
                run @ Step::Run(_) => return self.steps.push_front(run),
            }
        }
    }
}
