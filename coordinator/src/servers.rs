//! Servers as the leader knows them: their use and their tunnels. `crate::serving` sends them
//! requests, and the dispatcher ends them. The tunnels of loops are here too.

mod requests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_scheduler::Liveness;
use fleetune_scheduler::serving::ServerUse;
use fleetune_scheduler::serving::ending::{ServerEnding, server_ending};
use fleetune_scheduler::serving::in_use::ModelsInUse;
use fleetune_scheduler::serving::model::ModelOrigin;
use fleetune_scheduler::state::{Job, State};
use fleetune_shared::JobId;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::requests::ModelRequests;
use crate::tunnel::Tunnel;

/// Time for the open requests of a server that has to end.
const DRAIN_MAX: Duration = Duration::from_secs(30);

/// Servers that have not ended.
#[derive(Debug)]
pub(crate) struct Servers {
    /// Time without a request after which a server ends.
    idle_max: Duration,
    /// Time that a request waits for a server.
    pub(crate) wait_max: Duration,
    known: Mutex<HashMap<JobId, Known>>,
    pub(crate) requests: ModelRequests,
    /// Signalled when a server begins to take requests.
    pub(crate) opened: watch::Sender<()>,
    /// Held while a server is submitted, so that concurrent requests start one.
    pub(crate) starts: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Known {
    visits: usize,
    /// End of the last visit, or the time at which this process first saw the server.
    used_at: Instant,
    /// Time since which it has to end, and gets no further requests.
    ending_since: Option<Instant>,
    tunnel: Option<Arc<Tunnel>>,
}

impl Known {
    fn new() -> Self {
        Self { visits: 0, used_at: Instant::now(), ending_since: None, tunnel: None }
    }
}

/// Request that waits for a server or is answered by it, until this is dropped.
#[derive(Debug)]
pub(crate) struct Visit {
    servers: Arc<Servers>,
    job: JobId,
    model: ModelOrigin,
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.servers.requests.end(&self.model);
        if let Some(known) = self.servers.known.lock().get_mut(&self.job) {
            (known.visits, known.used_at) = (known.visits.saturating_sub(1), Instant::now());
        }
    }
}

impl Servers {
    pub(crate) fn new(idle_max: Duration, wait_max: Duration) -> Arc<Self> {
        let (known, requests, opened, starts) = Default::default();
        Arc::new(Self { idle_max, wait_max, known, requests, opened, starts })
    }

    /// Counts every server as used now. A new leader does not know the requests of the last one.
    pub(crate) fn reset(&self, last_job: JobId) {
        self.requests.begin_term(last_job);
        for known in self.known.lock().values_mut() {
            (known.used_at, known.ending_since) = (Instant::now(), None);
        }
    }

    /// Makes a tunnel the one of its server.
    pub(crate) fn attach(&self, job: JobId, tunnel: Arc<Tunnel>) {
        let older = self.known.lock().entry(job).or_insert_with(Known::new).tunnel.replace(tunnel);
        if let Some(older) = older {
            older.close();
        }
        self.opened.send_replace(());
    }

    pub(crate) fn visit(self: &Arc<Self>, job: JobId, model: &ModelOrigin) -> Visit {
        self.known.lock().entry(job).or_insert_with(Known::new).visits += 1;
        self.requests.begin(model);
        Visit { servers: Arc::clone(self), job, model: model.clone() }
    }

    /// Returns the use of models now. One is being served for as long as a server waits for requests.
    pub(crate) fn models_in_use(&self) -> ModelsInUse {
        self.requests.in_use(self.idle_max)
    }

    /// Returns the tunnel of a server that takes requests.
    pub(crate) fn tunnel(&self, job: JobId) -> Option<Arc<Tunnel>> {
        let known = self.known.lock();
        let tunnel = known.get(&job).filter(|it| it.ending_since.is_none())?.tunnel.as_ref()?;
        tunnel.takes_requests().then(|| Arc::clone(tunnel))
    }

    /// Returns the servers to end now. A server that has to end first gets some time for
    /// its open requests.
    pub(crate) fn ends<'a>(
        &self,
        state: &'a State,
        liveness: &Liveness,
        now_ms: u64,
    ) -> Vec<(&'a Job, ServerEnding)> {
        let (mut known, mut ends) = (self.known.lock(), Vec::new());
        // A job that is newer than this state has a higher number.
        let is_live = |id: &JobId| state.job(*id).is_some_and(|job| !job.is_final());
        let ended: Vec<_> =
            known.extract_if(|id, _| *id <= state.last_job() && !is_live(id)).collect();
        for job in state.servers().filter(|job| !job.is_final()) {
            let server = known.entry(job.id).or_insert_with(Known::new);
            let idle = if server.visits > 0 { Duration::ZERO } else { server.used_at.elapsed() };
            let [idle_ms, idle_ms_max] = [idle, self.idle_max].map(|it| it.as_millis() as u64);
            let used = ServerUse { idle_ms, idle_ms_max };
            let Some(why) = server_ending(state, liveness, job, used, now_ms) else {
                if server.ending_since.take().is_some() {
                    self.opened.send_replace(());
                }
                continue;
            };
            let is_late =
                server.ending_since.get_or_insert_with(Instant::now).elapsed() >= DRAIN_MAX;
            if is_late || server.tunnel.as_ref().is_none_or(|tunnel| tunnel.is_idle()) {
                ends.push((job, why));
            }
        }
        // A tunnel may hold visits, which need the lock when they are dropped.
        drop(known);
        drop(ended);
        ends
    }
}
