//! Service that checks and submits pipelines with stages that test every trial of a sweep, or
//! register a result.

use std::sync::Arc;

use fleetune_proto::convert::json::{from_json, to_json};
use fleetune_proto::v1::{self, pipelines_server};
use fleetune_shared::trial_tests::{PipelineReply, PipelineRequest};
use fleetune_shared::{AnnotatedSubmission, PipelineSpec, Submission};
use tonic::Response;

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::submission::{self, NewWork, request_id_of};

pub(super) struct Pipelines(pub(super) Arc<Coordinator>);

service!(pipelines_server::Pipelines for Pipelines {
    check(v1::Json) -> v1::Json;
    submit(v1::Json) -> v1::Json;
});

impl Pipelines {
    async fn check(&self, call: Call<v1::Json>) -> Reply<v1::Json> {
        let work = new_work(from_json(&call.request)?)?;
        Ok(to_json(&submission::dry_run(&self.0, &call.caller, work).await?))
    }

    async fn submit(&self, call: Call<v1::Json>) -> Reply<Response<v1::Json>> {
        let request: PipelineRequest = from_json(&call.request)?;
        call.caller.set_subject(&request.spec.name);
        let id = request_id_of(request.request_id.clone())?;
        let (pipeline, remarks) =
            submission::start(&self.0, &call.caller, id, new_work(request)?).await?;
        Ok(remarks.reply(to_json(&PipelineReply { pipeline })))
    }
}

fn new_work(request: PipelineRequest) -> Result<NewWork, Error> {
    let PipelineRequest { spec, trial_tests, annotations, .. } = request;
    // The conversion of the message checks names, texts and the order of the stages.
    let spec = PipelineSpec::try_from(v1::PipelineSpec::from(spec))?;
    let submission = Submission::Pipeline(Box::new(spec));
    Ok(NewWork { annotated: AnnotatedSubmission { submission, annotations }, trial_tests })
}
