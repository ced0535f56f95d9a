//! A fleet whose trainers answer prompts at given speeds.

use std::collections::BTreeMap;

use fleetune_scheduler::placement::idle_gpus::{Observations, next_change};
use fleetune_scheduler::state::workers::WorkerChange;
use fleetune_scheduler::state::{Command, Report, State};
use fleetune_shared::generation::{PartSize, PartTotals};
use fleetune_shared::{FileName, JobId, JobSpec, TrainSummary, Work};

use crate::scenario::{Fleet, checkpoint_with, gpu, name, needs, recipe};

const TICK_MS: u64 = 1_000;
/// Time from an assignment to the first prompt.
const START_MS: u64 = 15_000;
/// Prompts of a step, and half of those in a decoder.
const BATCH: u64 = 32;

pub(crate) struct Simulation {
    pub(crate) fleet: Fleet,
    prompts: u64,
    /// Prompts in a second, by agent.
    speeds: BTreeMap<String, f64>,
    pub(crate) observations: Observations,
    /// Latest step of each worker.
    steps: BTreeMap<JobId, u64>,
}

pub(crate) fn generation() -> JobSpec {
    let recipe = Box::new(recipe("task: generate\nuse_idle_gpus: true"));
    JobSpec { work: Work::Train { recipe }, user: "ann".into(), ..needs(6.0) }
}

impl Simulation {
    /// Creates a fleet with a GPU of each speed, named `gpu0` and so on.
    pub(crate) fn new(prompts: u64, speeds: &[f64]) -> Self {
        let mut fleet = Fleet::new();
        (fleet.version, fleet.stopwatch) = (env!("CARGO_PKG_VERSION"), Some((1, 0)));
        for at in 0..speeds.len() {
            fleet.join_with(&format!("gpu{at}"), gpu(10.0), &[]);
        }
        Self::on(fleet, prompts, speeds)
    }

    /// Takes a fleet whose agents are named `gpu0` and so on.
    pub(crate) fn on(fleet: Fleet, prompts: u64, speeds: &[f64]) -> Self {
        let speeds =
            BTreeMap::from_iter((0..).zip(speeds).map(|(at, it)| (format!("gpu{at}"), *it)));
        Self {
            fleet,
            prompts,
            speeds,
            observations: Observations::default(),
            steps: BTreeMap::new(),
        }
    }

    pub(crate) fn workers(&self, id: JobId) -> Vec<JobId> {
        self.fleet.state.workers_of(id).map(|it| it.id).collect()
    }

    /// Returns the agents of a job's workers, sorted.
    pub(crate) fn agents(&self, id: JobId) -> Vec<&str> {
        let mut agents =
            Vec::from_iter(self.workers(id).into_iter().filter_map(|it| self.fleet.place(it)));
        agents.sort_unstable();
        agents
    }

    pub(crate) fn prompts_done(&self, id: JobId) -> u64 {
        self.fleet.state.prompts_done(self.fleet.job(id), &|id| self.steps.get(&id).copied())
    }

    /// Runs until a job has ended, and returns the seconds that this took.
    pub(crate) fn run_to_end(&mut self, id: JobId) -> f64 {
        let begun_ms = self.fleet.now_ms;
        while !self.fleet.job(id).is_final() {
            self.run(1);
            assert!(self.fleet.now_ms - begun_ms < 20_000_000, "the job does not end");
        }
        (self.fleet.now_ms - begun_ms) as f64 / 1e3
    }

    pub(crate) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.lead();
            self.fleet.wait(TICK_MS);
            let state = self.fleet.state.clone();
            let placed = state.agents().flat_map(|agent| state.jobs_on(&agent.name));
            for job in placed.filter(|it| state.whole_job(it.id) != it.id) {
                self.compute(job.id);
            }
        }
    }

    /// Does what the leader does.
    pub(crate) fn lead(&mut self) {
        let Self { fleet, observations, steps, .. } = self;
        for job in Vec::from_iter(fleet.state.awaiting_join().cloned()) {
            let end = WorkerChange::end(&job, TrainSummary::default(), String::new);
            fleet.apply_now(Command::Workers(end)).reply.unwrap();
        }
        for _ in 0..100 {
            fleet.settle();
            let step_of = |id| steps.get(&id).copied();
            let (state, liveness, moves) = (&fleet.state, &fleet.liveness, fleet.moves.is_some());
            let next = next_change(state, liveness, observations, &step_of, moves, fleet.now_ms);
            let Some((command, change)) = next else { return };
            fleet.apply_now([command, Command::Workers(change)]).reply.unwrap();
        }
        panic!("the leader never comes to rest");
    }

    /// Lets a worker report what it has done by now. Its first answers take as long as two batches.
    fn compute(&mut self, id: JobId) {
        let Some(worker) = self.fleet.state.job(id).cloned() else { return };
        let (lease, spec) = (worker.lease().unwrap(), self.fleet.state.spec_for_agent(&worker));
        let Some(ms) = (self.fleet.now_ms - lease.since_ms).checked_sub(START_MS) else { return };
        let mut report = |report| {
            self.fleet.report(id, worker.attempt.0, lease.agent.as_str(), report).reply.unwrap()
        };
        if !worker.is_running() {
            report(Report::Started { steps_total: self.prompts });
            return;
        }
        let Some(recipe) = spec.recipe().filter(|it| it.generates_in_parts()) else { return };
        let (size, first) =
            (PartSize::on_idle_gpus(self.prompts, recipe), recipe.keys().first_part.unwrap());
        let worked = (ms as f64 / 1e3 * self.speeds[lease.agent.as_str()]) as u64;
        let step = size.start(first) + worked.saturating_sub(BATCH) / BATCH * BATCH;
        let step = step.min(self.prompts);
        if step == size.start(first) {
            return;
        }
        let end = if step == self.prompts { size.count() } else { size.part_of(step) };
        if size.start(end) > worker.checkpoint.as_ref().unwrap().step {
            let names =
                (first..end).flat_map(|it| [FileName::of_rows(it), PartTotals::file_name(it)]);
            let mut artifact = checkpoint_with(size.start(end), "state.json");
            let like = artifact.files[0].clone();
            artifact.files.extend(names.map(|name| fleetune_shared::ArtifactFile { name, ..like }));
            report(Report::Checkpoint { artifact });
        }
        self.steps.insert(id, step);
    }

    pub(crate) fn lose(&mut self, agent: &str) {
        self.fleet.disconnect(agent);
        let lost = Command::AgentLost { agent: name(agent), now_ms: self.fleet.now_ms };
        self.fleet.apply(lost).reply.unwrap();
    }

    /// Replaces the leader by one that has read a snapshot, and knows no pace.
    pub(crate) fn elect(&mut self) {
        let read: State =
            serde_json::from_str(&serde_json::to_string(&self.fleet.state).unwrap()).unwrap();
        assert!(read.jobs().eq(self.fleet.state.jobs()));
        (self.fleet.state, self.observations) = (read, Observations::default());
    }
}
