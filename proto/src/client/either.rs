//! Requests to the service `JobViews`, or to the released route if the coordinator lacks it.

use prost::Message;
use tonic::{Code, Response, Status, Streaming};

use crate::convert::extended::Extended;
use crate::{ConvertError, v1};

/// Reply of the route that has answered.
#[derive(Debug)]
pub(super) enum Either<E, R> {
    Extended(E),
    Released(R),
}

/// Message of either route; `T` is that of the released one.
pub(super) type Reply<T> = Either<v1::ExtendedReply, T>;
/// Stream of such messages.
pub(super) type Replies<T> = Either<Streaming<v1::ExtendedReply>, Streaming<T>>;

/// Sends the first request, and the second only if the coordinator does not know the first. Nothing
/// is remembered, because the next request may reach a member of another version.
pub(super) fn either<E, R>(
    extended: impl Future<Output = Result<Response<E>, Status>>,
    released: impl Future<Output = Result<Response<R>, Status>>,
) -> impl Future<Output = Result<Response<Either<E, R>>, Status>> {
    Box::pin(async {
        match extended.await {
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(released.await?.map(Either::Released))
            }
            reply => Ok(reply?.map(Either::Extended)),
        }
    })
}

impl<T: Message + Default> Reply<T> {
    pub(super) fn read(self) -> Result<Extended<T>, ConvertError> {
        match self {
            Self::Extended(message) => Extended::decode(&message),
            Self::Released(reply) => Ok(Extended::bare(reply)),
        }
    }
}

impl<T> Replies<T> {
    pub(super) async fn message(&mut self) -> Result<Option<Reply<T>>, Status> {
        Ok(match self {
            Self::Extended(stream) => stream.message().await?.map(Either::Extended),
            Self::Released(stream) => stream.message().await?.map(Either::Released),
        })
    }
}
