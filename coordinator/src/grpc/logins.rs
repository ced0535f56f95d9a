//! Requests of users about users and tokens.

use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::routes;
use fleetune_proto::routes::messages::{
    Identities, JoinTokenRequest, NewUser, Revocation, TokenReply,
};
use fleetune_proto::tls::TokenKind;
use fleetune_scheduler::state::AccessChange;
use fleetune_shared::Role;

use super::access::{Access, validity};
use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::requests::{Identity, shares};
use crate::unconfined;

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::WHO_AM_I, who_am_i)
        .unary(routes::LIST_IDENTITIES, list)
        .unary(routes::CREATE_USER, create_user)
        .unary(routes::CREATE_JOIN_TOKEN, create_join_token)
        .unary(routes::REVOKE, revoke)
}

async fn who_am_i(_: Arc<Coordinator>, call: Call<()>) -> Reply<(String, Role)> {
    Ok(match call.caller.identity() {
        Identity::User { name, role } => (name.to_string(), *role),
        _ => (String::new(), Role::Admin),
    })
}

async fn list(coordinator: Arc<Coordinator>, _: Call<()>) -> Reply<Identities> {
    Ok(coordinator.state(|state| Identities {
        users: state.access().users().map(|(name, role)| (name.clone(), role)).collect(),
        agents: state.access().agents().cloned().collect(),
    }))
}

async fn create_user(coordinator: Arc<Coordinator>, call: Call<NewUser>) -> Reply<TokenReply> {
    let NewUser { name, role } = call.request;
    call.caller.set_subject(format!("{name} as {role}"));
    shares::end_void(&coordinator, &name).await?;
    unconfined::admit_user(&coordinator, &name, role)?;
    let set = |token_hash| AccessChange::SetUser { name, role, token_hash };
    let access = Access::new(Arc::clone(&coordinator));
    let created = access.create_token(&call.caller, TokenKind::User, Duration::ZERO, set).await;
    unconfined::end_refused_sessions(&coordinator);
    created
}

async fn create_join_token(
    coordinator: Arc<Coordinator>,
    call: Call<JoinTokenRequest>,
) -> Reply<TokenReply> {
    let valid = validity(call.request.valid_ms);
    let expires_ms = coordinator.clock.now_ms() + valid.as_millis() as u64;
    let uses = call.request.uses.max(1);
    call.caller.set_subject(format!("for {uses} within {} s", valid.as_secs()));
    let add = |token_hash| AccessChange::AddJoinToken { token_hash, uses, expires_ms };
    Access::new(coordinator).create_token(&call.caller, TokenKind::Agent, valid, add).await
}

async fn revoke(coordinator: Arc<Coordinator>, call: Call<Revocation>) -> Reply<()> {
    let Call { caller, request, .. } = call;
    let access = Access::new(Arc::clone(&coordinator));
    match request {
        Revocation::User(name) => {
            caller.set_subject(format!("user {name}"));
            access.change_once(&caller, AccessChange::RevokeUser { name: name.clone() }).await?;
            shares::end_void(&coordinator, &name).await?;
        }
        Revocation::Agent(name) => {
            caller.set_subject(format!("agent {name}"));
            access.revoke_agent(&caller, name).await?;
        }
    }
    Ok(())
}
