//! Thirty days of a lab in which people only submit jobs and book GPUs. All jobs must succeed.
//!
//! ```text
//!   seed ──▶ agenda ──▶ lab: cards, trainers, cluster ── joins, reports ──▶ the real scheduler
//!                        ▲─────────────────────────────── starts, stops ───────────┘
//! ```
//!
//! The clock jumps from one event to the next. `FLEETUNE_SEEDS=0..1000` chooses the seeds.

mod agenda;
mod card;
mod cluster;
mod lab;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::events::DAY;
use super::run::Tally;
use super::{
    check_copies, check_gpus, check_hours, check_moves, check_past, check_usage, count_endings,
};
use crate::scenario::phase;
use agenda::MONTH;
use lab::Lab;

/// Number of seeds by default. Fewer need not show all of [`EXPECTED`].
const SEEDS: u64 = 8;

/// Things that must happen in some month.
const EXPECTED: [&str; 15] = [
    "a measured card changes its speed",
    "a job moves for speed",
    "a job makes room",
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

fn simulate(seed: u64, tally: &mut Tally) {
    let mut lab = Lab::new(seed, tally);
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
}

#[test]
#[ignore = "slow"]
fn all_jobs_succeed_in_a_month_without_an_operator() {
    let seeds = std::env::var("FLEETUNE_SEEDS").unwrap_or_else(|_| format!("0..{SEEDS}"));
    let (first, end) = seeds.split_once("..").expect("FLEETUNE_SEEDS=FIRST..END");
    let (first, end): (u64, u64) = (first.parse().unwrap(), end.parse().unwrap());
    let mut tally = Tally::new();
    let fails =
        |seed: &u64| catch_unwind(AssertUnwindSafe(|| simulate(*seed, &mut tally))).is_err();
    let failed: Vec<u64> = (first..end).filter(fails).collect();
    assert!(failed.is_empty(), "failed seeds: {failed:?}; FLEETUNE_SEEDS=N..N+1 repeats one");
    eprintln!("{tally:#?}");
    for what in EXPECTED {
        assert!(end - first < SEEDS || tally.contains_key(what), "in no month {what}");
    }
}
