//! The operations that have weights or state, each with its forward and backward pass, and its pass for
//! decoding.

pub(crate) mod attention;
pub(crate) mod embedding;
pub(crate) mod experts;
pub(crate) mod function;
pub(crate) mod indexer;
pub(crate) mod layer_norm;
pub(crate) mod linear;
pub(crate) mod lookup;
pub(crate) mod norm;
pub(crate) mod positions;
pub(crate) mod projections;
pub(crate) mod recurrent;
pub(crate) mod router;
pub(crate) mod scale;
pub(crate) mod tower;
pub(crate) mod xielu;
