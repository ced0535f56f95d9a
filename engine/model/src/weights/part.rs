//! Tensors of a file as parts of canonical ones.

/// Tensor of a file that holds consecutive rows of a canonical tensor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// Name in the file.
    pub(crate) name: String,
    /// Shape in the file.
    pub(crate) shape: Vec<usize>,
    /// Whether the shape is `[in, out]`, or `[E, in, out]` for experts.
    pub(crate) transposed: bool,
    /// Whether bitsandbytes quantised it, which stores every linear layer as `[out, in]`.
    pub(crate) bitsandbytes: bool,
}
