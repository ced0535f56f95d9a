//! Tunnels that agents open for their servers and loops.

use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::v1::{self, from_server::Message, serving_server};
use fleetune_scheduler::state::State;
use fleetune_shared::{AgentName, Attempt, JobId};
use tonic::Streaming;

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::Identity;
use crate::tasks::spawn;
use crate::tunnel::{Orders, Tunnel};

pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Serving(pub(super) Arc<Coordinator>);

service!(serving_server::Serving for Serving {
    tunnel(Streaming<v1::FromServer>) -> Orders as TunnelStream;
});

impl Serving {
    async fn tunnel(&self, call: Call<Streaming<v1::FromServer>>) -> Reply<Orders> {
        let Call { caller, request: mut stream, .. } = call;
        let first = tokio::time::timeout(HELLO_TIMEOUT, stream.message()).await;
        let Ok(Ok(Some(v1::FromServer { message: Some(Message::Hello(hello)), .. }))) = first
        else {
            return Err(Error::Invalid("a tunnel begins with a hello".into()));
        };
        let (job, attempt) = (JobId(hello.job), Attempt(hello.attempt));
        let coordinator = Arc::clone(&self.0);
        let changes = coordinator.watchers.subscribe([job].into());
        let is_live = move |state: &State| match (agent_of(state, job, attempt), caller.identity())
        {
            (Some(agent), Identity::Agent(own)) => agent == own,
            (agent, identity) => agent.is_some() && *identity == Identity::Local,
        };
        if !coordinator.state(&is_live) {
            let why = format!("job {job}: attempt {attempt} is no live server of this agent");
            return Err(Error::Superseded(why));
        }
        let (tunnel, to_server) = Tunnel::open((job, attempt));
        coordinator.servers.attach(job, Arc::clone(&tunnel));
        spawn(async move {
            loop {
                let goes_on = tokio::select! {
                    message = stream.message() => message.ok().flatten().is_some_and(|it| tunnel.receive(it)),
                    () = changes.wait_for_change() => {
                        changes.take();
                        coordinator.state(&is_live)
                    }
                    () = coordinator.stopping.cancelled() => false,
                };
                if !goes_on {
                    break tunnel.close();
                }
            }
        });
        Ok(to_server)
    }
}

/// Returns the agent of an attempt that takes requests, if that is the live one.
fn agent_of(state: &State, job: JobId, attempt: Attempt) -> Option<&AgentName> {
    let job = state.job(job).filter(|job| job.attempt == attempt)?;
    let takes_requests = job.spec.kind().serves() || job.spec.kind().is_scripted();
    takes_requests.then_some(&job.lease()?.agent)
}
