//! Changes and repairs of a sweep, and its lost trials.

use fleetune_scheduler::ends::ForecastSubjects;
use fleetune_scheduler::pipeline;
use fleetune_scheduler::state::{Command, Submitted};
use fleetune_scheduler::sweep::control::{
    fill, keep_pipelines, losses, losses_and_retry, lost_in_pipeline, retry, retry_candidates,
    set_concurrency, set_priority,
};
use fleetune_scheduler::sweep::progress::trial_counts;
use fleetune_shared::ending::Ending;
use fleetune_shared::sweep_control::TrialLosses;
use fleetune_shared::{
    AnnotationChange, JobSpec, PipelineSpec, StagePhase, StageSpec, StageView, StageWork, Work,
};

use super::*;

/// Grid whose first trial is the best.
const GRID: &str = "parameters: {learning_rate: [3e-4, 1e-7, 1e-1]}";

impl Simulation {
    fn operate(&mut self, operation: Command) {
        let Fleet { state, now_ms, .. } = &mut self.fleet;
        let entry = state.decide([Command::Clock { now_ms: *now_ms }, operation]);
        state.apply_entry(entry).reply.unwrap();
    }

    fn cancel(&mut self, job: JobId) {
        let now_ms = self.fleet.now_ms;
        self.fleet.apply(Command::Cancel { job, now_ms }).reply.unwrap();
    }

    /// Submits a changed copy of a job as `job retry` does.
    fn retry_job(&mut self, earlier: JobId, change: fn(&mut JobSpec)) -> JobId {
        let mut spec = JobSpec { sweep: None, ..self.fleet.job(earlier).spec.to_spec() };
        change(&mut spec);
        let Fleet { state, now_ms, .. } = &mut self.fleet;
        let request = RequestId(format!("after {}", state.last_job()));
        let command = Command::Submit { request, specs: vec![spec], now_ms: *now_ms };
        let operation = fill(state, &command, &[earlier], |_| true).unwrap();
        let entry = state.decide([command, operation]);
        let reply = state.apply_entry(entry.clone()).reply;
        let once = state.clone();
        state.apply_entry(entry);
        assert_eq!(*state, once, "a request that arrives twice");
        assert_eq!(reply, Ok(Reply::Submitted(vec![Submitted::Accepted(state.last_job())])));
        state.last_job()
    }

    fn retry_sweep(&mut self) -> Result<usize, Refusal> {
        let state = &self.fleet.state;
        let sweep = state.sweep("s").unwrap();
        let found = retry_candidates(state, sweep, self.fleet.now_ms);
        let shown = losses_and_retry(state, &self.view("s"), self.fleet.now_ms);
        assert_eq!(shown, (self.losses(), found.is_ok()));
        let found = found?;
        let trials = found.trials.iter().map(|it| it.0).take(found.wanted).collect();
        let operation = retry(state, sweep, trials);
        self.operate(operation);
        Ok(found.wanted)
    }

    fn losses(&self) -> TrialLosses {
        losses(&self.fleet.state, self.fleet.state.sweep("s").unwrap())
    }

    fn done_waiting_lost(&self) -> [u64; 3] {
        let counts =
            trial_counts(&self.fleet.state, &self.view("s"), &self.losses(), self.fleet.now_ms);
        [counts.done, counts.waiting, counts.lost]
    }

    /// Starts the pipeline `p`, whose only stage is the sweep `s`.
    fn with_pipeline(sweep: &str) -> Self {
        let mut simulation = Self::new(1);
        let work = StageWork::Sweep { spec: Box::new(spec(&format!("{{{sweep}}}"))) };
        let stages = vec![StageSpec { name: "search".into(), needs: Vec::new(), work }];
        let spec = Box::new(PipelineSpec { name: "p".into(), user: "ann".into(), stages });
        let (request, now_ms) = (RequestId("p".into()), simulation.fleet.now_ms);
        simulation.fleet.apply(Command::StartPipeline { request, spec, now_ms }).reply.unwrap();
        simulation.advance_pipeline();
        simulation
    }

    /// Returns the stage of that pipeline, after the leader's next decisions.
    fn advance_pipeline(&mut self) -> StageView {
        let fleet = &mut self.fleet;
        fleet.advance_pipelines();
        pipeline::view(&fleet.state, fleet.state.pipeline("p").unwrap(), 0).stages.remove(0)
    }

    fn lost_in_pipeline(&self) -> u64 {
        lost_in_pipeline(&self.fleet.state, self.fleet.state.pipeline("p").unwrap())
    }

    /// Starts a sweep, and lets its first trial fail.
    fn with_failure(sweep: &str) -> (Self, JobId) {
        let mut simulation = Self::new(1);
        simulation.begin(&format!("{{{sweep}}}"));
        let first = simulation.next().unwrap();
        simulation.fail(first, FailureKind::Input);
        (simulation, first)
    }
}

#[test]
fn an_unchanged_retry_fills_its_trial_under_every_strategy() {
    for strategy in ["grid", "random", "tpe", "asha", "hyperband", "pbt"] {
        for has_ended in [false, true] {
            let (mut simulation, first) =
                Simulation::with_failure(&format!("strategy: {strategy}, {GRID}"));
            if has_ended {
                simulation.finish("s", false);
                assert_eq!(simulation.losses().lost, 1, "{strategy}");
            }
            let again = simulation.retry_job(first, |spec| spec.priority = 3);
            // The earlier job no longer speaks for the trial.
            let change = AnnotationChange { add: vec!["old".into()], ..Default::default() };
            simulation.fleet.apply(Command::Annotate { job: first, change }).reply.unwrap();
            let found = simulation.finish("s", true);
            let trial = &found.trials[0];
            assert_eq!((trial.job, &trial.excluded), (Some(again), &None), "{strategy}");
            assert_eq!(trial.results[0].rung as usize + 1, found.rungs.len(), "{strategy}");
            assert_eq!(simulation.fleet.job(again).phase.kind(), JobPhase::Succeeded);
            let jobs = simulation.fleet.state.jobs();
            let complete = jobs.filter(|job| job.phase.kind() == JobPhase::Succeeded).count();
            assert!(complete >= 2, "{strategy}: the others run as they would: {found:?}");
            assert_eq!(simulation.losses().warnings("s"), [""; 0], "{strategy}");
        }
    }
}

#[test]
fn a_retry_that_cannot_fill_its_trial_is_named() {
    let (mut simulation, first) = Simulation::with_failure(GRID);
    let mut refused = |change: fn(&mut JobSpec), expected: &str| {
        let job = simulation.retry_job(first, change);
        assert_eq!(simulation.fleet.job(job).spec.sweep, None);
        let warning = simulation.losses().warnings("s").pop().unwrap();
        assert!(warning.starts_with(&format!("job {job} repeats trial 1 ")), "{warning}");
        assert!(warning.contains(expected), "{warning}");
    };
    refused(|spec| spec.user = "bob".into(), "another user");
    refused(|spec| spec.inputs[0].file.blob = BlobHash([2; 32]), "other input files");
    refused(
        |spec| {
            let file = RecipeKeys { seed: Some(7), ..spec.recipe().unwrap().keys().clone() };
            spec.work = Work::Train { recipe: Box::new(file.try_into().unwrap()) };
        },
        "it has another `",
    );
    let filling = simulation.retry_job(first, |_| ());
    simulation.retry_job(first, |_| ());
    assert!(simulation.losses().warnings("s").concat().contains("repeated already"));
    assert_eq!(simulation.view("s").trials[0].job, Some(filling));

    let (sweep, now_ms) = ("s".to_owned(), simulation.fleet.now_ms);
    simulation.fleet.apply(Command::ChangeSweep { sweep, change: SweepChange::Cancel, now_ms });
    simulation.retry_job(filling, |_| ());
    assert!(simulation.losses().warnings("s").concat().contains("the sweep was cancelled"));
    assert!(simulation.retry_sweep().is_err());
}

#[test]
#[ignore = "slow"]
fn trials_that_fitted_no_gpu_are_lost_until_the_sweep_repeats_them() {
    for strategy in ["random", "asha", "pbt"] {
        let mut simulation = Simulation { fleet: Fleet::with(&[("tiny", 1.0)]), random: 1 };
        let keys = format!("max_trials: 4, max_concurrent: 2, parameters: {{{RATES}}}");
        simulation.begin(&format!("{{strategy: {strategy}, {keys}}}"));
        assert_eq!(simulation.finish("s", false).trials.len(), 8, "{strategy}");
        let message = simulation.losses().message.unwrap();
        assert!(message.starts_with("4 of 4 trials could not run"), "{message}");
        assert!(message.contains("fits no GPU") && message.contains("sweep retry s"), "{message}");

        for (agent, gib) in GPUS {
            simulation.fleet.join(agent, gib, &[]);
        }
        assert_eq!(simulation.done_waiting_lost(), [0, 0, 4], "{strategy}");
        assert_eq!(simulation.retry_sweep(), Ok(4));
        assert_eq!(simulation.done_waiting_lost(), [0, 4, 0], "{strategy}");
        let (sweep, now_ms) = ("s".to_owned(), simulation.fleet.now_ms);
        let stale = Command::EndSweep { sweep, note: None, now_ms };
        assert!(simulation.fleet.apply(stale).reply.is_err());
        simulation.fleet.settle();
        assert_eq!(simulation.placed().len(), 2, "{strategy}");
        let found = simulation.finish("s", false);
        assert!(found.trials[..4].iter().all(|it| it.results[0].rung == 0), "{found:?}");
        assert!(found.trials.len() == 8 && found.best().is_some(), "{found:?}");
        assert_eq!(simulation.losses(), TrialLosses::default());
        assert!(simulation.retry_sweep().is_err());
    }
}

#[test]
fn a_late_member_of_a_population_trains_alone() {
    let (mut simulation, _) = Simulation::with_failure(&format!("strategy: pbt, {GRID}"));
    simulation.finish("s", false);
    assert_eq!(simulation.retry_sweep(), Ok(1));
    let results = simulation.finish("s", false).trials.remove(0).results;
    assert_eq!(Vec::from_iter(results.iter().map(|it| it.rung)), [9]);
}

#[test]
fn only_failures_that_nothing_replaces_are_losses() {
    let random = format!("strategy: random, parameters: {{{RATES}}}");
    for (sweep, lost) in [
        (GRID.to_owned(), 1),
        (format!("max_trials: 3, {random}"), 0),
        (format!("max_trials: 20, budget: {{steps: 90}}, {random}"), 0),
    ] {
        let (mut simulation, _) = Simulation::with_failure(&sweep);
        simulation.finish("s", false);
        assert_eq!(simulation.losses().lost, lost, "{sweep}");
        assert_eq!(simulation.done_waiting_lost()[2], lost, "{sweep}");
    }
    let mut simulation = Simulation::new(1);
    simulation.begin(&format!("{{{GRID}}}"));
    let cancelled = simulation.next().unwrap();
    simulation.cancel(cancelled);
    let diverged = simulation.next().unwrap();
    simulation.fail(diverged, FailureKind::Diverged);
    simulation.finish("s", false);
    simulation.fleet.apply(Command::RemoveJobs { jobs: [cancelled].into() }).reply.unwrap();
    assert_eq!(simulation.losses().lost, 0);
    assert_eq!(simulation.retry_sweep(), Ok(1), "a cancelled trial can be repeated");
}

#[test]
fn priority_and_concurrency_hold_for_later_trials() {
    let mut simulation = Simulation::new(1);
    simulation.begin(&format!("{{max_concurrent: 1, {GRID}}}"));
    let first = simulation.next().unwrap();
    let state = &simulation.fleet.state;
    let sweep = state.sweep("s").unwrap();
    assert!(set_concurrency(sweep, 0).is_err());
    for operation in [set_priority(state, sweep, 5), set_concurrency(sweep, 2)] {
        let subjects = ForecastSubjects::of(&simulation.fleet.state);
        simulation.operate(operation.unwrap());
        assert_ne!(ForecastSubjects::of(&simulation.fleet.state), subjects, "a stale forecast");
    }
    assert_eq!(simulation.fleet.job(first).spec.priority, 5);
    simulation.fleet.settle();
    assert_eq!(simulation.placed().len(), 2);
    simulation.finish("s", false);
    let priorities = simulation.fleet.state.jobs().map(|job| job.spec.priority);
    assert_eq!(Vec::from_iter(priorities), [5, 5, 5]);

    let name = simulation.begin("{parameters: {priority: [1, 2]}}");
    let state = &simulation.fleet.state;
    assert!(set_priority(state, state.sweep(&name).unwrap(), 5).is_err());
}

#[test]
fn a_pipeline_names_lost_trials_and_keeps_the_best_that_it_used() {
    let mut simulation = Simulation::with_pipeline(GRID);
    let first = simulation.next().unwrap();
    simulation.fail(first, FailureKind::Input);
    let used = simulation.finish("s", false).best().unwrap().job;
    assert!(simulation.retry_sweep().unwrap_err().to_string().contains("pipeline `p` uses"));
    let message = simulation.advance_pipeline().message.unwrap();
    assert_eq!(simulation.lost_in_pipeline(), 1);
    assert!(message.starts_with("1 of 3 combinations could not run (bad)"), "{message}");

    let ending = |simulation: &Simulation| {
        let state = &simulation.fleet.state;
        let view = pipeline::view(state, state.pipeline("p").unwrap(), 0);
        fleetune_scheduler::stage_status::stage_statuses(state, &view)[0].ending
    };
    assert_eq!(ending(&simulation), Some(Ending::Failed));

    let again = simulation.retry_job(first, |_| ());
    assert_eq!(simulation.finish("s", false).best().unwrap().job, Some(again));
    let stage = simulation.advance_pipeline();
    assert_eq!((stage.phase, stage.job), (StagePhase::Succeeded, used));
    assert_eq!(ending(&simulation), Some(Ending::Complete));
    assert!(stage.message.unwrap().contains("a better trial after the pipeline's end"));
}

#[test]
fn an_extension_does_not_change_what_a_pipeline_has_used() {
    let random = format!("strategy: random, max_trials: 1, parameters: {{{RATES}}}");
    let mut simulation = Simulation::with_pipeline(&random);
    assert_eq!(keep_pipelines(&simulation.fleet.state, "s"), None, "the sweep still runs");
    let used = simulation.finish("s", false).best().unwrap().job;
    simulation.advance_pipeline();
    let keep = keep_pipelines(&simulation.fleet.state, "s").unwrap();
    simulation.operate(keep);
    let (change, now_ms) = (SweepChange::Extend { trials: 8 }, simulation.fleet.now_ms);
    let extend = Command::ChangeSweep { sweep: "s".into(), change, now_ms };
    simulation.fleet.apply(extend).reply.unwrap();
    assert_eq!(simulation.advance_pipeline().job, used);
    simulation.finish("s", false);
    assert_eq!(simulation.advance_pipeline().job, used);
}

#[test]
fn a_pipeline_shows_nothing_of_a_later_sweep_with_the_name_of_its_own() {
    let mut simulation = Simulation::with_pipeline(GRID);
    simulation.finish("s", false);
    simulation.advance_pipeline();
    let jobs = simulation.fleet.state.jobs().map(|job| job.id).collect();
    simulation.fleet.apply(Command::RemoveJobs { jobs }).reply.unwrap();
    assert_eq!(simulation.begin(&format!("{{{GRID}}}")), "s");
    let first = simulation.next().unwrap();
    simulation.fail(first, FailureKind::Input);
    simulation.finish("s", false);
    let stage = simulation.advance_pipeline();
    assert_eq!((stage.job, stage.message.as_deref()), (None, Some("its sweep was removed")));
    assert_eq!(simulation.lost_in_pipeline(), 0);
}

#[test]
fn learning_rates_above_one_get_a_warning() {
    for (rates, is_warned) in
        [("[1e-4, 2]", true), ("{min: 1.0001, max: 1.01}", true), ("[1]", false)]
    {
        let found = warnings(&file(&format!("{{parameters: {{learning_rate: {rates}}}}}")));
        assert_eq!(found.concat().contains("a rate above 1"), is_warned, "{rates}");
    }
}
