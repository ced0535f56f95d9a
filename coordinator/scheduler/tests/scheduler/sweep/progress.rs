//! Counts of trials, and the index by which sweeps are listed.

use fleetune_scheduler::groups;
use fleetune_scheduler::sweep::control::losses_in;
use fleetune_scheduler::sweep::progress::trial_counts;
use fleetune_shared::sweep_view::TrialCounts;

use super::*;

/// Returns the trials that are done, running, waiting, pruned and lost.
fn counts(simulation: &Simulation, name: &str) -> [u64; 5] {
    let Fleet { state, now_ms, .. } = &simulation.fleet;
    let view = simulation.view(name);
    let TrialCounts { done, running, waiting, pruned, lost } =
        trial_counts(state, &view, &losses_in(state, &view), *now_ms);
    [done, running, waiting, pruned, lost]
}

#[test]
fn a_grid_counts_each_combination_once() {
    let mut simulation = Simulation::new(0);
    let rates = Vec::from_iter((1..=9).map(|digit| format!("0.000{digit}"))).join(", ");
    let name = simulation.begin(&format!("{{parameters: {{learning_rate: [{rates}]}}}}"));
    assert_eq!(counts(&simulation, &name), [0, 0, 9, 0, 0]);
    let first = simulation.next().unwrap();
    let running = simulation.placed().len() as u64;
    assert_eq!(counts(&simulation, &name), [0, running, 9 - running, 0, 0]);
    simulation.fail(first, FailureKind::Input);
    assert_eq!(counts(&simulation, &name), [0, running - 1, 9 - running, 0, 1]);
    simulation.finish(&name, false);
    assert_eq!(counts(&simulation, &name), [8, 0, 0, 0, 1]);
}

#[test]
fn only_unfinished_sweeps_and_the_last_ended_are_recent() {
    let mut simulation = Simulation::new(0);
    let halving = format!("{{max_trials: 9, parameters: {{{RATES}}}}}");
    for _ in 0..2 {
        let name = simulation.begin(&halving);
        simulation.finish(&name, false);
        let [done, running, waiting, pruned, lost] = counts(&simulation, &name);
        assert!(done > 0 && pruned > 0);
        assert_eq!([done + pruned, running, waiting, lost], [9, 0, 0, 0]);
    }
    assert_eq!(groups::recent_sweeps(&simulation.fleet.state), ["s-2"]);
    assert_eq!(groups::sweeps_ended_since(&simulation.fleet.state, 0).count(), 2);

    let (change, now_ms) = (SweepChange::Extend { trials: 1 }, simulation.fleet.now_ms);
    let extend = Command::ChangeSweep { sweep: "s".into(), change, now_ms };
    simulation.fleet.apply(extend).reply.unwrap();
    let state = &simulation.fleet.state;
    assert_eq!(groups::recent_sweeps(state), ["s-2", "s"]);
    assert_eq!(groups::sweeps_ended_since(state, 0).count(), 1);
    let restored: State = serde_json::from_str(&serde_json::to_string(state).unwrap()).unwrap();
    assert_eq!(restored, *state);
}
