//! The way of a request to a server, which it may have to start and wait for.

use std::sync::Arc;

use axum::http::StatusCode;
use fleetune_scheduler::serving::model::ServedModel;
use fleetune_scheduler::state::{Command, Job, Phase, Reply, State, Submitted};
use fleetune_shared::{FailureKind, JobId, RequestId};
use tokio::time::{Instant, sleep_until};

use super::api_error::ApiError;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::{Caller, Views};
use crate::tasks::spawn;
use crate::tunnel::Tunnel;

/// Time after the failure of a server in which no other one of its base is started.
const FAILED_MS: u64 = 60_000;

impl Coordinator {
    /// Returns the tunnel to a server for a target, which is started if there is none. The server
    /// counts as used until the second value is dropped.
    pub(super) async fn reach_server(
        self: &Arc<Self>,
        caller: &Caller,
        target: &ServedModel,
    ) -> Result<(Arc<Tunnel>, Box<dyn Send>), ApiError> {
        let deadline = Instant::now() + self.servers.wait_max;
        let mut opened = self.servers.opened.subscribe();
        loop {
            let job = match self.state(|state| Some(target.server(state)?.id)) {
                Some(job) => job,
                // The submission goes on if the client hangs up, or the next request would repeat it.
                None => {
                    let start = Arc::clone(self).start_server(caller.clone(), target.clone());
                    spawn(start).await.map_err(Error::from)??
                }
            };
            let visit = self.servers.visit(job, &target.origin);
            let changes = self.watchers.subscribe([job].into());
            while self.state(|state| state.job(job).is_some_and(|job| !job.is_final())) {
                if let Some(tunnel) = self.servers.tunnel(job) {
                    return Ok((tunnel, Box::new(visit)));
                }
                tokio::select! {
                    () = sleep_until(deadline) => return Err(self.not_ready(caller, job)),
                    () = self.stopping.cancelled() => return Err(Error::Stopping.into()),
                    () = changes.wait_for_change() => drop(changes.take()),
                    _ = opened.changed() => {}
                }
            }
        }
    }

    async fn start_server(
        self: Arc<Self>,
        caller: Caller,
        target: ServedModel,
    ) -> Result<JobId, ApiError> {
        let _turn = self.servers.starts.lock().await;
        let (state, now_ms) = (self.state(State::clone), self.clock.now_ms());
        if let Some(job) = target.server(&state) {
            return Ok(job.id);
        }
        let last = state.servers().find(|job| target.base.is_loaded_by(&job.spec));
        let is_recent = |job: &&Job| job.ended_ms.is_some_and(|ms| now_ms < ms + FAILED_MS);
        if let Some(job) = last.filter(|job| job.phase == Phase::Failed).filter(is_recent) {
            return Err(failed(job));
        }
        let fits_nowhere = |why: String| {
            ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "no_suitable_gpu", why).about("model")
        };
        let spec = target.new_server(&state, &self.sessions.liveness(), now_ms);
        let spec = spec.map_err(fits_nowhere)?;
        let files = spec.inputs.iter().map(|input| input.file.clone()).collect();
        let request = RequestId(uuid::Uuid::new_v4().to_string());
        let command = Command::Submit { request, specs: vec![spec], now_ms };
        let outcome = match self.submit(files, vec![command], Vec::new()).await? {
            Reply::Submitted(mut outcomes) => outcomes.pop(),
            _ => None,
        };
        match outcome {
            Some(Submitted::Accepted(job)) => {
                caller.set_sender(caller.to_string(), Some("start server"));
                caller.set_subject(format!("job {job} for {}", target.origin));
                Ok(job)
            }
            Some(Submitted::Refused(why)) => Err(fits_nowhere(why.summary)),
            None => Err(Error::Internal("a submission got an unexpected reply".into()).into()),
        }
    }

    fn not_ready(&self, caller: &Caller, job: JobId) -> ApiError {
        match Views::new(self, caller).explain(job) {
            Ok(why) => ApiError::unavailable(format!(
                "the server, job {job}, takes no requests yet: {}; try again",
                why.summary
            )),
            Err(error) => error.into(),
        }
    }
}

/// Returns the error for a server that has failed. Only a fault of the base is told, because other
/// messages may quote the output of a process that has had other users' requests.
fn failed(job: &Job) -> ApiError {
    match job.failure.as_ref().filter(|failure| failure.kind == Some(FailureKind::Input)) {
        Some(failure) => {
            let message = format!("the model cannot be served: {}", failure.message);
            ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "model_not_supported", message)
        }
        None => ApiError::unavailable(format!(
            "the server has failed; `fleetune job show {}` tells an admin why",
            job.id
        )),
    }
}
