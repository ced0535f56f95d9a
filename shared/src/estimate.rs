//! Memory of a job by component.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ByteSize;

/// Name and size of one component of an estimate.
pub type EstimatePart = (&'static str, ByteSize);

/// Memory of a job at its peak, by component and in bytes. A component that is not allocated at the
/// peak can be 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Estimate {
    /// Base model.
    #[schemars(with = "u64")]
    pub weights: ByteSize,
    /// Adapter parameters.
    #[schemars(with = "u64")]
    pub adapter: ByteSize,
    /// Gradients of trainable parameters.
    #[schemars(with = "u64")]
    pub gradients: ByteSize,
    /// Optimizer states.
    #[schemars(with = "u64")]
    pub optimizer: ByteSize,
    /// Activations that blocks keep from the forward to the backward pass.
    #[schemars(with = "u64")]
    pub activations: ByteSize,
    /// Logits of one chunk, which their gradient overwrites, and other buffers of the head.
    #[schemars(with = "u64")]
    pub logits: ByteSize,
    /// Temporary memory of one block's backward pass or one tensor's optimizer step, and GEMM
    /// buffers.
    #[schemars(with = "u64")]
    pub workspace: ByteSize,
    /// Process memory: rows, threads, driver context.
    #[schemars(with = "u64")]
    pub runtime: ByteSize,
}

impl Estimate {
    /// Returns the components by name, in display order.
    #[must_use]
    pub fn parts(&self) -> [EstimatePart; 8] {
        [
            ("weights", self.weights),
            ("adapter", self.adapter),
            ("gradients", self.gradients),
            ("optimizer", self.optimizer),
            ("activations", self.activations),
            ("logits", self.logits),
            ("workspace", self.workspace),
            ("runtime", self.runtime),
        ]
    }

    /// Returns the sum of all components.
    #[must_use]
    pub fn total(&self) -> ByteSize {
        ByteSize(self.parts().iter().fold(0, |sum, (_, bytes)| sum.saturating_add(bytes.0)))
    }
}

/// Prompt tokens whose logits a merge compares.
pub const MERGE_PROMPT_TOKENS: usize = 32;
