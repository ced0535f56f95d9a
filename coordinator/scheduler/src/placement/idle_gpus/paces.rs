//! Speed of each GPU on one job, from the steps of its workers. Only the leader knows it.

use std::collections::BTreeMap;

use fleetune_shared::{AgentName, JobId};

use crate::state::{Agent, Job, State};

/// Latest step of each running job, if the leader knows it.
pub(super) type StepOf<'a> = &'a dyn Fn(JobId) -> Option<u64>;

/// Times that a decoder is filled before its pace counts as measured. Its first answers end together.
const WAVES_MIN: u64 = 2;

/// Returns the number of prompts that the decoder of a job holds.
pub(super) fn wave_of(job: &Job) -> u64 {
    let online = job.spec.common().recipe().and_then(|it| it.objective.online());
    online.map_or(1, |it| it.generation.wave.div_ceil(it.generation.group)) as u64
}

/// Times of one job on one GPU.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// Time from the assignment to the first prompt.
    pub(super) start_ms: f64,
    /// Time for a prompt. An observation that is not measured yet is a lower bound.
    pub(super) prompt_ms: f64,
    pub(super) is_measured: bool,
}

impl Pace {
    /// Returns the time until a worker's trainer runs. A start that is late by a minute counts as needing
    /// another minute.
    pub(super) fn start_ms_left(self, worker: &Job, now_ms: u64) -> f64 {
        let starting = worker.lease().filter(|_| !worker.is_running() && self.start_ms > 0.0);
        starting.map_or(0.0, |it| (now_ms.saturating_sub(it.since_ms) as f64 - self.start_ms).abs())
    }
}

/// Observed paces, by job and agent.
#[derive(Debug, Default)]
pub(super) struct Paces(BTreeMap<JobId, BTreeMap<AgentName, Pace>>);

impl Paces {
    /// Notes the paces of running workers, and forgets the jobs that have ended.
    pub(super) fn observe(&mut self, state: &State, step_of: StepOf<'_>, now_ms: u64) {
        self.0.retain(|id, _| state.job(*id).is_some_and(|job| !job.is_final()));
        for job in state.on_several_gpus() {
            let wave = wave_of(job);
            for worker in state.workers_of(job.id) {
                let Some((lease, progress)) = worker.lease().zip(worker.progress) else { continue };
                let (first, began_ms) = progress.began;
                let done = step_of(worker.id).unwrap_or(0).max(progress.last.0) - first;
                let is_measured = done >= WAVES_MIN * wave;
                // The prompts in the decoder are half done on average, and nearly done at most.
                let prompts = done + if is_measured { wave / 2 } else { wave };
                let pace = Pace {
                    start_ms: began_ms.saturating_sub(lease.since_ms) as f64,
                    prompt_ms: now_ms.saturating_sub(began_ms) as f64 / prompts as f64,
                    is_measured,
                };
                let known =
                    self.0.entry(job.id).or_default().entry(lease.agent.clone()).or_default();
                if is_measured || pace.prompt_ms > known.prompt_ms {
                    *known = Pace { is_measured: is_measured || known.is_measured, ..pace };
                }
            }
        }
    }

    /// Returns the pace of a job on any agent. Where it is not measured, it follows from the median of
    /// those that are, and from the fleet's speeds of cards. Without any, starts count as nothing.
    pub(super) fn of_job<'a>(
        &'a self,
        state: &'a State,
        job: JobId,
    ) -> impl Fn(&Agent) -> Pace + 'a {
        let (known, model) = (self.0.get(&job), state.speed_model());
        let measured = || known.into_iter().flatten().filter(|(_, pace)| pace.is_measured);
        let at_speed_1 = |(name, pace): (&AgentName, &Pace)| {
            Some(pace.prompt_ms * model.card(state.agent(name)?).speed)
        };
        let unit_ms = median(measured().filter_map(at_speed_1));
        let start_ms = median(measured().map(|(_, pace)| pace.start_ms)).unwrap_or(0.0);
        move |agent| {
            let own = known.and_then(|it| it.get(&agent.name)).copied().unwrap_or_default();
            let speed = model.card(agent).speed;
            let prompt_ms = match unit_ms {
                _ if own.is_measured => own.prompt_ms,
                Some(unit_ms) => own.prompt_ms.max(unit_ms / speed),
                None => 1.0 / speed,
            };
            // Only an agent's first start downloads the base.
            let start_ms = if own.is_measured { own.start_ms.min(start_ms) } else { start_ms };
            Pace { start_ms, prompt_ms, is_measured: own.is_measured }
        }
    }
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values.get(values.len().saturating_sub(1) / 2).copied()
}
