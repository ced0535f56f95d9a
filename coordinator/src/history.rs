//! Comparison of the fleet's state with one that a backup, a joining member, an agent or a user knows.

use fleetune_proto::health::{Problem, ProblemKind};
use fleetune_proto::v1;
use fleetune_scheduler::state::registry::change::RegistryChange;
use fleetune_scheduler::state::{Command, HistoryPoint, JOBS_SKIPPED_MIN};
use fleetune_shared::JobId;

use crate::coordinator::Coordinator;
use crate::error::Error;

/// Highest job number that is believed of a witness, so that a damaged one cannot use up all numbers.
const WITNESSED_JOB_MAX: u64 = 1 << 40;

/// File in the data folder that keeps a rollback reported until the operator deletes it.
const ROLLED_BACK: &str = "rolled-back";

pub(crate) fn to_wire(HistoryPoint { epoch, changes, last_job }: HistoryPoint) -> v1::HistoryPoint {
    v1::HistoryPoint { epoch, changes, last_job: last_job.0 }
}

pub(crate) fn from_wire(point: v1::HistoryPoint) -> HistoryPoint {
    HistoryPoint { epoch: point.epoch, changes: point.changes, last_job: JobId(point.last_job) }
}

/// Returns the problem of a member that has detected a rollback.
pub(crate) fn rollback_problem() -> Problem {
    let message = format!(
        "it has found that the fleet lost changes to an old disk copy (keep all backups; \
         deleting `{ROLLED_BACK}` in its data folder ends this warning)"
    );
    Problem::new(ProblemKind::Other, &message, false)
}

impl Coordinator {
    /// Returns the cluster's id as agents know it.
    pub(crate) fn cluster_hash(&self) -> u64 {
        let hash = blake3::hash(self.cluster.as_bytes());
        u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
    }

    /// Returns whether the fleet has lost a state of this very cluster that `witness` knows. If so,
    /// reports it and leaves out numbers as a restore does. A read barrier must precede it.
    pub(crate) async fn detect_rollback(
        &self,
        witness: &str,
        known: HistoryPoint,
    ) -> Result<bool, Error> {
        let fleet = self.node.state();
        if fleet.state.continues(known) {
            return Ok(false);
        }
        self.report_rollback(witness, known);
        let used = known.last_job.0.min(WITNESSED_JOB_MAX) + JOBS_SKIPPED_MIN;
        // An earlier witness may have caused the jump.
        if used > fleet.state.last_job().0 {
            let by_time = fleet.state.next_job_after_loss(self.clock.now_ms()).0 - 1;
            let last_job = JobId(by_time.max(used));
            self.skip_version_numbers().await?;
            self.propose(&Command::Recover { jobs: Vec::new(), last_job }).await?;
        }
        Ok(true)
    }

    /// Keeps later versions of models from the numbers that a lost history may have given.
    pub(crate) async fn skip_version_numbers(&self) -> Result<(), Error> {
        let now_ms = self.clock.now_ms();
        let up_to = self.state(|state| state.last_version_after_loss(now_ms));
        self.propose(&Command::Registry(RegistryChange::SkipNumbers { up_to })).await.map(drop)
    }

    /// Logs that `witness` knows a lost state, and keeps that among the problems of this member.
    pub(crate) fn report_rollback(&self, witness: &str, known: HistoryPoint) {
        tracing::error!(
            "{witness} knows changes that this fleet has lost, with job numbers up to {}: a data \
             folder was put back to an older copy. Keep all backups, and restore one if it is newer",
            known.last_job
        );
        let note = format!("{witness} knew job numbers up to {}\n", known.last_job);
        if let Err(error) = std::fs::write(self.folder.join(ROLLED_BACK), note) {
            tracing::warn!(%error, "the loss is not noted for `fleetune doctor`");
        }
    }

    /// Returns whether a rollback is reported.
    pub(crate) fn has_found_rollback(&self) -> bool {
        self.folder.join(ROLLED_BACK).try_exists().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot look for `{ROLLED_BACK}`, and assumes that it exists");
            true
        })
    }

    /// Returns an error if this is an isolated copy. An agent that gets it looks on for its fleet.
    pub(crate) fn refuse_if_isolated(&self) -> Result<(), Error> {
        let why = "this is an isolated copy of a backup, which takes no agents or coordinators";
        if self.is_isolated { Err(Error::Unavailable(why.into())) } else { Ok(()) }
    }
}
