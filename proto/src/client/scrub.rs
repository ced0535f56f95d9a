//! Verification of the blobs of all coordinators.

use tonic::{Request, Response};

use super::{Client, ClientError};
use crate::routes;
use crate::routes::messages::ScrubProgress;

impl Client {
    /// Makes every coordinator verify and repair its blobs, and returns the outcome of each.
    /// `on_progress` gets the latest progress of all.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the leader changes meanwhile.
    pub async fn scrub(
        &self,
        mut on_progress: impl FnMut(&[ScrubProgress]) + Send,
    ) -> Result<Vec<ScrubProgress>, ClientError> {
        let begin = || async {
            routes::SCRUB.open(self.transport(), Request::new(())).await.map(Response::new)
        };
        let mut stream = self.call_with_retry(begin).await?;
        let failed = |status| self.error_of(&status);
        let mut members: Vec<ScrubProgress> = Vec::new();
        while let Some(progress) = stream.message().await.map_err(failed)? {
            match members.iter_mut().find(|it| it.member == progress.member) {
                Some(known) => *known = progress,
                None => members.push(progress),
            }
            on_progress(&members);
        }
        if members.is_empty() || members.iter().any(|member| !member.done) {
            return Err(failed(tonic::Status::unavailable("the scrub was interrupted")));
        }
        members.sort_by(|a, b| a.address.cmp(&b.address));
        Ok(members)
    }
}
