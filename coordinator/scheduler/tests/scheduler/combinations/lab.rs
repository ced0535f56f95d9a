//! A fleet with a leader, trainers that do as ordered, and a user with one study.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_scheduler::admit;
use fleetune_scheduler::pipeline::steps;
use fleetune_scheduler::stage_status::stage_statuses;
use fleetune_scheduler::state::pipeline_control::PipelineChange;
use fleetune_scheduler::state::{Command, Job, Reply, Report, State, Sweep};
use fleetune_scheduler::sweep::control::losses;
use fleetune_scheduler::sweep::details::ranked_sweep;
use fleetune_scheduler::{pipeline, sweep};
use fleetune_shared::SweepView;
use fleetune_shared::ending::Ending;
use fleetune_shared::{
    Artifact, ArtifactKind, FileName, JobId, PipelinePhase, PipelineSpec, PipelineView, RequestId,
    TrainSummary, Work,
};

use super::models::Models;
use super::promises;
use super::study::{STEPS, Study, file};
use crate::idle_gpus::simulation::Simulation;
use crate::idle_gpus::training::shared_gpu;
use crate::scenario::Fleet;

pub(super) const AGENTS: [&str; 3] = ["gpu0", "gpu1", "gpu2"];
/// Steps between two checkpoints.
const SAVE_STEPS: u64 = 25;
/// Prompts of the generation, and those that a GPU answers in a second.
const PROMPTS: (u64, f64) = (3_000, 12.0);
/// Time for which an agent works in one turn.
pub(super) const TURN_MS: u64 = 20_000;

pub(super) struct Lab {
    pub(super) gpus: Simulation,
    pub(super) study: Study,
    /// Name of the latest pipeline, and the study as it was asked for there.
    pub(super) run: (String, Study),
    pub(super) history: History,
    pub(super) models: Models,
    /// Seed, and the number of draws so far.
    random: (u64, u64),
    requests: u64,
}

/// Earlier jobs, as far as the promises need them.
#[derive(Clone, Default)]
pub(super) struct History {
    /// Number of the latest job whose creation they have checked.
    pub(super) checked: u64,
    /// Jobs that the user has created.
    pub(super) resumed: BTreeSet<JobId>,
    /// Latest job of each trial by its [`identity`], unless the user has asked to train it from its first step.
    pub(super) trials: BTreeMap<String, JobId>,
}

/// Returns what decides the weights of a job.
pub(super) fn identity(job: &Job) -> String {
    let mut inputs = Vec::from_iter(job.spec.to_spec().inputs.iter().map(|it| it.file.blob));
    inputs.sort_unstable();
    let edition = match job.spec.to_work() {
        Work::Train { recipe } => Some(recipe.keys().edition()),
        _ => None,
    };
    format!("{} {edition:?} {:?} {inputs:?}", job.spec.kind().name(), job.spec.sweep_keys)
}

/// Returns an invented loss, which is lowest at a rate of 3e-4 and falls with the steps.
fn summary(job: &Job, steps: u64) -> TrainSummary {
    let rate: f64 = job.spec.sweep_keys.get("learning_rate").map_or(1.0, |it| it.parse().unwrap());
    let loss = (rate / 3e-4).ln().abs() + 3.0 * (1.0 - steps as f64 / STEPS as f64);
    TrainSummary { steps, eval_metric: Some(loss), ..TrainSummary::default() }
}

fn artifact(job: &Job, kind: ArtifactKind, step: u64) -> Artifact {
    let mut names = vec!["adapter_config.json", "adapter_model.safetensors"];
    names.extend((kind == ArtifactKind::Checkpoint).then_some("report.json"));
    let files = names.iter().map(|name| file(name, &format!("{} {step} {name}", identity(job))));
    Artifact { kind, step, files: files.collect() }
}

impl Lab {
    pub(super) fn new(study: Study, seed: u64) -> Self {
        let mut fleet = Fleet::new();
        (fleet.version, fleet.stopwatch) = (env!("CARGO_PKG_VERSION"), Some((1, 0)));
        let mut lab = Self {
            gpus: Simulation::on(fleet, PROMPTS.0, &[PROMPTS.1; AGENTS.len()]),
            run: (String::new(), study.clone()),
            study,
            history: History::default(),
            models: Models::default(),
            random: (seed, 0),
            requests: 0,
        };
        AGENTS.into_iter().for_each(|agent| lab.join(agent));
        lab
    }

    pub(super) fn join(&mut self, agent: &str) {
        self.fleet().join_with(agent, shared_gpu(24.0, agent), &[]);
    }

    pub(super) fn fleet(&mut self) -> &mut Fleet {
        &mut self.gpus.fleet
    }

    pub(super) fn state(&self) -> &State {
        &self.gpus.fleet.state
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.gpus.fleet.now_ms
    }

    pub(super) fn draw(&mut self, below: usize) -> usize {
        self.random.1 += 1;
        let hash = blake3::hash(format!("{:?}", self.random).as_bytes());
        usize::from(u16::from_le_bytes([hash.as_bytes()[0], hash.as_bytes()[1]])) % below.max(1)
    }

    /// Draws one of the jobs that users see and that are `wanted`.
    pub(super) fn draw_job(&mut self, wanted: impl Fn(&Job) -> bool) -> Option<JobId> {
        let seen = self.state().jobs().filter(|job| !self.is_worker(job) && wanted(job));
        let jobs = Vec::from_iter(seen.map(|job| job.id));
        jobs.get(self.draw(jobs.len())).copied()
    }

    pub(super) fn is_worker(&self, job: &Job) -> bool {
        self.state().whole_job(job.id) != job.id
    }

    pub(super) fn request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(format!("study-{}", self.requests))
    }

    /// Submits the study's file.
    pub(super) fn submit(&mut self) {
        self.submit_changed(|_| {});
    }

    /// Submits the study's file after a change of its pipeline.
    pub(super) fn submit_changed(&mut self, change: impl FnOnce(&mut PipelineSpec)) {
        let ((mut spec, tests), request) = (self.study.pipeline(), self.request());
        change(&mut spec);
        let spec = Box::new(admit::pipeline(self.state(), spec, &tests).unwrap().spec);
        let command =
            Command::StartPipeline { request: request.clone(), spec, now_ms: self.now_ms() };
        let templates = (!tests.is_empty()).then_some(PipelineChange::Templates { request, tests });
        let applied =
            self.fleet().apply_now(command.followed_by(templates.map(Command::PipelineControl)));
        let Ok(Reply::Pipeline(name)) = applied.reply else { panic!("{applied:?}") };
        self.run = (name, self.study.clone());
        self.lead();
    }

    /// Returns the latest pipeline.
    pub(super) fn view(&self) -> PipelineView {
        pipeline::view(self.state(), self.state().pipeline(&self.run.0).unwrap(), self.now_ms())
    }

    pub(super) fn ending(&self) -> Option<Ending> {
        let view = self.view();
        Ending::of_pipeline(view.phase, &stage_statuses(self.state(), &view))
    }

    pub(super) fn is_running(&self) -> bool {
        self.state().pipeline(&self.run.0).unwrap().phase == PipelinePhase::Running
    }

    /// Returns the sweep of the latest pipeline.
    pub(super) fn sweep(&self) -> Option<&Sweep> {
        self.state().sweep(self.view().stages[1].sweep.as_ref()?)
    }

    /// Returns a sweep as `sweep show` has it.
    pub(super) fn details(&self, sweep: &Sweep) -> SweepView {
        let view = sweep::view::sweep(self.state(), sweep, self.now_ms());
        ranked_sweep(self.state(), SweepView { losses: losses(self.state(), sweep), ..view })
    }

    /// Lets the leader decide until nothing changes, and checks the promises about what it has done.
    pub(super) fn lead(&mut self) {
        let was_running = self.is_running();
        loop {
            self.gpus.lead();
            let ends =
                Vec::from_iter(self.state().awaiting_stop_result().map(|job| self.end_stop(job)));
            let planned = if ends.is_empty() { steps(self.state(), self.now_ms()) } else { ends };
            if planned.is_empty() {
                break;
            }
            for step in planned {
                self.fleet().apply_now(step).reply.unwrap();
            }
        }
        promises::no_work_is_done_twice(self);
        if was_running && !self.is_running() {
            promises::nothing_needed_was_removed(self);
            promises::success_means_all_work(self);
        }
    }

    fn end_stop(&self, job: &Job) -> Vec<Command> {
        let kept = summary(job, job.checkpoint.as_ref().map_or(0, |it| it.step));
        let result = job.stop_result(TrainSummary::default(), &kept).map(Box::new);
        let command = Command::EndStop { job: job.id, result, now_ms: self.now_ms() };
        let exclusion = fleetune_scheduler::sweep::stopped::exclusion(self.state(), &command);
        command.followed_by(exclusion)
    }

    /// Returns the jobs on GPUs, without workers.
    pub(super) fn placed(&self) -> Vec<JobId> {
        let placed = self.state().agents().flat_map(|agent| self.state().jobs_on(&agent.name));
        placed.filter(|job| !self.is_worker(job)).map(|job| job.id).collect()
    }

    pub(super) fn report(&mut self, id: JobId, report: Report) {
        let job = self.state().job(id).unwrap();
        let (agent, attempt) = (job.lease().unwrap().agent.clone(), job.attempt.0);
        self.fleet().report(id, attempt, agent.as_str(), report).reply.unwrap();
    }

    /// Lets the trainer of a job work until its next checkpoint or its end. A job that is asked to stop saves a step
    /// later and leaves.
    pub(super) fn train(&mut self, id: JobId) {
        let job = self.state().job(id).unwrap().clone();
        if !job.is_running() {
            self.report(id, Report::Started { steps_total: STEPS });
        }
        let end = job.pause_at().map_or(STEPS, |part| (part * STEPS as f64).ceil() as u64);
        let is_leaving = job.stop.is_some() || job.lease().unwrap().preempted_by.is_some();
        let saved = job.checkpoint.as_ref().map_or(0, |it| it.step);
        let step = end.min(saved + if is_leaving { 1 } else { SAVE_STEPS });
        let finished =
            |artifact| Report::Finished { artifact, summary: Box::new(summary(&job, end)) };
        if !job.spec.kind().trains() {
            let files = vec![file(FileName::of_rows(0).as_str(), &identity(&job))];
            return self
                .report(id, finished(Artifact { kind: ArtifactKind::Report, step: 0, files }));
        } else if step == end {
            let kind = if end < STEPS { ArtifactKind::Checkpoint } else { ArtifactKind::Adapter };
            return self.report(id, finished(artifact(&job, kind, step)));
        }
        self.report(
            id,
            Report::Checkpoint { artifact: artifact(&job, ArtifactKind::Checkpoint, step) },
        );
        if is_leaving {
            self.fleet().release(id);
        }
    }

    /// Lets each agent work for one turn, except with the jobs for which `is_slow` holds.
    pub(super) fn turn(&mut self, mut is_slow: impl FnMut(&mut Self) -> bool) {
        self.fleet().wait(TURN_MS);
        self.gpus.run(1);
        for job in self.placed() {
            if !is_slow(self) {
                self.train(job);
            }
        }
    }

    /// Works without a fault until `is_done` holds.
    pub(super) fn work_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..5_000 {
            self.lead();
            if is_done(self) {
                return;
            }
            self.turn(|_| false);
        }
        panic!("the work does not end: {:#?}", self.view());
    }

    pub(super) fn finish(&mut self) {
        self.work_until(|lab| !lab.is_running());
    }
}
