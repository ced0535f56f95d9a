//! Requests of the service `Registry`, and their replies. A coordinator without logins takes `user`
//! as the sender's name.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::files::ModelFileSet;
use super::reference::{ModelRef, VersionId};
use super::views::VersionLine;
use crate::model_names::{Alias, ModelName};
use crate::promotion::GateJobs;
use crate::{BlobHash, ByteSize};

/// Request of `Registry/Register`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RegisterRequest {
    /// Name of the model, which is created if it is new.
    pub name: ModelName,
    /// Weights of the version.
    pub source: VersionSource,
    /// Aliases that move to the version.
    #[serde(default)]
    pub aliases: Vec<Alias>,
    /// Note of the version.
    #[serde(default)]
    pub note: String,
    /// Whether every user may read and run the code of the version's tools.
    #[serde(default)]
    pub disclose_tools: bool,
    /// Author; empty for the caller.
    #[serde(default)]
    pub user: String,
    /// Whether the request is only checked.
    #[serde(default)]
    pub dry_run: bool,
}

/// Weights to register.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VersionSource {
    /// Weights that the fleet stores, by a name that `/v1` takes, such as `job:7@best` or `model:NAME@2`.
    Stored(String),
    /// Files that the client has uploaded.
    Uploaded(Box<UploadedModel>),
}

/// A folder or a model of the hub.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UploadedModel {
    /// Public name of the folder or of the repository.
    pub name: String,
    /// Public name of an adapter's base; empty for a whole model.
    #[serde(default)]
    pub base_name: String,
    /// The uploaded files.
    pub weights: ModelFileSet,
    /// JSON of the folder's model card, if Fleetune has written one.
    #[serde(default)]
    pub card: Option<Value>,
}

/// Reply of `Registry/Register`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RegisterReply {
    /// Name of the model.
    pub name: ModelName,
    /// The version. A dry run has the number that it would get now.
    pub version: VersionLine,
    /// Number of the newest earlier version with the same files.
    #[serde(default)]
    pub equal_to: Option<u64>,
}

/// Request of `Registry/GetVersion`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VersionQuery {
    /// The version that a reference means now. The reply is an error if there is none.
    Reference(ModelRef),
    /// The first version whose adapter or whole model has all these files. The reply is `null` if
    /// there is none.
    WithFiles(Vec<BlobHash>),
}

/// Request of `Registry/SetAlias`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AliasRequest {
    /// Version that gets the alias. A removal reads only the model's name.
    pub version: ModelRef,
    /// The alias.
    pub alias: Alias,
    /// Whether the alias is removed.
    #[serde(default)]
    pub remove: bool,
    /// User in the history; empty for the caller.
    #[serde(default)]
    pub user: String,
}

/// Request of `Registry/Promote`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromoteRequest {
    /// Version that is to get the alias.
    pub version: VersionId,
    /// The alias.
    pub alias: Alias,
    /// Number of its version when the tests began; `None` if the alias did not exist.
    pub from: Option<u64>,
    /// Finished evaluations of both versions.
    pub tests: Vec<GateJobs>,
    /// User in the history; empty for the caller.
    #[serde(default)]
    pub user: String,
}

/// Request of `Registry/Remove`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveModelRequest {
    /// Versions to remove. A reference without `@` stands for all versions of its model.
    pub versions: Vec<ModelRef>,
    /// Whether the request is only checked.
    #[serde(default)]
    pub dry_run: bool,
}

/// Reply of `Registry/Remove`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveModelReply {
    /// Removed versions.
    pub versions: Vec<VersionId>,
    /// Size of the files that nothing else needs.
    pub bytes_freed: ByteSize,
    /// Those of the versions that are being served.
    #[serde(default)]
    pub served: Vec<VersionId>,
}
