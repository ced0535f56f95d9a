//! A sweep whose times come from a file, and steps that are divided among GPUs. bench/gpu/lab_time.py writes the
//! files, and reads what this part prints as JSON.

use fleetune_estimate::dealing::{Exchange, predict};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::lab::{Attempt, Lab, Trials};
use super::leader::{Leader, Mode};
use super::workload::Card;

#[derive(Deserialize)]
struct TimedSweep {
    trials: usize,
    /// The strategy, which its keys may follow after commas.
    strategy: String,
    /// Those that can take a trial.
    cards: Vec<TimedCard>,
}

#[derive(Deserialize)]
struct TimedCard {
    vram_bytes: u64,
    /// Time from which it has the base.
    ready_ms: u64,
    /// Its first trial, and one that finds what an earlier one has cached.
    first: TimedTrial,
    later: TimedTrial,
    /// A trial that continues here with all other cards as its workers, and the step from which one does.
    with_workers: Option<(u64, TimedTrial)>,
}

#[derive(Deserialize)]
struct TimedTrial {
    /// Time to the first step of a new trial, and of one that has moved here.
    start_ms: u64,
    resume_ms: u64,
    /// Time of each step, with all that follows it.
    steps_ms: Vec<f64>,
}

impl TimedSweep {
    fn trial_of(&self, attempt: &Attempt) -> &TimedTrial {
        let card = &self.cards[attempt.card];
        match &card.with_workers {
            Some((from, trial)) if attempt.first_step >= *from => trial,
            _ if attempt.is_later => &card.later,
            _ => &card.first,
        }
    }
}

impl Trials for TimedSweep {
    fn steps(&self) -> u64 {
        self.cards[0].first.steps_ms.len() as u64
    }

    fn start_ms(&self, attempt: &Attempt) -> u64 {
        let trial = self.trial_of(attempt);
        let own_ms = if attempt.first_step == 0 { trial.start_ms } else { trial.resume_ms };
        self.cards[attempt.card].ready_ms.saturating_sub(attempt.reserved_ms) + own_ms
    }

    fn run_ms(&self, attempt: &Attempt, step: u64) -> f64 {
        self.trial_of(attempt).steps_ms[attempt.first_step as usize..step as usize].iter().sum()
    }

    /// The first trial wins.
    fn loss(&self, trial: usize, _: u64) -> Option<f64> {
        Some(trial as f64)
    }
}

fn read<T: DeserializeOwned>(file: &str) -> T {
    let text = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{file}: {error}"));
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// The arguments of [`predict`] for several steps.
#[derive(Deserialize)]
struct DividedSteps {
    steps: Vec<Vec<usize>>,
    per_token: Vec<f64>,
    link: f64,
    conversion: f64,
}

/// Prints the gain of each step.
pub(crate) fn divide(file: &str) {
    let DividedSteps { steps, per_token, link, conversion } = read(file);
    let exchange = Exchange { link, conversion };
    println!(
        "{:?}",
        Vec::from_iter(steps.iter().map(|it| predict(it, &per_token, exchange).speedup))
    );
}

pub(crate) fn run(file: &str) {
    let sweep: TimedSweep = read(file);
    let strategy = sweep.strategy.clone();
    // A card's speed only names its model here, and its memory tells the models apart.
    let of_card = |it: &TimedCard| Card { vram_bytes: it.vram_bytes, speed: it.vram_bytes as f64 };
    let (fleet, trials) = (Vec::from_iter(sweep.cards.iter().map(of_card)), sweep.trials);
    let mut lab = Lab::new(Leader::new(&fleet, 1, Mode::WithMoves), sweep);
    lab.run_sweep("timed", &strategy, trials);
    println!("{}", serde_json::to_string(&lab.ended).expect("attempts are numbers"));
}
