//! Requests about registered models.

use fleetune_shared::BlobHash;
use fleetune_shared::registry::{
    AliasRequest, ModelLine, ModelName, ModelRef, ModelView, PromoteRequest, Promotion,
    RegisterReply, RegisterRequest, RemoveModelReply, RemoveModelRequest, VersionDetails,
    VersionQuery,
};

use super::{Client, ClientError, ErrorCode};
use crate::routes;
use crate::routes::messages::TransferModelRequest;

/// A client's requests about registered models.
#[derive(Clone, Copy)]
pub struct Models<'a>(pub &'a Client);

impl Models<'_> {
    /// Adds a version, once in spite of retries.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the name or the weights are another user's.
    pub async fn register(self, request: &RegisterRequest) -> Result<RegisterReply, ClientError> {
        self.0.ask(routes::REGISTER_MODEL, request).await
    }

    /// Returns all models, by name.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn list(self) -> Result<Vec<ModelLine>, ClientError> {
        self.0.ask(routes::LIST_MODELS, &()).await
    }

    /// Returns a model with its versions.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the model does not exist.
    pub async fn get(self, name: &ModelName) -> Result<ModelView, ClientError> {
        self.0.ask(routes::GET_MODEL, name).await
    }

    /// Returns the version that a reference means now.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the version does not exist.
    pub async fn version(self, reference: &ModelRef) -> Result<VersionDetails, ClientError> {
        let query = VersionQuery::Reference(reference.clone());
        let found = self.0.ask(routes::GET_VERSION, &query).await?;
        found.ok_or_else(|| ClientError::new(ErrorCode::Internal, "the reply has no version"))
    }

    /// Returns a version whose adapter or whole model has all these files.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn with_files(
        self,
        files: Vec<BlobHash>,
    ) -> Result<Option<VersionDetails>, ClientError> {
        self.0.ask(routes::GET_VERSION, &VersionQuery::WithFiles(files)).await
    }

    /// Moves or removes an alias, and returns its model.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the model is another user's.
    pub async fn set_alias(self, request: &AliasRequest) -> Result<ModelView, ClientError> {
        self.0.ask(routes::SET_ALIAS, request).await
    }

    /// Moves an alias if the evaluations of a request support that, and returns the outcome.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the model is another user's. A failed test is no error.
    pub async fn promote(self, request: &PromoteRequest) -> Result<Promotion, ClientError> {
        self.0.ask(routes::PROMOTE, request).await
    }

    /// Gives a name another owner.
    ///
    /// # Errors
    /// Any [`ClientError`], also if the caller is no admin.
    pub async fn transfer(self, request: &TransferModelRequest) -> Result<(), ClientError> {
        self.0.ask(routes::TRANSFER_MODEL, request).await
    }

    /// Removes versions.
    ///
    /// # Errors
    /// Any [`ClientError`], also if an alias or unfinished work uses one. Nothing is removed then.
    pub async fn remove(
        self,
        request: &RemoveModelRequest,
    ) -> Result<RemoveModelReply, ClientError> {
        self.0.ask(routes::REMOVE_MODEL, request).await
    }
}
