//! The operations of a decoder block, each with its forward and backward pass.
//!
//! The code in `model` uses only the trait [`Backend`], so that a new backend does not change it.
//! GEMMs use the `gemm` crate in [`F32Cpu`] and may use cuBLAS on a GPU; the other kernels are
//! implemented here. All tensors are contiguous and two-dimensional, one row per token, unless a
//! method specifies otherwise.

#[cfg(test)]
mod attention_tests;
pub mod backend;
mod cpu_bf16;
mod cpu_decode;
mod cpu_experts;
pub mod cpu_f32;
mod cpu_gates;
mod cpu_math;
mod cpu_recurrent;
pub mod cuda;
mod decode;
mod decode_reference;
mod deferred;
mod dropout;
mod experts;
mod experts_reference;
pub mod fused_products;
mod fusion;
mod gates;
mod index;
mod index_reference;
pub mod int8;
mod int8_scheme;
mod last_keys;
pub mod layer_norm;
pub mod logit_gradient;
pub(crate) mod mask;
mod paged_span;
pub mod pointwise;
pub(crate) mod pointwise_op;
mod recurrent;
mod reduce;
mod rotary;
mod routes;
mod routing;
mod row_op;
mod row_values;
pub mod sampling;
mod softmax;
#[cfg(test)]
mod tower_tests;
mod transpose;
pub mod two_way;

pub use backend::{AttentionShape, Backend, LowRank, Output, Span};
pub use cpu_bf16::{Bf16Cpu, has_amx};
pub use cpu_decode::CpuDecode;
pub use cpu_f32::F32Cpu;
pub use cuda::Cuda;
pub use decode::{BatchedLinear, DecodeOps, FusedOps, KvBlocks, LinearTerms, PagedShape};
pub use decode_reference::DecodeReference;
pub use deferred::DeferredRows;
pub use dropout::DropoutMask;
pub use experts::{ExpertOps, GroupedLinear};
pub use experts_reference::ExpertsReference;
pub use gates::{GateOps, Xielu, XieluPart};
pub use index::{IndexOps, IndexShape};
pub(crate) use last_keys::LastKeys;
pub use paged_span::PagedSpan;
pub use pointwise_op::Pointwise;
pub use recurrent::{Recurrent, RecurrentGradients, RecurrentOps, RecurrentReference, StateSpan};
pub use rotary::{Frequencies, RopeDirection, Rotary};
pub use routes::Routes;
pub use routing::{Router, Routing};
pub use row_op::RowOp;
pub use row_values::RowValues;
pub use softmax::Softmax;
