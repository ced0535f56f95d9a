//! Sizes of the engine's buffers, which kernels allocate and estimates count.

use crate::{ByteSize, Device};

/// Tokens in a block of the KV cache.
pub const KV_BLOCK_TOKENS: usize = 16;

/// Elements of a quantised weight that are dequantised to f32 at a time (1 MiB). A longer row is
/// dequantised as a whole.
pub const TILE_ELEMENTS: usize = 1 << 18;

/// Elements of a weight that are dequantised for a bf16 GEMM at a time. A GEMM that sums over the
/// weight's rows into a bf16 result dequantises the whole weight, because partial sums need f32.
/// All tasks together pack about as many elements at the same time.
pub const CHUNK_ELEMENTS: usize = 1 << 21;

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
