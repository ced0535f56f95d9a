//! The journal against a model of the fleet, with seeded faults. Every reply, sample and save must
//! be that of a run without faults.

use std::collections::{BTreeMap, VecDeque};

use fleetune_shared::loop_commands::images::WithImages;
use fleetune_shared::loop_commands::{
    AdamStep, COMMANDS_OPEN_MAX, Command, Loss, Reply, Request, Row, SNAPSHOTS_MAX, Sample,
};
use fleetune_shared::{Attempt, ScriptEnd};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::journal::{Action, Journal, Limits};
use super::work::Work;

const LARGE: Limits = Limits { journal_bytes: 1 << 20, open_bytes: 1 << 20 };
const SMALL: Limits = Limits { journal_bytes: 4000, open_bytes: 1000 };
const STEP: Command = Command::Step(AdamStep {
    learning_rate: 0.1,
    beta1: 0.9,
    beta2: 0.95,
    eps: 1e-8,
    weight_decay: 0.0,
    grad_clip_norm: 0.0,
});

/// Returns a backward pass. The model refuses token 0.
fn backward(token: u32) -> Command {
    let row = Row { tokens: vec![token], targets: vec![1], weights: vec![1.0], logprobs: vec![] };
    Command::Forward { rows: vec![row], loss: Loss::CrossEntropy, backward: true }
}

/// Returns a sample of a snapshot, with the expected weights as its seed.
fn sample_of((id, weights): (u64, u64)) -> Work {
    let (snapshot, prompt) = (Some(id), vec![1]);
    Work::Sample(Sample { snapshot, prompt, count: 1, seed: weights, ..Sample::default() }.into())
}

fn inflight_sample() -> Work {
    Work::InflightSample(Sample { prompt: vec![1], count: 1, ..Sample::default() }.into())
}

/// Returns a reply that carries a hash.
fn reply_with(hash: u64) -> Reply {
    Reply::Step { step: hash, grad_norm: None }
}

/// Hashes that depend on every command and on their order.
#[derive(Clone, Copy, Default)]
struct Model {
    weights: u64,
    gradients: u64,
}

impl Model {
    fn apply(&mut self, command: &Command) -> Reply {
        let mix = |hash: u64, value: u64| (hash ^ value).wrapping_mul(0x0100_0000_01b3) ^ 1;
        match command {
            Command::Forward { rows, .. } if rows[0].tokens == [0] => {
                return Reply::Refused("a bad batch".into());
            }
            Command::Forward { rows, .. } => {
                self.gradients = mix(self.gradients, rows[0].tokens[0].into());
            }
            Command::Step(_) => {
                self.weights = mix(self.weights, std::mem::take(&mut self.gradients));
            }
            Command::Snapshot { .. } | Command::Save => return Reply::Done,
        }
        reply_with(self.weights ^ self.gradients)
    }
}

/// State of a trainer, all of which is in its checkpoints.
#[derive(Clone, Default)]
struct Trainer {
    model: Model,
    applied: u64,
    replies: BTreeMap<u64, Reply>,
    snapshots: BTreeMap<u64, u64>,
}

impl Trainer {
    fn answer(&mut self, request: &Request) -> Reply {
        match request {
            Request::Status => Reply::Status { applied: self.applied },
            Request::Sample(sample) => reply_with(self.snapshots[&sample.snapshot.unwrap()]),
            Request::Command { sequence, acknowledged, command } => {
                assert!(*sequence <= (self.applied + 1).min(acknowledged + COMMANDS_OPEN_MAX));
                self.replies.retain(|number, _| number > acknowledged);
                if *sequence > self.applied {
                    self.apply(command);
                }
                self.replies[sequence].clone()
            }
        }
    }

    fn apply(&mut self, command: &Command) {
        self.applied += 1;
        self.replies.insert(self.applied, self.model.apply(command));
        if let Command::Snapshot { keep } = command {
            assert!(keep.len() < SNAPSHOTS_MAX);
            self.snapshots.retain(|id, _| keep.contains(id));
            self.snapshots.insert(self.applied, self.model.weights);
        }
    }
}

/// Ticket with the result of a run without faults. The numbers are weights.
#[derive(Debug)]
enum Expected {
    Reply(Reply),
    Snapshot(u64),
    Sample(u64),
    InflightSnapshot,
    /// It has the weights with this index in `Simulation::inflight`, or later ones.
    InflightSample(usize),
    Stored(u64),
}

struct Simulation {
    random: StdRng,
    journal: Journal<Expected>,
    /// Model after all work that was pushed.
    reference: Model,
    /// Ids and weights of the answered snapshots.
    snapshots: Vec<(u64, u64)>,
    /// Weights of all in-flight snapshots that were pushed, and how many of them are answered.
    inflight: Vec<u64>,
    inflight_answered: usize,
    open_tickets: usize,
    /// `None` while the job is idle.
    trainer: Option<Trainer>,
    attempt: Attempt,
    uploading: Option<Trainer>,
    stored: Trainer,
    requests: VecDeque<(u64, Request)>,
    replies: VecDeque<(u64, Reply)>,
    /// Whether the stream's trainer is gone, which the journal has not learned.
    is_broken: bool,
}

impl Simulation {
    fn new(seed: u64, limits: Limits) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            journal: Journal::new(limits),
            reference: Model::default(),
            snapshots: Vec::new(),
            inflight: Vec::new(),
            inflight_answered: 0,
            open_tickets: 0,
            trainer: None,
            attempt: Attempt(0),
            uploading: None,
            stored: Trainer::default(),
            requests: VecDeque::new(),
            replies: VecDeque::new(),
            is_broken: false,
        }
    }

    fn push(&mut self, work: Work) {
        let weights = self.reference.weights;
        let expected = match &work {
            Work::Command(WithImages { text: Command::Snapshot { .. }, .. }) => {
                Expected::Snapshot(weights)
            }
            Work::Command(command) => Expected::Reply(self.reference.apply(&command.text)),
            Work::InflightSnapshot => {
                self.inflight.push(weights);
                Expected::InflightSnapshot
            }
            Work::Sample(sample) => Expected::Sample(sample.text.seed),
            Work::InflightSample(_) => Expected::InflightSample(self.inflight_answered - 1),
            Work::Save | Work::Finish(_) => Expected::Stored(weights),
        };
        self.open_tickets += 1;
        self.journal.push(work, expected);
        self.act();
    }

    fn random_work(&mut self) -> Work {
        let snapshot = self.snapshots.iter().nth_back(self.random.random_range(0..5));
        match (self.random.random_range(0..40), snapshot) {
            (0, _) => Work::Save,
            (1..6, _) => Work::snapshot(),
            (6..8, _) => Work::InflightSnapshot,
            (8..16, _) => Work::Command(STEP.into()),
            (16..25, Some(snapshot)) => sample_of(*snapshot),
            (25..28, _) if self.inflight_answered > 0 => inflight_sample(),
            _ => Work::Command(backward(self.random.random_range(0..8)).into()),
        }
    }

    fn act(&mut self) {
        while let Some(action) = self.journal.next_action() {
            self.open_tickets -=
                usize::from(!matches!(action, Action::Send(..) | Action::Withdraw(_)));
            match action {
                Action::Send(id, request) => self.requests.push_back((id, request.text)),
                Action::Withdraw(id) => self.requests.retain(|(other, _)| *other != id),
                Action::Answer(Expected::InflightSnapshot, _, Reply::Done) => {
                    self.inflight_answered += 1;
                }
                Action::Answer(Expected::InflightSample(oldest), _, reply) => {
                    assert!(self.inflight[oldest..].iter().any(|it| reply == reply_with(*it)));
                }
                Action::Answer(Expected::Reply(expected), _, reply) => assert_eq!(reply, expected),
                Action::Answer(Expected::Snapshot(weights), id, Reply::Done) => {
                    self.snapshots.push((id, weights));
                }
                Action::Expired(Expected::Sample(_)) => {}
                Action::Answer(Expected::Sample(weights), _, reply) => {
                    assert_eq!(reply, reply_with(weights));
                }
                Action::Stored(Expected::Stored(weights), _) => {
                    assert_eq!(self.stored.model.weights, weights);
                }
                other => panic!("{other:?}"),
            }
        }
    }

    /// Cancels some of the open samples.
    fn cancel(&mut self) {
        self.journal.cancel_samples(|_| {
            let is_cancelled = self.random.random_bool(0.5);
            self.open_tickets -= usize::from(is_cancelled);
            is_cancelled
        });
        self.act();
    }

    fn reconnect(&mut self) {
        self.requests.clear();
        self.replies.clear();
        self.is_broken = false;
        self.journal.on_new_stream();
        self.report_position();
    }

    fn report_position(&mut self) {
        if self.journal.on_position(self.attempt, self.stored.applied).unwrap() {
            self.reconnect();
        }
    }

    fn start_attempt(&mut self) {
        (self.trainer, self.uploading) = (Some(self.stored.clone()), None);
        self.attempt = self.attempt.next();
    }

    fn train(&mut self) {
        let Some((id, request)) = self.requests.pop_front() else { return };
        if self.trainer.is_none() {
            self.start_attempt();
        }
        let trainer = self.trainer.as_mut().unwrap();
        let before = trainer.applied;
        self.replies.push_back((id, trainer.answer(&request)));
        let is_save = matches!(request, Request::Command { command: Command::Save, .. });
        if is_save && trainer.applied > before {
            self.uploading = Some(trainer.clone());
        }
    }

    /// Lets a random part of the fleet take a step.
    fn advance(&mut self) {
        match self.random.random_range(0..12) {
            0 => self.stored = self.uploading.take().unwrap_or_else(|| self.stored.clone()),
            1 => self.report_position(),
            2 if self.is_broken => self.reconnect(),
            3..8 if !self.is_broken => self.train(),
            _ => {
                if let Some((id, reply)) = self.replies.pop_front() {
                    self.journal.on_reply(id, reply).unwrap();
                }
            }
        }
        self.act();
    }

    fn idle(&mut self) {
        if let Some(trainer) = self.trainer.take() {
            (self.stored, self.uploading, self.is_broken) = (trainer, None, true);
        }
    }

    fn disturb(&mut self) {
        match self.random.random_range(0..5) {
            // A periodic checkpoint.
            0 => return self.uploading.clone_from(&self.trainer),
            // A killed agent.
            1 => self.start_attempt(),
            // The owner's return.
            2 => {
                self.idle();
                self.start_attempt();
            }
            3 => self.idle(),
            // An election.
            _ => {}
        }
        self.is_broken = true;
    }

    fn settle(&mut self) {
        for _ in 0..100_000 {
            if self.open_tickets == 0 {
                return;
            }
            self.advance();
        }
        panic!("the loop hangs: {:#?}", self.journal);
    }
}

#[test]
#[ignore = "slow"]
fn faults_change_no_result_and_the_journal_stays_bounded() {
    for seed in 0..200 {
        eprintln!("seed {seed}");
        let limits = if seed % 2 == 0 { SMALL } else { LARGE };
        let mut simulation = Simulation::new(seed, limits);
        let work_percent = simulation.random.random_range(4..30);
        for _ in 0..1500 {
            match simulation.random.random_range(0..100) {
                0..2 => simulation.disturb(),
                99 => simulation.cancel(),
                drawn if drawn < work_percent => {
                    let work = simulation.random_work();
                    simulation.push(work);
                }
                _ => simulation.advance(),
            }
            assert!(simulation.journal.bytes() < limits.journal_bytes + 1000);
        }
        simulation.settle();
        simulation.disturb();
        let end = if seed % 3 == 0 { ScriptEnd::Success } else { ScriptEnd::Failure };
        simulation.push(Work::Finish(end));
        simulation.settle();
        assert!(!simulation.journal.has_unstored_work());
    }
}

#[test]
fn an_idle_loop_is_saved_and_finished_without_a_gpu() {
    let mut simulation = Simulation::new(0, LARGE);
    simulation.push(Work::Command(STEP.into()));
    simulation.settle();
    simulation.idle();
    simulation.reconnect();
    simulation.push(Work::Save);
    simulation.push(Work::Finish(ScriptEnd::Success));
    assert_eq!((simulation.open_tickets, simulation.requests.len()), (0, 0));
}

#[test]
fn a_successful_script_waits_for_a_gpu_to_run_its_unawaited_steps_and_saves() {
    for work in [Work::Command(STEP.into()), Work::Save] {
        let mut simulation = Simulation::new(0, LARGE);
        simulation.push(work);
        simulation.push(Work::Finish(ScriptEnd::Success));
        assert!(simulation.open_tickets == 2 && simulation.journal.has_unstored_work());
        simulation.settle();
        assert!(!simulation.journal.has_unstored_work());
    }
}

#[test]
fn a_failed_script_that_never_had_a_gpu_finishes_at_once() {
    let mut journal = Journal::new(LARGE);
    journal.push(Work::Command(STEP.into()), "step");
    assert!(matches!(
        journal.next_action(),
        Some(Action::Send(_, WithImages { text: Request::Status, .. }))
    ));
    journal.push(Work::Finish(ScriptEnd::Failure), "finish");
    assert!(matches!(journal.next_action(), Some(Action::Stored("finish", 0))));
    assert_eq!(Vec::from_iter(journal.close()), ["step"]);
}

#[test]
fn a_fleet_that_contradicts_the_journal_ends_the_loop() {
    let mut simulation = Simulation::new(0, LARGE);
    simulation.push(Work::Save);
    simulation.push(Work::Command(STEP.into()));
    simulation.settle();
    let (journal, attempt) = (&mut simulation.journal, Attempt(2));
    assert!(journal.on_position(attempt, 0).unwrap_err().contains("lost a checkpoint"));
    assert!(journal.on_position(attempt, 3).unwrap_err().contains("another gateway"));
    let replayed = journal.on_reply(2, Reply::Refused("overflow".into()));
    assert!(replayed.unwrap_err().ends_with("had applied: overflow"));
}

#[test]
fn a_sample_waits_for_its_snapshot_in_a_long_replay() {
    let mut simulation = Simulation::new(0, LARGE);
    (0..2 * COMMANDS_OPEN_MAX).for_each(|_| simulation.push(Work::Command(STEP.into())));
    simulation.push(Work::snapshot());
    simulation.settle();
    simulation.start_attempt();
    simulation.reconnect();
    simulation.push(sample_of(simulation.snapshots[0]));
    simulation.settle();
    assert_eq!(simulation.trainer.unwrap().applied, 2 * COMMANDS_OPEN_MAX + 1);
}

#[test]
fn in_flight_weights_outlast_any_number_of_other_snapshots() {
    let mut simulation = Simulation::new(0, LARGE);
    simulation.push(Work::InflightSnapshot);
    for _ in 0..2 * SNAPSHOTS_MAX {
        simulation.push(Work::Command(STEP.into()));
        simulation.push(Work::snapshot());
    }
    simulation.settle();
    simulation.push(inflight_sample());
    simulation.settle();
    assert_eq!(simulation.trainer.unwrap().snapshots.keys().next(), Some(&1));
}

#[test]
fn a_cancelled_sample_is_withdrawn_if_it_was_sent_and_needs_no_trainer() {
    let sample = || Work::Sample(Sample { count: 1, ..Sample::default() }.into());
    let mut journal = Journal::new(LARGE);
    journal.push(sample(), "unsent");
    let Some(Action::Send(status, _)) = journal.next_action() else { panic!() };
    assert!(journal.cancel_samples(|_| true) && !journal.needs_trainer());
    journal.on_reply(status, Reply::Status { applied: 0 }).unwrap();
    assert!(journal.next_action().is_none());

    journal.push(sample(), "sent");
    let Some(Action::Send(id, _)) = journal.next_action() else { panic!() };
    assert!(!journal.cancel_samples(|_| false) && journal.cancel_samples(|_| true));
    assert!(matches!(journal.next_action(), Some(Action::Withdraw(other)) if other == id));
    // The trainer may answer the sample before it reads the withdrawal.
    journal.on_reply(id, reply_with(0)).unwrap();
    assert!(journal.next_action().is_none() && !journal.needs_trainer());
}
