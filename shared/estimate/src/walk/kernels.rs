//! Temporary memory of the kernels of attention, experts and recurrences, in bytes.

use fleetune_shared::model_spec::graph::{AttentionOp, ValueId};
use fleetune_shared::model_spec::{Indexer, ModuleId, ModuleRole};
use fleetune_shared::{Device, RECURRENCE_CHUNK_TOKENS, Recurrence, TILE_ELEMENTS};

use super::{Extra, Pass};
use crate::{BF16, F32};

/// Threads that an estimate for a CPU allows buffers for. A job does not know its machine.
const THREADS: u64 = 8;
/// Bytes of the tiles of one thread.
const TILE_BYTES: u64 = F32 * TILE_ELEMENTS as u64;
/// Routed rows that a thread multiplies at a time.
const EXPERT_ROWS: u64 = 512;
/// Routed rows that a thread block of a GPU multiplies.
const GPU_EXPERT_ROWS: u64 = 64;
/// Heads whose gradients a GPU computes at a time in a recurrence.
const GPU_HEADS: u64 = 16;
/// Heads of a state space that one task of a CPU computes.
const CPU_HEADS: u64 = 4;

/// Returns the memory of attention with results shaped like `results`. A CPU computes them head by head,
/// and then joins the parts.
pub(super) fn attention(pass: &Pass<'_>, results: &[ValueId]) -> u64 {
    match pass.device {
        Device::Cpu => results.iter().map(|id| pass.bytes(*id)).sum(),
        Device::Cuda => 0,
    }
}

/// Returns the memory of the indexer of `op`: a mask with a bit for each query and key, and the indexer's
/// queries and keys. Without a cache, sequences within its budget need none.
pub(super) fn indexer(pass: &Pass<'_>, op: &AttentionOp) -> Extra {
    let Some(Indexer { heads, head_dim, budget, group }) = op.indexer.map(|it| it.sizes) else {
        return Extra::default();
    };
    let keys = pass.context.unwrap_or(pass.tokens.div_ceil(pass.sequences));
    if pass.context.is_none() && keys < (budget + group) as u64 {
        return Extra::default();
    }
    let mask = 4 * pass.tokens * keys.div_ceil(32);
    let copies = if pass.context.is_some() { 3 } else { 2 };
    let projected = F32 * pass.tokens * (head_dim * (copies * heads + 5)) as u64;
    Extra { saved: mask, temporary: projected + mask_copy(pass, mask) }
}

/// Returns the bytes of the copy that attention on a CPU makes of a mask.
pub(super) fn mask_copy(pass: &Pass<'_>, mask: u64) -> u64 {
    if pass.device == Device::Cpu { mask } else { 0 }
}

/// Returns the memory of the choice of experts: indices and weights of the routed rows. A CPU copies the
/// logits to f32. A GPU keeps two numbers of each token's softmax, and tables of the experts' rows.
pub(super) fn routing(pass: &Pass<'_>, logits: ValueId, weights: ValueId) -> Extra {
    let (rows, copy) = (pass.rows(weights), F32 * pass.elements(logits));
    match pass.device {
        Device::Cpu => Extra { saved: 3 * F32 * rows, temporary: 4 * F32 * rows + 2 * copy },
        Device::Cuda => {
            let entries = 2 * pass.graph.values[logits.0].width as u64 + rows / GPU_EXPERT_ROWS;
            Extra { saved: F32 * (2 * rows + 2 * pass.tokens + 3 * entries), temporary: F32 * rows }
        }
    }
}

/// Returns the memory of the grouped products of `module`. Each thread of a CPU packs a tile of one expert,
/// and in bf16 sums some rows in f32. A GPU dequantises in shared memory.
pub(super) fn experts(pass: &Pass<'_>, module: ModuleId) -> u64 {
    let module = &pass.graph.modules[module.0];
    let (Device::Cpu, ModuleRole::Experts(experts)) = (pass.device, module.role) else { return 0 };
    let tiles = (F32 * module.elements() / experts as u64).min(2 * TILE_BYTES);
    let rows = if pass.number == BF16 { pass.tokens.min(EXPERT_ROWS) } else { 0 };
    THREADS.min(experts as u64) * (tiles + F32 * rows * module.shape[1] as u64)
}

/// Returns the memory in which a recurrence repeats a common prompt for each row: the gathered inputs,
/// and their copy in f32. The backward pass also gathers the gradient of the output.
pub(super) fn gathered_rows(pass: &Pass<'_>, kind: Recurrence, is_backward: bool) -> u64 {
    let inputs: usize = kind.input_widths().into_iter().sum();
    let width = 2 * inputs + if is_backward { kind.output_width() } else { 0 };
    if pass.shares_prefixes { F32 * pass.tokens * width as u64 } else { 0 }
}

/// Returns the memory of a recurrence's backward pass, which computes the states again.
pub(super) fn recurrence_backward(pass: &Pass<'_>, kind: Recurrence) -> u64 {
    let (is_delta_rule, sizes) = match kind {
        Recurrence::Convolution { channels, kernel, .. } => {
            // Partial sums of the weight's gradient, one for each chunk.
            let chunks = pass.tokens / RECURRENCE_CHUNK_TOKENS as u64 + pass.sequences;
            let sums = F32 * chunks * ((kernel + 1) * channels) as u64;
            return if pass.device == Device::Cpu { sums } else { 0 };
        }
        Recurrence::DeltaRule { key_heads, value_heads, key_dim, value_dim } => {
            (true, [key_heads, value_heads, key_dim, value_dim])
        }
        Recurrence::StateSpace { heads, head_dim, groups, state_dim, .. } => {
            (false, [groups, heads, state_dim, head_dim])
        }
    };
    let [groups, heads, key_dim, value_dim] = sizes.map(|size| size as u64);
    if pass.device == Device::Cuda {
        let of_head = 2 * key_dim + value_dim + if is_delta_rule { key_dim + value_dim } else { 0 };
        return F32 * pass.tokens * (heads.min(GPU_HEADS) * of_head + 3 * heads + 2 * key_dim);
    }
    // A task keeps the state and some padded matrices of each chunk, for each of its heads.
    let matrix = |rows: u64, columns: u64| {
        F32 * rows.next_multiple_of(16) * (columns.next_multiple_of(16) + 16)
    };
    let (chunk, sharing) = (RECURRENCE_CHUNK_TOKENS as u64, heads / groups);
    let state = matrix(key_dim, value_dim) + matrix(chunk, value_dim);
    let (own_heads, kept) = match is_delta_rule {
        true => (sharing, state + matrix(chunk, chunk)),
        false => (sharing.min(CPU_HEADS), state),
    };
    let parts = groups * sharing.div_ceil(own_heads);
    let chunks = pass.tokens.div_ceil(pass.sequences * chunk);
    let shared_gradients = if is_delta_rule { 0 } else { F32 * pass.tokens * parts * 2 * key_dim };
    THREADS.min(pass.sequences * parts) * (TILE_BYTES + own_heads * chunks * kept)
        + shared_gradients
}
