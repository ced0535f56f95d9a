//! Stopped trials, and the agreement of all readers about the winner of a sweep.

use std::collections::BTreeMap;

use fleetune_scheduler::compare::order::follow_sweep;
use fleetune_scheduler::compare::run::WholeRun;
use fleetune_scheduler::compare::table::compare_runs;
use fleetune_scheduler::compare::{Comparison, Order};
use fleetune_scheduler::pipeline;
use fleetune_scheduler::serving::{NameError, resolve};
use fleetune_scheduler::stage_status::stage_statuses;
use fleetune_scheduler::state::{Command, Job, StageStart};
use fleetune_scheduler::sweep::control::{fill, losses_in, retry, retry_candidates};
use fleetune_scheduler::sweep::details::ranked_sweep;
use fleetune_scheduler::sweep::progress::{trial_counts, view_with};
use fleetune_scheduler::sweep::stopped::{exclusion, replacing};
use fleetune_shared::ending::{Ending, StopCause};
use fleetune_shared::sweep_view::SweepSummary;
use fleetune_shared::view_query::Importances;
use fleetune_shared::{
    Artifact, JobSpec, Limits, PipelineSpec, StageNeed, StageSpec, StageWork, SweepView,
};

use super::ranking::{Admin, MEAN};
use super::*;
use crate::scenario::needs;

const LIMIT_MS: u64 = 60_000;

/// Way in which an attempt ends.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Finish,
    Stop,
    Limit,
    Cancel,
    Fail,
    Diverge,
}

/// Fleet that runs one trial at a time.
struct Lab {
    simulation: Simulation,
    /// Whether entries have the decisions about stopped trials, which old logs lack.
    is_upgraded: bool,
}

fn blob_of(job: JobId) -> BlobHash {
    BlobHash(*blake3::hash(&job.0.to_le_bytes()).as_bytes())
}

/// Returns files whose contents tell their job.
fn files_of(job: JobId, kind: ArtifactKind, step: u64) -> Artifact {
    let mut saved =
        checkpoint_with(step, "report.json adapter_config.json adapter_model.safetensors");
    for file in &mut saved.files {
        file.blob = blob_of(job);
    }
    Artifact { kind, ..saved }
}

/// Returns a grid of two rates with two seeds, followed by other `keys` of the recipe. Without any, it
/// ranks single trials.
fn grid(keys: &str) -> String {
    let keys = if keys.is_empty() { "sweep_mean_over_seeds: false" } else { keys };
    format!(
        "{{max_concurrent: 1, parameters: {{learning_rate: [1e-4, 2e-4], seed: [1, 2]}}}}\n{keys}"
    )
}

impl Lab {
    fn new(seed: u64) -> Self {
        Self { simulation: Simulation::current(seed), is_upgraded: true }
    }

    fn state(&self) -> &State {
        &self.simulation.fleet.state
    }

    /// Applies an entry as a member reads it from the log.
    fn log(&mut self, command: Command, operation: Option<Command>) {
        let entry = self.state().decide(command.followed_by(operation));
        let read = serde_json::from_str(&serde_json::to_string(&entry).unwrap()).unwrap();
        self.simulation.fleet.state.apply_entry(read).reply.unwrap();
    }

    /// Ends the attempt of a job whose weights have this `loss`.
    fn end(&mut self, job: JobId, end: End, loss: f64) {
        let (eval_metric, eval_loss_last) = (Some(loss), Some(loss));
        let pause = self.simulation.fleet.job(job).pause_at();
        let steps = (pause.unwrap_or(1.0) * 90.0).ceil() as u64;
        let summary =
            TrainSummary { steps, eval_metric, eval_loss_last, ..TrainSummary::default() };
        match end {
            End::Finish => {
                let kind = pause.map_or(ArtifactKind::Adapter, |_| ArtifactKind::Checkpoint);
                let (artifact, summary) = (files_of(job, kind, steps), Box::new(summary));
                self.simulation.report(job, Report::Finished { artifact, summary });
            }
            End::Stop | End::Limit => self.stop(job, end, &summary),
            End::Cancel => {
                self.log(Command::Cancel { job, now_ms: self.simulation.fleet.now_ms }, None);
            }
            End::Fail => self.simulation.fail(job, FailureKind::Input),
            End::Diverge => self.simulation.fail(job, FailureKind::Diverged),
        }
    }

    /// Stops a job one step after its checkpoint.
    fn stop(&mut self, job: JobId, end: End, kept: &TrainSummary) {
        let step = self.simulation.fleet.job(job).checkpoint.as_ref().map_or(0, |it| it.step) + 1;
        let artifact = files_of(job, ArtifactKind::Checkpoint, step);
        self.simulation.report(job, Report::Checkpoint { artifact });
        let fleet = &mut self.simulation.fleet;
        if end == End::Limit {
            fleet.limit(None, Limits { job_ms_max: Some(LIMIT_MS), ..Limits::default() });
            fleet.wait(LIMIT_MS);
            fleet.settle();
        } else {
            fleet.stop(job, None).reply.unwrap();
        }
        fleet.release(job);
        // An admin lifts the limit before the stop has its result.
        fleet.limit(None, Limits::default());
        let result = fleet.job(job).stop_result(TrainSummary::default(), kept).unwrap();
        let command =
            Command::EndStop { job, result: Some(Box::new(result)), now_ms: fleet.now_ms };
        let operation = exclusion(self.state(), &command).filter(|_| self.is_upgraded);
        self.log(command, operation);
    }

    /// Runs the next jobs to these ends, and lets the sweep decide after the last.
    fn run(&mut self, ends: &[(End, f64)]) {
        for &(end, loss) in ends {
            let job = self.simulation.next().unwrap();
            self.end(job, end, loss);
        }
        self.simulation.fleet.settle();
    }

    /// Resumes a job, or retries one without a checkpoint.
    fn repeat(&mut self, earlier: JobId) {
        let Fleet { state, now_ms, .. } = &self.simulation.fleet;
        let (job, now_ms) = (state.job(earlier).unwrap(), *now_ms);
        let spec = JobSpec { sweep: None, ..job.spec.to_spec() };
        let request = RequestId(format!("after {}", state.last_job()));
        let command = match job.resumable_checkpoint().cloned() {
            Some(checkpoint) => Command::Resume {
                request,
                spec: Box::new(spec),
                checkpoint,
                from: Some(earlier),
                now_ms,
            },
            None => Command::Submit { request, specs: vec![spec], now_ms },
        };
        let mut operation = fill(state, &command, &[earlier], |_| true).unwrap();
        if self.is_upgraded {
            operation = replacing(state, operation);
        }
        self.log(command, Some(operation));
    }

    /// Does what `sweep retry` does, if the sweep lacks results.
    fn retry_sweep(&mut self, name: &str) {
        let (state, now_ms) = (self.state(), self.simulation.fleet.now_ms);
        let sweep = state.sweep(name).unwrap();
        let Ok(found) = retry_candidates(state, sweep, now_ms) else { return };
        let trials = found.trials.iter().map(|it| it.0).take(found.wanted).collect();
        let operation = retry(state, sweep, trials);
        self.log(Command::Clock { now_ms }, Some(operation));
    }

    /// Returns the view that `sweep show`, `adapters pull` and the web UI get.
    fn shown(&self, name: &str) -> SweepView {
        let (state, now_ms) = (self.state(), self.simulation.fleet.now_ms);
        let view = view_with(state, name, Importances::Omitted, now_ms).unwrap();
        let losses = losses_in(state, &view);
        let trial_counts = Some(trial_counts(state, &view, &losses, now_ms));
        let view = SweepView { trial_counts, losses, ..view };
        serde_json::from_value(serde_json::json!(ranked_sweep(state, view))).unwrap()
    }

    fn best(&self, name: &str) -> Option<JobId> {
        self.shown(name).best()?.job
    }

    fn compared(&self, name: &str) -> Comparison {
        let Fleet { state, liveness, .. } = &self.simulation.fleet;
        let run = |job: &Job| WholeRun {
            job: fleetune_scheduler::view::job(state, liveness, job).with_derived_status(),
            recipe: job.spec.to_spec().recipe().unwrap().clone(),
            evaluated_steps: Vec::new(),
            evaluations: Vec::new(),
        };
        let trials = state.jobs().filter(|job| job.spec.sweep.as_deref() == Some(name));
        compare_runs(&Vec::from_iter(trials.map(run)), &Order::default()).unwrap()
    }

    /// Starts a pipeline whose second stage continues the winner of a sweep.
    fn begin_pipeline(&mut self, name: &str, sweep: &str) {
        let search = StageWork::Sweep { spec: Box::new(spec(sweep)) };
        let next = StageWork::Job { spec: Box::new(needs(1.0)) };
        let need = StageNeed { stage: 0, role: Some(InputRole::Adapter) };
        let stages = vec![
            StageSpec { name: "search".into(), needs: Vec::new(), work: search },
            StageSpec { name: "next".into(), needs: vec![need], work: next },
        ];
        let spec = Box::new(PipelineSpec { name: name.into(), user: "ann".into(), stages });
        let (request, now_ms) = (RequestId(name.into()), self.simulation.fleet.now_ms);
        self.log(Command::StartPipeline { request, spec, now_ms }, None);
        self.log(self.next_stage(name), None);
    }

    fn next_stage(&self, name: &str) -> Command {
        let mut all =
            pipeline::steps(self.state(), self.simulation.fleet.now_ms).into_iter().flatten();
        all.find(|it| matches!(it, Command::BeginStage { pipeline, .. } if pipeline == name))
            .unwrap()
    }

    /// Runs a sweep to its end with random mishaps and repairs. Returns the jobs of unrepaired ones.
    fn play(&mut self, oracle: &mut Oracle) -> Vec<JobId> {
        let mishaps =
            [End::Stop, End::Stop, End::Limit, End::Limit, End::Cancel, End::Fail, End::Diverge];
        let mut unfinished = Vec::new();
        while let Some(job) = self.simulation.next() {
            let end =
                mishaps.get(self.simulation.draw(18) as usize).copied().unwrap_or(End::Finish);
            // A short run often looks best. All sums are exact.
            let scale = if end == End::Finish { 8 } else { 1 };
            let loss = (scale * self.simulation.draw(64)) as f64;
            oracle.record(self.simulation.fleet.job(job), end, loss);
            self.end(job, end, loss);
            match (end, self.simulation.draw(4)) {
                (End::Finish | End::Diverge, _) => {}
                (_, 0) => self.repeat(job),
                (_, 1) => self.retry_sweep(oracle.name),
                _ => unfinished.push(job),
            }
        }
        unfinished
    }

    fn assert_winner(&self, oracle: &Oracle, seed: u64) {
        let (name, (job, value)) = (oracle.name, oracle.winner().unzip());
        let (case, shown) = (format!("seed {seed}: {oracle:?}"), self.shown(name));
        assert_eq!((shown.phase, self.best(name)), (SweepPhase::Ended, job), "{case}");

        let listed = SweepSummary::from(shown.clone());
        let rate = job.map(|it| &self.simulation.fleet.job(it).spec.sweep_keys["learning_rate"]);
        assert_eq!(
            (listed.best_value, listed.best_values.get("learning_rate")),
            (value, rate),
            "{case}"
        );

        let served = match resolve(self.state(), &Admin, &format!("sweep:{name}:first")) {
            Err(NameError::NoBestTrial) => None,
            found => Some(found.unwrap().job),
        };
        assert_eq!(served, job, "{case}");

        if oracle.is_stage {
            let Command::BeginStage { start, .. } = self.next_stage(name) else { unreachable!() };
            let adapter = match start {
                StageStart::Job { spec } => spec.inputs.last().map(|it| it.file.blob),
                _ => None,
            };
            assert_eq!(adapter, job.map(blob_of), "{case}");
        }

        let Some(job) = job else { return };
        let mut compared = self.compared(name);
        follow_sweep(&mut compared, &shown);
        assert_eq!(
            (compared.jobs[0].job().unwrap(), shown.trials[shown.ranked()[0]].job),
            (job, Some(job)),
            "{case}"
        );
        if oracle.seeds > 1 {
            assert_eq!(Some(compared.groups[0].metrics["eval_loss"].mean), value, "{case}");
            assert_eq!(shown.seed_groups_json()[0]["jobs"][0], job.0, "{case}");
        }
    }
}

/// Ranking that follows from what the test did, without the state's results.
#[derive(Debug)]
struct Oracle {
    name: &'static str,
    /// Number of trials in a mean.
    seeds: u64,
    is_stage: bool,
    /// Job and loss of each trial that counts, by its number.
    counted: BTreeMap<u64, (JobId, f64)>,
}

impl Oracle {
    fn record(&mut self, job: &Job, end: End, loss: f64) {
        let number = job.trial.expect("each repeated job fills its trial").number;
        let is_complete = end == End::Finish && job.pause_at().is_none();
        if is_complete || (end == End::Stop && self.seeds == 1) {
            self.counted.insert(number, (job.id, loss));
        } else {
            self.counted.remove(&number);
        }
    }

    fn winner(&self) -> Option<(JobId, f64)> {
        let firsts = self.counted.iter().filter(|(number, _)| number.is_multiple_of(self.seeds));
        let means = firsts.filter_map(|(&first, &(job, _))| {
            let losses = (first..first + self.seeds).map(|at| self.counted.get(&at).map(|it| it.1));
            Some((job, losses.sum::<Option<f64>>()? / self.seeds as f64))
        });
        means.min_by(|a, b| a.1.total_cmp(&b.1))
    }
}

/// Draws two sweeps that ask for the same name, and checks every reader of both.
fn check_draw(seed: u64) {
    let mut lab = Lab::new(seed);
    let oracles = [("s", "3e-4"), ("s-2", "4e-4")].map(|(name, rate)| {
        let rates = format!("learning_rate: [1e-4, 2e-4, {rate}]");
        let (seeds, search, keys) = match lab.simulation.draw(4) {
            0 => (1, format!("parameters: {{{rates}}}"), ""),
            1 => (1, format!("strategy: asha, parameters: {{{rates}, r: [4, 8]}}"), ""),
            _ => (2, format!("parameters: {{{rates}, seed: [7, 1]}}"), MEAN),
        };
        let sweep = format!("{{max_concurrent: 1, {search}}}\n{keys}");
        let is_stage = lab.simulation.draw(2) == 0;
        if is_stage {
            lab.begin_pipeline(name, &sweep);
        } else {
            lab.simulation.begin(&sweep);
        }
        let mut oracle = Oracle { name, seeds, is_stage, counted: BTreeMap::new() };
        let unfinished = lab.play(&mut oracle);
        lab.assert_winner(&oracle, seed);
        // A running pipeline allows no repair after the end of its sweep.
        let mut current = lab.simulation.view(name).trials.into_iter().filter_map(|it| it.job);
        if !is_stage && let Some(job) = current.find(|job| unfinished.contains(job)) {
            lab.repeat(job);
            lab.play(&mut oracle);
        }
        oracle
    });
    let stored = serde_json::to_string(lab.state()).unwrap();
    lab.simulation.fleet.state = serde_json::from_str(&stored).unwrap();
    for oracle in &oracles {
        lab.assert_winner(oracle, seed);
    }
}

#[test]
fn all_readers_name_the_same_winner() {
    (0..6).for_each(check_draw);
}

#[test]
#[ignore = "slow"]
fn all_readers_name_the_same_winner_in_many_sweeps() {
    (6..200).for_each(check_draw);
}

/// Runs a [`grid`] whose first trial ends early with the lowest loss.
fn with_short_trial(keys: &str, end: End, is_upgraded: bool) -> Lab {
    let mut lab = Lab { is_upgraded, ..Lab::new(0) };
    lab.simulation.begin(&grid(keys));
    lab.run(&[(end, 1.0), (End::Finish, 4.0), (End::Finish, 3.0), (End::Finish, 5.0)]);
    lab
}

#[test]
fn a_trial_that_was_cut_short_is_lost_until_it_is_repeated() {
    let repairs: [fn(&mut Lab); 2] = [|lab| lab.repeat(JobId(1)), |lab| lab.retry_sweep("s")];
    for (keys, end) in [(MEAN, End::Stop), (MEAN, End::Limit), ("", End::Limit)] {
        for repair in repairs {
            let mut lab = with_short_trial(keys, end, true);
            let shown = lab.shown("s");
            let counts = shown.trial_counts.unwrap();
            assert_eq!((lab.best("s"), counts.done, counts.lost), (Some(JobId(3)), 3, 1));
            let message = shown.losses.message.unwrap();
            assert!(message.starts_with("1 of 4 combinations stopped early ("), "{message}");
            assert!(message.ends_with("after step 1); `fleetune job resume 1` continues them"));
            repair(&mut lab);
            lab.run(&[(End::Finish, 2.0)]);
            assert_eq!((lab.best("s"), lab.shown("s").losses.lost), (Some(JobId(5)), 0));
        }
    }
}

#[test]
fn an_ended_pipeline_keeps_its_ending_while_its_trials_are_resumed() {
    let mut lab = Lab::new(1);
    lab.begin_pipeline("p", "{max_concurrent: 1, parameters: {learning_rate: [1e-4, 2e-4]}}");
    lab.run(&[(End::Limit, 1.0), (End::Limit, 1.0)]);
    while let Some(step) = pipeline::steps(lab.state(), lab.simulation.fleet.now_ms).pop() {
        lab.simulation.fleet.apply_now(step).reply.unwrap();
    }
    let stage = |lab: &Lab| {
        let view = pipeline::view(lab.state(), lab.state().pipeline("p").unwrap(), 0);
        let ending = stage_statuses(lab.state(), &view)[0].ending;
        assert_eq!(ending, Some(Ending::Stopped(StopCause::TimeLimit)));
        view.stages[0].message.clone().unwrap()
    };
    for job in [JobId(1), JobId(2)] {
        // A new submission would use the first complete trial, and resume the other.
        assert_eq!(stage(&lab).contains("submit the pipeline again"), job == JobId(2));
        lab.simulation.fleet.wait(1);
        lab.repeat(job);
        stage(&lab);
        lab.run(&[(End::Finish, 1.0)]);
    }
    assert!(
        stage(&lab).ends_with("submit the pipeline again to use that trial"),
        "{}",
        stage(&lab)
    );
}

#[test]
fn a_trial_that_was_cut_short_stays_lost_without_its_job() {
    let mut lab = with_short_trial("", End::Limit, true);
    lab.log(Command::RemoveJobs { jobs: [JobId(1)].into() }, None);
    assert_eq!((lab.best("s"), lab.shown("s").losses.lost), (Some(JobId(3)), 1));
    assert_eq!(lab.shown("s").ending, Some(Ending::Stopped(StopCause::TimeLimit)));
}

#[test]
fn a_stopped_trial_that_is_ranked_has_a_warning_until_it_is_resumed() {
    for (keys, end, is_upgraded) in [("", End::Stop, true), (MEAN, End::Limit, false)] {
        let mut lab = with_short_trial(keys, end, is_upgraded);
        let warns = |lab: &Lab| lab.shown("s").warnings().concat().contains("job 1 stopped early");
        assert_eq!((lab.best("s"), warns(&lab)), (Some(JobId(1)), true));
        lab.is_upgraded = true;
        lab.repeat(JobId(1));
        lab.run(&[(End::Finish, 9.0)]);
        assert_eq!((lab.best("s"), warns(&lab)), (Some(JobId(3)), false));
    }
}

#[test]
fn the_entries_of_a_release_neither_exclude_nor_replace_a_stopped_trial() {
    let mut lab = with_short_trial(MEAN, End::Limit, false);
    let before = lab.state().sweep("s").cloned();
    lab.repeat(JobId(1));
    assert_eq!(lab.state().sweep("s"), before.as_ref());
    assert_eq!(lab.best("s"), Some(JobId(1)));
}

#[test]
fn a_comparison_without_the_sweep_ranks_a_stopped_trial_as_the_sweep_does() {
    for (end, best) in [(End::Stop, JobId(1)), (End::Limit, JobId(2))] {
        let mut lab = Lab::new(0);
        lab.simulation.begin("{max_concurrent: 1, parameters: {r: [4, 8]}}");
        lab.run(&[(end, 1.0), (End::Finish, 2.0)]);
        assert_eq!((lab.best("s"), lab.compared("s").jobs[0].job().unwrap()), (Some(best), best));
    }
}

#[test]
fn trials_with_other_validation_rows_have_no_winner_also_after_their_removal() {
    for (keys, rows, best) in
        [("", 2, None), ("", 1, Some(JobId(2))), ("defaults_edition: 1", 2, Some(JobId(2)))]
    {
        let mut lab = Lab::new(0);
        lab.simulation.begin(&format!("{{max_concurrent: 1, parameters: {{r: [4, 8]}}}}\n{keys}"));
        for (rows, loss) in [(1, 2.0), (rows, 1.0)] {
            let job = lab.simulation.next().unwrap();
            let mut artifact = files_of(job, ArtifactKind::Adapter, 90);
            let name = "validation_rows.json".to_owned().try_into().unwrap();
            artifact.files.push(ArtifactFile {
                name,
                blob: blob_of(JobId(rows)),
                bytes: ByteSize(1),
            });
            let summary =
                TrainSummary { steps: 90, eval_metric: Some(loss), ..TrainSummary::default() };
            lab.simulation.report(job, Report::Finished { artifact, summary: Box::new(summary) });
        }
        lab.simulation.fleet.settle();
        let is_refused = resolve(lab.state(), &Admin, "sweep:s")
            .is_err_and(|it| matches!(it, NameError::NoBestTrial));
        assert_eq!((lab.best("s"), is_refused), (best, best.is_none()), "{keys}");
        lab.log(Command::RemoveJobs { jobs: [JobId(1)].into() }, None);
        assert_eq!(lab.best("s"), best, "{keys}");
    }
}

#[test]
fn a_time_limit_promotes_no_further_trials() {
    // The rungs are at 1/9, 1/3 and the end.
    for (reach, expected) in [(0.2, 3), (0.5, 1)] {
        let mut lab = Lab::new(0);
        lab.simulation.begin(
            "{strategy: asha, max_concurrent: 1, max_trials: 9, min_resource: 0.1, \
             parameters: {learning_rate: [1e-4, 2e-4, 3e-4], r: [2, 4, 8]}}",
        );
        let mut stops = 0;
        while let Some(job) = lab.simulation.next() {
            let fits = lab.simulation.fleet.job(job).pause_at().is_some_and(|part| part < reach);
            stops += u32::from(!fits);
            lab.end(job, if fits { End::Finish } else { End::Limit }, job.0 as f64);
        }
        assert_eq!((stops, lab.shown("s").phase), (expected, SweepPhase::Ended));
    }
}

#[test]
fn stopped_and_failed_trials_each_get_their_remedy() {
    let mut lab = Lab::new(0);
    lab.simulation.begin(&grid(""));
    lab.run(&[(End::Limit, 1.0), (End::Fail, 0.0), (End::Limit, 1.0), (End::Finish, 2.0)]);
    let message = lab.shown("s").losses.message.unwrap();
    let remedy =
        "`fleetune job resume 1 3` continues the stopped ones, then `fleetune sweep retry s`";
    assert!(message.contains(remedy), "{message}");
}

#[test]
fn the_next_stage_waits_for_the_winner_of_a_grown_grid() {
    let mut lab = Lab::new(0);
    lab.begin_pipeline("p", &super::growth::growing("max_concurrent: 1,"));
    for loss in [4.0, 3.0, 2.0, 1.0, 1.5] {
        assert!(pipeline::steps(lab.state(), lab.simulation.fleet.now_ms).is_empty());
        lab.run(&[(End::Finish, loss)]);
    }
    let stage = serde_json::to_string(&lab.next_stage("p")).unwrap();
    assert!(stage.contains(&serde_json::to_string(&blob_of(JobId(4))).unwrap()), "{stage}");
}
