//! Means over seeds, and tied keys.

use fleetune_scheduler::serving::{NameError, Reader, resolve};
use fleetune_scheduler::state::sweep_control::SweepOperation;
use fleetune_scheduler::state::{Command, Job};
use fleetune_scheduler::sweep::check::scaling_hint;
use fleetune_scheduler::sweep::control::retry;
use fleetune_shared::Recipe;

use super::*;

pub(super) const MEAN: &str = "sweep_mean_over_seeds: true";
const ALPHA: &str = "sweep_tied_keys: {lora_alpha: {follows: lora_r, factor: 2}}";

impl Simulation {
    /// Runs the sweep `s`. Each trial gets its loss, or fails for `None`.
    fn scored(&mut self, losses: &[Option<f64>]) -> SweepView {
        while let Some(id) = self.next() {
            let number = self.view("s").trials.iter().position(|it| it.job == Some(id)).unwrap();
            let Some(loss) = losses[number] else {
                self.fail(id, FailureKind::Input);
                continue;
            };
            let summary =
                TrainSummary { steps: 90, eval_metric: Some(loss), ..TrainSummary::default() };
            let artifact = artifact(ArtifactKind::Adapter, 90);
            self.report(id, Report::Finished { artifact, summary: Box::new(summary) });
        }
        self.details("s")
    }

    /// Returns the job that the state keeps as the result of the sweep `s`.
    fn referred_job(&self) -> Option<JobId> {
        let state = &self.fleet.state;
        match retry(state, state.sweep("s")?, Vec::new()) {
            Command::SweepControl(SweepOperation::Retry { best, .. }) => best,
            other => panic!("{other:?}"),
        }
    }
}

/// A lucky seed, the best mean, and a group that has lost a seed.
const LOSSES: [Option<f64>; 6] = [Some(0.25), Some(3.0), Some(1.5), Some(1.0), Some(0.5), None];

#[test]
fn a_grid_and_a_random_search_rank_complete_groups_by_their_mean() {
    for search in ["learning_rate: [1e-4, 2e-4, 3e-4]", RATES] {
        let mut simulation = Simulation::new(0);
        simulation
            .begin(&format!("{{max_trials: 6, parameters: {{{search}, seed: [7, 1]}}}}\n{MEAN}"));
        let sweep = simulation.scored(&LOSSES);
        assert_eq!((sweep.phase, sweep.trials.len()), (SweepPhase::Ended, 6), "{sweep:?}");
        for group in sweep.trials.chunks(2) {
            assert_eq!(group[0].values["learning_rate"], group[1].values["learning_rate"]);
            assert_eq!([&group[0].values["seed"], &group[1].values["seed"]], ["7", "1"]);
        }
        assert_ne!(sweep.trials[0].values, sweep.trials[2].values);
        assert_eq!(sweep.ranked(), [2, 3, 0, 1, 4, 5]);
        assert_eq!(sweep.best_value, Some(1.25));
        assert_eq!(sweep.best(), Some(&sweep.trials[2]));
        assert_eq!(simulation.referred_job(), sweep.trials[2].job);
        assert!(simulation.extension("s", 1).unwrap_err().contains("a multiple of 2"));
    }
}

#[test]
fn seeds_rank_by_their_mean_unless_that_is_turned_off_or_the_sweep_is_stored() {
    let grid = "{parameters: {learning_rate: [1e-4, 2e-4, 3e-4], seed: [7, 1]}}";
    for (keys, best) in [("", 2), ("sweep_mean_over_seeds: false", 0), ("defaults_edition: 1", 0)] {
        let sweep = format!("{grid}\n{keys}");
        let mut simulation = Simulation::new(0);
        simulation.begin(&sweep);
        let found = simulation.scored(&LOSSES);
        assert_eq!(simulation.referred_job(), found.trials[best].job, "{keys}");
        assert_eq!(warnings(&spec(&sweep).recipe), [""; 0]);
    }
}

#[test]
fn the_first_seed_of_an_open_group_does_not_expire() {
    let mut simulation = Simulation::new(0);
    simulation.fleet.stopwatch = Some((1, 0));
    let parameters = "parameters: {learning_rate: [1e-4, 2e-4], seed: [1, 2, 3]}";
    simulation.begin(&format!("{{max_concurrent: 1, {parameters}}}\n{MEAN}"));
    let [_, second] = [(); 2].map(|()| {
        let id = simulation.next().unwrap();
        simulation.complete(id);
        id
    });
    simulation.fleet.wait(1000);
    assert_eq!(storage::expired(&simulation.fleet, 0), [second].into());
}

#[test]
fn a_spent_budget_completes_the_last_group() {
    let mut simulation = Simulation::new(0);
    let parameters = format!("parameters: {{{RATES}, seed: [1, 2, 3]}}");
    simulation.begin(&format!("{{max_concurrent: 1, budget: {{steps: 1}}, {parameters}}}\n{MEAN}"));
    let sweep = simulation.scored(&[Some(1.0), Some(2.0), Some(3.0)]);
    assert_eq!((sweep.phase, sweep.trials.len()), (SweepPhase::Ended, 3));
    assert_eq!((sweep.best_value, sweep.best_std), (Some(2.0), Some(1.0)));
}

#[test]
fn a_tied_key_follows_in_each_trial() {
    let grid = "{parameters: {r: [4, 8]}}";
    let tied = spec(&format!("{grid}\n{ALPHA}"));
    for (trial, alpha) in expand(&tied.recipe).unwrap().iter().zip([8, 16]) {
        assert_eq!(trial.keys["lora_alpha"], alpha.to_string());
        assert_eq!(trial.recipe.keys().lora_alpha, Some(f64::from(alpha)));
        assert_eq!(trial.recipe.keys().sweep_tied_keys, None);
    }
    assert!(scaling_hint(&tied.recipe).is_none());
    assert!(scaling_hint(&spec(grid).recipe).is_some());
}

#[test]
fn a_tied_key_follows_each_change_in_a_population() {
    let mut simulation = Simulation::new(0);
    let tied = "sweep_tied_keys: {weight_decay: {follows: learning_rate}}";
    let population = "strategy: pbt, max_trials: 4, min_resource: 0.5";
    let name = simulation.begin(&format!("{{{population}, parameters: {{{RATES}}}}}\n{tied}"));
    let recipe = simulation.fleet.state.sweep(&name).unwrap().spec.recipe.clone();
    let first = expand(&recipe).unwrap();
    assert_eq!(first[0].recipe.keys().check_resumes(first[1].recipe.keys(), None), Ok(()));
    let last = simulation.finish(&name, false).trials;
    assert!(first.iter().zip(&last).any(|(first, last)| first.keys != last.values));
    assert!(last.iter().all(|it| it.values["weight_decay"] == it.values["learning_rate"]));
}

#[test]
fn bad_means_and_tied_keys_are_refused_by_name() {
    let refused = |sweep: &str, expected: &str| {
        let error = prepare(&mut file(sweep)).expect_err(sweep).to_string();
        assert!(error.contains(expected), "{sweep}: {error}");
    };
    for (sweep, expected) in [
        ("parameters: {r: [4, 8]}", "no plain list of seeds"),
        ("parameters: {seed: [1, 1]}", "no plain list of seeds"),
        ("parameters: {seed: [1, 2], r: {values: [4], when: {seed: 1}}}", "outside any `when`"),
        ("strategy: asha, parameters: {seed: [1, 2]}", "is asha, expected grid or random"),
        ("strategy: pbt, parameters: {seed: [1, 2]}", "is pbt"),
        ("sampler: tpe, parameters: {seed: [1, 2]}", "is tpe"),
        ("max_trials: 3, parameters: {seed: [1, 2]}", "is 3 with 2 seeds"),
    ] {
        refused(&format!("{{{sweep}}}\n{MEAN}"), expected);
    }
    for (tied, expected) in [
        ("lora_alpa: {follows: r}", "did you mean `lora_alpha`"),
        ("r: {follows: lora_alpha}", "also in `sweep.parameters`"),
        ("optim: {follows: r}", "takes no number"),
        ("seed: {follows: r}", "neither the seed"),
        ("lora_alpha: {follows: lora_alpha}", "not tied itself"),
        ("lora_alpha: {follows: max_length}", "gives numbers"),
        ("lora_alpha: {follows: r, factor: 0}", "a factor above 0"),
    ] {
        refused(&format!("{{parameters: {{r: [4, 8]}}}}\nsweep_tied_keys: {{{tied}}}"), expected);
    }
    let alone = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{ALPHA}"));
    assert!(alone.unwrap_err().to_string().contains("unless the recipe has a `sweep`"));
}

pub(super) struct Admin;

impl Reader for Admin {
    fn name(&self) -> Option<&str> {
        None
    }

    fn may_read(&self, _: &Job) -> bool {
        true
    }
}

#[test]
fn a_group_that_wins_after_its_first_seed_was_removed_is_an_error_and_no_other_job() {
    let mut simulation = Simulation::new(0);
    let parameters = "parameters: {learning_rate: [1e-4, 2e-4, 3e-4], seed: [7, 1]}";
    simulation.begin(&format!("{{{parameters}}}\n{MEAN}"));
    let first = simulation.scored(&LOSSES).trials[4].job.unwrap();
    let now_ms = simulation.fleet.now_ms;
    simulation.fleet.apply(Command::RemoveFiles { jobs: [first].into(), now_ms }).reply.unwrap();
    let state = &mut simulation.fleet.state;
    let operation = retry(state, state.sweep("s").unwrap(), vec![5]);
    let entry = state.decide([Command::Clock { now_ms }, operation]);
    state.apply_entry(entry).reply.unwrap();
    simulation.scored(&[Some(0.5); 6]);
    let assert_removed = |state: &State| match resolve(state, &Admin, "sweep:s") {
        Err(NameError::NoResult(job, why)) => assert!(job == first && why.contains("removed")),
        other => panic!("{:?}", other.map(|target| target.job)),
    };
    assert_removed(&simulation.fleet.state);
    simulation.fleet.apply(Command::RemoveJobs { jobs: [first].into() }).reply.unwrap();
    assert_removed(&simulation.fleet.state);
}
