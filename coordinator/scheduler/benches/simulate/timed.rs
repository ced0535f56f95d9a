//! A sweep of whole trials whose times come from a file. bench/gpu/lab_time.py writes it, and reads
//! the attempts that this part prints as JSON.

use serde::Deserialize;

use super::lab::{Attempt, Lab, Trials};
use super::leader::{Leader, Mode};
use super::workload::Card;

#[derive(Deserialize)]
struct TimedSweep {
    trials: usize,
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
        if attempt.is_later { &card.later } else { &card.first }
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

    /// No trial is pruned, so any loss will do.
    fn loss(&self, trial: usize, _: u64) -> Option<f64> {
        Some(trial as f64)
    }
}

pub(crate) fn run(file: &str) {
    let text = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{file}: {error}"));
    let sweep: TimedSweep =
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{file}: {error}"));
    // A card's speed only names its model here, and its memory tells the models apart.
    let of_card = |it: &TimedCard| Card { vram_bytes: it.vram_bytes, speed: it.vram_bytes as f64 };
    let (fleet, trials) = (Vec::from_iter(sweep.cards.iter().map(of_card)), sweep.trials);
    let mut lab = Lab::new(Leader::new(&fleet, 1, Mode::WithMoves), sweep);
    lab.run_sweep("timed", "random", trials);
    println!("{}", serde_json::to_string(&lab.ended).expect("attempts are numbers"));
}
