//! Duration of sweeps on cards of different speeds, by the use that the leader makes of speeds.
#![allow(clippy::disallowed_fields, clippy::disallowed_types, reason = "tests")]

use std::collections::BTreeMap;

use fleetune_scheduler::internal::moves::Plan;
use fleetune_scheduler::state::{Command, Effect, Job, Report};
use fleetune_scheduler::sweep;
use fleetune_shared::recipe::RecipeFile;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, Input, InputRole, JobId, RequestId,
    SweepInputs, SweepSpec, TrainSummary,
};
use rand::SeedableRng;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use serde::Deserialize;

use crate::leader::{Leader, Mode};
use crate::real::model;
use crate::workload::{self, Card};

/// Steps of a whole trial, as in the recorded curves.
const STEPS: u64 = 243;
/// Time of a step at speed 1.
const STEP_MS: u64 = 7_200;
/// Time from a reservation to the first step, on every card.
const START_MS: u64 = 8_000;
/// Time between checkpoints: the default of `save_minutes`.
const CHECKPOINT_MS: f64 = 600_000.0;
/// Number of draws of curves for a sweep that prunes.
const SEEDS: u64 = 50;

struct Workload {
    name: &'static str,
    strategy: &'static str,
    trials: usize,
    cards: usize,
}

const WORKLOADS: [Workload; 4] = [
    Workload { name: "one job, 4 cards", strategy: "random", trials: 1, cards: 4 },
    Workload { name: "8 whole trials, 8 cards", strategy: "random", trials: 8, cards: 8 },
    Workload { name: "ASHA of 24, 4 cards", strategy: "asha", trials: 24, cards: 4 },
    Workload { name: "ASHA of 24, 8 cards", strategy: "asha", trials: 24, cards: 8 },
];

#[derive(Deserialize)]
struct Recording {
    trials: Vec<Curve>,
}

#[derive(Clone, Deserialize)]
struct Curve {
    /// Steps with their validation loss.
    eval_loss: Vec<(u64, f64)>,
}

pub(crate) fn run() {
    let text = include_str!("../../../../tests/fixtures/sweeps/curves.json");
    let recording: Recording = serde_json::from_str(text).expect("valid curves");
    println!("\ntime in whole trials on the slowest card; for ASHA, the mean of {SEEDS} seeds");
    println!("| work | memory alone | fastest first | with moves | with moves, nothing measured |");
    println!("|---|---:|---:|---:|---:|");
    for work in &WORKLOADS {
        let mean = |mode, is_measured| work.mean_time(&recording.trials, mode, is_measured);
        println!(
            "| {} | {:.2} | {:.2} | {:.2} | {:.2} |",
            work.name,
            mean(Mode::MemoryAlone, false),
            mean(Mode::FastestFirst, true),
            mean(Mode::WithMoves, true),
            mean(Mode::WithMoves, false)
        );
    }
}

impl Workload {
    /// Returns the mean duration, in whole trials at speed 1. In a measured fleet, each card has
    /// worked on an earlier sweep.
    fn mean_time(&self, curves: &[Curve], mode: Mode, is_measured: bool) -> f64 {
        let duration_ms = |seed: u64| {
            let mut curves = curves.to_vec();
            curves.shuffle(&mut ChaCha8Rng::seed_from_u64(seed));
            let fleet = workload::lab(self.cards);
            let leader = Leader::new(&fleet, 1, mode);
            let mut lab = Lab { leader, fleet, curves, due: BTreeMap::new(), now_ms: 0 };
            if is_measured {
                lab.run_sweep("earlier", "random", self.cards);
            }
            lab.run_sweep("timed", self.strategy, self.trials)
        };
        let seeds = if self.strategy == "asha" { SEEDS } else { 1 };
        let total_ms: u64 = (0..seeds).map(duration_ms).sum();
        total_ms as f64 / (seeds * (START_MS + STEPS * STEP_MS)) as f64
    }
}

fn sweep_spec(name: &str, strategy: &str, trials: usize) -> SweepSpec {
    let rates = "{learning_rate: {min: 1e-5, max: 1e-2, distribution: log_uniform}}";
    let text = format!(
        "name: {name}\nmodel_name_or_path: m\ndataset_name: d\nmax_steps: {STEPS}\n\
         test_split_size: 0.1\nmax_length: 128\nper_device_train_batch_size: 1\n\
         sweep: {{strategy: {strategy}, max_trials: {trials}, parameters: {rates}}}"
    );
    let file = ArtifactFile {
        name: "rows.jsonl".to_owned().try_into().expect("a valid name"),
        blob: BlobHash([1; 32]),
        bytes: ByteSize(100),
    };
    let files = vec![Input { role: InputRole::Data, file }];
    SweepSpec {
        name: name.into(),
        user: "one".into(),
        recipe: RecipeFile::read(&text).expect("a valid recipe"),
        inputs: vec![SweepInputs { values: Default::default(), files, model: model() }],
        dtype_for: None,
    }
}

/// Returns the step at which a job's attempt ends or pauses.
fn last_step(job: &Job) -> u64 {
    (job.pause_at().unwrap_or(1.0) * STEPS as f64).ceil() as u64
}

/// Reason for an attempt to report.
#[derive(Clone, Copy)]
enum Event {
    Starts,
    Reaches { step: u64 },
}

/// Fleet whose attempts take time.
struct Lab {
    leader: Leader,
    fleet: Vec<Card>,
    /// Curves of a sweep's trials, in the order in which they begin.
    curves: Vec<Curve>,
    /// Next event of each attempt, with its time.
    due: BTreeMap<JobId, (u64, Event)>,
    now_ms: u64,
}

impl Lab {
    /// Runs a sweep to its end, and returns its duration in milliseconds.
    fn run_sweep(&mut self, name: &str, strategy: &str, trials: usize) -> u64 {
        let (began_ms, first) = (self.now_ms, self.leader.state.last_job().0 + 1);
        let (request, spec) =
            (RequestId(name.into()), Box::new(sweep_spec(name, strategy, trials)));
        self.leader.apply(Command::StartSweep { request, spec, now_ms: began_ms });
        self.settle();
        while let Some((&id, &(at_ms, event))) = self.due.iter().min_by_key(|(_, due)| due.0) {
            self.due.remove(&id);
            self.now_ms = at_ms;
            self.report(id, (id.0 - first) as usize, event);
            self.settle();
        }
        let sweep = self.leader.state.sweep(name).expect("it was started");
        assert!(sweep.ended_ms.is_some(), "the sweep ends");
        assert_eq!(sweep.trials.len(), trials, "every trial begins");
        self.now_ms - began_ms
    }

    /// Applies the leader's decisions until it has none.
    fn settle(&mut self) {
        loop {
            let commands = sweep::decide(&self.leader.state, self.now_ms);
            let Plan { commands, next_move } = match commands.is_empty() {
                true => self.leader.plan(self.now_ms),
                false => Plan { commands, next_move: None },
            };
            if commands.is_empty() && next_move.is_none() {
                return;
            }
            for command in commands {
                for effect in self.leader.apply(command) {
                    if let Effect::Start { job, .. } = effect {
                        self.due.insert(job, (self.now_ms + START_MS, Event::Starts));
                    }
                }
            }
            if let Some(planned) = next_move {
                let id = planned.job;
                self.leader.begin_move(planned, self.now_ms);
                self.report_after(id, 0.0);
            }
        }
    }

    /// Lets a running attempt report at the first end of a step after `wait_ms`, or at its own end.
    fn report_after(&mut self, id: JobId, wait_ms: f64) {
        let job = self.leader.job(id);
        let (first, since_ms) = job.progress.expect("it runs").began;
        let step_ms = STEP_MS as f64 / self.fleet[self.leader.card_of(id)].speed;
        let done = (((self.now_ms - since_ms) as f64 + wait_ms) / step_ms) as u64;
        let step = (first + done + 1).min(last_step(job));
        let at_ms = since_ms + ((step - first) as f64 * step_ms).ceil() as u64;
        self.due.insert(id, (at_ms, Event::Reaches { step }));
    }

    fn report(&mut self, id: JobId, trial: usize, event: Event) {
        let (job, now_ms) = (self.leader.job(id), self.now_ms);
        let (last, pauses) = (last_step(job), job.pause_at().is_some());
        let yields = job.lease().is_some_and(|lease| lease.preempted_by.is_some());
        match event {
            Event::Starts => {
                self.leader.report(id, Report::Started { steps_total: STEPS }, now_ms);
                self.report_after(id, CHECKPOINT_MS);
            }
            Event::Reaches { step } if step < last => {
                self.leader.checkpoint(id, step, now_ms);
                if yields {
                    self.leader.release(id, now_ms);
                } else {
                    self.report_after(id, CHECKPOINT_MS);
                }
            }
            Event::Reaches { step } => {
                let losses = self.curves[trial].eval_loss.iter();
                let eval_metric = losses.min_by_key(|it| it.0.abs_diff(step)).map(|it| it.1);
                let summary =
                    Box::new(TrainSummary { steps: step, eval_metric, ..TrainSummary::default() });
                let kind = if pauses { ArtifactKind::Checkpoint } else { ArtifactKind::Adapter };
                let artifact = Artifact { kind, step, files: Vec::new() };
                self.leader.report(id, Report::Finished { artifact, summary }, now_ms);
            }
        }
    }
}
