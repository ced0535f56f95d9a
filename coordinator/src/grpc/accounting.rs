//! Requests about limits and usage. A user who is no admin sees only the own.

use std::sync::Arc;

use fleetune_proto::v1::{self, accounting_server};
use fleetune_scheduler::state::{Command, State};
use fleetune_shared::{LimitKind, LimitsChange, Role, UsageFilter};

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::requests::{Caller, once};

pub(super) struct Accounting(pub(super) Arc<Coordinator>);

impl Accounting {
    async fn limits_for(&self, caller: &Caller) -> Reply<v1::FleetLimits> {
        let mut limits = self.0.read_consistent(|it| it.state(State::limits)).await?;
        limits.users.retain(|row| caller.owns(&row.user));
        Ok(limits.into())
    }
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

service!(accounting_server::Accounting for Accounting {
    get_limits(v1::GetLimitsRequest) -> v1::FleetLimits;
    change_limits(v1::ChangeLimitsRequest) -> v1::FleetLimits;
    get_usage(v1::UsageRequest) -> v1::UsageReport;
});

impl Accounting {
    async fn get_limits(&self, call: Call<v1::GetLimitsRequest>) -> Reply<v1::FleetLimits> {
        self.limits_for(&call.caller).await
    }

    async fn change_limits(&self, call: Call<v1::ChangeLimitsRequest>) -> Reply<v1::FleetLimits> {
        let change = LimitsChange::try_from(call.request)?;
        call.caller.set_subject(audit_subject(&change));
        once::propose(&self.0, &call.caller, Command::Limit { change }).await?;
        self.limits_for(&call.caller).await
    }

    async fn get_usage(&self, call: Call<v1::UsageRequest>) -> Reply<v1::UsageReport> {
        let Call { caller, request, .. } = call;
        let mut filter = UsageFilter::try_from(request)?;
        if !caller.is_admin() {
            filter.user = filter.user.or_else(|| caller.user().map(ToString::to_string));
            if !filter.user.as_ref().is_some_and(|user| caller.owns(user)) {
                caller.require(Role::Admin, "see the usage of other users")?;
            }
        }
        let report =
            move |it: &Coordinator| it.present_state().usage_report(filter, it.clock.now_ms());
        Ok(self.0.read_consistent(report).await?.into())
    }
}
