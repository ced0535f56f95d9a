//! Comparison of jobs.

use fleetune_proto::v1;
use fleetune_scheduler::compare::Order;
use fleetune_shared::JobId;

use crate::error::Error;
use crate::requests::Views;
use crate::requests::comparison::{Request, comparison};

pub(super) fn compare(
    views: &Views<'_>,
    request: v1::CompareRequest,
) -> Result<v1::CompareReply, Error> {
    let v1::CompareRequest { jobs, sweeps, metric, sort } = request;
    let jobs = jobs.into_iter().map(JobId).collect();
    let (found, _) = comparison(views, &Request { jobs, sweeps, order: Order { metric, sort } })?;
    let json = serde_json::to_string(&found).map_err(|error| Error::Internal(error.to_string()))?;
    Ok(v1::CompareReply { comparison_json: json })
}
