//! Stops of whole sweeps and pipelines, and what may follow them.

use fleetune_scheduler::pipeline::steps;
use fleetune_scheduler::stage_status::stage_statuses;
use fleetune_scheduler::state::Command;
use fleetune_scheduler::state::group_stop::GroupStop;
use fleetune_scheduler::sweep::control::{fill, reopening_cancelled, retry_candidates};
use fleetune_scheduler::sweep::progress::trial_counts;
use fleetune_scheduler::sweep::stopped::replacing;
use fleetune_scheduler::{pipeline, sweep};
use fleetune_shared::ending::Ending;
use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{
    JobSpec, MergeSpec, PipelinePhase, PipelineSpec, PipelineView, StageNeed, StagePhase,
    StageSpec, StageWork, Work,
};

use super::*;
use crate::scenario::{asks, needs, phase};

/// Grid that runs one trial at a time. Its second trial is the best.
const GRID: &str = "{max_concurrent: 1, parameters: {learning_rate: [1e-5, 3e-4, 1e-2]}}";
/// Step at which stopped jobs save, of 90.
const SAVED_STEP: u64 = 9;

fn stage(name: &str, work: StageWork, after: &[u32]) -> StageSpec {
    let needs = after.iter().map(|stage| StageNeed { stage: *stage, role: None });
    StageSpec { name: name.into(), needs: needs.collect(), work }
}

fn search(sweep: &str) -> StageWork {
    StageWork::Sweep { spec: Box::new(spec(sweep)) }
}

/// Returns a training that differs from those with other seeds, so that none is reused for another.
fn training(seed: u64) -> StageWork {
    StageWork::Job { spec: Box::new(asks(1.0, &format!("seed: {seed}"))) }
}

/// Returns a sweep and a training that run side by side, each with a later stage.
fn two_branches(sweep: &str) -> Vec<StageSpec> {
    vec![
        stage("search", search(sweep), &[]),
        stage("tune", training(1), &[]),
        stage("after-search", training(2), &[0]),
        stage("after-tune", training(3), &[1]),
    ]
}

impl Simulation {
    fn start_pipeline(&mut self, name: &str, stages: Vec<StageSpec>) {
        let spec = Box::new(PipelineSpec { name: name.into(), user: "ann".into(), stages });
        let (request, now_ms) = (RequestId(name.into()), self.fleet.now_ms);
        self.fleet.apply(Command::StartPipeline { request, spec, now_ms }).reply.unwrap();
        self.lead();
    }

    /// Lets the leader decide until nothing changes. Stopped weights have a bad loss.
    fn lead(&mut self) {
        loop {
            self.fleet.end_stops(&TrainSummary { eval_metric: Some(99.0), ..Default::default() });
            self.fleet.settle();
            let planned = steps(&self.fleet.state, self.fleet.now_ms);
            if planned.is_empty() {
                return;
            }
            for step in planned {
                self.fleet.apply_now(step).reply.unwrap();
            }
        }
    }

    fn stop_group(&mut self, kind: GroupKind, name: &str) {
        let stop = GroupStop { kind, name: name.into(), reason: "stopped by ann".into() };
        self.fleet.apply_now(Command::StopGroup(stop)).reply.unwrap();
    }

    /// Lets a job that is on a GPU begin its steps.
    fn train(&mut self, job: JobId) {
        self.report(job, Report::Started { steps_total: 90 });
    }

    /// Lets a running job save and leave its GPU.
    fn save(&mut self, job: JobId) {
        let files = "report.json adapter_config.json adapter_model.safetensors";
        let before = self.fleet.job(job).checkpoint.as_ref().map_or(0, |it| it.step);
        let artifact = checkpoint_with(before + SAVED_STEP, files);
        let agent = self.fleet.place(job).unwrap().to_owned();
        let attempt = self.fleet.job(job).attempt.0;
        self.fleet.report(job, attempt, &agent, Report::Checkpoint { artifact }).reply.unwrap();
        self.fleet.release(job);
    }

    /// Lets a job run to its end or its next rung.
    fn run(&mut self, job: JobId) {
        if self.fleet.job(job).trial.is_some() {
            self.complete(job);
        } else {
            self.fleet.start(job);
            self.fleet.finish(job);
        }
        self.lead();
    }

    fn run_all(&mut self) {
        while let Some(job) = self.placed().first() {
            self.run(*job);
        }
    }

    /// Lets the next leader begin from a snapshot.
    fn restore(&mut self) {
        let snapshot = serde_json::to_string(&self.fleet.state).unwrap();
        let restored: State = serde_json::from_str(&snapshot).unwrap();
        assert_eq!(restored, self.fleet.state);
        self.fleet.state = restored;
    }

    /// Does what `job resume` does, and returns the new job.
    fn resume(&mut self, from: JobId) -> JobId {
        let Fleet { state, now_ms, .. } = &mut self.fleet;
        let earlier = state.job(from).unwrap();
        let command = Command::Resume {
            request: RequestId(format!("resume {from}")),
            spec: Box::new(JobSpec { sweep: None, ..earlier.spec.to_spec() }),
            checkpoint: earlier.resumable_checkpoint().unwrap().clone(),
            from: Some(from),
            now_ms: *now_ms,
        };
        let operation = fill(state, &command, &[from], |_| true).unwrap();
        let operation = reopening_cancelled(state, replacing(state, operation));
        let entry = state.decide([command, operation]);
        state.apply_entry(entry).reply.unwrap();
        state.last_job()
    }

    fn pipeline(&self, name: &str) -> PipelineView {
        pipeline::view(&self.fleet.state, self.fleet.state.pipeline(name).unwrap(), 0)
    }

    fn job_phases(&self) -> Vec<&'static str> {
        self.fleet.state.jobs().map(phase).collect()
    }

    /// Runs the first trial of [`GRID`] to its end, and stops the group during the second.
    fn stop_in_second_trial(&mut self, kind: GroupKind, name: &str) {
        self.lead();
        self.run(JobId(1));
        self.train(JobId(2));
        self.stop_group(kind, name);
        self.save(JobId(2));
        self.lead();
    }
}

#[test]
fn a_stopped_pipeline_begins_nothing_more_in_any_branch() {
    let mut simulation = Simulation::current(1);
    simulation.start_pipeline("p", two_branches(GRID));
    let (tune, trial) = (JobId(1), JobId(2));
    simulation.train(tune);
    simulation.train(trial);
    simulation.stop_group(GroupKind::Pipeline, "p");
    simulation.restore();

    // One branch has its weights while the other still saves.
    simulation.save(tune);
    simulation.lead();
    assert_eq!(simulation.job_phases(), ["succeeded", "running"]);
    assert_eq!(simulation.pipeline("p").phase, PipelinePhase::Running);
    simulation.restore();
    simulation.save(trial);
    simulation.lead();
    assert_eq!(simulation.job_phases(), ["succeeded", "succeeded"]);
    assert_eq!(simulation.pipeline("p").phase, PipelinePhase::Cancelled);
    let sweep = simulation.details("s");
    assert_eq!((sweep.phase, sweep.best().unwrap().job), (SweepPhase::Cancelled, Some(trial)));
}

#[test]
fn decisions_that_are_older_than_a_stop_are_refused() {
    let mut simulation = Simulation::current(1);
    simulation.start_pipeline("p", two_branches(GRID));
    simulation.fleet.start(JobId(1));
    simulation.fleet.finish(JobId(1));
    simulation.complete(JobId(2));
    let Fleet { state, now_ms, .. } = &simulation.fleet;
    let planned = [steps(state, *now_ms).concat(), sweep::decide(state, *now_ms)].concat();
    assert!(matches!(planned[..], [Command::BeginStage { .. }, Command::BeginTrial { .. }]));

    simulation.stop_group(GroupKind::Pipeline, "p");
    for command in planned {
        let refusal = simulation.fleet.apply(command).reply.unwrap_err().to_string();
        assert!(refusal.contains("was stopped"), "{refusal}");
    }
    assert_eq!(simulation.fleet.state.last_job(), JobId(2));
}

#[test]
fn a_stopped_pipeline_is_cancelled_unless_each_stage_has_kept_its_work() {
    let work = Work::Merge(MergeSpec { adapter_of: None });
    let merge = StageWork::Job { spec: Box::new(JobSpec { work, ..needs(1.0) }) };
    for (work, has_steps, job, ended) in [
        (training(1), true, "succeeded", PipelinePhase::Succeeded),
        (training(1), false, "cancelled", PipelinePhase::Cancelled),
        (merge, false, "cancelled", PipelinePhase::Cancelled),
    ] {
        let mut simulation = Simulation::current(1);
        simulation.start_pipeline("p", vec![stage("only", work, &[])]);
        if has_steps {
            simulation.train(JobId(1));
        }
        simulation.stop_group(GroupKind::Pipeline, "p");
        if has_steps {
            simulation.save(JobId(1));
        }
        simulation.lead();
        assert_eq!((simulation.job_phases(), simulation.pipeline("p").phase), (vec![job], ended));
        let before = simulation.fleet.state.clone();
        simulation.stop_group(GroupKind::Pipeline, "p");
        assert_eq!(simulation.fleet.state, before, "a stop after the end changes nothing");
    }
}

#[test]
fn nothing_but_a_resumed_job_runs_in_a_stopped_sweep() {
    let mut simulation = Simulation::current(1);
    simulation.begin(GRID);
    simulation.lead();
    simulation.train(JobId(1));
    let change = |simulation: &mut Simulation, change| {
        let now_ms = simulation.fleet.now_ms;
        simulation.fleet.apply(Command::ChangeSweep { sweep: "s".into(), change, now_ms }).reply
    };
    // Neither an earlier pause nor a later one keeps it from ending.
    change(&mut simulation, SweepChange::Pause).unwrap();
    simulation.stop_group(GroupKind::Sweep, "s");
    change(&mut simulation, SweepChange::Pause).unwrap();
    assert!(change(&mut simulation, SweepChange::Resume).is_err());
    assert!(change(&mut simulation, SweepChange::Extend { trials: 1 }).is_err());
    assert!(simulation.extension("s", 1).unwrap_err().contains("it was stopped"));
    let state = &simulation.fleet.state;
    let retry = retry_candidates(state, state.sweep("s").unwrap(), 0).unwrap_err();
    assert!(retry.to_string().contains("the sweep was stopped"), "{retry}");
    simulation.save(JobId(1));
    simulation.lead();
    assert_eq!(simulation.job_phases(), ["succeeded"]);
    assert_eq!(simulation.view("s").phase, SweepPhase::Cancelled);

    // A later sweep of the same name is not stopped.
    simulation.fleet.apply(Command::RemoveJobs { jobs: [JobId(1)].into() }).reply.unwrap();
    assert_eq!(simulation.begin(GRID), "s");
    assert_eq!(simulation.finish("s", false).trials.len(), 3);
}

#[test]
fn a_resumed_job_completes_its_trial_after_a_stop_or_a_cancel() {
    for is_stop in [true, false] {
        let mut simulation = Simulation::current(1);
        simulation.begin(GRID);
        if is_stop {
            simulation.stop_in_second_trial(GroupKind::Sweep, "s");
            let advice = simulation.details("s").warnings().concat();
            assert!(advice.contains("`fleetune job resume 2` completes"), "{advice}");
        } else {
            simulation.lead();
            simulation.run(JobId(1));
            simulation.train(JobId(2));
            simulation.save(JobId(2));
            let (sweep, change, now_ms) =
                ("s".into(), SweepChange::Cancel, simulation.fleet.now_ms);
            simulation.fleet.apply(Command::ChangeSweep { sweep, change, now_ms }).reply.unwrap();
        }
        assert_eq!(simulation.details("s").best().unwrap().job, Some(JobId(1)));

        let resumed = simulation.resume(JobId(2));
        // The leader may have planned the end before the job came.
        let end = Command::EndSweep { sweep: "s".into(), note: None, now_ms: 0 };
        assert!(simulation.fleet.apply(end).reply.is_err());
        simulation.lead();
        assert_eq!(simulation.view("s").phase, SweepPhase::Running, "a wait lasts until its end");
        simulation.run_all();
        let sweep = simulation.details("s");
        assert_eq!((sweep.phase, sweep.trials.len()), (SweepPhase::Cancelled, 2));
        assert_eq!(sweep.best().unwrap().job, Some(resumed));
        assert_eq!(sweep.warnings(), [""; 0]);
    }
}

#[test]
fn the_advice_names_all_stopped_trials_and_those_without_a_value_are_not_done() {
    for (eval_metric, done) in [(Some(1.0), 2), (None, 0)] {
        let mut simulation = Simulation::current(1);
        simulation.begin(&GRID.replace("max_concurrent: 1", "max_concurrent: 2"));
        simulation.lead();
        let jobs = [JobId(1), JobId(2)];
        jobs.into_iter().for_each(|job| simulation.train(job));
        simulation.stop_group(GroupKind::Sweep, "s");
        jobs.into_iter().for_each(|job| simulation.save(job));
        simulation.fleet.end_stops(&TrainSummary { eval_metric, ..Default::default() });
        simulation.lead();
        let sweep = simulation.details("s");
        let counts = trial_counts(&simulation.fleet.state, &sweep, &Default::default(), 0);
        assert_eq!(counts.done, done);
        let advice = sweep.warnings().concat();
        assert_eq!(advice.contains("job resume 1-2` completes those"), done > 0, "{advice}");
    }
}

#[test]
fn a_stopped_trial_shows_the_share_of_its_run_that_it_has_seen() {
    let mut simulation = Simulation::current(1);
    simulation.begin(&GRID.replace("max_concurrent", "strategy: asha, max_concurrent"));
    simulation.lead();
    simulation.train(JobId(1));
    simulation.stop_group(GroupKind::Sweep, "s");
    simulation.save(JobId(1));
    simulation.lead();
    let sweep = simulation.details("s");
    assert_eq!(sweep.seen(sweep.best().unwrap()), Some(0.1), "9 of 90 steps");

    simulation.resume(JobId(1));
    simulation.lead();
    simulation.run_all();
    let sweep = simulation.details("s");
    assert_eq!(sweep.seen(sweep.best().unwrap()), Some(1.0));
}

fn search_then_train() -> Vec<StageSpec> {
    vec![stage("search", search(GRID), &[]), stage("after", training(1), &[0])]
}

#[test]
fn a_new_pipeline_trains_only_the_trials_that_a_stop_has_left_unfinished() {
    let mut simulation = Simulation::current(1);
    simulation.start_pipeline("p", search_then_train());
    simulation.stop_in_second_trial(GroupKind::Pipeline, "p");
    let mut stopped = simulation.pipeline("p");
    // The state forgets the kind of the end once the sweep runs again.
    let said = stopped.stages[0].message.replace("its sweep was cancelled or stopped".into());
    assert_eq!(said.as_deref(), Some("its sweep was stopped"));

    // The priority changes no result, and holds from now on.
    let mut stages = search_then_train();
    if let StageWork::Sweep { spec } = &mut stages[0].work {
        spec.recipe.priority = Some(2);
    }
    simulation.start_pipeline("q", stages);
    simulation.restore();
    assert_eq!(simulation.pipeline("p"), stopped);
    simulation.run_all();
    let sweep = simulation.details("s");
    let jobs = Vec::from_iter(sweep.trials.iter().filter_map(|trial| trial.job));
    assert_eq!((sweep.phase, jobs), (SweepPhase::Ended, [1, 3, 4].map(JobId).to_vec()));
    assert_eq!(simulation.fleet.job(JobId(4)).spec.priority, 2);
    let continued = simulation.pipeline("q");
    assert_eq!(continued.phase, PipelinePhase::Succeeded);
    let search = &continued.stages[0];
    assert_eq!((search.phase, search.job), (StagePhase::Succeeded, Some(JobId(3))));
    assert_eq!(simulation.pipeline("p"), stopped);
    let statuses = stage_statuses(&simulation.fleet.state, &stopped);
    assert_eq!(statuses[0].ending, Some(Ending::Cancelled));
}

#[test]
fn a_continued_sweep_stops_with_its_new_pipeline() {
    let mut simulation = Simulation::current(1);
    simulation.start_pipeline("p", search_then_train());
    simulation.stop_in_second_trial(GroupKind::Pipeline, "p");
    simulation.start_pipeline("q", search_then_train());
    simulation.stop_group(GroupKind::Pipeline, "p");
    assert_eq!(simulation.placed(), [JobId(3)], "the earlier pipeline has ended");
    simulation.stop_group(GroupKind::Pipeline, "q");
    simulation.lead();
    assert_eq!(simulation.job_phases(), ["succeeded"; 3]);
    assert_eq!(simulation.fleet.job(JobId(3)).resumed_from, Some(JobId(2)));
    assert_eq!(simulation.pipeline("q").phase, PipelinePhase::Cancelled);
}

#[test]
fn a_resumed_job_fills_a_trial_that_a_second_stop_kept_from_beginning_again() {
    let mut simulation = Simulation::current(1);
    let grid = GRID.replace("max_concurrent: 1", "max_concurrent: 3");
    simulation.start_pipeline("p", vec![stage("search", search(&grid), &[])]);
    simulation.run(JobId(1));
    let unfinished = [JobId(2), JobId(3)];
    for job in unfinished {
        simulation.train(job);
    }
    simulation.stop_group(GroupKind::Pipeline, "p");
    for job in unfinished {
        simulation.save(job);
    }
    simulation.lead();
    // One trial at a time, so that the third still waits for a job.
    simulation.start_pipeline("q", search_then_train());
    simulation.stop_group(GroupKind::Pipeline, "q");
    simulation.lead();
    assert_eq!(simulation.view("s").trials[2].job, None);

    let resumed = simulation.resume(JobId(3));
    assert_eq!(simulation.view("s").trials[2].job, Some(resumed));
    assert!(simulation.details("s").stopping);
}

#[test]
fn a_stopped_sweep_is_not_continued_with_other_values_or_without_a_stored_result() {
    for is_removed in [false, true] {
        let mut simulation = Simulation::current(1);
        simulation.start_pipeline("p", search_then_train());
        simulation.stop_in_second_trial(GroupKind::Pipeline, "p");
        let mut grid = GRID.to_owned();
        if is_removed {
            let removal = Command::RemoveFiles { jobs: [1, 2].map(JobId).into(), now_ms: 0 };
            simulation.fleet.apply(removal).reply.unwrap();
        } else {
            grid = grid.replace("1e-2", "2e-2");
        }
        simulation.start_pipeline("q", vec![stage("search", search(&grid), &[])]);
        assert_eq!(simulation.pipeline("q").stages[0].sweep.as_deref(), Some("s-2"));
    }
}

/// Stops a pipeline with two branches at a drawn moment, among lost agents and new leaders, and
/// then runs it again. Returns whether the second run has continued the sweep.
fn stop_at_random(seed: u64) -> bool {
    let strategy = ["grid", "random", "asha", "hyperband", "tpe", "pbt"][seed as usize % 6];
    let rates = "learning_rate: [1e-5, 1e-4, 3e-4, 1e-2]";
    let sweep = format!("{{strategy: {strategy}, parameters: {{{rates}}}}}");
    let mut simulation = Simulation::current(seed);
    simulation.start_pipeline("p", two_branches(&sweep));
    for _ in 0..simulation.draw(7) {
        let placed = simulation.placed();
        let job = placed[simulation.draw(placed.len() as u64) as usize];
        simulation.run(job);
    }
    for job in simulation.placed() {
        if simulation.draw(4) > 0 {
            simulation.train(job);
        }
    }
    let jobs = simulation.fleet.state.jobs();
    let finished = Vec::from_iter(jobs.filter(|it| phase(it) == "succeeded").map(|it| it.id));
    let last_job = simulation.fleet.state.last_job();

    simulation.stop_group(GroupKind::Pipeline, "p");
    simulation.lead();
    while let Some(&job) = simulation.placed().first() {
        match simulation.draw(6) {
            0 => simulation.restore(),
            1 => simulation.stop_group(GroupKind::Pipeline, "p"),
            2 => simulation.fleet.fault(job, "a driver error"),
            // It has reached its end before it heard of the stop.
            3 if simulation.fleet.job(job).pause_at().is_none() => simulation.run(job),
            _ => simulation.save(job),
        }
        simulation.lead();
    }
    assert_eq!(simulation.fleet.state.last_job(), last_job, "a job came after the stop");
    assert!(simulation.fleet.state.jobs().all(|job| job.is_final()));
    assert!(simulation.view("s").phase.is_final());
    assert_ne!(simulation.pipeline("p").phase, PipelinePhase::Running);

    // The agents rest after machine failures.
    simulation.fleet.wait(3_600_000);
    simulation.start_pipeline("q", two_branches(&sweep));
    simulation.run_all();
    let again = simulation.pipeline("q");
    assert_eq!(again.phase, PipelinePhase::Succeeded);
    let trials = simulation.view(again.stages[0].sweep.as_ref().unwrap()).trials;
    let mut used = Vec::from_iter(trials.iter().filter_map(|trial| trial.job));
    used.extend(again.stages.iter().filter_map(|stage| stage.job));
    assert!(finished.iter().all(|job| used.contains(job)), "{finished:?} had finished: {used:?}");
    again.stages[0].phase == StagePhase::Succeeded && again.stages[0].sweep.as_deref() == Some("s")
}

#[test]
#[ignore = "slow"]
fn no_job_follows_a_drawn_stop_and_no_finished_one_is_repeated() {
    let mut continued = 0;
    for seed in 0..60 {
        eprintln!("seed {seed}");
        continued += u64::from(stop_at_random(seed));
    }
    assert!(continued > 0, "no seed has continued a sweep");
}
