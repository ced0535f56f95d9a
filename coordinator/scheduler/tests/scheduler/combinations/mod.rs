//! Drawn combinations of what people do to a study, checked against the promises of the manual.
//!
//! A new feature of the fleet adds its actions to `actions.rs`. `FLEETUNE_STUDY_SEEDS=0..1000` chooses the seeds of
//! the slow test.

mod actions;
mod cases;
mod lab;
mod models;
mod promises;
mod study;

use std::collections::BTreeSet;
use std::ops::Range;

use actions::{ACTIONS, Action};
use lab::Lab;
use models::{CASES, Case};
use study::Study;

/// Runs one drawn history, and returns the actions that had an effect, and the cases of the registry that it met.
fn simulate(seed: u64) -> (Vec<Action>, BTreeSet<Case>) {
    eprintln!("seed {seed}");
    let mut lab = Lab::new(Study::drawn(seed), seed);
    lab.submit();
    let mut done = Vec::new();
    for _ in 0..25 + lab.draw(80) {
        let action = Action::drawn(&mut lab);
        eprintln!("{action:?}");
        if action.play(&mut lab) {
            done.push(action);
        }
        lab.lead();
        promises::hints_work(&mut lab);
        models::no_version_loses_a_file(&mut lab);
    }
    promises::submitting_again_reaches_the_end(&mut lab);
    models::the_last_removal_frees_everything(&mut lab);
    (done, lab.models.met)
}

fn simulate_all(seeds: Range<u64>) -> (BTreeSet<Action>, BTreeSet<Case>) {
    let (done, met): (Vec<_>, Vec<_>) = seeds.map(simulate).unzip();
    (done.into_iter().flatten().collect(), met.into_iter().flatten().collect())
}

#[test]
fn a_study_keeps_its_promises_in_a_few_drawn_histories() {
    let (done, met) = simulate_all(0..4);
    assert!(done.len() > ACTIONS.len() / 2, "{done:?}");
    assert!(met.len() >= CASES.len() / 2, "{met:?}");
}

#[test]
#[ignore = "slow"]
fn a_study_keeps_its_promises_in_many_drawn_histories() {
    let chosen = std::env::var("FLEETUNE_STUDY_SEEDS").ok().map(|text| {
        let (first, end) = text.split_once("..").expect("a range such as 0..1000");
        first.parse().unwrap()..end.parse().unwrap()
    });
    let (done, met) = simulate_all(chosen.clone().unwrap_or(4..64));
    for (action, _) in ACTIONS.iter().filter(|_| chosen.is_none()) {
        assert!(done.contains(action), "no seed has {action:?}");
    }
    for case in CASES.iter().filter(|_| chosen.is_none()) {
        assert!(met.contains(case), "no seed has {case:?}");
    }
}
