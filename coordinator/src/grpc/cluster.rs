//! Requests of users about the coordinators, and of a coordinator that joins.

use std::sync::Arc;

use fleetune_proto::members::MemberId;
use fleetune_proto::tls::{TokenKind, hash_secret};
use fleetune_proto::v1::{self, cluster_server};
use fleetune_scheduler::state::{AccessChange, Command};

use super::access::{Access, validity};
use super::service::{Call, Reply, service};
use crate::cluster;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::history;
use crate::requests::Identity;

pub(super) struct Cluster(pub(super) Arc<Coordinator>);

/// Returns the member that a request names, and notes it for the audit log.
fn named(call: &Call<v1::MemberRequest>) -> MemberId {
    let member = MemberId(call.request.id);
    call.caller.set_subject(member);
    member
}

service!(cluster_server::Cluster for Cluster {
    members(v1::MembersRequest) -> v1::MembersReply;
    remove_member(v1::MemberRequest) -> v1::MemberReply;
    transfer_leadership(v1::MemberRequest) -> v1::MemberReply;
    create_member_token(v1::CreateJoinTokenRequest) -> v1::TokenReply;
    join(v1::JoinClusterRequest) -> v1::JoinClusterReply;
});

impl Cluster {
    async fn members(&self, _: Call<v1::MembersRequest>) -> Reply<v1::MembersReply> {
        Ok(cluster::health(&self.0).into())
    }

    async fn remove_member(&self, call: Call<v1::MemberRequest>) -> Reply<v1::MemberReply> {
        cluster::remove(&self.0, named(&call)).await?;
        Ok(v1::MemberReply {})
    }

    async fn transfer_leadership(&self, call: Call<v1::MemberRequest>) -> Reply<v1::MemberReply> {
        cluster::transfer(&self.0, named(&call)).await?;
        Ok(v1::MemberReply {})
    }

    async fn create_member_token(
        &self,
        call: Call<v1::CreateJoinTokenRequest>,
    ) -> Reply<v1::TokenReply> {
        if self.0.security.admits_own_account {
            let why = "this coordinator listens on loopback, where others of its account join without a \
                token; to admit other machines, start it with --listen 0.0.0.0:7070";
            return Err(Error::Invalid(why.into()));
        }
        let valid = validity(call.request.valid_ms);
        call.caller.set_subject(format!("within {} s", valid.as_secs()));
        let expires_ms = self.0.clock.now_ms() + valid.as_millis() as u64;
        let add = |token_hash| AccessChange::AddMemberToken { token_hash, expires_ms };
        let access = Access::new(Arc::clone(&self.0));
        let created = access.create_token(&call.caller, TokenKind::Coordinator, valid, add).await?;
        Ok(v1::TokenReply { token: created.token, valid_ms: created.valid_ms })
    }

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
