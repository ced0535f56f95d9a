//! Thirty days of a lab in which people only submit jobs and book GPUs. All jobs must succeed.
//!
//! ```text
//!   seed ──▶ agenda ──▶ lab: cards, trainers, cluster ── joins, reports ──▶ the real scheduler
//!                        ▲─────────────────────────────── starts, stops ───────────┘
//! ```
//!
//! Jobs stall and wait for slow scorers, and two owners come every day.
//! The clock jumps from one event to the next. `FLEETUNE_SEEDS=0..1000` chooses the seeds.

mod agenda;
mod card;
mod cluster;
mod lab;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::events::DAY;
use super::run::Tally;
use super::{
    check_copies, check_gpus, check_hours, check_moves, check_past, check_usage, count_endings,
};
use crate::scenario::phase;
use agenda::{MONTH, STEP_MS};
use card::{START_MS, YIELD_MS};
use lab::{Conditions, Lab};

/// Number of seeds by default. Fewer need not show all of [`EXPECTED`].
const SEEDS: u64 = 8;

/// Things that must happen in some month.
const EXPECTED: [&str; 16] = [
    "a measured card changes its speed",
    "a job moves for speed",
    "a job makes room",
    "a job returns to an earlier target",
    "a job arrives at the target of its move",
    "the bad node returns with its faults",
    "a job outlives its regular retries",
    "an owner evicts a job",
    "a booking expires",
    "a power cut ends an attempt",
    "an attempt is fenced",
    "a job waits in an outage of days",
    "the cluster ends an attempt",
    "a temporary agent leaves",
    "the leader fails while jobs run",
    "the leader fails during a move",
];

/// Sums over the jobs of a month, in milliseconds.
struct Totals {
    /// From their submission to their end.
    until_end: f64,
    on_gpus: f64,
    /// Upper bound of the part of that which moves took: a lost step, a checkpoint and a start each.
    moving: f64,
}

fn simulate(seed: u64, conditions: Conditions, tally: &mut Tally) -> Totals {
    let mut lab = Lab::new(seed, conditions, tally);
    let end_ms = lab.run.fleet.now_ms + MONTH;
    // The last jobs get a further week.
    while let Some(at_ms) = lab.next_ms().filter(|ms| *ms < end_ms + 7 * DAY) {
        let before = lab.run.fleet.state.clone();
        lab.advance(at_ms);
        check_past(&before, &lab.run.fleet.state);
        check_gpus(&lab.run.fleet);
    }
    let run = &mut lab.run;
    assert!(run.fleet.now_ms >= end_ms);
    for job in run.fleet.state.jobs() {
        assert_eq!(
            phase(job),
            "succeeded",
            "job {}: {}",
            job.id,
            run.fleet.explain(job.id).summary
        );
    }
    check_moves(run);
    check_usage(run, &mut BTreeMap::new());
    check_hours(run);
    check_copies(&run.fleet);
    count_endings(run);
    let jobs = || run.fleet.state.jobs();
    let totals = Totals {
        until_end: jobs().map(|it| (it.ended_ms.unwrap() - it.submitted_ms) as f64).sum(),
        on_gpus: jobs().map(|it| it.gpu_ms(run.fleet.now_ms) as f64).sum(),
        moving: (run.moves().len() as u64 * (STEP_MS.end + YIELD_MS + START_MS)) as f64,
    };
    assert!(totals.moving < 0.05 * totals.on_gpus, "seed {seed}: {} moves", run.moves().len());
    totals
}

fn seeds() -> Range<u64> {
    let seeds = std::env::var("FLEETUNE_SEEDS").unwrap_or_else(|_| format!("0..{SEEDS}"));
    let (first, end) = seeds.split_once("..").expect("FLEETUNE_SEEDS=FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
#[ignore = "slow"]
fn all_jobs_succeed_in_a_month_without_an_operator() {
    let mut tally = Tally::new();
    let fails = |seed: &u64| {
        catch_unwind(AssertUnwindSafe(|| simulate(*seed, Conditions::Outages, &mut tally))).is_err()
    };
    let failed: Vec<u64> = seeds().filter(fails).collect();
    assert!(failed.is_empty(), "failed seeds: {failed:?}; FLEETUNE_SEEDS=N..N+1 repeats one");
    eprintln!("{tally:#?}");
    for what in EXPECTED {
        assert!((seeds().count() as u64) < SEEDS || tally.contains_key(what), "in no month {what}");
    }
}

#[test]
#[ignore = "slow"]
fn jobs_end_nearly_as_soon_as_with_the_true_speeds_known() {
    let all = [Conditions::MeasuredSpeeds, Conditions::KnownSpeeds, Conditions::EqualSpeeds];
    let (mut measured_ms, mut known_ms, mut equal_ms) = (0.0, 0.0, 0.0);
    for seed in seeds() {
        let [measured, known, equal] = all.map(|it| simulate(seed, it, &mut Tally::new()));
        eprintln!(
            "seed {seed}: {:.3} of the time with known speeds ({:.3} with equal ones), {:.2} % in moves",
            measured.until_end / known.until_end,
            equal.until_end / known.until_end,
            100.0 * measured.moving / measured.on_gpus
        );
        measured_ms += measured.until_end;
        known_ms += known.until_end;
        equal_ms += equal.until_end;
    }
    eprintln!("all: {:.3} ({:.3} with equal speeds)", measured_ms / known_ms, equal_ms / known_ms);
    assert!(measured_ms < 1.1 * known_ms);
    // Queues and owners take much of the time, so that bound alone would let a poor fit pass.
    assert!(measured_ms - known_ms < (equal_ms - known_ms) / 2.0);
}
