//! Jobs that a gateway has submitted: one for each training client, and those that only sample.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use fleetune_proto::Client;
use fleetune_shared::{JobId, LoopStart};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::driver::Driver;
use crate::error::{Error, Result};

/// Program that runs a gateway.
pub trait Host: Send + Sync {
    /// Uploads the base and submits a job of `task: loop`. The error is a message for the script.
    fn submit(
        &self,
        job: NewJob,
    ) -> Pin<Box<dyn Future<Output = std::result::Result<JobId, String>> + Send>>;

    /// Shows a line to the user.
    fn note(&self, line: &str);
}

/// Job that a script asks for.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NewJob {
    /// Initial weights.
    pub start: LoopStart,
    /// Labels that a later script can read back.
    pub user_metadata: BTreeMap<String, String>,
}

/// End of a training client's job.
#[derive(Debug)]
#[non_exhaustive]
pub struct Ending {
    /// The job.
    pub job: JobId,
    /// Reason why its last weights did not become its result.
    pub error: Option<String>,
}

/// Job whose session is open.
pub(crate) struct Job {
    pub(crate) session: String,
    /// Id of the training client; `None` if the job only samples.
    model_id: Option<String>,
    /// Name of the base as the script gave it.
    pub(crate) base_model: String,
    pub(crate) rank: u64,
    pub(crate) driver: Driver,
    last_seq_id: Mutex<Option<u64>>,
    /// Snapshots of the weights that were saved for sampling, by path.
    pub(crate) named_snapshots: Mutex<BTreeMap<String, u64>>,
}

impl Job {
    /// Records the number of a training client's request. Numbers may be missing. A late request is
    /// refused, because it may repeat one whose result was evicted.
    pub(crate) fn advance_to(&self, seq_id: u64) -> Result<()> {
        let mut last = self.last_seq_id.lock();
        if let Some(last) = last.filter(|last| *last >= seq_id) {
            let message = format!("request {seq_id} arrived after request {last}, and was not run");
            return Err(Error::refused(message));
        }
        *last = Some(seq_id);
        Ok(())
    }
}

pub(crate) struct Jobs {
    pub(crate) client: Client,
    pub(crate) host: Box<dyn Host>,
    /// Oldest first.
    open: Mutex<Vec<Arc<Job>>>,
    ending: Mutex<JoinSet<Option<Ending>>>,
    /// Cancelled when the gateway ends, which aborts submissions.
    closed: CancellationToken,
}

impl Jobs {
    pub(crate) fn new(client: Client, host: Box<dyn Host>) -> Self {
        let closed = CancellationToken::new();
        Self { client, host, open: Mutex::default(), ending: Mutex::default(), closed }
    }

    /// Submits a job. It does not wait for a GPU.
    pub(crate) async fn start(
        &self,
        session: &str,
        model_id: Option<&str>,
        new: NewJob,
    ) -> Result<Arc<Job>> {
        let submitted = self.closed.run_until_cancelled(self.host.submit(new)).await;
        let submitted = submitted.unwrap_or_else(|| Err("the gateway has ended".into()));
        let id = submitted.map_err(Error::refused)?;
        let view = self.client.loop_job(id).await?;
        let verb = if model_id.is_some() { "trains" } else { "samples from" };
        self.host.note(&format!("job {id} {verb} {}", view.base_model));
        let job = Arc::new(Job {
            session: session.into(),
            model_id: model_id.map(str::to_owned),
            base_model: view.base_model,
            rank: view.rank,
            driver: Driver::start(&self.client, id),
            last_seq_id: Mutex::default(),
            named_snapshots: Mutex::default(),
        });
        let mut open = self.open.lock();
        if let [other] = &open[..] {
            self.host.note(&format!(
                "job {} is open too; unless the fleet can run both, each waits until the other \
                 has been idle for `idle_seconds`",
                other.driver.job()
            ));
        }
        open.push(Arc::clone(&job));
        Ok(job)
    }

    /// Returns the newest open job that matches.
    pub(crate) fn find(&self, matches: impl Fn(&Job) -> bool) -> Option<Arc<Job>> {
        self.open.lock().iter().rfind(|job| matches(job)).cloned()
    }

    pub(crate) fn by_id(&self, id: JobId) -> Option<Arc<Job>> {
        self.find(|job| job.driver.job() == id)
    }

    /// Returns the job of a training client.
    pub(crate) fn model(&self, model_id: &str) -> Result<Arc<Job>> {
        self.find(|job| job.model_id.as_deref() == Some(model_id)).ok_or_else(|| {
            Error::not_found(format!(
                "model `{model_id}` is in no open session of this gateway; create a training client"
            ))
        })
    }

    /// Returns why a job makes no progress, if there is such a job.
    pub(crate) fn waiting(&self) -> Option<String> {
        self.open.lock().iter().find_map(|job| job.driver.waiting())
    }

    /// Begins to end the jobs of a session.
    pub(crate) fn finish_session(&self, session: &str) {
        self.finish_where(|job| job.session == session);
    }

    /// Ends all jobs. Returns the ends of those that trained, also in earlier sessions.
    pub(crate) async fn finish_all(&self) -> Vec<Ending> {
        self.closed.cancel();
        self.finish_where(|_| true);
        let tasks = std::mem::take(&mut *self.ending.lock());
        let mut endings: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
        endings.sort_by_key(|ending| ending.job);
        endings
    }

    fn finish_where(&self, matches: impl Fn(&Job) -> bool) {
        for job in self.open.lock().extract_if(.., |job| matches(job)) {
            self.ending.lock().spawn(async move {
                let error = job.driver.finish().await.err().map(|error| error.to_string());
                job.model_id.is_some().then(|| Ending { job: job.driver.job(), error })
            });
        }
    }
}
