//! Requests about registered models.

use fleetune_shared::BlobHash;
use fleetune_shared::registry::{
    AliasRequest, ModelLine, ModelName, ModelRef, ModelView, RegisterReply, RegisterRequest,
    RemoveModelReply, RemoveModelRequest, VersionDetails, VersionQuery,
};
use serde::de::DeserializeOwned;

use super::{Client, ClientError, REPLY_BYTES_MAX, Transport};
use crate::convert::json::{from_json, to_json};
use crate::v1::{self, registry_client::RegistryClient};

/// A client's requests about registered models. Most fail with a coordinator before version 0.8.0.
#[derive(Clone, Copy)]
pub struct Models<'a>(pub &'a Client);

impl Models<'_> {
    /// Adds a version, once in spite of retries.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the name or the weights are another user's.
    pub async fn register(self, request: &RegisterRequest) -> Result<RegisterReply, ClientError> {
        let ask = || async { self.service().register(to_json(request)).await };
        self.read(self.0.call_if_known(ask).await?)
    }

    /// Returns all models, by name.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn list(self) -> Result<Vec<ModelLine>, ClientError> {
        let ask = || async { self.service().list(to_json(&())).await };
        self.read(self.0.call_if_known(ask).await?)
    }

    /// Returns a model with its versions.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the model does not exist.
    pub async fn get(self, name: &ModelName) -> Result<ModelView, ClientError> {
        let ask = || async { self.service().get(to_json(name)).await };
        self.read(self.0.call_if_known(ask).await?)
    }

    /// Returns the version that a reference means now.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the version does not exist.
    pub async fn version(self, reference: &ModelRef) -> Result<VersionDetails, ClientError> {
        self.read(self.query(&VersionQuery::Reference(reference.clone())).await?)
    }

    /// Returns a version whose adapter or whole model has all these files. An older coordinator has none.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn with_files(
        self,
        files: Vec<BlobHash>,
    ) -> Result<Option<VersionDetails>, ClientError> {
        let reply = self.query(&VersionQuery::WithFiles(files)).await?;
        Ok(reply.as_ref().map(from_json).transpose()?.flatten())
    }

    /// Moves or removes an alias, and returns its model.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the model is another user's.
    pub async fn set_alias(self, request: &AliasRequest) -> Result<ModelView, ClientError> {
        let ask = || async { self.service().set_alias(to_json(request)).await };
        self.read(self.0.call_if_known(ask).await?)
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
        self.read(self.0.call_if_known(ask).await?)
    }

    async fn query(self, query: &VersionQuery) -> Result<Option<v1::Json>, ClientError> {
        self.0.call_if_known(|| async { self.service().get_version(to_json(query)).await }).await
    }

    fn service(self) -> RegistryClient<Transport> {
        RegistryClient::new(self.0.transport()).max_decoding_message_size(REPLY_BYTES_MAX)
    }

    fn read<T: DeserializeOwned>(self, reply: Option<v1::Json>) -> Result<T, ClientError> {
        Ok(from_json(&reply.ok_or_else(|| self.0.lacks("registered models"))?)?)
    }
}
