//! Server of the routes in `fleetune_proto::routes`. It reads a request, calls its handler and
//! writes the reply.

use std::sync::Arc;

use axum::Router;
use axum::routing::post;
use fleetune_proto::routes::codec::{JsonCodec, read_request, write_reply};
use fleetune_proto::routes::{Replies, Route};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_stream::StreamExt;
use tonic::codegen::{BoxStream, Bytes};
use tonic::server::{Grpc, ServerStreamingService, UnaryService};
use tonic::{Request, Response, Status};

use super::service::{Call, Reply, ReplyFuture};
use super::streams::Streams;
use super::{FLEET_REQUEST_BYTES_MAX, Stream};
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Routes with their handlers. A handler whose types are not those of its route does not compile.
pub(super) struct JsonRoutes {
    router: Router,
    coordinator: Arc<Coordinator>,
    streams: Streams,
}

impl JsonRoutes {
    pub(super) fn new(coordinator: Arc<Coordinator>, streams: Streams) -> Self {
        Self { router: Router::new(), coordinator, streams }
    }

    /// Adds a route with one reply. Its handler returns that, or a [`Response`] with it.
    pub(super) fn unary<Q, R, T, F>(
        self,
        route: Route<Q, R>,
        handler: impl Fn(Arc<Coordinator>, Call<Q>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        Q: DeserializeOwned + 'static,
        R: Serialize + 'static,
        T: Into<Response<R>> + 'static,
        F: Future<Output = Reply<T>> + Send + 'static,
    {
        let coordinator = Arc::clone(&self.coordinator);
        let answer =
            Answer(Arc::new(move |request: Request<Bytes>| -> ReplyFuture<'static, Bytes> {
                let handling = read(request).map(|call| handler(Arc::clone(&coordinator), call));
                Box::pin(async move {
                    let handling = handling?;
                    let reply: Response<R> = handling.await?.into();
                    let json = write(reply.get_ref())?;
                    Ok(reply.map(|_| json))
                })
            }));
        Self { router: add_unary(self.router, route.path, answer), ..self }
    }

    /// Adds a route with a stream of replies.
    pub(super) fn stream<Q, R, F>(
        self,
        route: Route<Q, Replies<R>>,
        handler: impl Fn(Arc<Coordinator>, Call<Q>, Streams) -> F + Send + Sync + 'static,
    ) -> Self
    where
        Q: DeserializeOwned + 'static,
        R: Serialize + Send + 'static,
        F: Future<Output = Reply<Stream<R>>> + Send + 'static,
    {
        let (coordinator, streams) = (Arc::clone(&self.coordinator), self.streams.clone());
        let answer = StreamAnswer(Arc::new(
            move |request: Request<Bytes>| -> ReplyFuture<'static, BoxStream<Bytes>> {
                let handling = read(request)
                    .map(|call| handler(Arc::clone(&coordinator), call, streams.clone()));
                Box::pin(async move {
                    let handling = handling?;
                    Ok(Response::new(write_each(handling.await?)))
                })
            },
        ));
        Self { router: add_stream(self.router, route.path, answer), ..self }
    }

    pub(super) fn into_router(self) -> Router {
        self.router
    }
}

/// Returns the JSON of a reply whose type `fleetune_proto` does not know.
pub(super) fn document(reply: &impl Serialize) -> Reply<Box<serde_json::value::RawValue>> {
    serde_json::value::to_raw_value(reply).map_err(|error| Error::Internal(error.to_string()))
}

fn read<Q: DeserializeOwned>(request: Request<Bytes>) -> Reply<Call<Q>> {
    let Call { caller, request, metadata } = Call::of(request)?;
    Ok(Call { caller, request: read_request(&request)?, metadata })
}

fn write(reply: &impl Serialize) -> Result<Bytes, Status> {
    write_reply(reply).map_err(|error| Error::Internal(error.to_string()).into())
}

fn write_each<R: Serialize + Send + 'static>(replies: Stream<R>) -> BoxStream<Bytes> {
    Box::pin(replies.map(|reply| reply.and_then(|reply| write(&reply))))
}

fn add_unary(router: Router, path: &str, answer: Answer) -> Router {
    let handle = move |request: axum::extract::Request| async move {
        let mut grpc = grpc();
        grpc.unary(answer, request).await
    };
    router.route(path, post(handle))
}

fn add_stream(router: Router, path: &str, answer: StreamAnswer) -> Router {
    let handle = move |request: axum::extract::Request| async move {
        let mut grpc = grpc();
        grpc.server_streaming(answer, request).await
    };
    router.route(path, post(handle))
}

fn grpc() -> Grpc<JsonCodec> {
    Grpc::new(JsonCodec).max_decoding_message_size(FLEET_REQUEST_BYTES_MAX)
}

/// Handler of a route without the route's types.
type Handler<T> = Arc<dyn Fn(Request<Bytes>) -> ReplyFuture<'static, T> + Send + Sync>;

#[derive(Clone)]
struct Answer(Handler<Bytes>);

impl UnaryService<Bytes> for Answer {
    type Response = Bytes;
    type Future = ReplyFuture<'static, Bytes>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        (self.0)(request)
    }
}

#[derive(Clone)]
struct StreamAnswer(Handler<BoxStream<Bytes>>);

impl ServerStreamingService<Bytes> for StreamAnswer {
    type Response = Bytes;
    type ResponseStream = BoxStream<Bytes>;
    type Future = ReplyFuture<'static, BoxStream<Bytes>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        (self.0)(request)
    }
}
