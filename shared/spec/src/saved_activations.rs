//! Levels of gradient checkpointing in one block.

/// Activations that one block keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavedActivations {
    /// All activations whose recomputation needs a GEMM.
    Everything,
    /// All but gate and up.
    AllButGates,
    /// Only the block's input (arXiv 1604.06174).
    Input,
}
