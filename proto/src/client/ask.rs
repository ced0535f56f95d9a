//! Calls of the JSON routes, with retries.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Request;
use tonic::codegen::Bytes;

use super::{Client, ClientError};
use crate::ConvertError;
use crate::routes::Route;
use crate::routes::codec::{read_reply, write_request};
use crate::routes::messages::Document;
use crate::routes::route::exchange;

impl Client {
    /// Sends a request and returns its reply. Retries apply a change only once.
    pub(super) async fn ask<Q: Serialize, R: DeserializeOwned>(
        &self,
        route: Route<Q, R>,
        request: &Q,
    ) -> Result<R, ClientError> {
        let json = write_request(request)?;
        let reply = self.ask_json(route.path, json).await?;
        Ok(read_reply(&reply)?)
    }

    /// Does the same for a reply whose type only the caller knows.
    pub(super) async fn ask_as<T: DeserializeOwned, Q: Serialize>(
        &self,
        route: Route<Q, Document>,
        request: &Q,
    ) -> Result<T, ClientError> {
        let document = self.ask(route, request).await?;
        serde_json::from_str(document.get())
            .map_err(|error| ConvertError::of("reply", format!("is invalid: {error}")).into())
    }

    async fn ask_json(&self, path: &'static str, json: Bytes) -> Result<Bytes, ClientError> {
        let send = || Box::pin(exchange(self.transport(), path, Request::new(json.clone())));
        self.call_with_retry(send).await
    }
}
