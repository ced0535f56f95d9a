//! Indexes behind the names `last` and `ORG/NAME`, which stand for a user's newest job.

use fleetune_shared::JobId;
use imbl::{OrdMap, OrdSet};

use super::{Job, State};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ModelIndex {
    /// Users with their jobs.
    users: OrdSet<(String, JobId)>,
    /// Jobs that store the unchanged files of a model, by `model_name_or_path` and user.
    bases: OrdMap<(String, String), OrdSet<JobId>>,
}

impl ModelIndex {
    pub(super) fn add(&mut self, job: &Job) {
        self.users.insert((job.spec.user.clone(), job.id));
        if let Some(key) = key_of(job) {
            self.bases.entry(key).or_default().insert(job.id);
        }
    }

    pub(super) fn remove(&mut self, job: &Job) {
        self.users.remove(&(job.spec.user.clone(), job.id));
        let Some(key) = key_of(job) else { return };
        let Some(jobs) = self.bases.get_mut(&key) else { return };
        jobs.remove(&job.id);
        if jobs.is_empty() {
            self.bases.remove(&key);
        }
    }
}

fn key_of(job: &Job) -> Option<(String, String)> {
    let recipe = job.spec.recipe().filter(|_| job.files_removed_ms.is_none())?;
    // The inputs of a job that adds tokens are a changed copy of the model.
    (!recipe.file().adds_tokens()).then(|| (recipe.model.clone(), job.spec.user.clone()))
}

impl State {
    /// Iterates over the jobs of `user`, or of all users, newest first.
    pub(crate) fn newest_jobs_of<'a>(
        &'a self,
        user: Option<&str>,
    ) -> Box<dyn Iterator<Item = &'a Job> + 'a> {
        let Some(user) = user else { return Box::new(self.jobs().rev()) };
        let range = (user.to_owned(), JobId(0))..=(user.to_owned(), JobId(u64::MAX));
        Box::new(self.index.models.users.range(range).rev().filter_map(|(_, id)| self.job(*id)))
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
