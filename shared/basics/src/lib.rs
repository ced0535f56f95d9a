//! The values that kernels share with the rest of Fleetune. An edit here rebuilds the kernels, so the
//! crate holds only what they read.
#![warn(missing_docs)]

mod activation;
mod buffers;
mod bytes;
mod device;
mod error;
pub mod progress;
mod recurrence;
mod rotary;
mod routing;
mod settings;

pub use activation::{Activation, Gate};
pub use buffers::{
    CHUNK_ELEMENTS, KV_BLOCK_TOKENS, PAGED_ELEMENTS, SLAB_ROWS, TILE_ELEMENTS, runtime_bytes,
};
pub use bytes::{ByteSize, ByteSizeError};
pub use device::{Device, Gpu, GpuTier, TensorCores};
pub use error::{BasicError, FailureKind};
pub use recurrence::{RECURRENCE_CHUNK_TOKENS, Recurrence};
pub use rotary::Frequencies;
pub use routing::{RouterScores, RoutingRule};
pub use settings::{AdamW, Dtype};
