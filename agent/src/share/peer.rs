//! Admission of the agents that fetch blobs. A certificate outlives a revocation by up to a day, so
//! the coordinator is asked.

use std::time::{Duration, Instant};

use fleetune_proto::Client;
use fleetune_proto::tls::{admission_of, agent_of};
use fleetune_shared::AgentName;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::{Request, Status};

/// Time for which the coordinator's answer counts during a transfer.
const ANSWER_COUNTS: Duration = Duration::from_secs(1);
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Client of one request.
pub(super) struct Peer {
    coordinator: Client,
    /// Name and admission in its certificate; `None` in a fleet without TLS.
    certificate: Option<(AgentName, Option<String>)>,
    admitted_at: Mutex<Option<Instant>>,
}

impl Peer {
    /// Returns the sender of a request, or an error unless it is admitted.
    pub(super) async fn admitted<T>(
        coordinator: &Client,
        request: &Request<T>,
    ) -> Result<Self, Status> {
        let certificate = match request.peer_certs().as_deref().and_then(|chain| chain.first()) {
            Some(certificate) => {
                let nameless = || Status::unauthenticated("the certificate names no agent");
                Some((agent_of(certificate).ok_or_else(nameless)?, admission_of(certificate)))
            }
            None => None,
        };
        let peer =
            Self { coordinator: coordinator.clone(), certificate, admitted_at: Mutex::new(None) };
        peer.require_admitted().await.map(|()| peer)
    }

    /// Returns the agent that its certificate names.
    pub(super) fn agent(&self) -> Option<&AgentName> {
        self.certificate.as_ref().map(|(agent, _)| agent)
    }

    /// Returns an error unless the coordinator has just confirmed the admission.
    pub(super) async fn require_admitted(&self) -> Result<(), Status> {
        let Some((agent, admission)) = &self.certificate else { return Ok(()) };
        let mut admitted_at = self.admitted_at.lock().await;
        if admitted_at.is_some_and(|at| at.elapsed() < ANSWER_COUNTS) {
            return Ok(());
        }
        match timeout(ANSWER_WITHIN, self.coordinator.is_admitted(agent, admission.clone())).await {
            Ok(Ok(true)) => *admitted_at = Some(Instant::now()),
            Ok(Ok(false)) => {
                return Err(Status::unauthenticated(format!("agent `{agent}` has no access")));
            }
            Ok(Err(_)) | Err(_) => {
                return Err(Status::unavailable(
                    "the coordinator cannot confirm the admission now",
                ));
            }
        }
        Ok(())
    }
}
