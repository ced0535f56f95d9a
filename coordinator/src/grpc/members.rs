//! Requests of users about the coordinators.

use std::sync::Arc;

use fleetune_proto::members::MemberId;
use fleetune_proto::routes;
use fleetune_proto::routes::messages::{MemberTokenRequest, MembersReply, TokenReply};
use fleetune_proto::tls::TokenKind;
use fleetune_scheduler::state::AccessChange;

use super::access::{Access, validity};
use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::cluster;
use crate::coordinator::Coordinator;
use crate::error::Error;

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::LIST_MEMBERS, list)
        .unary(routes::REMOVE_MEMBER, remove)
        .unary(routes::TRANSFER_LEADERSHIP, transfer_leadership)
        .unary(routes::CREATE_MEMBER_TOKEN, create_token)
}

/// Lists the members. A member without a leader answers with its own view.
async fn list(coordinator: Arc<Coordinator>, _: Call<()>) -> Reply<MembersReply> {
    let fleet = cluster::health(&coordinator);
    Ok(MembersReply { clock_ms: fleet.clock_ms, fleet })
}

/// Removes a member for good. Succeeds again for the id of a removed one.
async fn remove(coordinator: Arc<Coordinator>, call: Call<MemberId>) -> Reply<()> {
    call.caller.set_subject(call.request);
    cluster::remove(&coordinator, call.request).await
}

async fn transfer_leadership(coordinator: Arc<Coordinator>, call: Call<MemberId>) -> Reply<()> {
    call.caller.set_subject(call.request);
    cluster::transfer(&coordinator, call.request).await
}

/// Creates a token with which one coordinator can join.
async fn create_token(
    coordinator: Arc<Coordinator>,
    call: Call<MemberTokenRequest>,
) -> Reply<TokenReply> {
    if coordinator.security.admits_own_account {
        let why = "this coordinator listens on loopback, where others of its account join without a \
            token; to admit other machines, start it with --listen 0.0.0.0:7070";
        return Err(Error::Invalid(why.into()));
    }
    let valid = validity(call.request.valid_ms);
    call.caller.set_subject(format!("within {} s", valid.as_secs()));
    let expires_ms = coordinator.clock.now_ms() + valid.as_millis() as u64;
    let add = |token_hash| AccessChange::AddMemberToken { token_hash, expires_ms };
    Access::new(coordinator).create_token(&call.caller, TokenKind::Coordinator, valid, add).await
}
