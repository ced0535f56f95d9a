//! Jobs that a gateway has submitted: one for each training client, and those that only sample.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use fleetune_proto::Client;
use fleetune_shared::loop_commands::images::{LOOP_WITHOUT_IMAGES, LoopImage};
use fleetune_shared::{JobId, LoopStart, LoopView, ScriptEnd};
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, RwLock, Semaphore};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::driver::{Driver, DriverError};
use crate::error::{Error, Result};

/// Maximum number of open jobs. Each has a stream, of which a coordinator allows a user 128.
pub const OPEN_JOBS_MAX: usize = 64;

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
pub struct NewJob {
    /// Initial weights.
    pub start: LoopStart,
    /// Labels that a later script can read back.
    pub user_metadata: BTreeMap<String, String>,
    /// Whether it has no training client.
    pub only_samples: bool,
}

/// End of a training client's job.
#[derive(Debug)]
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
    /// Whether it began with a named checkpoint, and so loads its base as that checkpoint's job did.
    pub(crate) is_resumed: bool,
    pub(crate) rank: u64,
    takes_images: bool,
    pub(crate) driver: Driver,
    last_seq_id: Mutex<Option<u64>>,
    /// Snapshots of the weights that were saved for sampling, by path.
    pub(crate) named_snapshots: Mutex<BTreeMap<String, u64>>,
    slot: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Job {
    /// Refuses images unless the job takes them.
    pub(crate) fn check_images(
        &self,
        images: &[LoopImage],
    ) -> std::result::Result<(), DriverError> {
        if images.is_empty() || self.takes_images {
            return Ok(());
        }
        Err(DriverError::Refused(LOOP_WITHOUT_IMAGES.into()))
    }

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

/// Facts about a submitted job.
struct Settings {
    view: LoopView,
    takes_images: bool,
}

/// The key of a recipe that says whether its job takes images, which the closed [`LoopView`] cannot.
/// The other keys are skipped.
#[derive(Deserialize)]
struct RecipeVision {
    vision: Option<IgnoredAny>,
}

impl Settings {
    async fn read(client: &Client, job: JobId) -> Result<Self> {
        let view = client.loop_job(job).await?;
        let details = client.job(job).await?;
        let RecipeVision { vision } =
            serde_json::from_str(&details.recipe_json).map_err(Error::refused)?;
        Ok(Self { view, takes_images: vision.is_some() })
    }
}

pub(crate) struct Jobs {
    pub(crate) client: Client,
    pub(crate) host: Box<dyn Host>,
    /// Oldest first.
    open: Mutex<Vec<Arc<Job>>>,
    /// One permit for each job that may be open.
    slots: Arc<Semaphore>,
    ending: Mutex<JoinSet<Option<Ending>>>,
    /// Cancelled when the gateway ends, which aborts submissions.
    closed: CancellationToken,
    /// Cancelled when the ending jobs must no longer wait for GPUs.
    pub(crate) interrupted: CancellationToken,
    /// Held for reading until a new job is in `open` or `ending`.
    starting: RwLock<()>,
}

impl Jobs {
    pub(crate) fn new(client: Client, host: Box<dyn Host>) -> Self {
        Self {
            client,
            host,
            open: Mutex::default(),
            slots: Arc::new(Semaphore::new(OPEN_JOBS_MAX)),
            ending: Mutex::default(),
            closed: CancellationToken::new(),
            interrupted: CancellationToken::new(),
            starting: RwLock::default(),
        }
    }

    /// Submits a job. It does not wait for a GPU.
    pub(crate) async fn start(
        &self,
        session: &str,
        model_id: Option<&str>,
        new: NewJob,
    ) -> Result<Arc<Job>> {
        let slot = self.take_slot()?;
        let _starting = self.starting.read().await;
        let is_resumed = matches!(new.start, LoopStart::Saved { .. });
        let (driver, Settings { view, takes_images }) = self.submit(new).await?;
        let id = driver.job();
        let verb = if model_id.is_some() { "trains" } else { "samples from" };
        self.host.note(&format!("job {id} {verb} {}", view.base_model));
        let job = Arc::new(Job {
            session: session.into(),
            model_id: model_id.map(str::to_owned),
            base_model: view.base_model,
            is_resumed,
            rank: view.rank,
            takes_images,
            driver,
            last_seq_id: Mutex::default(),
            named_snapshots: Mutex::default(),
            slot: Mutex::new(Some(slot)),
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

    /// Counts a new job towards the limit. Jobs that the fleet has ended no longer count.
    fn take_slot(&self) -> Result<OwnedSemaphorePermit> {
        for job in self.open.lock().iter().filter(|job| job.driver.has_ended()) {
            *job.slot.lock() = None;
        }
        Arc::clone(&self.slots).try_acquire_owned().map_err(|_| {
            Error::refused(format!(
                "a script can have at most {OPEN_JOBS_MAX} open jobs; close a `ServiceClient` or \
                 cancel a job, then create this client again"
            ))
        })
    }

    /// Submits a job and reads its settings. If they cannot be read, the job is ended.
    async fn submit(&self, new: NewJob) -> Result<(Driver, Settings)> {
        let submitted = self.closed.run_until_cancelled(self.host.submit(new)).await;
        let submitted = submitted.unwrap_or_else(|| Err("the gateway has ended".into()));
        let job = submitted.map_err(Error::refused)?;
        let driver = Driver::start(&self.client, job);
        let settings = Box::pin(Settings::read(&self.client, job)).await;
        if settings.is_err() {
            self.finish(&driver, ScriptEnd::Failure, false);
        }
        Ok((driver, settings?))
    }

    /// Returns the newest open job that matches.
    fn find(&self, matches: impl Fn(&Job) -> bool) -> Option<Arc<Job>> {
        self.open.lock().iter().rfind(|job| matches(job)).cloned()
    }

    /// Returns the newest open job that matches and still takes requests.
    pub(crate) fn find_live(&self, matches: impl Fn(&Job) -> bool) -> Option<Arc<Job>> {
        self.find(|job| matches(job) && !job.driver.has_ended())
    }

    /// Returns an open job if it still takes requests.
    pub(crate) fn by_id(&self, id: JobId) -> Option<Arc<Job>> {
        self.find_live(|job| job.driver.job() == id)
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
    pub(crate) fn finish_session(&self, session: &str, end: ScriptEnd) {
        self.finish_where(end, |job| job.session == session);
    }

    /// Ends all jobs. Returns the ends of those that trained, also in earlier sessions.
    pub(crate) async fn finish_all(&self, end: ScriptEnd) -> Vec<Ending> {
        self.closed.cancel();
        drop(self.starting.write().await);
        self.finish_where(end, |_| true);
        let tasks = std::mem::take(&mut *self.ending.lock());
        let mut endings: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
        endings.sort_by_key(|ending| ending.job);
        endings
    }

    fn finish_where(&self, end: ScriptEnd, matches: impl Fn(&Job) -> bool) {
        for job in self.open.lock().extract_if(.., |job| matches(job)) {
            self.finish(&job.driver, end, job.model_id.is_some());
        }
    }

    fn finish(&self, driver: &Driver, end: ScriptEnd, has_training_client: bool) {
        let job = driver.job();
        let finished = finish_job(driver.clone(), end, self.interrupted.clone());
        self.ending.lock().spawn(async move {
            let error = finished.await.err().map(|error| error.to_string());
            has_training_client.then_some(Ending { job, error })
        });
    }
}

/// Ends a job. If it waits for a GPU when `interrupted` is cancelled, it ends as after a failure.
async fn finish_job(
    driver: Driver,
    end: ScriptEnd,
    interrupted: CancellationToken,
) -> std::result::Result<(), DriverError> {
    let mut finished = driver.finish(end);
    if end == ScriptEnd::Failure {
        return finished.await;
    }
    if let Some(outcome) = interrupted.run_until_cancelled(&mut finished).await {
        return outcome;
    }
    let stopped = driver.finish(ScriptEnd::Failure);
    match finished.await {
        Err(DriverError::Ended(_)) => stopped.await,
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Host whose submissions never end.
    struct Uploading;

    impl Host for Uploading {
        fn submit(
            &self,
            _: NewJob,
        ) -> Pin<Box<dyn Future<Output = std::result::Result<JobId, String>> + Send>> {
            Box::pin(std::future::pending())
        }

        fn note(&self, _: &str) {}
    }

    #[tokio::test]
    async fn a_job_beyond_the_limit_is_refused_until_another_has_gone() {
        let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::connect(&unused.local_addr().unwrap().to_string()).unwrap();
        let jobs = Jobs::new(client, Box::new(Uploading));
        let path = "tinker://1/weights/a".parse().unwrap();
        let start = LoopStart::Saved { path, with_optimizer: false };
        let new = NewJob { start, user_metadata: BTreeMap::new(), only_samples: true };
        let begin = || Box::pin(jobs.start("session", None, new.clone()));
        let mut open = Vec::from_iter((0..OPEN_JOBS_MAX).map(|_| begin()));
        assert!(open.iter_mut().all(|job| job.now_or_never().is_none()));
        let refusal = begin().now_or_never().unwrap().err().unwrap();
        assert!(refusal.message.contains("at most 64 open jobs"), "{refusal:?}");
        open.pop();
        assert!(begin().now_or_never().is_none());
    }
}
