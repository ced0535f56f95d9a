//! Lookups behind the names `last` and `ORG/NAME`, which stand for a user's newest job.

use fleetune_shared::JobId;
use imbl::{OrdMap, OrdSet};

use super::list_index::{UserJobs, remove_from_set};
use crate::state::{Job, State};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ModelIndex {
    /// Jobs that store the unchanged files of a model, by `model_name_or_path` and user.
    bases: OrdMap<(String, String), OrdSet<JobId>>,
}

impl ModelIndex {
    pub(in crate::state) fn add(&mut self, job: &Job) {
        if let Some(key) = key_of(job) {
            self.bases.entry(key).or_default().insert(job.id);
        }
    }

    pub(in crate::state) fn remove(&mut self, job: &Job) {
        if let Some(key) = key_of(job) {
            remove_from_set(&mut self.bases, &key, &job.id);
        }
    }
}

fn key_of(job: &Job) -> Option<(String, String)> {
    let recipe =
        job.spec.training().filter(|_| job.files_removed_ms.is_none() && !job.is_worker())?;
    // The inputs of a job that adds tokens are a changed copy of the model.
    (!recipe.adds_tokens()).then(|| (recipe.model_name().to_owned(), job.spec.user.clone()))
}

impl State {
    /// Iterates over the jobs of `user`, or of all users, newest first. Servers belong to no user.
    pub(crate) fn newest_jobs_of<'a>(
        &'a self,
        user: Option<&str>,
    ) -> Box<dyn Iterator<Item = &'a Job> + 'a> {
        if user.is_none() {
            return Box::new(self.jobs().rev().filter(|job| !job.is_worker()));
        }
        let ids = self.lists().of_users(user).into_iter().flat_map(UserJobs::newest_first);
        Box::new(ids.filter_map(|id| self.job(id)))
    }

    /// Returns the newest `count` jobs that store the unchanged files of a model, newest first:
    /// those of `user`, or of all users.
    pub(crate) fn jobs_with_model(
        &self,
        name: &str,
        user: Option<&str>,
        count: usize,
    ) -> Vec<&Job> {
        let first = (name.to_owned(), user.unwrap_or_default().to_owned());
        let sets = self.index.models.bases.range(first..).take_while(|((model, owner), _)| {
            model == name && user.is_none_or(|user| user == owner)
        });
        let mut ids: Vec<_> = sets.flat_map(|(_, jobs)| jobs.iter().rev().take(count)).collect();
        ids.sort_unstable_by(|a, b| b.cmp(a));
        ids.into_iter().take(count).filter_map(|id| self.job(*id)).collect()
    }
}
