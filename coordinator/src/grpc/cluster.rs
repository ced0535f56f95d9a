//! The request of a coordinator that joins.

use std::sync::Arc;

use fleetune_proto::members::MemberId;
use fleetune_proto::tls::hash_secret;
use fleetune_proto::v1::{self, cluster_server};
use fleetune_scheduler::state::{AccessChange, Command};

use super::service::{Call, Reply, service};
use crate::cluster;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::history;
use crate::requests::Identity;

pub(super) struct Cluster(pub(super) Arc<Coordinator>);

service!(cluster_server::Cluster for Cluster {
    join(v1::JoinClusterRequest) -> v1::JoinClusterReply;
});

impl Cluster {
    async fn join(&self, call: Call<v1::JoinClusterRequest>) -> Reply<v1::JoinClusterReply> {
        let Call { caller, request, .. } = call;
        caller.set_sender(format!("coordinator {}", MemberId(request.id)), Some("join"));
        caller.set_subject(request.profile.as_ref().map_or("", |profile| &profile.address));
        let coordinator = &self.0;
        let v1::JoinClusterRequest { id, profile, token, reached_at, cluster, point } = request;
        coordinator.refuse_if_isolated()?;
        coordinator.node.read_barrier().await?;
        let admission = (*caller.identity() != Identity::Local).then(|| {
            let change = AccessChange::AdmitMember { token_hash: hash_secret(&token), member: id };
            Command::Access { change, now_ms: coordinator.clock.now_ms() }
        });
        // A stranger learns nothing, and reaches no log.
        if let Some(admission) = &admission {
            coordinator.try_out(admission.clone())?;
        }
        if id == 0 {
            return Err(Error::Invalid("the id of a coordinator is not 0".into()));
        }
        if !cluster.is_empty() && cluster != coordinator.cluster {
            return Err(Error::Members(
                "the data folder holds files of another fleet, or of this one before it was recovered or \
                 restored; a join would delete them. Keep the folder, and give an empty one".into(),
            ));
        }
        if let Some(point) = point.map(history::from_wire)
            && coordinator.detect_rollback("a joining coordinator", point).await?
        {
            return Err(Error::Members(
                "the data folder holds files of changes that the fleet has lost; a join would delete \
                 them. Keep the folder, and give an empty one"
                    .into(),
            ));
        }
        let admit = async {
            let Some(admission) = &admission else { return Ok(()) };
            coordinator.propose(admission).await.map(drop)
        };
        let member = (id, cluster::profile_of(profile));
        cluster::add_learner(coordinator, member, reached_at, admit).await?;
        let (authority_certificate, authority_key) = coordinator.security.authority.export();
        let cluster = coordinator.cluster.clone();
        Ok(v1::JoinClusterReply { cluster, authority_certificate, authority_key })
    }
}
