//! Sampling clients, and the choice of the job that answers one.
//!
//! An open job answers for its snapshots and for its base. Other weights get a job of their own at
//! their first sample.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use fleetune_shared::loop_commands::images::WithImages;
use fleetune_shared::loop_commands::{Reply, Sample};
use fleetune_shared::{LoopLora, LoopStart, SavedPath};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use crate::driver::{DriverError, Source};
use crate::error::{Error, Result};
use crate::jobs::{Job, Jobs, NewJob};

/// Separator of model and snapshot in a sampler's id. The SDK makes such a sampler at every step and
/// never releases it, so it has no entry in the table.
const SNAPSHOT_INFIX: &str = ":snapshot:";
/// The same for an `inflight` sampler. Its number only makes the id unique, since the SDK counts the
/// requests of each sampler from 0.
const INFLIGHT_INFIX: &str = ":inflight:";
/// Smallest adapter, for a job that samples only from its base.
const UNUSED_LORA: LoopLora =
    LoopLora { rank: 1, seed: Some(0), attention: true, mlp: false, head: false };

pub(crate) fn snapshot_sampler_id(model_id: &str, snapshot: u64, is_inflight: bool) -> String {
    let infix = if is_inflight { INFLIGHT_INFIX } else { SNAPSHOT_INFIX };
    format!("{model_id}{infix}{snapshot}")
}

/// Reads an id of [`snapshot_sampler_id`].
fn model_and_source(id: &str) -> Option<(&str, Source)> {
    if let Some((model_id, _)) = id.rsplit_once(INFLIGHT_INFIX) {
        return Some((model_id, Source::Inflight));
    }
    let (model_id, snapshot) = id.rsplit_once(SNAPSHOT_INFIX)?;
    Some((model_id, Source::Snapshot(snapshot.parse().ok()?)))
}

/// Request of a sampling client.
#[derive(Clone)]
pub(crate) struct SampleCall {
    pub(crate) sample: WithImages<Sample>,
    /// It ends the sample, but not the start of a job that other samples share.
    pub(crate) cancelled: CancellationToken,
}

/// Weights in an open job: a snapshot, or its base.
#[derive(Clone)]
pub(crate) struct Loaded {
    job: Arc<Job>,
    source: Source,
}

impl Loaded {
    async fn sample(&self, call: SampleCall) -> std::result::Result<Reply, DriverError> {
        self.job.check_images(&call.sample.images)?;
        let reply = self.job.driver.cancellable_sample(self.source, call.sample);
        let reply = call.cancelled.run_until_cancelled(reply).await;
        reply.unwrap_or_else(|| Err(DriverError::Refused("the sample was cancelled".into())))
    }
}

/// Named checkpoint at the time when a sampler was created.
#[derive(Clone, PartialEq)]
struct Saved {
    path: SavedPath,
    saved_ms: u64,
    /// Snapshot of the same weights in the job that saved them.
    snapshot: Option<u64>,
}

/// Weights that do not depend on an open job: a base or a named checkpoint.
pub(crate) struct Stored {
    session: String,
    base_model: String,
    saved: Option<Saved>,
    /// Resumed job of the session that answered the first sample of a base.
    resumed_job: OnceLock<Option<Arc<Job>>>,
    /// It keeps an error too, so that a batch of samples submits once.
    own_job: OnceCell<Result<Loaded>>,
}

impl Stored {
    pub(crate) fn base(session: String, base_model: String) -> Self {
        Self {
            session,
            base_model,
            saved: None,
            resumed_job: OnceLock::new(),
            own_job: OnceCell::new(),
        }
    }

    pub(crate) async fn saved(jobs: &Jobs, session: String, path: SavedPath) -> Result<Self> {
        let view = jobs.client.loop_job(path.job).await?;
        let saved_ms = view.saved(&path).map_err(Error::not_found)?.saved_ms;
        let job = jobs.by_id(path.job);
        let snapshot =
            job.and_then(|job| job.named_snapshots.lock().get(&path.to_string()).copied());
        let saved = Some(Saved { path, saved_ms, snapshot });
        Ok(Self { saved, ..Self::base(session, view.base_model) })
    }

    fn can_answer_for(&self, other: &Self) -> bool {
        self.session == other.session
            && self.base_model == other.base_model
            && self.saved == other.saved
            && !self.has_lost_its_job()
    }

    /// Returns whether the job that it is bound to was refused or has ended.
    fn has_lost_its_job(&self) -> bool {
        match (self.own_job.get(), self.resumed_job.get()) {
            (Some(Err(_)), _) => true,
            (Some(Ok(Loaded { job, .. })), _) | (_, Some(Some(job))) => job.driver.has_ended(),
            _ => false,
        }
    }

    async fn sample(&self, jobs: &Jobs, call: SampleCall) -> Result<Reply> {
        if let Some(loaded) = self.in_open_job(jobs) {
            let id = loaded.job.driver.job();
            match loaded.sample(call.clone()).await {
                Err(DriverError::Expired(_)) => {}
                // Only another session has finished.
                Err(_) if jobs.by_id(id).is_none() && loaded.job.session != self.session => {}
                outcome => return Ok(outcome?),
            }
        }
        let loaded = self.own_job.get_or_init(|| self.start_job(jobs)).await.clone()?;
        Ok(loaded.sample(call).await?)
    }

    fn in_open_job(&self, jobs: &Jobs) -> Option<Loaded> {
        let (job, source) = match &self.saved {
            Some(saved) => (jobs.by_id(saved.path.job)?, Source::Snapshot(saved.snapshot?)),
            None => (self.job_with_base(jobs)?, Source::Base),
        };
        Some(Loaded { job, source })
    }

    /// Returns an open job with the same base as at the first sample. All new jobs load a base
    /// alike, but a resumed one may have another quantisation, dtype or revision. A sampler therefore
    /// uses a resumed job always or never.
    fn job_with_base(&self, jobs: &Jobs) -> Option<Arc<Job>> {
        let has_base = |job: &Job| job.base_model == self.base_model;
        let resumed = self.resumed_job.get_or_init(|| {
            let newest = jobs.find_live(|job| has_base(job) && job.session == self.session);
            newest.filter(|job| job.is_resumed)
        });
        resumed.clone().or_else(|| jobs.find_live(|job| has_base(job) && !job.is_resumed))
    }

    async fn start_job(&self, jobs: &Jobs) -> Result<Loaded> {
        let start = match &self.saved {
            Some(saved) => saved.start(jobs).await?,
            None => LoopStart::Base { model: self.base_model.clone(), lora: UNUSED_LORA },
        };
        let new = NewJob { start, user_metadata: BTreeMap::new(), only_samples: true };
        let job = jobs.start(&self.session, None, new).await?;
        let source = match self.saved {
            Some(_) => Source::Snapshot(job.driver.snapshot().await?),
            None => Source::Base,
        };
        Ok(Loaded { job, source })
    }
}

impl Saved {
    /// Returns the start of a job with these weights, unless their name now has others.
    async fn start(&self, jobs: &Jobs) -> Result<LoopStart> {
        let path = self.path.clone();
        let view = jobs.client.loop_job(path.job).await?;
        if view.saved(&path).map_err(Error::not_found)?.saved_ms != self.saved_ms {
            return Err(Error::refused(format!("{path} was overwritten; create a new sampler")));
        }
        Ok(LoopStart::Saved { path, with_optimizer: false })
    }
}

/// Weights of a sampling client. Only those of [`Source::Inflight`] change.
pub(crate) enum Sampler {
    Snapshot(Loaded),
    Stored(Arc<Stored>),
}

impl Sampler {
    pub(crate) fn base_model(&self) -> &str {
        match self {
            Self::Snapshot(loaded) => &loaded.job.base_model,
            Self::Stored(stored) => &stored.base_model,
        }
    }

    pub(crate) async fn sample(&self, jobs: &Jobs, call: SampleCall) -> Result<Reply> {
        match self {
            Self::Snapshot(loaded) => Ok(loaded.sample(call).await?),
            Self::Stored(stored) => Box::pin(stored.sample(jobs, call)).await,
        }
    }
}

/// Samplers of stored weights, by their ids.
#[derive(Default)]
pub(crate) struct Samplers(Mutex<HashMap<String, Arc<Stored>>>);

impl Samplers {
    /// Adds a sampler, unless the id exists. A session's samplers of equal weights share their job.
    pub(crate) fn insert(&self, id: &str, stored: Stored) {
        let mut samplers = self.0.lock();
        let equal = samplers.values().find(|other| other.can_answer_for(&stored)).cloned();
        samplers.entry(id.into()).or_insert_with(|| equal.unwrap_or_else(|| Arc::new(stored)));
    }

    pub(crate) fn get(&self, jobs: &Jobs, id: &str) -> Result<Sampler> {
        if let Some((model_id, source)) = model_and_source(id) {
            return Ok(Sampler::Snapshot(Loaded { job: jobs.model(model_id)?, source }));
        }
        self.0.lock().get(id).cloned().map(Sampler::Stored).ok_or_else(|| {
            Error::not_found(format!(
                "sampler `{id}` is in no open session of this gateway; create a sampling client"
            ))
        })
    }

    pub(crate) fn finish_session(&self, session: &str) {
        self.0.lock().retain(|_, stored| stored.session != session);
    }
}
