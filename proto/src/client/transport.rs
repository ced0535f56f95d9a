//! HTTP/2 service under the generated gRPC clients, which sends each request to the chosen member.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http_body::{Frame, SizeHint};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Bytes, Service, http};
use uuid::Uuid;

use super::last_change::{LAST_CHANGE_HEADER, LastChange};
use super::router::{Route, Router};
use crate::tls::ServerKind;

/// Header with an id that all attempts of a request share. A change is applied once for each id.
pub const REQUEST_ID_HEADER: &str = "idempotency-key";

/// Header of a submission whose files the coordinator need not check.
pub const SKIP_PREFLIGHT_HEADER: &str = "fleetune-skip-preflight";

/// Header of a submission with the numbers of the jobs that its jobs retry, separated by commas.
pub const RETRIED_HEADER: &str = "fleetune-retried-jobs";

tokio::task_local! {
    /// Value of [`RETRIED_HEADER`] for the request that is being polled.
    pub(super) static RETRIED: String;
    /// Id of the request whose attempt is being polled.
    pub(super) static REQUEST_ID: Uuid;
}

/// Channel to a fleet, with the proof of the client's identity. A request or a stream fails with
/// `UNAVAILABLE` when its member is silent and another one answers.
#[derive(Clone, Debug)]
pub struct Transport {
    pub(super) router: Arc<Router>,
    pub(super) skips_preflight: bool,
    pub(super) last_change: Option<Arc<LastChange>>,
}

impl Service<http::Request<Body>> for Transport {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = BoxFuture<Self::Response, Status>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if let Ok(Ok(id)) = REQUEST_ID.try_with(|id| id.to_string().try_into()) {
            request.headers_mut().insert(REQUEST_ID_HEADER, id);
        }
        if let Ok(Ok(jobs)) = RETRIED.try_with(|jobs| http::HeaderValue::from_str(jobs)) {
            request.headers_mut().insert(RETRIED_HEADER, jobs);
        }
        if self.skips_preflight {
            let value = http::HeaderValue::from_static("true");
            request.headers_mut().insert(SKIP_PREFLIGHT_HEADER, value);
        }
        if let Some(last) = &self.last_change {
            request.headers_mut().insert(LAST_CHANGE_HEADER, last.known.clone());
        }
        let (router, last_change) = (Arc::clone(&self.router), self.last_change.clone());
        let is_grpc = request.uri().path().starts_with("/fleetune.v1.");
        let needs_greeting = is_grpc && router.connector().server == ServerKind::Coordinator;
        Box::pin(async move {
            let route = router.route().await?;
            let sent = route.lost.run_until_cancelled(route.send(request, needs_greeting)).await;
            let response = sent.ok_or_else(|| silent(&route))??;
            router.note_reply(&route, response.headers());
            super::date::note_reply(response.headers());
            last_change.iter().for_each(|last| last.note_reply(response.headers()));
            let lost = Box::pin(route.lost.clone().cancelled_owned());
            Ok(response.map(|body| Body::new(SupervisedBody { body, route, lost })))
        })
    }
}

fn silent(route: &Route) -> Status {
    Status::unavailable(format!("the coordinator at {} stopped answering", route.connection.url))
}

/// Body of a reply that fails when its route is lost.
struct SupervisedBody {
    body: Body,
    route: Arc<Route>,
    lost: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl http_body::Body for SupervisedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending => self.lost.as_mut().poll(cx).map(|()| Some(Err(silent(&self.route)))),
            frame => frame,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
