//! A sweep on the real scheduler, in a fleet whose attempts take time.

use std::collections::BTreeMap;

use fleetune_scheduler::placement::moves::Plan;
use fleetune_scheduler::state::{Command, Effect, Report};
use fleetune_scheduler::sweep;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{
    Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, Input, InputRole, JobId, RequestId,
    SweepInputs, SweepSpec, TrainSummary,
};
use serde::Serialize;

use super::leader::{Leader, Mode};
use super::real::model;

/// Time between checkpoints: the default of `save_minutes`.
const CHECKPOINT_MS: f64 = 600_000.0;
/// A leader also plans between events. That matters while a new attempt may not move yet.
const TICK_MS: u64 = 5_000;
/// An attempt is new for this many times its start, which includes the start itself.
const NEW_STARTS: u64 = 7;

/// Times and losses of a sweep's trials.
pub(crate) trait Trials {
    /// Returns the steps of a whole trial.
    fn steps(&self) -> u64;
    /// Returns the time from an attempt's reservation to its first step.
    fn start_ms(&self, attempt: &Attempt) -> u64;
    /// Returns the time from there to the end of `step`.
    fn run_ms(&self, attempt: &Attempt, step: u64) -> f64;
    /// Returns the validation loss of the trial with this index.
    fn loss(&self, trial: usize, step: u64) -> Option<f64>;
}

/// Stay of a trial on a card.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct Attempt {
    pub(crate) card: usize,
    /// Whether the card has had an earlier one.
    pub(crate) is_later: bool,
    pub(crate) reserved_ms: u64,
    /// Steps that were done before it, and at its end.
    pub(crate) first_step: u64,
    last_step: u64,
    ended_ms: u64,
}

fn sweep_spec(name: &str, strategy: &str, trials: usize, steps: u64) -> SweepSpec {
    let rates = "{learning_rate: {min: 1e-5, max: 1e-2, distribution: log_uniform}}";
    let text = format!(
        "name: {name}\nmodel_name_or_path: m\ndataset_name: d\nmax_steps: {steps}\n\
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
        recipe: RecipeKeys::read(&text).expect("a valid recipe"),
        inputs: vec![SweepInputs { values: Default::default(), files, model: model() }],
        dtype_for: None,
    }
}

/// Reason for an attempt to report.
#[derive(Clone, Copy)]
enum Event {
    Starts,
    Reaches { step: u64 },
}

pub(crate) struct Lab<T> {
    leader: Leader,
    trials: T,
    running: BTreeMap<JobId, Attempt>,
    pub(crate) ended: Vec<Attempt>,
    /// Next event of each attempt, with its time.
    due: BTreeMap<JobId, (u64, Event)>,
    now_ms: u64,
}

impl<T: Trials> Lab<T> {
    pub(crate) fn new(leader: Leader, trials: T) -> Self {
        let (running, due) = (BTreeMap::new(), BTreeMap::new());
        Self { leader, trials, running, ended: Vec::new(), due, now_ms: 0 }
    }

    /// Runs a sweep to its end, and returns its duration in milliseconds.
    pub(crate) fn run_sweep(&mut self, name: &str, strategy: &str, trials: usize) -> u64 {
        let (began_ms, first) = (self.now_ms, self.leader.state.last_job().0 + 1);
        let (request, spec) = (
            RequestId(name.into()),
            Box::new(sweep_spec(name, strategy, trials, self.trials.steps())),
        );
        self.leader.apply(Command::StartSweep { request, spec, now_ms: began_ms });
        self.settle();
        while let Some((&id, &(at_ms, event))) = self.due.iter().min_by_key(|(_, due)| due.0) {
            if self.now_ms + TICK_MS < at_ms && self.awaits_move() {
                self.now_ms += TICK_MS;
            } else {
                self.due.remove(&id);
                self.now_ms = at_ms;
                self.report(id, (id.0 - first) as usize, event);
            }
            self.settle();
        }
        let sweep = self.leader.state.sweep(name).expect("it was started");
        assert!(sweep.ended_ms.is_some(), "the sweep ends");
        assert_eq!(sweep.trials.len(), trials, "every trial begins");
        self.now_ms - began_ms
    }

    /// Returns whether a card idles while an attempt is new.
    fn awaits_move(&self) -> bool {
        let is_new =
            |it: &Attempt| self.now_ms < it.reserved_ms + NEW_STARTS * self.trials.start_ms(it);
        self.leader.mode == Mode::WithMoves
            && self.running.len() < self.leader.state.agents().count()
            && self.running.values().any(is_new)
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
                        self.begin(job);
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

    fn begin(&mut self, id: JobId) {
        let card = self.leader.card_of(id);
        let first_step = self.leader.job(id).checkpoint.as_ref().map_or(0, |it| it.step);
        let attempt = Attempt {
            card,
            is_later: self.ended.iter().any(|it| it.card == card),
            reserved_ms: self.now_ms,
            first_step,
            last_step: first_step,
            ended_ms: self.now_ms,
        };
        self.due.insert(id, (self.now_ms + self.trials.start_ms(&attempt), Event::Starts));
        self.running.insert(id, attempt);
    }

    fn end(&mut self, id: JobId, last_step: u64) {
        let attempt = self.running.remove(&id).expect("it has begun");
        self.ended.push(Attempt { last_step, ended_ms: self.now_ms, ..attempt });
    }

    /// Returns the step at which a job's attempt ends or pauses.
    fn last_step(&self, id: JobId) -> u64 {
        (self.leader.job(id).pause_at().unwrap_or(1.0) * self.trials.steps() as f64).ceil() as u64
    }

    /// Lets a running attempt report at the first end of a step after `wait_ms`, or at its own end.
    fn report_after(&mut self, id: JobId, wait_ms: f64) {
        let (first, since_ms) = self.leader.job(id).progress.expect("it runs").began;
        let (attempt, last) = (&self.running[&id], self.last_step(id));
        let passed_ms = (self.now_ms - since_ms) as f64 + wait_ms;
        let step = (first + 1..last)
            .find(|step| self.trials.run_ms(attempt, *step) > passed_ms)
            .unwrap_or(last);
        let at_ms = since_ms + self.trials.run_ms(attempt, step).ceil() as u64;
        self.due.insert(id, (at_ms, Event::Reaches { step }));
    }

    fn report(&mut self, id: JobId, trial: usize, event: Event) {
        let (job, now_ms) = (self.leader.job(id), self.now_ms);
        let (last, pauses) = (self.last_step(id), job.pause_at().is_some());
        let yields = job.lease().is_some_and(|lease| lease.preempted_by.is_some());
        match event {
            Event::Starts => {
                self.leader.report(
                    id,
                    Report::Started { steps_total: self.trials.steps() },
                    now_ms,
                );
                self.report_after(id, CHECKPOINT_MS);
            }
            Event::Reaches { step } if step < last => {
                self.leader.checkpoint(id, step, now_ms);
                if yields {
                    self.leader.release(id, now_ms);
                    self.end(id, step);
                } else {
                    self.report_after(id, CHECKPOINT_MS);
                }
            }
            Event::Reaches { step } => {
                let eval_metric = self.trials.loss(trial, step);
                let summary =
                    Box::new(TrainSummary { steps: step, eval_metric, ..TrainSummary::default() });
                let kind = if pauses { ArtifactKind::Checkpoint } else { ArtifactKind::Adapter };
                let artifact = Artifact { kind, step, files: Vec::new() };
                self.leader.report(id, Report::Finished { artifact, summary }, now_ms);
                self.end(id, step);
            }
        }
    }
}
