//! Bodies of the routes that stop a sweep or a pipeline.

use serde::{Deserialize, Serialize};

/// Request of `GroupStops/StopSweep` and `GroupStops/StopPipeline`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupStopRequest {
    /// Name of the sweep or the pipeline.
    pub name: String,
}

/// Reply to a [`GroupStopRequest`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct GroupStopReply {
    /// Whether the stop is in the log, so that the fleet completes it. It is `false`, and nothing
    /// has changed, while a coordinator of the fleet is older than version 0.7.0.
    pub is_accepted: bool,
}
