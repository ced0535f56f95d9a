//! Entries of leaders that deleted the checkpoint of a job when it ended.

use fleetune_shared::recipe::settings::scorer::HasScorers;

use crate::state::{Effect, Job, Phase, State};

impl State {
    /// Marks the checkpoints of the jobs that an entry has ended as deleted. Only a failed job that
    /// learned from rewards kept its own.
    pub(in crate::state) fn discard_checkpoints(&mut self, effects: &[Effect]) {
        let was_deleted = |job: &Job| {
            job.keeps_checkpoint
                && (job.phase != Phase::Failed || job.spec.reward_scorers().is_empty())
        };
        for effect in effects {
            if let Effect::JobChanged(id) = effect
                && self.job(*id).is_some_and(was_deleted)
            {
                self.change(*id, |job| {
                    job.keeps_checkpoint = false;
                    if matches!(job.phase, Phase::Pruned { .. }) {
                        job.checkpoint = None;
                    }
                });
            }
        }
    }
}
