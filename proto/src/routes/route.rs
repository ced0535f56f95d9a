//! A route with its types, and single calls of it. [`Client`](crate::Client) adds the retries.

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Bytes, StdError};
use tonic::{Request, Response, Status, Streaming};

use super::codec::{JsonCodec, read_reply, write_request};
use crate::ConvertError;

/// A page of thousands of jobs, or agents with long lists of what they keep.
pub(crate) const REPLY_BYTES_MAX: usize = 64 << 20;

/// Route that answers a `Q` with an `R`, or with a stream if that is [`Replies`].
pub struct Route<Q, R> {
    /// Path of its requests, such as `/fleetune.v1.Jobs/Get`.
    pub path: &'static str,
    types: PhantomData<fn(Q) -> R>,
}

impl<Q, R> Clone for Route<Q, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Q, R> Copy for Route<Q, R> {}

impl<Q, R> Route<Q, R> {
    pub(super) const fn new(path: &'static str) -> Self {
        Self { path, types: PhantomData }
    }
}

impl<Q: Serialize, R: DeserializeOwned> Route<Q, R> {
    /// Sends a request once.
    ///
    /// # Errors
    /// The status of the coordinator or of the channel.
    pub async fn send<C>(self, channel: C, request: Request<Q>) -> Result<Response<R>, Status>
    where
        C: GrpcService<Body, ResponseBody = Body>,
    {
        let request = encoded(request).map_err(unreadable)?;
        let reply = exchange(channel, self.path, request).await?;
        let message = read_reply::<R>(reply.get_ref()).map_err(unreadable)?;
        Ok(reply.map(|_| message))
    }
}

impl<Q: Serialize, R> Route<Q, Replies<R>> {
    /// Opens a stream of replies.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn open<C>(self, channel: C, request: Request<Q>) -> Result<Replies<R>, Status>
    where
        C: GrpcService<Body, ResponseBody = Body>,
    {
        let request = encoded(request).map_err(unreadable)?;
        let mut grpc = ready(channel).await?;
        let path = PathAndQuery::from_static(self.path);
        let stream = grpc.server_streaming(request, path, JsonCodec).await?.into_inner();
        Ok(Replies { stream, item: PhantomData })
    }
}

/// Stream of replies.
#[derive(Debug)]
pub struct Replies<R> {
    stream: Streaming<Bytes>,
    item: PhantomData<fn() -> R>,
}

impl<R: DeserializeOwned> Replies<R> {
    /// Returns the next reply, or `None` after the last. Cancel-safe.
    ///
    /// # Errors
    /// The status with which the stream has ended, or a reply of another type.
    pub async fn message(&mut self) -> Result<Option<R>, Status> {
        let Some(json) = self.stream.message().await? else { return Ok(None) };
        read_reply(&json).map(Some).map_err(unreadable)
    }
}

/// Sends the JSON of a request, and returns that of its reply.
pub(crate) async fn exchange<C>(
    channel: C,
    path: &'static str,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Status>
where
    C: GrpcService<Body, ResponseBody = Body>,
{
    let mut grpc = ready(channel).await?;
    grpc.unary(request, PathAndQuery::from_static(path), JsonCodec).await
}

async fn ready<C: GrpcService<Body>>(channel: C) -> Result<Grpc<C>, Status> {
    let mut grpc = Grpc::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
    grpc.ready().await.map_err(|error| {
        let error: StdError = error.into();
        // The words of tonic's generated clients, so that all routes fail alike.
        Status::unknown(format!("Service was not ready: {error}"))
    })?;
    Ok(grpc)
}

fn encoded<Q: Serialize>(request: Request<Q>) -> Result<Request<Bytes>, ConvertError> {
    let json = write_request(request.get_ref())?;
    Ok(request.map(|_| json))
}

fn unreadable(error: ConvertError) -> Status {
    Status::internal(error.to_string())
}
