//! The parts of one job among its workers, and those that a further worker would take.

use std::ops::Range;

use fleetune_shared::generation::PartSize;
use fleetune_shared::recipe::settings::scorer::HasScorers;

use super::paces::{Pace, Paces, StepOf, wave_of};
use crate::placement::arrivals::assignment;
use crate::placement::outlook::Leave;
use crate::state::workers::WorkerChange;
use crate::state::{Agent, Command, Job, State};

/// Least ratio of speeds at which a GPU repeats the part that another has begun. Paces are noisy, so
/// with less, equal GPUs would take the last part from each other again and again.
const REPEAT_SPEEDUP_MIN: f64 = 2.0;

/// A job with the positions of its workers.
pub(super) struct Split<'a> {
    pub(super) job: &'a Job,
    size: PartSize,
    /// In the order of their parts.
    pub(super) workers: Vec<Position<'a>>,
    /// Whether a worker has finished a step.
    has_step: bool,
}

/// A worker with the prompts that it still has to answer.
pub(super) struct Position<'a> {
    pub(super) worker: &'a Job,
    pub(super) agent: &'a Agent,
    /// Index of its next prompt.
    prompt: u64,
    /// The part of that prompt, and its later ones.
    parts: Range<u64>,
}

impl Position<'_> {
    /// Returns the change that lets the worker leave; `None` if it ends by then anyway.
    pub(super) fn shortened(&self, leave: Leave) -> Option<WorkerChange> {
        let end = self.parts.start + u64::from(leave == Leave::AfterPart);
        (end < self.parts.end).then_some(WorkerChange::Shorten { worker: self.worker.id, end })
    }
}

impl<'a> Split<'a> {
    /// Returns `None` until the job's prompts are counted.
    pub(super) fn of(state: &'a State, job: &'a Job, step_of: StepOf<'_>) -> Option<Self> {
        let (size, finished) = (job.part_size()?, job.finished_parts());
        let position = |(worker, parts): (&'a Job, &Range<u64>)| {
            let (saved, end) =
                (finished.first_missing(parts.clone())?, parts.end.min(size.count()));
            let prompt = step_of(worker.id).unwrap_or(0).max(size.start(saved));
            let agent = state.agent(worker.agent()?)?;
            let part = if prompt < size.start(end) { size.part_of(prompt) } else { end };
            Some(Position { worker, agent, prompt, parts: part..end })
        };
        let mut workers = Vec::from_iter(state.shares_of(job.id).filter_map(position));
        workers.sort_by_key(|it| it.parts.start);
        let has_step = workers.iter().any(|it| step_of(it.worker.id).is_some());
        Some(Self { job, size, workers, has_step })
    }

    /// Returns whether the job may get another worker. A judge's server needs its GPU first, and has one
    /// once a batch is scored.
    pub(super) fn may_grow(&self, now_ms: u64) -> bool {
        self.job.retry_ms <= now_ms && (self.has_step || !self.job.spec.has_judge())
    }

    /// Returns the assignment to the fastest `idle` GPU that the job fits, and that helps.
    pub(super) fn further_worker(
        &self,
        state: &State,
        idle: &[&Agent],
        paces: &Paces,
        now_ms: u64,
    ) -> Option<(Command, WorkerChange)> {
        let (pace_of, open) = (paces.of_job(state, self.job.id), state.open_parts(self.job));
        let mut idle = Vec::from_iter(idle.iter().map(|agent| (*agent, pace_of(agent))));
        idle.sort_by(|a, b| a.1.prompt_ms.total_cmp(&b.1.prompt_ms));
        idle.into_iter().find_map(|(agent, pace)| {
            let parts = open.clone().or_else(|| self.parts_to_take(pace, &pace_of, now_ms))?;
            let command = assignment(state, self.job, agent, now_ms)?;
            Some((command, WorkerChange::Take { job: self.job.id, parts }))
        })
    }

    /// Returns the last parts of the worker that would end last, if a GPU of this pace makes them end
    /// sooner by more than its start. Only a much faster one may repeat the part that is in progress.
    fn parts_to_take(
        &self,
        taker: Pace,
        pace_of: &impl Fn(&Agent) -> Pace,
        now_ms: u64,
    ) -> Option<Range<u64>> {
        let ms_until = |it: &Position<'_>, part: u64| {
            let pace = pace_of(it.agent);
            // The prompts in a decoder are half done on average.
            let begun = if it.worker.is_running() { wave_of(self.job) / 2 } else { 0 };
            let prompts = self.size.start(part).saturating_sub(it.prompt + begun);
            let start_ms = if prompts > 0 { pace.start_ms_left(it.worker, now_ms) } else { 0.0 };
            start_ms + pace.prompt_ms * prompts as f64
        };
        let ends = self.workers.iter().map(|it| (it, ms_until(it, it.parts.end)));
        let (last, alone_ms) = ends.max_by(|a, b| a.1.total_cmp(&b.1))?;
        let together_ms = |first: u64| {
            let prompts = self.size.prompts_in(first..last.parts.end);
            ms_until(last, first).max(taker.start_ms + taker.prompt_ms * prompts as f64)
        };
        let may_repeat = taker.is_measured
            && REPEAT_SPEEDUP_MIN * taker.prompt_ms <= pace_of(last.agent).prompt_ms;
        let firsts = last.parts.clone().skip(usize::from(!may_repeat));
        let first = firsts.min_by(|a, b| together_ms(*a).total_cmp(&together_ms(*b)))?;
        (together_ms(first) + taker.start_ms < alone_ms).then_some(first..last.parts.end)
    }
}
