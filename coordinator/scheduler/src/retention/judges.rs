//! Jobs and registered versions that unfinished work names as judges.
//!
//! Any other name of an earlier result becomes input files at submission, which stay for that
//! reason. A judge is looked up at each request.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer, judge_names};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{
    ArtifactFile, BlobHash, JobId, JobSelection, JobSpec, Removal, Role, StageWork, SweepSpec,
    UserName,
};
use serde_json::{Value, json};

use crate::serving::model::{ModelOrigin, ServedModel};
use crate::serving::reference::may_read;
use crate::serving::{Reader, makes_model};
use crate::state::transitions::removal::in_use::Holder;
use crate::state::{Job, Refusal, Stage, State};

/// Models that unfinished jobs, sweeps and pipelines will ask for grades.
#[derive(Debug, Default)]
pub struct JudgesInUse {
    /// One piece of work for each judge, such as "job 7".
    users: BTreeMap<ModelOrigin, String>,
    /// Files whose judges are unknown, each with one piece of work that has it.
    unread: BTreeMap<BlobHash, (ArtifactFile, String)>,
}

impl JudgesInUse {
    /// Finds them. `judges_in` returns those in a file with the settings of an evaluation, or `None`
    /// if it cannot be read.
    #[must_use]
    pub fn of(state: &State, judges_in: impl Fn(BlobHash) -> Option<Vec<String>>) -> Self {
        let mut found = Self::default();
        let phases = JobPhase::ALL.into_iter().filter(|phase| !phase.is_final());
        for job in phases.flat_map(|phase| state.in_phase(phase)).filter_map(|id| state.job(id)) {
            let work = || format!("job {}", job.id);
            let names = match job.spec.kind().has_rewards_in_file() {
                true => found.read(&job.spec.to_spec(), &judges_in, work),
                false => in_recipe(&job.spec),
            };
            found.add(state, &job.spec.user, names, work);
        }
        for sweep in state.unfinished_sweeps() {
            let names = in_sweep(&sweep.spec);
            found.add(state, &sweep.spec.user, names, || Holder::Sweep(sweep).to_string());
        }
        for pipeline in state.running_pipelines() {
            let work = || Holder::Pipeline(pipeline).to_string();
            let stages = pipeline.spec.stages.iter().zip(&pipeline.stages);
            for (stage, _) in stages.filter(|(_, stage)| matches!(stage, Stage::Waiting)) {
                let names = match &stage.work {
                    StageWork::Job { spec } => found.read(spec, &judges_in, work),
                    StageWork::Sweep { spec } => in_sweep(spec),
                    StageWork::Register { .. } => continue,
                };
                found.add(state, &pipeline.spec.user, names, work);
            }
        }
        found
    }

    /// Returns the known judges of a job, and notes its files that cannot be read.
    fn read(
        &mut self,
        spec: &JobSpec,
        judges_in: &impl Fn(BlobHash) -> Option<Vec<String>>,
        work: impl Fn() -> String,
    ) -> Vec<String> {
        let mut names = in_recipe(spec);
        for file in JobEvaluation::of_spec(spec).into_iter().flat_map(|it| it.files_to_read()) {
            if let Some(judges) = judges_in(file.blob) {
                names.extend(judges);
            } else {
                self.unread.entry(file.blob).or_insert_with(|| (file, work()));
            }
        }
        names
    }

    fn add(&mut self, state: &State, user: &str, names: Vec<String>, work: impl Fn() -> String) {
        for name in names {
            let owner = Owner(state.access().users().find(|(it, _)| it.as_str() == user));
            // A name without a model has nothing to keep.
            if let Ok(model) = ServedModel::find(state, &owner, &name) {
                self.users.entry(model.origin).or_insert_with(&work);
            }
        }
    }

    /// Returns the files that could not be read.
    #[must_use]
    pub fn unread_files(&self) -> Vec<ArtifactFile> {
        self.unread.values().map(|(file, _)| file.clone()).collect()
    }

    /// Returns one piece of work with such a file. No model expires while there is one.
    #[must_use]
    pub fn unread_work(&self) -> Option<&str> {
        self.unread.values().next().map(|(_, work)| work.as_str())
    }

    /// Returns work that needs a job as its judge, or may need it.
    pub(super) fn user_of(&self, job: &Job) -> Option<String> {
        makes_model(job).then(|| self.user_of_model(&ModelOrigin::Job(job.id)))?
    }

    /// Returns work that needs a model as its judge, or may need it.
    pub(crate) fn user_of_model(&self, model: &ModelOrigin) -> Option<String> {
        self.users.get(model).cloned().or_else(|| {
            Some(format!("{} (its list of judges cannot be read)", self.unread_work()?))
        })
    }

    /// Returns a planned removal without the known judges, and those jobs.
    ///
    /// # Errors
    /// [`Refusal::Limit`] if the selection names one of them by its number.
    pub fn spare(
        &self,
        state: &State,
        selection: &JobSelection,
        mut planned: Removal,
    ) -> Result<(Removal, BTreeSet<JobId>), Refusal> {
        let mut kept = BTreeSet::new();
        for id in &planned.jobs {
            let Some(work) = self.users.get(&ModelOrigin::Job(*id)) else { continue };
            if selection.jobs.contains(id) {
                return Err(Refusal::Limit(format!(
                    "job {id} is kept as a judge for {work}, nothing was removed; wait for the end \
                     of that work, or cancel it"
                )));
            }
            kept.insert(*id);
        }
        if !kept.is_empty() {
            planned.jobs.retain(|id| !kept.contains(id));
            planned.bytes_freed = state.bytes_stored_only_for(&planned.jobs);
        }
        Ok((planned, kept))
    }
}

/// User with whose rights a judge is asked; `None` without a login.
struct Owner<'a>(Option<(&'a UserName, Role)>);

impl Reader for Owner<'_> {
    fn name(&self) -> Option<&str> {
        self.0.map(|(name, _)| name.as_str())
    }

    fn may_read(&self, job: &Job) -> bool {
        self.0.is_none_or(|(name, role)| may_read(name, role, job))
    }
}

fn in_recipe(work: &impl HasScorers) -> Vec<String> {
    work.all_scorers().filter_map(Scorer::judge).map(|it| it.model.clone()).collect()
}

/// Returns the judges of all possible trials, so also those in the values of parameters.
fn in_sweep(spec: &SweepSpec) -> Vec<String> {
    let mut names = Vec::new();
    let mut open = vec![json!(spec.recipe)];
    while let Some(value) = open.pop() {
        match value {
            Value::Array(mut entries) => {
                names.extend(judge_names(&mut entries).map(std::mem::take));
                open.extend(entries);
            }
            Value::Object(keys) => open.extend(keys.into_values()),
            _ => {}
        }
    }
    names
}
