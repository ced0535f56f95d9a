//! Requests about jobs of `task: loop` and their named checkpoints.

use fleetune_shared::{JobId, LoopView, SavedPath, ScriptEnd};

use super::transport::Transport;
use super::{Client, ClientError, REPLY_BYTES_MAX};
use crate::v1::{self, loop_jobs_client::LoopJobsClient};

impl Client {
    /// Returns a loop with its named checkpoints.
    ///
    /// # Errors
    /// Any [`ClientError`], also for a job that is no loop.
    pub async fn loop_job(&self, job: JobId) -> Result<LoopView, ClientError> {
        let message = || v1::LoopJobRequest { job: job.0 };
        let send = || async { self.loop_jobs().get(message()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }

    /// Stops a loop with its last weights as the result. Returns before the job has ended.
    ///
    /// # Errors
    /// As [`Self::loop_job`].
    pub async fn finish_loop(&self, job: JobId, end: ScriptEnd) -> Result<LoopView, ClientError> {
        let script_failed = end == ScriptEnd::Failure;
        let message = || v1::FinishLoopRequest { job: job.0, script_failed };
        let send = || async { self.loop_jobs().finish(message()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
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
        let message = || v1::NameCheckpointRequest {
            path: path.to_string(),
            sequence,
            ttl_seconds,
            overwrite,
        };
        let send = || async { self.loop_jobs().name_checkpoint(message()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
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
        let message = || v1::ExpireCheckpointRequest { path: path.to_string(), ttl_seconds };
        let send = || async { self.loop_jobs().expire_checkpoint(message()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }

    /// Deletes a named checkpoint, if it exists.
    ///
    /// # Errors
    /// As [`Self::loop_job`].
    pub async fn delete_checkpoint(&self, path: &SavedPath) -> Result<LoopView, ClientError> {
        let message = || v1::DeleteCheckpointRequest { path: path.to_string() };
        let send = || async { self.loop_jobs().delete_checkpoint(message()).await };
        Ok(self.call_with_retry(send).await?.try_into()?)
    }

    fn loop_jobs(&self) -> LoopJobsClient<Transport> {
        LoopJobsClient::new(self.transport()).max_decoding_message_size(REPLY_BYTES_MAX)
    }
}
