//! Matrix factorisations in f64, for the initialisation of PiSSA, OLoRA and LoftQ and for the rank
//! reduction of combined adapters.
//!
//! ```text
//!   svd ──▶ smaller Gram matrix ──▶ eigen (tridiagonal, implicit QL) ──▶ the first `rank` triples
//!   svd_of_product ──▶ qr of both factors ──▶ svd of the small core
//! ```
//!
//! Inputs and results are f32 tensors. All intermediate values are f64, so the squared condition
//! number of the Gram matrix causes no error that is visible in f32. The same input gives the same
//! bits on every machine, with any number of threads.
//!
//! The crate `faer` has the same factorisations, but it would make the first build much longer.

mod eigen;
mod qr;
mod svd;

pub use qr::{Qr, qr};
pub use svd::{Svd, svd, svd_of_product};
