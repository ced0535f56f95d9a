//! Requests about registered models.

use fleetune_shared::BlobHash;
use fleetune_shared::registry::{
    AliasRequest, ModelLine, ModelName, ModelRef, ModelView, RegisterReply, RegisterRequest,
    RemoveModelReply, RemoveModelRequest, VersionDetails, VersionQuery,
};
use serde::de::DeserializeOwned;

use super::{Client, ClientError, REPLY_BYTES_MAX, Transport};
use crate::convert::json::{from_json, to_json};
use crate::v1::registry_client::RegistryClient;

/// A client's requests about registered models.
#[derive(Clone, Copy)]
pub struct Models<'a>(pub &'a Client);

impl Models<'_> {
    /// Adds a version, once in spite of retries.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the name or the weights are another user's.
    pub async fn register(self, request: &RegisterRequest) -> Result<RegisterReply, ClientError> {
        let ask = || async { self.service().register(to_json(request)).await };
        Ok(from_json(&self.0.call_with_retry(ask).await?)?)
    }

    /// Returns all models, by name.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn list(self) -> Result<Vec<ModelLine>, ClientError> {
        let ask = || async { self.service().list(to_json(&())).await };
        Ok(from_json(&self.0.call_with_retry(ask).await?)?)
    }

    /// Returns a model with its versions.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the model does not exist.
    pub async fn get(self, name: &ModelName) -> Result<ModelView, ClientError> {
        let ask = || async { self.service().get(to_json(name)).await };
        Ok(from_json(&self.0.call_with_retry(ask).await?)?)
    }

    /// Returns the version that a reference means now.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the version does not exist.
    pub async fn version(self, reference: &ModelRef) -> Result<VersionDetails, ClientError> {
        self.query(&VersionQuery::Reference(reference.clone())).await
    }

    /// Returns a version whose adapter or whole model has all these files.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn with_files(
        self,
        files: Vec<BlobHash>,
    ) -> Result<Option<VersionDetails>, ClientError> {
        self.query(&VersionQuery::WithFiles(files)).await
    }

    /// Moves or removes an alias, and returns its model.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the model is another user's.
    pub async fn set_alias(self, request: &AliasRequest) -> Result<ModelView, ClientError> {
        let ask = || async { self.service().set_alias(to_json(request)).await };
        Ok(from_json(&self.0.call_with_retry(ask).await?)?)
    }

    /// Removes versions.
    ///
    /// # Errors
    /// Any [`ClientError`], also if an alias or unfinished work uses one. Nothing is removed then.
    pub async fn remove(
        self,
        request: &RemoveModelRequest,
    ) -> Result<RemoveModelReply, ClientError> {
        let ask = || async { self.service().remove(to_json(request)).await };
        Ok(from_json(&self.0.call_with_retry(ask).await?)?)
    }

    async fn query<T: DeserializeOwned>(self, query: &VersionQuery) -> Result<T, ClientError> {
        let ask = || async { self.service().get_version(to_json(query)).await };
        Ok(from_json(&self.0.call_with_retry(ask).await?)?)
    }

    fn service(self) -> RegistryClient<Transport> {
        RegistryClient::new(self.0.transport()).max_decoding_message_size(REPLY_BYTES_MAX)
    }
}
