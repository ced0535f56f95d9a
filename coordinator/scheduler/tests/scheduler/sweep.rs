//! Sweeps: expansion into trials, and whole sweeps on a simulated fleet.

mod alike;
mod control;
mod draws;
mod ends;
mod growth;
mod names;
mod progress;
mod pruning;
mod ranking;
mod stops;
pub(crate) mod storage;
mod winner;

use crate::scenario::{Fleet, artifact, checkpoint_with, model, name};
use fleetune_scheduler::admit;
use fleetune_scheduler::state::{Command, Refusal, Reply, Report, State, SweepTrial};
use fleetune_scheduler::sweep::check::{check, warnings};
use fleetune_scheduler::sweep::details::ranked_sweep;
use fleetune_scheduler::sweep::trials::{expand, prepare};
use fleetune_scheduler::sweep::{SweepError, check_extension, view};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{
    ArtifactFile, ArtifactKind, BlobHash, ByteSize, FailureKind, Input, InputRole, JobId,
    JobSelection, RequestId, SweepChange, SweepInputs, SweepPhase, SweepSpec, SweepView,
    TrainSummary,
};

fn file(sweep: &str) -> RecipeKeys {
    let text = format!("name: s\nmodel_name_or_path: m\ndataset_name: d\nsweep: {sweep}");
    RecipeKeys::read(&text).expect("a valid recipe")
}

pub(crate) fn spec(sweep: &str) -> SweepSpec {
    let rows = ArtifactFile {
        name: "rows.jsonl".to_owned().try_into().expect("a name"),
        blob: BlobHash([1; 32]),
        bytes: ByteSize(100),
    };
    let files = vec![Input { role: InputRole::Data, file: rows }];
    let inputs = SweepInputs { values: Default::default(), files, model: model() };
    let recipe = RecipeKeys { max_steps: Some(90), test_split_size: Some(0.1), ..file(sweep) };
    SweepSpec {
        name: "s".into(),
        user: "ann".into(),
        recipe,
        inputs: vec![inputs],
        dtype_for: None,
    }
}

#[test]
fn a_grid_is_every_combination_in_a_fixed_order() {
    let trials =
        expand(&file("{parameters: {r: [8, 16], learning_rate: [1e-4, 2e-4, 3e-4]}}")).unwrap();
    assert_eq!(trials.len(), 6);
    let keys: Vec<_> =
        trials.iter().map(|t| (t.keys["learning_rate"].as_str(), t.keys["r"].as_str())).collect();
    assert_eq!(keys[..3], [("0.0001", "8"), ("0.0001", "16"), ("0.0002", "8")]);
    assert_eq!(trials[5].recipe.name, "s-6");
    assert!(trials[0].recipe.keys().sweep.is_none(), "a trial is a plain recipe");
}

#[test]
fn a_random_draw_is_the_same_for_the_same_seed() {
    let sweep = |seed| {
        expand(&file(&format!(
            "{{method: random, trials: 20, seed: {seed}, parameters: {{r: [4, 8], \
             learning_rate: {{min: 1e-5, max: 1e-2, distribution: log_uniform}}}}}}"
        )))
        .unwrap()
    };
    assert_eq!(sweep(1), sweep(1));
    assert_ne!(sweep(1), sweep(2));
    let small = sweep(1).iter().filter(|t| t.recipe.schedule.learning_rate < 3e-4).count();
    assert!(
        (5..=15).contains(&small),
        "log-uniform: about half below the geometric mean, got {small} of 20"
    );
}

#[test]
fn bad_sweeps_are_refused_by_name() {
    let message = |sweep: &str| expand(&file(sweep)).unwrap_err().to_string();
    assert!(message("{parameters: {r: []}}").contains("`r` is an empty list"));
    let range = "{strategy: grid, parameters: {r: {min: 1, max: 2}}}";
    assert!(message(range).contains("`r` is a range"));
    assert!(message("{parameters: {ranks: [1]}}").contains("unknown key `ranks`"));
    assert!(message("{parameters: {r: [8, 0]}}").contains("trial 2 (r=0): recipe: `r` is 0"));
    assert!(message("{method: random, parameters: {r: {min: 2, max: 1}}}").contains("from 2 to 1"));
    assert!(message("{min_resource: 0.1, parameters: {r: [1]}}").contains("`sweep.min_resource`"));
    let many: Vec<_> = (0..400).map(|n| n.to_string()).collect();
    let many = many.join(",");
    let big = format!("{{parameters: {{seed: [{many}], max_steps: [{many}]}}}}");
    assert!(matches!(expand(&file(&big)), Err(SweepError::TooMany(160_000))));
}

#[test]
fn trials_are_compared_on_rows_held_out_for_all_of_them() {
    let mut recipe = file("{parameters: {r: [8, 16]}}");
    assert_eq!(prepare(&mut recipe), Ok(true));
    assert_eq!(recipe.test_split_size, Some(0.05));
    assert_eq!(prepare(&mut recipe), Ok(false));
}

/// A fleet that computes invented losses: those of better learning rates fall faster.
struct Simulation {
    fleet: Fleet,
    random: u64,
}

const GPUS: [(&str, f64); 3] = [("large", 24.0), ("middle", 12.0), ("small", 8.0)];

impl Simulation {
    fn new(seed: u64) -> Self {
        Self { fleet: Fleet::with(&GPUS), random: seed }
    }

    /// Returns one whose leader logs timings.
    fn current(seed: u64) -> Self {
        let mut fleet = Fleet::with(&[]);
        fleet.version = env!("CARGO_PKG_VERSION");
        for (agent, gib) in GPUS {
            fleet.join(agent, gib, &[]);
        }
        Self { fleet, random: seed }
    }

    fn draw(&mut self, below: u64) -> u64 {
        self.random =
            self.random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.random >> 33) % below
    }

    fn begin(&mut self, sweep: &str) -> String {
        self.begin_with(spec(sweep))
    }

    fn begin_with(&mut self, spec: SweepSpec) -> String {
        let request = RequestId(self.fleet.state.sweeps().count().to_string());
        let now_ms = self.fleet.now_ms;
        let command = Command::StartSweep { request, spec: Box::new(spec), now_ms };
        match self.fleet.apply(command).reply {
            Ok(Reply::Sweep(name)) => name,
            other => panic!("{other:?}"),
        }
    }

    fn placed(&self) -> Vec<JobId> {
        let jobs = self.fleet.state.jobs().filter(|job| job.lease().is_some());
        jobs.map(|job| job.id).collect()
    }

    /// Lets the current attempt of a job end as ordered.
    fn complete(&mut self, id: JobId) {
        self.fleet.start(id);
        let job = self.fleet.job(id);
        let part = job.pause_at().unwrap_or(1.0);
        let steps = (part * 90.0).ceil() as u64;
        let loss = loss(&job.spec.sweep_keys["learning_rate"], part);
        let kind =
            if job.pause_at().is_some() { ArtifactKind::Checkpoint } else { ArtifactKind::Adapter };
        let summary =
            Box::new(TrainSummary { steps, eval_metric: Some(loss), ..TrainSummary::default() });
        let report = Report::Finished { artifact: artifact(kind, steps), summary };
        let (agent, attempt) = (self.fleet.place(id).unwrap().to_owned(), job.attempt.0);
        assert!(self.fleet.report(id, attempt, &agent, report.clone()).reply.is_ok());
        assert!(self.fleet.report(id, attempt, &agent, report).reply.is_ok(), "a repeated report");
    }

    fn report(&mut self, id: JobId, report: Report) {
        self.fleet.start(id);
        let (agent, attempt) =
            (self.fleet.place(id).unwrap().to_owned(), self.fleet.job(id).attempt.0);
        self.fleet.report(id, attempt, &agent, report).reply.unwrap();
    }

    fn fail(&mut self, id: JobId, kind: FailureKind) {
        self.report(id, Report::Failed { kind, message: "bad".into(), vram_bytes_peak: None });
    }

    /// Returns the first job on a GPU, after all decisions.
    fn next(&mut self) -> Option<JobId> {
        self.fleet.settle();
        self.placed().first().copied()
    }

    fn extension(&self, name: &str, trials: u64) -> Result<(), String> {
        let Fleet { state, now_ms, .. } = &self.fleet;
        check_extension(state, state.sweep(name).unwrap(), trials, *now_ms)
            .map_err(|why| why.to_string())
    }

    /// Runs until the sweep has ended. With `faults`, agents are lost, machines fail, and the
    /// coordinator restarts.
    fn finish(&mut self, sweep: &str, faults: bool) -> SweepView {
        for _ in 0..2000 {
            self.fleet.settle();
            if self.view(sweep).phase != SweepPhase::Running {
                return self.details(sweep);
            }
            self.fleet.wait(60_000);
            let placed = self.placed();
            if placed.is_empty() {
                // The agents rest after machine failures.
                assert!(faults, "no trial runs: {:?}", self.view(sweep));
                continue;
            }
            let id = placed[self.draw(placed.len() as u64) as usize];
            match self.draw(if faults { 10 } else { 1 }) {
                7 => self.fleet.fault(id, "a driver error"),
                8 => {
                    let agent = self.fleet.place(id).unwrap().to_owned();
                    let now_ms = self.fleet.now_ms;
                    self.fleet.apply(Command::AgentLost { agent: name(&agent), now_ms });
                    self.fleet.join(&agent, GPUS.iter().find(|it| it.0 == agent).unwrap().1, &[]);
                }
                9 => {
                    let stored = serde_json::to_string(&self.fleet.state).unwrap();
                    let restored: State = serde_json::from_str(&stored).unwrap();
                    assert_eq!(restored, self.fleet.state);
                    self.fleet.state = restored;
                }
                _ => self.complete(id),
            }
        }
        panic!("the sweep does not end: {:?}", self.view(sweep));
    }

    fn view(&self, name: &str) -> SweepView {
        view::sweep(&self.fleet.state, self.fleet.state.sweep(name).unwrap(), self.fleet.now_ms)
    }

    fn details(&self, name: &str) -> SweepView {
        ranked_sweep(&self.fleet.state, self.view(name))
    }
}

/// Returns an invented loss after a part of the run, which depends only on the learning rate.
fn loss(learning_rate: &str, part: f64) -> f64 {
    let rate: f64 = learning_rate.parse().unwrap();
    let noise = blake3::hash(format!("{learning_rate} {part:.3}").as_bytes()).as_bytes()[0];
    (rate.ln() - 3e-4_f64.ln()).abs() + (2.0 - part) + f64::from(noise) / 200.0
}

const RATES: &str = "learning_rate: {min: 1e-6, max: 1e-1, distribution: log_uniform}";

fn rate(trial: &SweepTrial) -> String {
    trial.values["learning_rate"].to_string()
}

/// Returns the winner of plain successive halving, which waits at each rung for all trials.
fn plain_winner(trials: &[SweepTrial]) -> String {
    let mut rates: Vec<String> = trials.iter().map(rate).collect();
    for part in [1.0 / 9.0, 1.0 / 3.0, 1.0] {
        rates.sort_by(|a, b| loss(a, part).total_cmp(&loss(b, part)));
        rates.truncate(rates.len().div_ceil(3));
    }
    rates.swap_remove(0)
}

#[test]
#[ignore = "slow"]
fn halving_has_the_same_winner_despite_failures() {
    for seed in 0..30 {
        let mut simulation = Simulation::new(seed);
        let name = simulation.begin(&format!("{{max_trials: 24, parameters: {{{RATES}}}}}"));
        let found = simulation.finish(&name, seed % 3 > 0);
        assert_eq!(found.phase, SweepPhase::Ended, "{found:?}");
        let state = &simulation.fleet.state;
        let trials = &state.sweep(&name).unwrap().trials;
        assert_eq!(trials.len(), 24);
        assert!(trials.iter().all(|trial| trial.excluded.is_none()));
        let winner = plain_winner(trials);
        let complete = |trial: &SweepTrial| trial.results.last().is_some_and(|it| it.rung == 2);
        let won = trials.iter().find(|trial| rate(trial) == winner);
        assert!(won.is_some_and(complete), "seed {seed}: {winner} did not reach the end");
        let steps: u64 = trials.iter().map(|it| it.results.last().unwrap().step).sum();
        assert!(steps < 24 * 90 * 45 / 100, "seed {seed}: {steps} steps");
        let left = state.jobs().filter(|job| !job.is_final()).count();
        assert_eq!(left, 0, "paused trials have ended with the sweep");
        assert!(state.jobs().any(|job| job.phase.kind() == JobPhase::Pruned));
    }
}

#[test]
#[ignore = "slow"]
fn every_strategy_ends_with_a_complete_trial() {
    for strategy in ["random", "tpe", "hyperband", "asha"] {
        let mut simulation = Simulation::new(7);
        let sweep = format!("{{strategy: {strategy}, max_trials: 30, parameters: {{{RATES}}}}}");
        let name = simulation.begin(&sweep);
        let found = simulation.finish(&name, true);
        assert_eq!(found.trials.len(), 30, "{strategy}");
        let best = found.best().expect("a complete trial");
        assert!(best.results.last().unwrap().value.unwrap() < 4.0, "{strategy}: {best:?}");
        // Under Hyperband, too few trials begin at the same rung.
        let known = usize::from(strategy != "hyperband");
        assert_eq!(found.importance, vec![("learning_rate".to_owned(), 1.0); known], "{strategy}");
    }
}

#[test]
fn no_gpu_is_idle_while_a_trial_could_run() {
    let mut simulation = Simulation::new(1);
    simulation.begin(&format!("{{strategy: tpe, parameters: {{{RATES}}}}}"));
    for _ in 0..10 {
        simulation.fleet.settle();
        let state = &simulation.fleet.state;
        let busy = state.agents().filter(|agent| agent.allocations.jobs() > 0).count();
        assert_eq!(busy, GPUS.len());
        let id = simulation.placed()[0];
        simulation.complete(id);
    }
}

#[test]
fn a_sweep_is_paused_resumed_extended_and_cancelled() {
    let mut simulation = Simulation::new(3);
    let name = simulation.begin("{parameters: {learning_rate: [1e-4, 2e-4, 3e-4, 4e-4, 5e-4]}}");
    let change = |simulation: &mut Simulation, change| {
        let (sweep, now_ms) = (name.clone(), simulation.fleet.now_ms);
        simulation.fleet.apply(Command::ChangeSweep { sweep, change, now_ms }).reply
    };
    simulation.fleet.settle();
    change(&mut simulation, SweepChange::Pause).unwrap();
    let begun = simulation.view(&name).trials.len();
    while let Some(id) = simulation.placed().first() {
        simulation.complete(*id);
        simulation.fleet.settle();
    }
    assert_eq!(simulation.view(&name).trials.len(), begun, "a paused sweep begins no trial");
    change(&mut simulation, SweepChange::Resume).unwrap();
    assert_eq!(simulation.finish(&name, false).trials.len(), 5);
    assert!(matches!(change(&mut simulation, SweepChange::Pause), Err(Refusal::Sweep { .. })));
    change(&mut simulation, SweepChange::Extend { trials: 2 }).unwrap();
    assert_eq!(simulation.finish(&name, false).trials.len(), 5, "a grid has no more trials");

    let other = simulation.begin(&format!("{{parameters: {{{RATES}}}}}"));
    assert_eq!(other, "s-2", "the name was taken");
    simulation.fleet.settle();
    let (sweep, now_ms) = (other.clone(), simulation.fleet.now_ms);
    let cancel = Command::ChangeSweep { sweep, change: SweepChange::Cancel, now_ms };
    simulation.fleet.apply(cancel).reply.unwrap();
    assert_eq!(simulation.view(&other).phase, SweepPhase::Cancelled);
    assert!(simulation.fleet.state.jobs().all(|job| job.is_final()));
}

#[test]
fn invalid_and_too_large_trials_do_not_count() {
    let mut simulation = Simulation::new(5);
    let name = simulation.begin("{parameters: {r: [8, 0, 5000], learning_rate: [1e-4, 2e-4]}}");
    let found = simulation.finish(&name, false);
    let excluded: Vec<_> = found.trials.iter().filter_map(|it| it.excluded.as_deref()).collect();
    assert_eq!(excluded.len(), 4);
    assert!(excluded.iter().any(|why| why.contains("`r` is 0, expected")), "{excluded:?}");
    assert!(found.best().is_some());

    let name = simulation.begin("{parameters: {r: [0], save_steps: [1, 2, 3, 4, 5]}}");
    let found = simulation.finish(&name, false);
    assert!(found.trials.len() < 5, "{found:?}");
    assert!(found.note.as_ref().unwrap().contains("`r` is 0"));
}

#[test]
fn a_diverged_trial_is_worse_than_all_others() {
    let mut simulation = Simulation::new(5);
    let sweep = "{strategy: asha, max_trials: 3, parameters: {learning_rate: [1e-4, 2e-4, 1]}}";
    let name = simulation.begin(sweep);
    simulation.fleet.settle();
    let diverges = |simulation: &Simulation, id: JobId| {
        simulation.fleet.job(id).spec.sweep_keys["learning_rate"] == "1"
    };
    let id = simulation.placed().into_iter().find(|id| diverges(&simulation, *id)).unwrap();
    simulation.fail(id, FailureKind::Diverged);
    let found = simulation.finish(&name, false);
    let last = found.ranked().last().map(|index| &found.trials[*index]).unwrap();
    assert_eq!(last.values["learning_rate"], "1");
    assert_eq!(last.excluded, None, "it is a result of these values");
    assert!(found.best().is_some());
}

#[test]
#[ignore = "slow"]
fn population_finds_its_learning_rate_despite_failures() {
    let recipe = format!("{{strategy: pbt, max_trials: 8, parameters: {{{RATES}}}}}");
    let mut undisturbed = Simulation::new(0);
    let name = undisturbed.begin(&recipe);
    let expected = undisturbed.finish(&name, false);
    for seed in 0..5 {
        let mut simulation = Simulation::new(seed);
        let name = simulation.begin(&recipe);
        let sweep = simulation.finish(&name, seed > 0);
        assert_eq!((sweep.trials.len(), sweep.rungs.len()), (8, 10));
        let last =
            |trial: &fleetune_shared::TrialView| trial.results.last().unwrap().value.unwrap();
        assert!(sweep.trials.iter().all(|trial| trial.results.len() == 10));
        assert_eq!(sweep.trials, expected.trials, "seed {seed}");
        // Without copies, the worst would stay as far from the best rate as it began.
        let worst = sweep.trials.iter().map(last).fold(0.0, f64::max);
        let first = |trial: &fleetune_shared::TrialView| trial.results[0].value.unwrap();
        let worst_first = sweep.trials.iter().map(first).fold(0.0, f64::max);
        assert!(worst < worst_first - 2.0, "from {worst_first} to {worst}");
    }
}

#[test]
fn population_changes_only_resumable_keys() {
    let error = expand(&file("{strategy: pbt, parameters: {r: [4, 8]}}")).unwrap_err();
    assert!(error.to_string().contains("`r` cannot change during a run"), "{error}");
}

#[test]
fn submitted_sweep_is_checked_in_every_key_and_listed_value() {
    let one = "strategy: random, max_trials: 1, parameters";
    for (sweep, expected) in [
        ("metric: eval_acuracy, parameters: {r: [1]}", "`sweep.metric` is \"eval_acuracy\""),
        ("metric: rewards/accuracies, parameters: {task: [dpo, kto]}", "`sweep.metric` is"),
        ("parameters: {greater_is_better: [true]}", "changes how trials are ranked"),
        ("budget: {steps: 0}, parameters: {r: [1]}", "`sweep.budget` allows no trial"),
        ("parameters: {r: [8, 4000]}", "trial 2: recipe: `r` is 4000"),
        ("parameters: {r: [1], seed: {values: [1], when: {r: 2}}}", "never holds"),
        (
            "parameters: {r: {values: [1], when: {seed: 1}}, seed: {values: [1], when: {r: 1}}}",
            "never holds",
        ),
        // The only trial draws the valid value in one of the two orders.
        (&format!("{one}: {{notify: ['http://localhost', /a/program]}}"), "`notify` is"),
        (&format!("{one}: {{notify: [/a/program, 'http://localhost']}}"), "`notify` is"),
        (&format!("{one}: {{r: [8, 0]}}"), "`r` is 0"),
        (&format!("{one}: {{r: [0, 8]}}"), "`r` is 0"),
    ] {
        let admitted = admit::sweep(&State::default(), spec(&format!("{{{sweep}}}")));
        let error = admitted.expect_err(sweep).to_string();
        assert!(error.contains(expected), "{sweep}: {error}");
    }
    let part = draws::admitted(r#"{parameters: {dataset_text_field: ["a\nb"]}}"#, 1);
    assert_eq!(part.jobs[0].sweep_keys["dataset_text_field"], r#""a\nb""#);
    let keys: Vec<_> = (0..130).map(|key| format!("k{key}: [1, 2]")).collect();
    let huge = file(&format!("{{parameters: {{{}}}}}", keys.join(",")));
    assert_eq!(expand(&huge), Err(SweepError::TooMany(u128::MAX)));
}

#[test]
fn sweep_with_rewards_is_ranked_by_a_held_out_reward_that_all_trials_share() {
    let grpo = |keys: &str| {
        file(&format!("{keys}\ntask: grpo\nrewards: [{{expression: '1', name: one}}]"))
    };
    let prepared = |keys: &str| {
        let mut file = grpo(keys);
        prepare(&mut file).map(|_| warnings(&file).join("\n")).map_err(|error| error.to_string())
    };
    let weights = "parameters: {reward_weights: [[1], [2]]}";
    let two =
        "parameters: {rewards: [[{expression: '1', name: one}], [{expression: '2', name: two}]]}";
    for (keys, expected) in [
        ("{parameters: {r: [1]}}\neval_strategy: 'no'", "remove `eval_strategy: no`"),
        ("{metric: loss, parameters: {r: [1]}}", "`eval_reward` or `eval_rewards/NAME/mean`"),
        (
            "{metric: rewards/two/mean, parameters: {r: [1]}}",
            "`sweep.metric` is \"rewards/two/mean\"",
        ),
        (&format!("{{metric: rewards/one/mean, {two}}}"), "or `eval_rewards/two/mean`"),
        (&format!("{{strategy: asha, {weights}}}"), "changes what `eval_reward` measures"),
        (&format!("{{{weights}}}"), "set `sweep.metric: eval_rewards/one/mean`"),
        ("{parameters: {temperature: [0.5, 1]}}", "`temperature` changes what"),
    ] {
        let error = prepared(keys).expect_err(keys);
        assert!(error.contains(expected), "{keys}: {error}");
    }
    let named = format!("{{strategy: asha, metric: rewards/one/mean, {weights}}}");
    assert_eq!(prepared(&named), Ok(String::new()));
    assert_eq!(prepared("{strategy: asha, parameters: {beta: [0, 0.1]}}"), Ok(String::new()));
    let unprepared = check(&grpo("{parameters: {r: [1]}}"));
    assert!(unprepared.unwrap_err().to_string().contains("set `eval_dataset` or"));
}

#[test]
fn likely_mistakes_get_a_warning() {
    let warned = |sweep: &str| warnings(&spec(sweep).recipe).join("\n");
    assert_eq!(warned(&format!("{{parameters: {{{RATES}}}}}")), "");
    assert!(
        warned("{parameters: {learning_rate: {min: 1e-5, max: 1e-2}}}").contains("log_uniform")
    );
    assert!(warned("{goal: maximize, parameters: {r: [1]}}").contains("reverses"));
    assert!(warned("{parameters: {seed: [1, 2]}}").is_empty());
}

#[test]
fn stored_sweep_finishes_although_a_new_one_would_be_refused() {
    let mut simulation = Simulation::new(1);
    let name = simulation.begin("{metric: bleu, parameters: {learning_rate: [1e-6, 3e-4]}}");
    let found = simulation.finish(&name, false);
    assert_eq!((found.metric.as_str(), found.best()), ("eval_loss", Some(&found.trials[1])));

    let name =
        simulation.begin_with(SweepSpec { inputs: Vec::new(), ..spec("{parameters: {r: [1]}}") });
    assert_eq!(simulation.finish(&name, false).trials, []);
    assert!(simulation.extension(&name, 1).unwrap_err().contains("list of jobs"));
}

#[test]
fn next_best_trial_replaces_a_finalist_that_diverges() {
    for diverging in 1..=4 {
        let mut simulation = Simulation::new(1);
        let name = simulation.begin(&format!("{{max_trials: 4, parameters: {{{RATES}}}}}"));
        let mut left = diverging;
        while let Some(id) = simulation.next() {
            if left > 0 && simulation.fleet.job(id).pause_at().is_none() {
                left -= 1;
                simulation.fail(id, FailureKind::Diverged);
            } else {
                simulation.complete(id);
            }
        }
        let found = simulation.details(&name);
        assert_eq!((found.phase, left), (SweepPhase::Ended, 0));
        assert_eq!(found.best().is_some(), diverging < 4, "{found:?}");
        assert_eq!(found.trials[found.ranked()[3]].results.last().unwrap().value, None);
    }
}

#[test]
fn trial_that_stops_early_can_be_the_best() {
    let mut simulation = Simulation::new(1);
    let name = simulation.begin(&format!("{{max_trials: 3, parameters: {{{RATES}}}}}"));
    let id = simulation.next().unwrap();
    let summary = Box::new(TrainSummary { steps: 5, eval_metric: Some(0.1), ..Default::default() });
    simulation
        .report(id, Report::Finished { artifact: artifact(ArtifactKind::Adapter, 5), summary });
    assert_eq!(simulation.finish(&name, false).best().unwrap().job, Some(id));
}

#[test]
fn population_with_few_values_runs_to_the_end() {
    let mut simulation = Simulation::new(1);
    let name = simulation.begin("{strategy: pbt, parameters: {learning_rate: [1e-4, 2e-4, 1e-2]}}");
    let found = simulation.finish(&name, false);
    assert!(found.trials.len() == 3 && found.best().is_some(), "{found:?}");
}

#[test]
fn no_trial_begins_after_the_first_three_were_invalid() {
    let mut simulation = Simulation::new(1);
    let name = simulation.begin(&format!("{{max_concurrent: 2, parameters: {{{RATES}}}}}"));
    while let Some(id) = simulation.next() {
        simulation.fail(id, FailureKind::Input);
    }
    let found = simulation.view(&name);
    assert_eq!((found.phase, found.trials.len()), (SweepPhase::Ended, 4));
    assert!(simulation.extension(&name, 1).unwrap_err().contains("all invalid"));
}

#[test]
fn extension_adds_its_trials_or_is_refused() {
    let mut simulation = Simulation::new(1);
    let three = "parameters: {learning_rate: [1e-4, 2e-4, 3e-4]}";
    for (sweep, trials, expected) in [
        (three.to_owned(), 1, "all combinations"),
        (format!("strategy: random, {three}"), 1, "all combinations"),
        (format!("max_trials: 2, {three}"), 2, "only 1 more"),
        (format!("max_trials: 2, {three}"), u64::MAX, "at most 1000"),
        (format!("max_trials: 1, budget: {{steps: 5}}, {three}"), 1, "budget is spent"),
        (format!("strategy: pbt, max_trials: 2, {three}"), 1, "cannot grow"),
    ] {
        let name = simulation.begin(&format!("{{{sweep}}}"));
        simulation.finish(&name, false);
        let error = simulation.extension(&name, trials).expect_err(&sweep);
        assert!(error.contains(expected), "{sweep}: {error}");
    }
    let name = simulation.begin(&format!("{{max_trials: 2, {three}}}"));
    assert_eq!(simulation.extension(&name, 1), Ok(()));
    let (change, now_ms) = (SweepChange::Extend { trials: 1 }, simulation.fleet.now_ms);
    simulation.fleet.apply(Command::ChangeSweep { sweep: name.clone(), change, now_ms });
    assert!(simulation.extension(&name, 1).is_err(), "planned trials count");
    assert_eq!(simulation.finish(&name, false).trials.len(), 3);
}

#[test]
fn extension_keeps_a_pause_unless_an_earlier_leader_decided_it() {
    let mut simulation = Simulation::new(1);
    let name =
        simulation.begin(&format!("{{strategy: random, max_trials: 3, parameters: {{{RATES}}}}}"));
    let now_ms = simulation.fleet.now_ms;
    let command = |change| Command::ChangeSweep { sweep: name.clone(), change, now_ms };
    let extend = || command(SweepChange::Extend { trials: 1 });
    let released = simulation.fleet.state.decide(extend());
    simulation.fleet.apply(command(SweepChange::Pause));

    let mut replayed = simulation.fleet.state.clone();
    replayed.apply_entry(released);
    assert_eq!(replayed.sweep(&name).unwrap().phase, SweepPhase::Running);

    simulation.fleet.apply(extend()).reply.unwrap();
    assert_eq!((simulation.next(), simulation.view(&name).phase), (None, SweepPhase::Paused));
    simulation.fleet.apply(command(SweepChange::Resume));
    for results in [4, 5] {
        let trials = simulation.finish(&name, false).trials;
        assert_eq!(trials.iter().filter(|trial| !trial.results.is_empty()).count(), results);
        simulation.fleet.apply(extend()).reply.unwrap();
    }
}

#[test]
fn trials_with_different_groups_are_measured_on_equally_many_answers() {
    for (keys, values, expected) in [
        ("", "[2, 8, 4]", 8),
        ("", "{min: 2, max: 4, step: 2}", 4),
        ("num_generations_eval: 3", "[2, 4]", 3),
    ] {
        let mut recipe = file(&format!(
            "{{parameters: {{num_generations: {values}}}}}\ntask: grpo\nrewards: [{{expression: '1'}}]\n{keys}"
        ));
        prepare(&mut recipe).unwrap();
        for trial in expand(&recipe).unwrap() {
            assert_eq!(trial.recipe.objective.online().unwrap().generation.group_eval, expected);
        }
    }
}

#[test]
fn best_trial_is_kept_and_ages_from_the_end_of_its_sweep() {
    let mut simulation = Simulation::new(1);
    simulation.fleet.stopwatch = Some((1, 0));
    let name =
        simulation.begin("{max_concurrent: 1, parameters: {learning_rate: [1e-7, 3e-4, 0.1]}}");
    let [worse, best] = [(); 2].map(|()| {
        let id = simulation.next().unwrap();
        simulation.complete(id);
        id
    });
    simulation.fleet.wait(1000);
    let (state, then_ms) = (&simulation.fleet.state, simulation.fleet.now_ms);
    assert_eq!(storage::expired(&simulation.fleet, 0), [worse].into());
    let old = JobSelection { ended_before_ms: Some(then_ms), ..JobSelection::default() };
    assert_eq!(state.removal(&old).unwrap().jobs, [worse].into());
    let named = JobSelection { jobs: [best].into(), ..old };
    assert!(matches!(state.removal(&named), Err(Refusal::Sweep { .. })));

    let ended_ms = simulation.finish(&name, false).ended_ms.unwrap();
    simulation.fleet.wait(1000);
    let age_ms = simulation.fleet.now_ms - ended_ms;
    assert!(!storage::expired(&simulation.fleet, age_ms).contains(&best));
    assert!(storage::expired(&simulation.fleet, age_ms - 1).contains(&best));
    assert!(simulation.fleet.state.removal(&named).is_ok());
}

#[test]
fn a_stopped_trial_counts_with_the_value_of_its_weights_and_a_pruned_one_keeps_its_checkpoint() {
    let mut simulation = Simulation::new(1);
    let name = simulation
        .begin("{strategy: asha, trials: 9, parameters: {learning_rate: {min: 1e-5, max: 1e-2}}}");
    let mut stop_next = |eval_metric| {
        let job = simulation.next().unwrap();
        let artifact = checkpoint_with(10, "report.json w");
        let summary = Box::new(TrainSummary { eval_metric: Some(99.0), ..TrainSummary::default() });
        simulation.report(job, Report::Finished { artifact, summary });
        simulation.fleet.stop(job, None);
        simulation.fleet.end_stops(&TrainSummary { eval_metric, ..TrainSummary::default() });
        Some(job)
    };
    let (evaluated, unevaluated) = (stop_next(Some(-1.0)), stop_next(None));
    let view = simulation.finish(&name, false);
    assert_eq!(view.best().unwrap().job, evaluated);
    assert!(view.trials.iter().any(|trial| trial.job == unevaluated && trial.excluded.is_some()));
    let pruned = simulation.fleet.state.jobs().find(|job| job.phase.kind() == JobPhase::Pruned);
    assert!(pruned.unwrap().resumable_checkpoint().is_some());
}
