//! Comparison of jobs.

use std::sync::Arc;

use fleetune_proto::routes;
use fleetune_proto::routes::messages::{CompareRequest, Document};
use fleetune_scheduler::compare::columns::metric_columns;
use fleetune_scheduler::compare::contest::score_contest;
use fleetune_scheduler::compare::study::TestSet;
use fleetune_scheduler::compare::{Comparison, Order};
use fleetune_shared::JobId;
use serde::Serialize;

use super::json_routes::{JsonRoutes, document};
use super::service::Call;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::answers::test_differences;
use crate::requests::baselines::test_sets;
use crate::requests::comparison::{Request, baselines, comparison};
use crate::requests::{Views, views};

/// JSON of the reply.
#[derive(Serialize)]
struct Reply {
    #[serde(flatten)]
    comparison: Comparison,
    columns: Vec<String>,
    warnings_brief: Vec<String>,
    test_sets: Vec<TestSet>,
}

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server.unary(routes::COMPARE_JOBS, compare)
}

async fn compare(
    coordinator: Arc<Coordinator>,
    call: Call<CompareRequest>,
) -> Result<Document, Error> {
    let CompareRequest { jobs, sweeps, metric, sort } = call.request;
    let jobs = jobs.into_iter().map(JobId).collect();
    let request = Request { jobs, sweeps, order: Order { metric, sort } };
    let read = move |views: &Views<'_>| {
        comparison(views, &request).map(|(found, runs)| {
            let files = baselines(views, &found, &runs);
            (score_contest(&runs, &found), metric_columns(&runs, &found), files, found)
        })
    };
    let (contest, columns, files, mut found) =
        views::read(&coordinator, &call.caller, read).await??;
    let test_sets = test_sets(&coordinator, files, &mut found.warnings).await;
    let tested = test_differences(&coordinator, contest, &mut found).await;
    let reply =
        Reply { comparison: found, columns, warnings_brief: tested.warnings_brief, test_sets };
    document(&reply)
}
