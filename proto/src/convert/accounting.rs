//! Conversions for limits and usage.

use fleetune_shared::{
    Day, JobLimit, LimitKind, Limits, LimitsChange, LimitsView, UsageFilter, UsageReport, UsageRow,
    UserLimits, UserName,
};

use super::{
    ConvertError, Field, convert_enum, convert_field, convert_struct, enumeration, or_default,
};
use crate::v1::{self, job_limit};

convert_enum!(LimitKind, LimitKind, Priority, Gpus, Time);

super::message_field!(Limits, Limits);

impl From<Limits> for v1::Limits {
    fn from(Limits { priority_max, gpus_max, job_ms_max }: Limits) -> Self {
        Self { priority_max, gpus_max, job_ms_max }
    }
}

impl TryFrom<v1::Limits> for Limits {
    type Error = ConvertError;
    fn try_from(limits: v1::Limits) -> Result<Self, ConvertError> {
        let v1::Limits { priority_max, gpus_max, job_ms_max } = limits;
        if let Some(max @ ..0) = priority_max {
            let why =
                format!("is {max}, expected at least 0, the priority of a job that sets none");
            return Err(ConvertError::new(why)).field("priority_max");
        }
        if let Some(max @ ..1000) = job_ms_max {
            let why = format!("is {max}, expected at least 1000");
            return Err(ConvertError::new(why)).field("job_ms_max");
        }
        Ok(Self { priority_max, gpus_max, job_ms_max })
    }
}

impl From<LimitsChange> for v1::ChangeLimitsRequest {
    fn from(LimitsChange { user, set, clear }: LimitsChange) -> Self {
        let clear = clear.into_iter().map(|kind| v1::LimitKind::from(kind).into()).collect();
        Self { user: user.map(Into::into), set: Some(set.into()), clear }
    }
}

impl TryFrom<v1::ChangeLimitsRequest> for LimitsChange {
    type Error = ConvertError;
    fn try_from(request: v1::ChangeLimitsRequest) -> Result<Self, ConvertError> {
        let user = request.user.map(UserName::try_from).transpose();
        let kind = |number| enumeration::<v1::LimitKind, _>("clear", number);
        let change = Self {
            user: user.map_err(|error| ConvertError::new(error.to_string())).field("user")?,
            set: or_default("set", request.set)?,
            clear: request.clear.into_iter().map(kind).collect::<Result<_, _>>()?,
        };
        if change.set.is_empty() && change.clear.is_empty() {
            return Err(ConvertError::new("is empty, expected a limit to set or clear"))
                .field("set");
        }
        Ok(change)
    }
}

convert_struct! { UserLimits, UserLimits: user, own, gpus_in_use }
convert_struct! { LimitsView, FleetLimits: default, users }

impl From<JobLimit> for v1::JobLimit {
    fn from(limit: JobLimit) -> Self {
        let limit = match limit {
            JobLimit::Priority { requested, max } => {
                job_limit::Limit::Priority(job_limit::Priority { requested, max })
            }
            JobLimit::Gpus { in_use, max } => {
                job_limit::Limit::Gpus(job_limit::Gpus { in_use, max })
            }
            JobLimit::Time { used_ms, expected_ms, max_ms } => {
                job_limit::Limit::Time(job_limit::Time { used_ms, expected_ms, max_ms })
            }
        };
        Self { limit: Some(limit) }
    }
}

convert_field! {
    Vec<JobLimit>, Vec<v1::JobLimit>, ConvertError,
    |limits| limits.into_iter().map(Into::into).collect(), |wire| Ok(job_limits(wire))
}

/// Converts the limits of a job. Kinds of a later version are left out.
fn job_limits(limits: Vec<v1::JobLimit>) -> Vec<JobLimit> {
    let known = limits.into_iter().filter_map(|it| it.limit).map(|limit| match limit {
        job_limit::Limit::Priority(job_limit::Priority { requested, max }) => {
            JobLimit::Priority { requested, max }
        }
        job_limit::Limit::Gpus(job_limit::Gpus { in_use, max }) => JobLimit::Gpus { in_use, max },
        job_limit::Limit::Time(job_limit::Time { used_ms, expected_ms, max_ms }) => {
            JobLimit::Time { used_ms, expected_ms, max_ms }
        }
    });
    known.collect()
}

impl From<UsageFilter> for v1::UsageRequest {
    fn from(UsageFilter { since, until, user }: UsageFilter) -> Self {
        Self { since_day: since.0, until_day: until.map(|day| day.0), user }
    }
}

impl TryFrom<v1::UsageRequest> for UsageFilter {
    type Error = ConvertError;
    fn try_from(request: v1::UsageRequest) -> Result<Self, ConvertError> {
        let v1::UsageRequest { since_day, until_day, user } = request;
        if until_day.is_some_and(|until_day| until_day < since_day) {
            return Err(ConvertError::new("is before `since_day`")).field("until_day");
        }
        Ok(Self { since: Day(since_day), until: until_day.map(Day), user })
    }
}

convert_struct! { UsageRow, UsageRow: user, machine, device, gpu_ms }
convert_struct! {
    UsageReport, UsageReport:
    since as since_day, until as until_day, user, stored_since as stored_since_day, rows,
}
