//! Kernels compared with their references.

mod cpu_decode;
mod experts;
mod gpu_decode;
mod recurrent;
mod tensors;
