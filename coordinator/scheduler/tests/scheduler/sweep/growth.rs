//! Grids that grow, and the edges that ended sweeps report.

use fleetune_scheduler::sweep::growth::growth_hint;
use fleetune_scheduler::sweep::progress::trial_counts;
use fleetune_shared::sweep_control::TrialLosses;
use fleetune_shared::sweep_view::EdgeSide;
use fleetune_shared::{BestEvaluation, Limits};
use serde_json::{Value, json};

use super::pruning::SCORER;
use super::ranking::MEAN;
use super::*;

/// Loss of the model before training. A trial that ends with it was best at step 1.
const UNTRAINED: f64 = 100.0;
const THREE: &str = "learning_rate: [1e-4, 3e-4, 9e-4]";

/// Returns a growing grid of three rates, after other `settings` of the sweep.
pub(super) fn growing(settings: &str) -> String {
    format!("{{{settings} parameters: {{{THREE}}}}}\nsweep_grow: true")
}

fn started(sweep: &str) -> Simulation {
    let mut simulation = Simulation::new(0);
    simulation.begin(sweep);
    simulation
}

/// Returns losses that are lowest at a rate.
fn valley(optimum: f64) -> impl Fn(f64) -> Result<f64, FailureKind> {
    move |rate| Ok((rate / optimum).ln().abs())
}

/// Lets the trial of a job end as `end` says for its rate.
fn end_trial(
    simulation: &mut Simulation,
    job: JobId,
    end: impl Fn(f64) -> Result<f64, FailureKind>,
) {
    match end(simulation.fleet.job(job).spec.sweep_keys["learning_rate"].parse().unwrap()) {
        Err(kind) => simulation.fail(job, kind),
        Ok(loss) => {
            let step = if loss < UNTRAINED { 90 } else { 1 };
            let best = Some(BestEvaluation { step, metric: "eval_loss".into(), value: loss });
            let summary = TrainSummary {
                steps: 90,
                eval_metric: Some(loss),
                best,
                ..TrainSummary::default()
            };
            let artifact = artifact(ArtifactKind::Adapter, 90);
            simulation.report(job, Report::Finished { artifact, summary: Box::new(summary) });
        }
    }
}

/// Runs all trials. After each, a new leader takes over from a snapshot.
fn run(simulation: &mut Simulation, end: impl Fn(f64) -> Result<f64, FailureKind>) -> SweepView {
    while let Some(job) = simulation.next() {
        end_trial(simulation, job, &end);
        let stored = serde_json::to_string(&simulation.fleet.state).unwrap();
        simulation.fleet.state = serde_json::from_str(&stored).unwrap();
    }
    simulation.details("s")
}

fn rates(sweep: &SweepView) -> Vec<f64> {
    sweep.trials.iter().map(|it| it.values["learning_rate"].parse().unwrap()).collect()
}

fn apply_change(simulation: &mut Simulation, change: SweepChange) {
    let now_ms = simulation.fleet.now_ms;
    simulation
        .fleet
        .apply(Command::ChangeSweep { sweep: "s".into(), change, now_ms })
        .reply
        .unwrap();
}

#[test]
fn a_grid_reaches_an_optimum_that_is_thirty_times_off() {
    for (optimum, added, best) in [
        (3e-4, &[][..], 1),
        (9e-3, &[2.7e-3, 8.1e-3, 2.43e-2][..], 4),
        (1e-5, &[3.333e-5, 1.111e-5, 3.703e-6][..], 4),
    ] {
        let mut simulation = started(&growing(""));
        simulation.fleet.limit(None, Limits { gpus_max: Some(1), ..Limits::default() });
        let sweep = run(&mut simulation, valley(optimum));
        assert_eq!(&rates(&sweep)[3..], added);
        assert_eq!(sweep.best(), Some(&sweep.trials[best]));
        assert_eq!((sweep.phase, sweep.trials_max), (SweepPhase::Ended, 3 + added.len() as u64));
        assert!(sweep.edges.is_empty() && simulation.extension("s", 1).is_err());
    }
}

#[test]
fn a_few_trials_match_the_best_of_twelve_by_optuna() {
    let text = include_str!("../../../../../tests/fixtures/sweeps/rates.json");
    let tasks: Value = serde_json::from_str(text).unwrap();
    // The model is tiny, so its best rates are 27 and 81 times the middle of the grid.
    for (task, trials) in [("lora", 5), ("full", 6)] {
        let recorded = &tasks[task];
        let losses: Vec<(f64, f64)> = serde_json::from_value(recorded["losses"].clone()).unwrap();
        let optuna: Vec<f64> = serde_json::from_value(recorded["optuna_by_seed"].clone()).unwrap();
        let first = json!([losses[1].0, losses[2].0, losses[3].0]);
        let grid = format!(
            "{{max_trials: {trials}, parameters: {{learning_rate: {first}}}}}\nsweep_grow: true"
        );
        let at = |rate: f64| losses.iter().find(|it| (it.0 / rate - 1.0).abs() < 0.01).unwrap().1;
        let best = run(&mut started(&grid), |rate| Ok(at(rate))).best_value.unwrap();
        assert!(optuna.iter().any(|seed| best <= *seed), "{task}: {best} against {optuna:?}");
    }
}

#[test]
fn growth_is_bounded_and_an_extension_continues_it() {
    assert_eq!(run(&mut started(&growing("")), valley(9.0)).trials.len(), 8);
    let sweep = run(&mut started(&growing("max_trials: 50,")), valley(1e3));
    assert_eq!((sweep.trials.len(), sweep.edges.len()), (11, 0), "no rate is above 10");
    let sweep = run(&mut started(&growing("budget: {steps: 300},")), valley(9.0));
    assert!(sweep.trials_max == 4 && sweep.warnings()[0].ends_with("0.0081 in a new sweep"));

    let mut simulation = started(&growing("max_trials: 4,"));
    let sweep = run(&mut simulation, valley(9e-3));
    assert!(sweep.warnings()[0].contains("`fleetune sweep extend s --trials 3`"));
    assert_eq!(simulation.extension("s", 3), Ok(()));
    apply_change(&mut simulation, SweepChange::Extend { trials: 3 });
    let sweep = run(&mut simulation, valley(9e-3));
    assert_eq!((sweep.trials.len(), sweep.trials_max, sweep.edges.len()), (6, 6, 0));
}

#[test]
fn a_tie_or_a_trial_without_a_value_ends_growth() {
    let sweep = run(&mut started(&growing("")), |_| Ok(1.0));
    assert_eq!((sweep.trials.len(), sweep.edges.len()), (3, 0));
    for kind in [FailureKind::Diverged, FailureKind::Input] {
        let end = |rate: f64| if rate < 1e-3 { Ok(1.0 - rate) } else { Err(kind) };
        let sweep = run(&mut started(&growing("")), end);
        assert_eq!((sweep.phase, sweep.trials.len()), (SweepPhase::Ended, 4));
        assert_eq!(sweep.best(), Some(&sweep.trials[2]));
    }
}

#[test]
fn a_tie_of_scores_has_an_edge_only_if_the_losses_are_comparable() {
    let scales = "label_smoothing_factor: [0.01, 0.03, 0.09]";
    let both = format!("label_smoothing_factor: [0.01, 0.03], {THREE}");
    for (values, losses, edges) in [
        (THREE, &[3.0, 2.0, 1.0][..], 1),
        (scales, &[3.0, 2.0, 1.0][..], 0),
        (&*both, &[3.0, 2.0, 1.0, 6.0, 5.0, 4.0][..], 1),
        (&*both, &[3.0, 2.0, 1.0, 6.0, 4.0, 5.0][..], 0),
    ] {
        let mut simulation = Simulation::current(0);
        simulation.begin(&format!("{{parameters: {{{values}}}}}\n{SCORER}"));
        for &loss in losses {
            let job = simulation.next().unwrap();
            let (eval_metric, eval_loss_last) = (Some(0.5), Some(loss));
            let summary =
                TrainSummary { steps: 90, eval_metric, eval_loss_last, ..TrainSummary::default() };
            let artifact = artifact(ArtifactKind::Adapter, 90);
            simulation.report(job, Report::Finished { artifact, summary: Box::new(summary) });
        }
        let sweep = run(&mut simulation, |_| unreachable!("all trials have ended"));
        assert_eq!(sweep.best(), Some(&sweep.trials[2]));
        assert_eq!((sweep.phase, sweep.edges.len()), (SweepPhase::Ended, edges), "{values}");
    }
}

#[test]
fn the_rate_falls_while_all_trials_diverge() {
    let end = |rate: f64| if rate < 2e-5 { Ok(1.0 - rate) } else { Err(FailureKind::Diverged) };
    let sweep = run(&mut started(&growing("")), end);
    assert_eq!(rates(&sweep)[3..], [3.333e-5, 1.111e-5, 3.703e-6]);
    assert_eq!(sweep.best(), Some(&sweep.trials[4]));
}

#[test]
fn the_rate_falls_while_all_trials_keep_their_first_weights() {
    let end = |rate: f64| Ok(if rate < 2e-5 { 1.0 - rate } else { UNTRAINED });
    let sweep = run(&mut started(&growing("")), end);
    assert_eq!(rates(&sweep)[3..], [3.333e-5, 1.111e-5, 3.703e-6]);
    assert_eq!(sweep.best(), Some(&sweep.trials[4]));

    let sweep = run(&mut started(&format!("{{parameters: {{{THREE}}}}}")), end);
    assert_eq!((sweep.trials.len(), sweep.edges[0].next.as_f64()), (3, Some(3.333e-5)));
    assert!(sweep.warnings()[0].starts_with("even the lowest `learning_rate` did not improve"));
}

#[test]
fn a_due_trial_is_counted_and_can_be_held_back() {
    let due = || {
        let mut simulation = started(&growing(""));
        for _ in 0..3 {
            let job = simulation.next().unwrap();
            assert_eq!(simulation.view("s").trials_max, 3);
            end_trial(&mut simulation, job, valley(1.0));
        }
        simulation
    };
    for (change, waiting) in [(SweepChange::Pause, 1), (SweepChange::Cancel, 0)] {
        let mut simulation = due();
        apply_change(&mut simulation, change);
        let sweep = run(&mut simulation, valley(1.0));
        let Fleet { state, now_ms, .. } = &simulation.fleet;
        assert_eq!(trial_counts(state, &sweep, &TrialLosses::default(), *now_ms).waiting, waiting);
        assert_eq!((sweep.trials.len(), sweep.trials_max), (3, 3 + waiting));
    }
    let mut simulation = due();
    let (job, now_ms) = (simulation.next().unwrap(), simulation.fleet.now_ms);
    simulation.fleet.apply(Command::Cancel { job, now_ms }).reply.unwrap();
    let sweep = run(&mut simulation, valley(1.0));
    assert_eq!((sweep.phase, sweep.trials.len()), (SweepPhase::Ended, 4));
}

#[test]
fn an_added_value_gets_every_seed_and_its_tied_keys() {
    let tied = "sweep_tied_keys: {weight_decay: {follows: learning_rate, factor: 10}}";
    let grid =
        format!("{{parameters: {{{THREE}, seed: [7, 1]}}}}\nsweep_grow: true\n{MEAN}\n{tied}");
    let sweep = run(&mut started(&grid), valley(2.7e-3));
    assert_eq!(rates(&sweep)[6..], [2.7e-3, 2.7e-3, 8.1e-3, 8.1e-3]);
    let expected = json!({"learning_rate": "0.0027", "seed": "1", "weight_decay": "0.027"});
    assert_eq!(json!(sweep.trials[7].values), expected);
}

#[test]
fn other_sweeps_keep_their_trials_and_name_their_edge() {
    let range = "{strategy: random, stratified: true, max_trials: 8, parameters: \
                 {learning_rate: {min: 3e-5, max: 1e-3, distribution: log_uniform}}}";
    let grid = format!("{{max_trials: 9, parameters: {{{THREE}}}}}");
    for (sweep, optimum, trials, side, next) in [
        (grid.as_str(), 1.0, 3, EdgeSide::High, 2.7e-3),
        (range, 1.0, 8, EdgeSide::High, 3e-3),
        (range, 1e-9, 8, EdgeSide::Low, 1e-5),
    ] {
        let advice = if sweep == range {
            "extend `sweep.parameters.learning_rate` to "
        } else {
            "`fleetune sweep extend s --set learning_rate=0.0027`"
        };
        let sweep = run(&mut started(sweep), valley(optimum));
        let edge = &sweep.edges[0];
        assert_eq!((sweep.trials.len(), edge.side, edge.next.as_f64()), (trials, side, Some(next)));
        assert!(sweep.warnings()[0].contains(advice));
    }
    assert!(run(&mut started(range), valley(2e-4)).edges.is_empty());
}

#[test]
fn the_edge_of_a_length_is_named_only_if_all_trials_ran_to_their_ends() {
    for (strategy, prunes) in [("asha", true), ("random", false)] {
        let parameters = "{learning_rate: [1e-4], max_steps: [30, 90, 270]}";
        let sweep = format!("{{strategy: {strategy}, max_trials: 3, parameters: {parameters}}}");
        let mut simulation = started(&sweep);
        while let Some(id) = simulation.next() {
            let job = simulation.fleet.job(id);
            let steps: u64 = job.spec.sweep_keys["max_steps"].parse().unwrap();
            let kind = job.pause_at().map_or(ArtifactKind::Adapter, |_| ArtifactKind::Checkpoint);
            let steps = (job.pause_at().unwrap_or(1.0) * steps as f64).ceil() as u64;
            let eval_metric = Some(1.0 / steps as f64);
            let summary = Box::new(TrainSummary { steps, eval_metric, ..TrainSummary::default() });
            simulation.report(id, Report::Finished { artifact: artifact(kind, steps), summary });
        }
        let view = simulation.view("s");
        let sweep = ranked_sweep(&simulation.fleet.state, view);
        assert_eq!((sweep.phase, &*sweep.best_values["max_steps"]), (SweepPhase::Ended, "270"));
        let said = sweep.warnings().concat();
        assert_eq!(said.contains("compares different amounts of training"), prunes, "{said}");
        assert_eq!(said.contains("`max_steps` is at the high edge"), !prunes, "{said}");
    }
}

#[test]
fn a_submission_says_how_far_it_may_grow() {
    for (settings, expected) in [
        ("", "begins with 3 trials, and grows to at most 8"),
        ("max_trials: 3,", "keeps the grid from growing"),
        ("strategy: asha,", "has no effect"),
    ] {
        let hint = growth_hint(&spec(&growing(settings)).recipe).unwrap();
        assert!(hint.contains(expected), "{hint}");
    }
}
