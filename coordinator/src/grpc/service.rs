//! Implementations of tonic's service traits that compile quickly.
//!
//! `#[tonic::async_trait]` gives each method bounds on lifetimes. Under such bounds rustc caches no
//! proof that a type is `Send`, so it walks all types inside the coordinator again for every future
//! that a handler awaits. [`service`] boxes each future in a function without bounds.

use std::pin::Pin;

use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::error::Error;
use crate::requests::Caller;

/// A request that has passed the gate.
pub(super) struct Call<T> {
    /// The sender, as the gate has identified it.
    pub(super) caller: Caller,
    pub(super) request: T,
    pub(super) metadata: MetadataMap,
}

impl<T> Call<T> {
    pub(super) fn of(request: Request<T>) -> Result<Self, Error> {
        let (metadata, mut extensions, request) = request.into_parts();
        let caller = extensions.remove();
        let caller = caller.ok_or_else(|| Error::Internal("a request bypassed the gate".into()))?;
        Ok(Self { caller, request, metadata })
    }
}

pub(super) type Reply<T> = Result<T, Error>;

/// Returns the subject of a change that can be undone.
pub(super) fn undoable(subject: &str, is_undone: bool) -> String {
    format!("{subject}{}", if is_undone { " (undo)" } else { "" })
}

pub(super) type ReplyFuture<'a, T> =
    Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send + 'a>>;

/// Implements a service's trait by the type's own `async fn`s of the same names.
///
/// A line is `method(Request) -> Reply;`. A stream of replies adds `as` and the name of the trait's
/// associated type. A handler takes a [`Call`], and returns the message or a [`Response`] with it.
/// Its error is an [`Error`], or a [`Status`] if it passes on that of another call.
macro_rules! service {
    ($module:ident::$service:ident for $handlers:ty {
        $($method:ident($request:ty) -> $reply:ty $(as $stream:ident)?;)*
    }) => {
        impl $module::$service for $handlers {$(
            $(type $stream = $reply;)?

            fn $method<'a, 'future>(
                &'a self,
                request: tonic::Request<$request>,
            ) -> $crate::grpc::service::ReplyFuture<'future, $reply>
            where
                'a: 'future,
                Self: 'future,
            {
                fn boxed(
                    handlers: &$handlers,
                    request: tonic::Request<$request>,
                ) -> $crate::grpc::service::ReplyFuture<'_, $reply> {
                    Box::pin(async move {
                        let call = $crate::grpc::service::Call::of(request)?;
                        let reply = handlers.$method(call).await?;
                        Ok(reply.into())
                    })
                }
                boxed(self, request)
            }
        )*}
    };
}

pub(super) use service;
