//! Request of the routes that stop a sweep or a pipeline.

use serde::{Deserialize, Serialize};

/// Request of `Sweeps/Stop` and `Pipelines/Stop`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupStopRequest {
    /// Name of the sweep or the pipeline.
    pub name: String,
}
