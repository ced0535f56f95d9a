//! Judges that the files of evaluations name, on whichever member those are.

use std::sync::Arc;

use fleetune_scheduler::retention::judges::JudgesInUse;
use fleetune_scheduler::state::State;
use fleetune_shared::ArtifactFile;
use fleetune_shared::job_evaluation::JobEvaluation;
use tokio_stream::StreamExt;

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::evaluation_files::{content_of, parse_judges};

impl Coordinator {
    /// Returns the judges in an evaluation's list of scorers, or in the recipe of its options.
    pub(crate) async fn judges_in(
        self: &Arc<Self>,
        file: &ArtifactFile,
    ) -> Result<Vec<String>, Error> {
        let name = &file.name;
        let limit = JobEvaluation::FILE_BYTES_MAX;
        if file.bytes > limit {
            return Err(Error::Invalid(format!("{name} has more than {limit}")));
        }
        let mut chunks = self.read_blob(file.blob, (0, 0), ()).await?;
        let mut content = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|why| Error::Unavailable(format!("{name}: {why}")))?;
            content.extend_from_slice(&chunk.bytes);
        }
        parse_judges(&content).map_err(|why| Error::Invalid(format!("{name}: {why}")))
    }

    /// Returns the judges of unfinished work. It reads small files, each once.
    pub(crate) fn judges_in_use(&self, state: &State) -> JudgesInUse {
        JudgesInUse::of(state, |blob| self.judges.get(blob, || content_of(&self.blobs, blob)))
    }

    /// Fetches the lists that [`Self::judges_in_use`] lacks from other members.
    pub(crate) async fn fetch_judge_lists(self: &Arc<Self>) -> Result<(), Error> {
        let unread = self.read_local(|it| it.judges_in_use(&it.state(State::clone)).unread_files());
        for file in unread.await? {
            if self.judges.has_read(file.blob) {
                continue;
            }
            match Box::pin(self.judges_in(&file)).await {
                Ok(judges) => self.judges.insert(file.blob, Ok(judges)),
                Err(Error::Invalid(why)) => self.judges.insert(file.blob, Err(why)),
                Err(error) => tracing::warn!(%error, "cannot fetch a list of judges"),
            }
        }
        Ok(())
    }
}
