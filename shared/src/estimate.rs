//! Memory of a job by component, and the sizes of the engine's buffers that it counts.

use serde::{Deserialize, Serialize};

use crate::{ByteSize, Device};

/// Name and size of one component of an estimate.
pub type EstimatePart = (&'static str, ByteSize);

/// Memory of a job at its peak, by component and in bytes. A component that is not allocated at the
/// peak can be 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Estimate {
    /// Base model.
    pub weights: ByteSize,
    /// Adapter parameters.
    pub adapter: ByteSize,
    /// Gradients of trainable parameters.
    pub gradients: ByteSize,
    /// Optimizer states.
    pub optimizer: ByteSize,
    /// Activations that blocks keep from the forward to the backward pass.
    pub activations: ByteSize,
    /// Logits of one chunk, which their gradient overwrites, and other buffers of the head.
    pub logits: ByteSize,
    /// Temporary memory of one block's backward pass or one tensor's optimizer step, and GEMM
    /// buffers.
    pub workspace: ByteSize,
    /// Process memory: rows, threads, driver context.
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

/// Elements of a quantised weight that are dequantised to f32 at a time (1 MiB). A longer row is
/// dequantised as a whole.
pub const TILE_ELEMENTS: usize = 1 << 18;

/// Elements of a weight that are dequantised for a bf16 GEMM at a time. A GEMM that sums over the
/// weight's rows into a bf16 result dequantises the whole weight, because partial sums need f32.
/// All tasks together pack about as many elements at the same time.
pub const CHUNK_ELEMENTS: usize = 1 << 21;

/// Prompt tokens whose logits a merge compares.
pub const MERGE_PROMPT_TOKENS: usize = 32;

/// Rows of a large weight's gradient that are computed at a time, which limits the temporary memory
/// of the GEMM.
pub const SLAB_ROWS: usize = 4096;

/// Parameters whose paged optimizer states are in memory at the same time.
pub const PAGED_ELEMENTS: u64 = 1 << 20;

/// Returns the memory of a process before it allocates tensors. On a GPU, this is the driver's
/// context and the kernels.
#[must_use]
pub fn runtime_bytes(device: Device) -> ByteSize {
    ByteSize(match device {
        Device::Cpu => 12 << 20,
        Device::Cuda => 640 << 20,
    })
}
