//! Kernels compared with their references.

mod cpu_decode;
mod dequantize;
mod experts;
mod gpu_decode;
mod gpu_sampling;
mod recurrent;
mod routes;
mod tensors;
