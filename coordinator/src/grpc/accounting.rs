//! Requests about limits and usage. A user who is no admin sees only the own.

use std::sync::Arc;

use fleetune_proto::routes::{self, checks};
use fleetune_scheduler::state::{Command, State};
use fleetune_shared::{LimitKind, LimitsChange, LimitsView, Role, UsageFilter, UsageReport};

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::requests::{Caller, once};

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server
        .unary(routes::GET_LIMITS, get_limits)
        .unary(routes::CHANGE_LIMITS, change_limits)
        .unary(routes::GET_USAGE, get_usage)
}

async fn get_limits(coordinator: Arc<Coordinator>, call: Call<()>) -> Reply<LimitsView> {
    limits_for(&coordinator, &call.caller).await
}

async fn change_limits(
    coordinator: Arc<Coordinator>,
    call: Call<LimitsChange>,
) -> Reply<LimitsView> {
    let Call { caller, request: change, .. } = call;
    checks::limits_change(&change)?;
    caller.set_subject(audit_subject(&change));
    once::propose(&coordinator, &caller, Command::Limit { change }).await?;
    limits_for(&coordinator, &caller).await
}

async fn get_usage(coordinator: Arc<Coordinator>, call: Call<UsageFilter>) -> Reply<UsageReport> {
    let Call { caller, request: mut filter, .. } = call;
    checks::usage_filter(&filter)?;
    if !caller.is_admin() {
        filter.user = filter.user.or_else(|| caller.user().map(ToString::to_string));
        if !filter.user.as_ref().is_some_and(|user| caller.owns(user)) {
            caller.require(Role::Admin, "see the usage of other users")?;
        }
    }
    let report = move |it: &Coordinator| it.present_state().usage_report(filter, it.clock.now_ms());
    coordinator.read_consistent(report).await
}

async fn limits_for(coordinator: &Arc<Coordinator>, caller: &Caller) -> Reply<LimitsView> {
    let mut limits = coordinator.read_consistent(|it| it.state(State::limits)).await?;
    limits.users.retain(|row| caller.owns(&row.user));
    Ok(limits)
}

/// Describes a change for the audit log, such as "user ann: gpus_max 2, job_ms_max cleared".
fn audit_subject(change: &LimitsChange) -> String {
    let LimitsChange { user, set, clear } = change;
    let fields = [
        ("priority_max", LimitKind::Priority, set.priority_max.map(|max| max.to_string())),
        ("gpus_max", LimitKind::Gpus, set.gpus_max.map(|max| max.to_string())),
        ("job_ms_max", LimitKind::Time, set.job_ms_max.map(|max| max.to_string())),
    ];
    let changed = fields.into_iter().filter_map(|(name, kind, value)| {
        let value = value.or_else(|| clear.contains(&kind).then(|| "cleared".into()))?;
        Some(format!("{name} {value}"))
    });
    let whose = user.as_ref().map_or_else(|| "default".into(), |user| format!("user {user}"));
    format!("{whose}: {}", changed.collect::<Vec<_>>().join(", "))
}
