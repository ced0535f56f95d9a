//! Duration of sweeps on cards of different speeds, by the use that the leader makes of speeds.

use rand::SeedableRng;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use serde::Deserialize;

use super::lab::{Attempt, Lab, Trials};
use super::leader::{Leader, Mode};
use super::workload::{self, Card};

/// Steps of a whole trial, as in the recorded curves.
const STEPS: u64 = 243;
/// Time of a step at speed 1.
const STEP_MS: u64 = 7_200;
/// Time from a reservation to the first step, on every card.
const START_MS: u64 = 8_000;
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
    println!("\ntime in whole trials on the slowest card; for ASHA, the mean of {SEEDS} seeds");
    println!("| work | memory alone | fastest first | with moves | with moves, nothing measured |");
    println!("|---|---:|---:|---:|---:|");
    for (name, times) in rows() {
        println!("| {name} | {} |", times.map(|it| format!("{it:.2}")).join(" | "));
    }
}

/// Returns each workload with its times, in the order of the table's columns.
pub(crate) fn rows() -> [(&'static str, [f64; 4]); 4] {
    let text = include_str!("../../../../tests/fixtures/sweeps/curves.json");
    let Recording { trials } = serde_json::from_str(text).expect("valid curves");
    let columns = [
        (Mode::MemoryAlone, false),
        (Mode::FastestFirst, true),
        (Mode::WithMoves, true),
        (Mode::WithMoves, false),
    ];
    WORKLOADS.map(|work| {
        (work.name, columns.map(|(mode, is_measured)| work.mean_time(&trials, mode, is_measured)))
    })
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
            let mut lab = Lab::new(leader, RecordedTrials { fleet, curves });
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

/// Trials of equal steps, with recorded losses.
struct RecordedTrials {
    fleet: Vec<Card>,
    /// In the order in which the trials begin.
    curves: Vec<Curve>,
}

impl Trials for RecordedTrials {
    fn steps(&self) -> u64 {
        STEPS
    }

    fn start_ms(&self, _: &Attempt) -> u64 {
        START_MS
    }

    fn run_ms(&self, attempt: &Attempt, step: u64) -> f64 {
        (step - attempt.first_step) as f64 * (STEP_MS as f64 / self.fleet[attempt.card].speed)
    }

    fn loss(&self, trial: usize, step: u64) -> Option<f64> {
        let losses = self.curves[trial].eval_loss.iter();
        losses.min_by_key(|it| it.0.abs_diff(step)).map(|it| it.1)
    }
}
