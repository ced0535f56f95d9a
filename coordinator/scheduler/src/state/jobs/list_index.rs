//! Indexes for lists of jobs by user, by name, by tag, by weights and by the job that they evaluate.

use fleetune_shared::view::JobPhase;
use fleetune_shared::{ArtifactFile, BlobHash, JobId, Work};
use imbl::{OrdMap, OrdSet};

use crate::state::{Job, Phase};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ListIndex {
    /// Jobs by user. A server is nobody's own, so it is not among them.
    users: OrdMap<String, UserJobs>,
    /// Names with their jobs. Most names have one job, for which a set of its own would be large.
    names: OrdSet<(String, JobId)>,
    /// Jobs by tag.
    tags: OrdMap<String, OrdSet<JobId>>,
    /// Evaluated jobs with their evaluations.
    evaluations: OrdSet<(JobId, JobId)>,
    /// Files of tensors with the jobs that made them.
    tensors: OrdSet<(BlobHash, JobId)>,
}

/// Jobs of one user.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct UserJobs {
    phases: OrdMap<JobPhase, OrdSet<JobId>>,
    /// Jobs with a stored result.
    pub(crate) results: OrdSet<JobId>,
}

impl UserJobs {
    pub(crate) fn in_phase(&self, phase: JobPhase) -> OrdSet<JobId> {
        self.phases.get(&phase).cloned().unwrap_or_default()
    }

    /// Iterates over the jobs of all phases, newest first.
    pub(in crate::state) fn newest_first(&self) -> impl Iterator<Item = JobId> {
        let newest_before = |end: JobId| {
            self.phases.values().filter_map(|jobs| jobs.range(..end).next_back()).max().copied()
        };
        std::iter::successors(newest_before(JobId(u64::MAX)), move |id| newest_before(*id))
    }
}

impl ListIndex {
    pub(in crate::state) fn add(&mut self, job: &Job) {
        self.names.insert((job.spec.name.clone(), job.id));
        for tag in &job.annotation.tags {
            self.tags.entry(tag.clone()).or_default().insert(job.id);
        }
        if let Some(evaluated) = evaluated_by(job) {
            self.evaluations.insert((evaluated, job.id));
        }
        for file in tensors_of(job) {
            self.tensors.insert((file, job.id));
        }
        if !job.spec.kind().serves() {
            let jobs = self.users.entry(job.spec.user.clone()).or_default();
            jobs.phases.entry(job.shown_phase()).or_default().insert(job.id);
            if job.has_result() {
                jobs.results.insert(job.id);
            }
        }
    }

    pub(in crate::state) fn remove(&mut self, job: &Job) {
        self.names.remove(&(job.spec.name.clone(), job.id));
        for tag in &job.annotation.tags {
            remove_from_set(&mut self.tags, tag, &job.id);
        }
        if let Some(evaluated) = evaluated_by(job) {
            self.evaluations.remove(&(evaluated, job.id));
        }
        for file in tensors_of(job) {
            self.tensors.remove(&(file, job.id));
        }
        let Some(jobs) = self.users.get_mut(&job.spec.user) else { return };
        remove_from_set(&mut jobs.phases, &job.shown_phase(), &job.id);
        jobs.results.remove(&job.id);
        if jobs.phases.is_empty() {
            self.users.remove(&job.spec.user);
        }
    }

    /// Returns the jobs of one user, or those of each user.
    pub(crate) fn of_users(&self, user: Option<&str>) -> Vec<&UserJobs> {
        match user {
            Some(user) => self.users.get(user).into_iter().collect(),
            None => self.users.values().collect(),
        }
    }

    /// Iterates over the jobs with a name, oldest first.
    pub(crate) fn named(&self, name: &str) -> impl Iterator<Item = JobId> {
        let range = (name.to_owned(), JobId(0))..=(name.to_owned(), JobId(u64::MAX));
        self.names.range(range).map(|(_, id)| *id)
    }

    /// Iterates over all tags with their jobs.
    pub(crate) fn tags(&self) -> impl Iterator<Item = (&String, &OrdSet<JobId>)> {
        self.tags.iter()
    }

    /// Returns the jobs with a tag.
    pub(crate) fn tagged(&self, tag: &str) -> OrdSet<JobId> {
        self.tags.get(tag).cloned().unwrap_or_default()
    }

    /// Iterates over the evaluations of a job's result, oldest first.
    pub(crate) fn evaluations_of(&self, job: JobId) -> impl Iterator<Item = JobId> {
        self.evaluations.range((job, JobId(0))..=(job, JobId(u64::MAX))).map(|(_, id)| *id)
    }

    /// Iterates over the jobs before `end` that made all tensors among `files`, newest first.
    pub(crate) fn makers(
        &self,
        files: &[&ArtifactFile],
        end: JobId,
    ) -> impl Iterator<Item = JobId> {
        let mut others = Vec::from_iter(files.iter().copied().filter_map(tensor_hash));
        let of_one = others.pop().map(|it| self.tensors.range((it, JobId(0))..(it, end)).rev());
        let jobs = of_one.into_iter().flatten().map(|(_, id)| *id);
        jobs.filter(move |id| others.iter().all(|file| self.tensors.contains(&(*file, *id))))
    }
}

/// Iterates over the files of tensors in a job's result, even a removed one, or else in its checkpoint.
fn tensors_of(job: &Job) -> impl Iterator<Item = BlobHash> {
    let saved = match &job.phase {
        Phase::Succeeded { artifact, .. } => Some(artifact),
        _ => job.stored_checkpoint(),
    };
    saved.into_iter().flat_map(|it| &it.files).filter_map(tensor_hash)
}

fn tensor_hash(file: &ArtifactFile) -> Option<BlobHash> {
    file.name.as_str().ends_with(".safetensors").then_some(file.blob)
}

/// Returns the job whose result an evaluation measures.
fn evaluated_by(job: &Job) -> Option<JobId> {
    let Work::Eval(evaluation) = job.spec.other_work()? else { return None };
    evaluation.result_of
}

/// Removes a value from the set of a key, and the key with its last value.
pub(in crate::state) fn remove_from_set<K: Ord + Clone, V: Ord + Clone>(
    sets: &mut OrdMap<K, OrdSet<V>>,
    key: &K,
    value: &V,
) {
    let empty = sets.get_mut(key).is_some_and(|set| {
        set.remove(value);
        set.is_empty()
    });
    if empty {
        sets.remove(key);
    }
}
