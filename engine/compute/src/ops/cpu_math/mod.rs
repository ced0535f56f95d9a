//! Functions of single elements and rows, which training and decoding on the CPU share.

pub(super) mod add;
pub(super) mod exp;
pub(super) mod gate;
pub(super) mod gated;
pub(super) mod layer_norm;
pub(super) mod pointwise;
pub(super) mod rms;
pub(super) mod tanh;
