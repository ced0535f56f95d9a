//! Tensors and kernels on the CPU and on NVIDIA GPUs, and quantised storage.
//!
//! ```text
//!   quant ──▶ Weight ──▶ ops::Backend ◀── selftest compares each operation with its reference
//!                          │ F32Cpu, Bf16Cpu, Cuda
//!                          └─▶ optim     one tensor's optimizer step
//! ```
//!
//! candle provides tensors on the CPU and file formats. The operations and their backward passes are
//! our own, because candle's autograd computes gradients for frozen weights and keeps every
//! intermediate result (`docs/adr/`).

pub mod device;
pub mod error;
pub mod gpu;
pub mod isa;
pub mod linalg;
pub mod memory;
pub mod ops;
pub mod optim;
pub mod quant;
pub mod selftest;
pub mod tensor;
pub mod threads;

pub use device::{GpuInfo, open_backend, open_gpu};
pub use error::{EngineError, Result};
