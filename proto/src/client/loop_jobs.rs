//! Requests about jobs of `task: loop` and their named checkpoints.

use fleetune_shared::{JobId, LoopView, SavedPath, ScriptEnd};

use super::{Client, ClientError};
use crate::routes;
use crate::routes::messages::{ExpireCheckpointRequest, FinishLoopRequest, NameCheckpointRequest};

impl Client {
    /// Returns a loop with its named checkpoints.
    ///
    /// # Errors
    /// Any [`ClientError`], also for a job that is no loop.
    pub async fn loop_job(&self, job: JobId) -> Result<LoopView, ClientError> {
        self.ask(routes::GET_LOOP, &job).await
    }

    /// Stops a loop with its last weights as the result. Returns before the job has ended.
    ///
    /// # Errors
    /// As [`Self::loop_job`].
    pub async fn finish_loop(&self, job: JobId, end: ScriptEnd) -> Result<LoopView, ClientError> {
        self.ask(routes::FINISH_LOOP, &FinishLoopRequest { job, end }).await
    }

    /// Keeps the stored checkpoint of a loop under a name.
    ///
    /// # Errors
    /// Also if the checkpoint's last command is not `sequence`, or if other weights have the name.
    pub async fn name_checkpoint(
        &self,
        path: &SavedPath,
        sequence: u64,
        ttl_seconds: Option<u64>,
        overwrite: bool,
    ) -> Result<LoopView, ClientError> {
        let message =
            NameCheckpointRequest { path: path.clone(), sequence, ttl_seconds, overwrite };
        self.ask(routes::NAME_CHECKPOINT, &message).await
    }

    /// Lets a named checkpoint expire `ttl_seconds` from now, or never.
    ///
    /// # Errors
    /// Any [`ClientError`], also for an absent name.
    pub async fn expire_checkpoint(
        &self,
        path: &SavedPath,
        ttl_seconds: Option<u64>,
    ) -> Result<LoopView, ClientError> {
        let message = ExpireCheckpointRequest { path: path.clone(), ttl_seconds };
        self.ask(routes::EXPIRE_CHECKPOINT, &message).await
    }

    /// Deletes a named checkpoint, if it exists.
    ///
    /// # Errors
    /// As [`Self::loop_job`].
    pub async fn delete_checkpoint(&self, path: &SavedPath) -> Result<LoopView, ClientError> {
        self.ask(routes::DELETE_CHECKPOINT, path).await
    }
}
