//! Replies with jobs, and beside them the extras of these jobs.

use std::fmt::Display;

use fleetune_shared::compat_view::ReleasedView;
use fleetune_shared::open_view::{JobExtras, LinePage, Open};
use prost::Message;
use serde_json::json;

use super::error::{ConvertError, FieldError};
use crate::v1;

/// Reply of a released route, with the extras of its jobs.
#[derive(Debug)]
pub struct Extended<T> {
    pub(crate) reply: T,
    /// In the order of the jobs.
    pub(crate) extras: Vec<JobExtras>,
}

impl<T> Extended<T> {
    /// Returns a reply without extras.
    pub fn bare(reply: T) -> Self {
        Self { reply, extras: Vec::new() }
    }

    /// Converts a job, and puts its message into a reply.
    pub fn of_job<V: Into<W>, W>(job: Open<V>, reply: impl FnOnce(W) -> T) -> Self {
        let extras = vec![job.extras.clone()];
        Self { reply: reply(job.into_released().into()), extras }
    }

    /// Converts jobs, and puts their messages into a reply.
    pub fn of_jobs<V: Into<W>, W>(jobs: Vec<Open<V>>, reply: impl FnOnce(Vec<W>) -> T) -> Self {
        let extras = jobs.iter().map(|job| job.extras.clone()).collect();
        let jobs = jobs.into_iter().map(|job| job.into_released().into()).collect();
        Self { reply: reply(jobs), extras }
    }

    /// Drops the extras, for a released route.
    pub fn into_released(self) -> T {
        self.reply
    }
}

impl<T: Message + Default> Extended<T> {
    /// Returns the message of the service `JobViews`.
    pub fn encode(self) -> v1::ExtendedReply {
        let extras_json = self.extras.iter().map(|extras| json!(extras).to_string()).collect();
        v1::ExtendedReply { reply: self.reply.encode_to_vec(), extras_json }
    }

    pub(crate) fn decode(message: &v1::ExtendedReply) -> Result<Self, ConvertError> {
        let reply = T::decode(message.reply.as_slice()).map_err(|error| invalid("reply", error))?;
        let extras = message.extras_json.iter().map(|json| serde_json::from_str(json));
        let extras =
            extras.collect::<Result<_, _>>().map_err(|error| invalid("extras_json", error))?;
        Ok(Self { reply, extras })
    }
}

impl From<LinePage> for Extended<v1::ListJobsReply> {
    fn from(LinePage { jobs, total, next }: LinePage) -> Self {
        Self::of_jobs(jobs, |jobs| v1::ListJobsReply { jobs, total, next: next.map(|id| id.0) })
    }
}

/// Converts the jobs of a reply, and gives each its extras.
pub(crate) fn opened<W, V>(
    jobs: Vec<W>,
    extras: Vec<JobExtras>,
) -> Result<Vec<Open<V>>, ConvertError>
where
    V: TryFrom<W, Error = ConvertError> + ReleasedView,
{
    let views = jobs.into_iter().map(V::try_from);
    if extras.len() != views.len() {
        let found = format!("{} objects for {} jobs", extras.len(), views.len());
        return Err(invalid("extras_json", found));
    }
    views.zip(extras).map(|(view, extras)| Ok(view?.with_stated_extras(extras))).collect()
}

fn invalid(field: &str, why: impl Display) -> ConvertError {
    ConvertError::new(format!("is invalid: {why}")).within(field)
}
