//! Drawn combinations of what people do to a study, checked against the promises of the manual.
//!
//! A new feature of the fleet adds its actions to `actions.rs`. `FLEETUNE_STUDY_SEEDS=0..1000` chooses the seeds of
//! the slow test.
#![allow(
    clippy::disallowed_fields,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "tests"
)]

mod actions;
mod cases;
mod lab;
mod promises;
mod study;

use std::collections::BTreeSet;
use std::ops::Range;

use actions::{ACTIONS, Action};
use lab::Lab;
use study::Study;

/// Runs one drawn history, and returns the actions that had an effect.
fn simulate(seed: u64) -> Vec<Action> {
    eprintln!("seed {seed}");
    let mut lab = Lab::new(Study::drawn(seed), seed);
    lab.submit();
    let mut done = Vec::new();
    for _ in 0..20 + lab.draw(60) {
        let action = Action::drawn(&mut lab);
        eprintln!("{action:?}");
        if action.play(&mut lab) {
            done.push(action);
        }
        lab.lead();
        promises::hints_work(&mut lab);
    }
    promises::submitting_again_reaches_the_end(&mut lab);
    done
}

fn simulate_all(seeds: Range<u64>) -> BTreeSet<Action> {
    seeds.flat_map(simulate).collect()
}

#[test]
fn a_study_keeps_its_promises_in_a_few_drawn_histories() {
    assert!(simulate_all(0..4).len() > ACTIONS.len() / 2);
}

#[test]
#[ignore = "slow"]
fn a_study_keeps_its_promises_in_many_drawn_histories() {
    let chosen = std::env::var("FLEETUNE_STUDY_SEEDS").ok().map(|text| {
        let (first, end) = text.split_once("..").expect("a range such as 0..1000");
        first.parse().unwrap()..end.parse().unwrap()
    });
    let done = simulate_all(chosen.clone().unwrap_or(4..64));
    for (action, _) in ACTIONS.iter().filter(|_| chosen.is_none()) {
        assert!(done.contains(action), "no seed has {action:?}");
    }
}
