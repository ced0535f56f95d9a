//! Removal of jobs, their files, and disconnected agents.

pub(crate) mod in_use;
mod kept;

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::{AgentName, BlobHash, ByteSize, JobId, JobSelection, Removal};

use crate::state::effect::{Outcome, done};
use crate::state::workers::is_worker_id;
use crate::state::{Effect, Job, Phase, Refusal, State};

fn matches(job: &Job, selection: &JobSelection) -> bool {
    let JobSelection { jobs, sweep, phases, user, ended_before_ms } = selection;
    !job.is_worker()
        && (jobs.is_empty() || jobs.contains(&job.id))
        && (sweep.is_none() || *sweep == job.spec.sweep)
        && user.as_ref().is_none_or(|user| *user == job.spec.user)
        && (phases.is_empty() || phases.contains(&job.shown_phase()))
        && ended_before_ms.is_none_or(|before| job.ended_ms.is_some_and(|at| at < before))
}

impl State {
    /// Returns the jobs that a selection would remove, and the space that this would free. A
    /// selection by age leaves out the results that unfinished sweeps and pipelines need.
    ///
    /// # Errors
    /// [`Refusal::UnknownJob`] for an ID that was never assigned, [`Refusal::Unended`] for jobs
    /// that may still need their files, [`Refusal::Sweep`] and [`Refusal::Pipeline`] for a needed
    /// result that is selected by its number or its sweep.
    pub fn removal(&self, selection: &JobSelection) -> Result<Removal, Refusal> {
        if let Some(id) = selection.jobs.iter().find(|id| !self.was_issued(**id)) {
            return Err(Refusal::UnknownJob(*id));
        }
        let selected = self.jobs().filter(|job| matches(job, selection));
        let mut jobs: BTreeSet<_> = selected.map(|job| job.id).collect();
        self.require_ended(&jobs)?;
        for (job, holders) in self.held_results(|it| it.ended_ms().is_none()) {
            let is_named = selection.jobs.contains(&job) || selection.ended_before_ms.is_none();
            if jobs.remove(&job) && is_named {
                return Err(holders[0].refusal(self, job));
            }
        }
        Ok(Removal { bytes_freed: self.bytes_stored_only_for(&jobs), jobs })
    }

    /// Returns the same for the removal of files alone. Includes only jobs that have files.
    ///
    /// # Errors
    /// The same as for [`State::removal`].
    pub fn removal_of_files(&self, selection: &JobSelection) -> Result<Removal, Refusal> {
        let mut removal = self.removal(selection)?;
        removal.jobs.retain(|id| self.jobs.get(id).is_some_and(|job| job.files().next().is_some()));
        Ok(removal)
    }

    pub(crate) fn bytes_stored_only_for(&self, jobs: &BTreeSet<JobId>) -> ByteSize {
        let files = self.jobs().filter(|job| jobs.contains(&job.id)).flat_map(Job::files);
        let mut blobs: BTreeMap<BlobHash, u64> = files.map(|f| (f.blob, f.bytes.0)).collect();
        for file in self.files_needed(jobs) {
            blobs.remove(&file.blob);
        }
        ByteSize(blobs.values().sum())
    }

    /// Returns whether the job or worker existed and was removed. Its ID is never reused.
    #[must_use]
    pub fn was_removed(&self, id: JobId) -> bool {
        let was_worker = is_worker_id(id) && id.0 <= self.last_worker;
        (was_worker || self.was_issued(id)) && !self.jobs.contains_key(&id)
    }

    fn was_issued(&self, id: JobId) -> bool {
        (1..=self.next_job).contains(&id.0)
    }

    fn require_ended(&self, jobs: &BTreeSet<JobId>) -> Result<(), Refusal> {
        let unended = |id: &&JobId| self.job(**id).is_some_and(|job| !job.is_final());
        let unended: Vec<_> = jobs.iter().filter(unended).copied().collect();
        if unended.is_empty() { Ok(()) } else { Err(Refusal::Unended(unended)) }
    }

    pub(in crate::state) fn remove_jobs(&mut self, jobs: &BTreeSet<JobId>) -> Outcome {
        self.require_ended(jobs)?;
        let mut effects = Vec::new();
        let mut lineages = BTreeMap::new();
        let mut sweeps = BTreeSet::new();
        for id in jobs {
            let Some(job) = self.jobs.remove(id) else { continue };
            self.index.remove(&job);
            effects.extend([Effect::JobChanged(*id), Effect::Removed(*id)]);
            sweeps.extend(job.spec.sweep.clone());
            if let Phase::Succeeded { lineage, .. } = &job.phase {
                lineages.insert(*id, lineage.clone());
            }
        }
        for sweep in sweeps {
            self.remove_sweep(&sweep);
        }
        if lineages.is_empty() {
            return done(effects);
        }
        // Keeps the lineage of models that were merged from removed jobs.
        let merged = |job: &Job| Some((job.id, lineages.get(&job.spec.merged_from()?)?.clone()));
        for (id, lineage) in self.jobs().filter_map(merged).collect::<Vec<_>>() {
            self.change(id, |job| job.removed_parents.push(lineage));
            effects.push(Effect::JobChanged(id));
        }
        done(effects)
    }

    pub(in crate::state) fn remove_files(
        &mut self,
        jobs: &BTreeSet<JobId>,
        now_ms: u64,
    ) -> Outcome {
        self.require_ended(jobs)?;
        let mut effects = Vec::new();
        for id in jobs {
            if self.jobs.contains_key(id) {
                self.change(*id, |job| {
                    job.files_removed_ms.get_or_insert(now_ms);
                    job.saves.clear();
                });
                effects.extend([Effect::JobChanged(*id), Effect::Removed(*id)]);
            }
        }
        done(effects)
    }

    pub(in crate::state) fn forget_agent(&mut self, name: &AgentName, now_ms: u64) -> Outcome {
        let left = match self.agent(name) {
            // Its admission and its GPUs outlast its place in the list.
            None if self.is_temporary(name) => done(Vec::new())?,
            _ => self.remove_agent(name, now_ms)?,
        };
        self.access.forget(name);
        self.temporary_agents.forget(name);
        Ok(left)
    }
}
