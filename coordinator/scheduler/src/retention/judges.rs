//! Jobs that unfinished work names as judges.
//!
//! Any other name of an earlier result becomes input files at submission, which stay for that
//! reason. A judge is looked up at each request.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::internal::{
    HasKind, HasScorers, JobEvaluation, Scorer, judge_names, recipe_of_sweep,
};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{
    BlobHash, JobId, JobSelection, JobSpec, Removal, Role, StageWork, SweepSpec, UserName,
};
use serde_json::{Value, json};

use crate::serving::{Reader, makes_model, resolve};
use crate::state::transitions::removal::in_use::Holder;
use crate::state::{Job, Refusal, Stage, State};

/// Jobs whose weights unfinished jobs, sweeps and pipelines will ask for grades.
#[derive(Debug, Default)]
pub struct JudgesInUse {
    /// One piece of work for each judge, such as "job 7".
    users: BTreeMap<JobId, String>,
    /// Work whose judges are unknown, so that any model may be one.
    unread: Option<String>,
}

impl JudgesInUse {
    /// Finds them. `content_of` returns a file with the settings of an evaluation, or `None` if it
    /// cannot be read.
    #[must_use]
    pub fn of(state: &State, content_of: impl Fn(BlobHash) -> Option<Vec<u8>>) -> Self {
        let mut found = Self::default();
        let mut files = SettingFiles { content_of: &content_of, judges: BTreeMap::new() };
        let phases = JobPhase::ALL.into_iter().filter(|phase| !phase.is_final());
        for job in phases.flat_map(|phase| state.in_phase(phase)).filter_map(|id| state.job(id)) {
            let names = match job.spec.kind().has_rewards_in_file() {
                true => files.judges_of(&job.spec.to_spec()),
                false => Some(in_recipe(&job.spec)),
            };
            found.add(state, &job.spec.user, names, || format!("job {}", job.id));
        }
        for sweep in state.unfinished_sweeps() {
            let names = Some(in_sweep(&sweep.spec));
            found.add(state, &sweep.spec.user, names, || Holder::Sweep(sweep).to_string());
        }
        for pipeline in state.running_pipelines() {
            let stages = pipeline.spec.stages.iter().zip(&pipeline.stages);
            for (stage, _) in stages.filter(|(_, stage)| matches!(stage, Stage::Waiting)) {
                let names = match &stage.work {
                    StageWork::Job { spec } => files.judges_of(spec),
                    StageWork::Sweep { spec } => Some(in_sweep(spec)),
                };
                let work = || Holder::Pipeline(pipeline).to_string();
                found.add(state, &pipeline.spec.user, names, work);
            }
        }
        found
    }

    fn add(
        &mut self,
        state: &State,
        user: &str,
        names: Option<Vec<String>>,
        work: impl Fn() -> String,
    ) {
        let Some(names) = names else {
            self.unread = Some(format!("{} (its list of judges cannot be read)", work()));
            return;
        };
        for name in names {
            let owner = Owner(state.access().users().find(|(it, _)| it.as_str() == user));
            // A name without a model has nothing to keep.
            if let Ok(target) = resolve(state, &owner, &name) {
                self.users.entry(target.job).or_insert_with(&work);
            }
        }
    }

    /// Returns work that needs a job as its judge.
    pub(super) fn user_of(&self, job: &Job) -> Option<&str> {
        let unread = self.unread.as_ref().filter(|_| makes_model(job));
        self.users.get(&job.id).or(unread).map(String::as_str)
    }

    /// Returns a planned removal without the judges, and those jobs.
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
            let Some(work) = state.job(*id).and_then(|job| self.user_of(job)) else { continue };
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
        self.0.is_none_or(|(name, role)| {
            role == Role::Admin || name.as_str() == job.spec.user || job.readers.contains(name)
        })
    }
}

/// Judges in the settings of evaluations. Many jobs share a file, which is read once.
struct SettingFiles<'a> {
    content_of: &'a dyn Fn(BlobHash) -> Option<Vec<u8>>,
    judges: BTreeMap<BlobHash, Option<Vec<String>>>,
}

impl SettingFiles<'_> {
    /// Returns the judges of a job; `None` if a file cannot be read.
    fn judges_of(&mut self, spec: &JobSpec) -> Option<Vec<String>> {
        let content_of = self.content_of;
        let mut names = in_recipe(spec);
        for file in JobEvaluation::of_spec(spec).into_iter().flat_map(|it| it.files_to_read()) {
            let judges = self.judges.entry(file.blob).or_insert_with(|| {
                // A job whose settings are no JSON may ask no judge.
                let json = serde_json::from_slice(&content_of(file.blob)?).unwrap_or(Value::Null);
                Some(JobEvaluation::judges_in(json))
            });
            names.extend_from_slice(judges.as_deref()?);
        }
        Some(names)
    }
}

fn in_recipe(work: &impl HasScorers) -> Vec<String> {
    work.all_scorers().filter_map(Scorer::judge).map(|it| it.model.clone()).collect()
}

/// Returns the judges of all possible trials, so also those in the values of parameters.
fn in_sweep(spec: &SweepSpec) -> Vec<String> {
    let mut names = Vec::new();
    let mut open = vec![json!(recipe_of_sweep(spec))];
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
