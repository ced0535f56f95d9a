//! The stage with which a pipeline registers its result.

use serde::{Deserialize, Serialize};

use super::names::{Alias, ModelName};

/// Last stage of a pipeline. It has no job, so the closed [`StageWork`](crate::StageWork) lacks it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisterStage {
    /// Name within the pipeline.
    pub name: String,
    /// Index of the stage whose result is registered.
    pub of: u32,
    /// Name of the model.
    pub model: ModelName,
    /// Aliases that move to the version, also if an equal one exists.
    pub aliases: Vec<Alias>,
    /// Note of a new version.
    pub note: String,
}
