//! Index of training jobs by the name of their base model.

use fleetune_shared::JobId;
use imbl::{OrdMap, OrdSet};

use super::{Job, State};

/// Jobs that store the unchanged files of a model, by `model_name_or_path` and user.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ModelIndex(OrdMap<(String, String), OrdSet<JobId>>);

impl ModelIndex {
    pub(super) fn add(&mut self, job: &Job) {
        if let Some(key) = key_of(job) {
            self.0.entry(key).or_default().insert(job.id);
        }
    }

    pub(super) fn remove(&mut self, job: &Job) {
        let Some(key) = key_of(job) else { return };
        let Some(jobs) = self.0.get_mut(&key) else { return };
        jobs.remove(&job.id);
        if jobs.is_empty() {
            self.0.remove(&key);
        }
    }
}

fn key_of(job: &Job) -> Option<(String, String)> {
    let recipe = job.spec.recipe().filter(|_| job.files_removed_ms.is_none())?;
    // The inputs of a job that adds tokens are a changed copy of the model.
    (!recipe.file().adds_tokens()).then(|| (recipe.model.clone(), job.spec.user.clone()))
}

impl State {
    /// Returns the newest `count` jobs that store the unchanged files of a model, newest first:
    /// those of `user`, or of all users.
    pub(crate) fn jobs_with_model(
        &self,
        name: &str,
        user: Option<&str>,
        count: usize,
    ) -> Vec<&Job> {
        let first = (name.to_owned(), user.unwrap_or_default().to_owned());
        let sets = self.index.models.0.range(first..).take_while(|((model, owner), _)| {
            model == name && user.is_none_or(|user| user == owner)
        });
        let mut ids: Vec<_> = sets.flat_map(|(_, jobs)| jobs.iter().rev().take(count)).collect();
        ids.sort_unstable_by(|a, b| b.cmp(a));
        ids.into_iter().take(count).filter_map(|id| self.job(*id)).collect()
    }
}
