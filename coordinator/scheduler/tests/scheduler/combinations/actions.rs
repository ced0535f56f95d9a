//! Actions of people and machines on a study. Each command takes the way that the coordinator takes for it.

use fleetune_scheduler::state::group_stop::GroupStop;
use fleetune_scheduler::state::{Command, Job, Phase, Report};
use fleetune_scheduler::sweep::control::{
    fill, keep_pipelines, reopening_cancelled, retry, retry_candidates,
};
use fleetune_scheduler::sweep::extension::add_values;
use fleetune_scheduler::sweep::stopped::replacing;
use fleetune_scheduler::{admit, pipeline, sweep};
use fleetune_shared::registry::ModelRef;
use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{
    FailureKind, Input, InputRole, JobId, JobSelection, JobSpec, Limits, PipelinePhase, SweepChange,
};

use super::lab::{AGENTS, Lab, TURN_MS};
use super::study::Study;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Work,
    SubmitAgain,
    /// The user adds a value or a trial to the file.
    Widen,
    RenameRows,
    /// `sweep extend` with a larger recipe, or with `--trials`.
    Extend,
    StopPipeline,
    CancelPipeline,
    StopSweep,
    StopJob,
    CancelJob,
    Resume,
    Retry,
    RemoveFiles,
    RemoveJob,
    /// `adapters remove --ended-before`.
    CleanUp,
    /// Retention removes all that has expired.
    Expire,
    Limit,
    Fail,
    LoseAgent,
    Elect,
    /// `model register` with a job's result or a folder.
    Register,
    /// `model alias`, also with `--remove`.
    Alias,
    /// `model promote` begins its tests, or gets their verdict.
    Promote,
    /// A training or an evaluation of a version.
    UseVersion,
    RemoveVersion,
    RemoveModel,
}

/// Each action with its weight.
pub(super) const ACTIONS: [(Action, usize); 26] = {
    use Action::*;
    [
        (Work, 50),
        (SubmitAgain, 10),
        (Widen, 2),
        (RenameRows, 1),
        (Extend, 3),
        (StopPipeline, 3),
        (CancelPipeline, 1),
        (StopSweep, 1),
        (StopJob, 2),
        (CancelJob, 1),
        (Resume, 3),
        (Retry, 2),
        (RemoveFiles, 4),
        (RemoveJob, 1),
        (CleanUp, 1),
        (Expire, 1),
        (Limit, 2),
        (Fail, 2),
        (LoseAgent, 2),
        (Elect, 2),
        (Register, 10),
        (Alias, 4),
        (Promote, 8),
        (UseVersion, 5),
        (RemoveVersion, 7),
        (RemoveModel, 3),
    ]
};

const REASON: &str = "stopped by ann";

impl Action {
    pub(super) fn drawn(lab: &mut Lab) -> Self {
        let all =
            Vec::from_iter(ACTIONS.iter().flat_map(|(action, weight)| vec![*action; *weight]));
        all[lab.draw(all.len())]
    }

    /// Returns whether the action was possible and accepted.
    pub(super) fn play(self, lab: &mut Lab) -> bool {
        self.attempt(lab).is_some()
    }

    fn attempt(self, lab: &mut Lab) -> Option<()> {
        let now_ms = lab.now_ms();
        let is_unended = |job: &Job| !job.is_final();
        match self {
            Self::Work => lab.turn(|lab| lab.draw(4) == 0),
            Self::SubmitAgain if lab.is_running() => return None,
            Self::SubmitAgain => lab.submit(),
            // A larger population is another search.
            Self::Widen | Self::Extend if lab.study.strategy == "pbt" => return None,
            Self::Widen => lab.study.size += 1,
            Self::RenameRows => lab.study.rows = format!("rows-{now_ms}.jsonl"),
            Self::Extend if lab.study.strategy != "grid" && lab.draw(2) == 0 => {
                let name = lab.sweep()?.spec.name.clone();
                lab.extend_by(&name, 1).ok()?;
            }
            Self::Extend => lab.extend()?,
            Self::StopPipeline => lab.stop(GroupKind::Pipeline, lab.run.0.clone()),
            Self::StopSweep => lab.stop(GroupKind::Sweep, lab.sweep()?.spec.name.clone()),
            Self::CancelPipeline => lab.cancel(GroupKind::Pipeline, &lab.run.0.clone()).ok()?,
            Self::StopJob => {
                let job = lab.draw_job(|job| is_unended(job) && job.spec.kind().resumes())?;
                lab.command(Command::Stop { job, keep: None, reason: REASON.into(), now_ms })
                    .ok()?;
            }
            Self::CancelJob => {
                let job = lab.draw_job(is_unended)?;
                lab.command(Command::Cancel { job, now_ms }).ok()?;
            }
            Self::Resume => {
                let job = lab.draw_job(|job| job.resumable_checkpoint().is_some())?;
                lab.resume(job).ok();
            }
            Self::Retry => {
                let name = lab.sweep()?.spec.name.clone();
                lab.retry(&name).ok()?;
            }
            Self::RemoveFiles => {
                let job = lab.draw_job(|job| job.is_final() && job.files().next().is_some())?;
                lab.remove_files(&JobSelection { jobs: [job].into(), ..JobSelection::default() })?;
            }
            Self::RemoveJob => {
                let jobs = [lab.draw_job(Job::is_final)?].into();
                let removal =
                    lab.state().removal(&JobSelection { jobs, ..JobSelection::default() });
                lab.command(Command::RemoveJobs { jobs: removal.ok()?.jobs }).ok()?;
            }
            Self::CleanUp => lab.clean_up()?,
            Self::Expire => {
                let jobs = crate::sweep::storage::expired(lab.fleet(), 3 * TURN_MS);
                lab.command(Command::RemoveFiles { jobs, now_ms }).ok()?;
            }
            Self::Limit => {
                let job_ms_max = [None, Some(2 * TURN_MS), Some(4 * TURN_MS)][lab.draw(3)];
                let gpus_max = [None, Some(1)][lab.draw(2)];
                lab.fleet().limit(None, Limits { job_ms_max, gpus_max, ..Limits::default() });
            }
            Self::Fail => {
                let placed = lab.placed();
                let job = *placed.get(lab.draw(placed.len()))?;
                let kind = [FailureKind::Input, FailureKind::Machine][lab.draw(2)];
                lab.report(
                    job,
                    Report::Failed { kind, message: "bad".into(), vram_bytes_peak: None },
                );
            }
            Self::LoseAgent => {
                let agent = AGENTS[lab.draw(AGENTS.len())];
                lab.gpus.lose(agent);
                lab.lead();
                lab.join(agent);
            }
            Self::Elect => lab.gpus.elect(),
            Self::Register => lab.register(),
            Self::Alias => lab.change_alias()?,
            Self::Promote => lab.promote()?,
            Self::UseVersion => lab.use_version()?,
            Self::RemoveVersion => {
                let version = lab.draw_version()?;
                lab.remove_versions(&version.into())?;
            }
            Self::RemoveModel => {
                let name = lab.draw_version()?.name;
                lab.remove_versions(&ModelRef { name, choice: None })?;
            }
        }
        Some(())
    }
}

impl Lab {
    pub(super) fn command(&mut self, command: Command) -> Result<(), String> {
        self.fleet().apply(command).reply.map(drop).map_err(|why| why.to_string())
    }

    fn operate(&mut self, operation: Command) -> Result<(), String> {
        self.fleet().apply_now(operation).reply.map(drop).map_err(|why| why.to_string())
    }

    pub(super) fn stop(&mut self, kind: GroupKind, name: String) {
        self.operate(Command::StopGroup(GroupStop { kind, name, reason: REASON.into() })).unwrap();
    }

    pub(super) fn cancel(&mut self, kind: GroupKind, name: &str) -> Result<(), String> {
        let (name, now_ms) = (name.to_owned(), self.now_ms());
        self.command(match kind {
            GroupKind::Sweep => {
                Command::ChangeSweep { sweep: name, change: SweepChange::Cancel, now_ms }
            }
            GroupKind::Pipeline => {
                pipeline::ending(self.state(), &name, PipelinePhase::Cancelled, now_ms)
            }
        })
    }

    pub(super) fn remove_files(&mut self, selection: &JobSelection) -> Option<()> {
        let jobs = self.state().removal_of_files(selection).ok()?.jobs;
        self.command(Command::RemoveFiles { jobs, now_ms: self.now_ms() }).ok()
    }

    pub(super) fn clean_up(&mut self) -> Option<()> {
        self.remove_files(&JobSelection {
            ended_before_ms: Some(self.now_ms() + 1),
            ..JobSelection::default()
        })
    }

    /// Adds a trial to the file, and gives the sweep that recipe. The command line names the first stage by its job.
    pub(super) fn extend(&mut self) -> Option<()> {
        let wider = Study { size: self.study.size + 1, ..self.study.clone() };
        let (sweep, sft) = (self.sweep()?, self.state().job(self.view().stages[0].job?)?);
        let Phase::Succeeded { artifact, .. } = &sft.phase else { return None };
        sft.has_result().then_some(())?;
        let mut spec = wider.sweep(&format!("job:{}", sft.id));
        let adapter =
            artifact.files.iter().map(|it| Input { role: InputRole::Adapter, file: it.clone() });
        spec.inputs.iter_mut().for_each(|inputs| inputs.files.extend(adapter.clone()));
        let spec = admit::sweep(self.state(), spec).unwrap().spec;
        let (operation, _) = match add_values(self.state(), sweep, spec, self.now_ms()) {
            Err(why) if why.to_string().contains("differs") => panic!("only a value is new: {why}"),
            decided => decided.ok()?,
        };
        self.operate(operation).unwrap();
        if self.is_running() {
            self.run.1.size = wider.size;
        }
        self.study = wider;
        Some(())
    }

    pub(super) fn extend_by(&mut self, name: &str, trials: u64) -> Result<(), String> {
        let (state, now_ms) = (self.state(), self.now_ms());
        let sweep = state.sweep(name).ok_or("no such sweep")?;
        sweep::check_extension(state, sweep, trials, now_ms).map_err(|why| why.to_string())?;
        if let Some(operation) = keep_pipelines(state, name) {
            self.operate(operation)?;
        }
        let change = SweepChange::Extend { trials };
        self.command(Command::ChangeSweep { sweep: name.into(), change, now_ms })
    }

    pub(super) fn retry(&mut self, name: &str) -> Result<(), String> {
        let state = self.state();
        let sweep = state.sweep(name).ok_or("no such sweep")?;
        let found = retry_candidates(state, sweep, self.now_ms()).map_err(|why| why.to_string())?;
        let trials = Vec::from_iter(found.trials.iter().take(found.wanted).map(|it| it.0));
        let jobs = Vec::from_iter(trials.iter().filter_map(|it| sweep.trials[*it as usize].job));
        self.operate(retry(state, sweep, trials))?;
        self.history.trials.retain(|_, job| !jobs.contains(job));
        Ok(())
    }

    /// Does what `job resume` does. It is an error if the job of a trial does not take the trial's place.
    pub(super) fn resume(&mut self, from: JobId) -> Result<(), String> {
        let (request, now_ms, state) = (self.request(), self.now_ms(), self.state());
        let earlier = state.job(from).ok_or("no such job")?;
        let checkpoint = earlier.resumable_checkpoint().ok_or("no checkpoint")?.clone();
        let spec = Box::new(JobSpec { sweep: None, ..earlier.attempt_spec() });
        let command = Command::Resume { request, spec, checkpoint, from: Some(from), now_ms };
        let operation = fill(state, &command, &[from], |_| true)
            .map(|it| reopening_cancelled(state, replacing(state, it)));
        let is_trial = operation.is_some();
        self.fleet().apply_now(command.followed_by(operation)).reply.unwrap();
        let new = self.state().last_job();
        self.history.resumed.insert(new);
        let fills = self.state().job(new).unwrap().trial.is_some();
        if is_trial && !fills { Err("the job is not ranked".into()) } else { Ok(()) }
    }
}
