//! Experts in MXFP4, as gpt-oss stores them.
//!
//! ```text
//!   M_blocks  U8  [E, out, in / 32, 16]  two codes per byte
//!   M_scales  U8  [E, out, in / 32]      exponents
//! ```

use fleetune_compute::quant::{Mxfp4, QuantizedStorage};
use safetensors::tensor::Dtype;

use crate::Result;
use crate::weights::shards::Shards;
use crate::weights::unread::{FileBytes, first_row};

pub(crate) const BLOCKS: &str = "_blocks";
pub(crate) const SCALES: &str = "_scales";

/// MXFP4 weight `[E · out, in]` that stays in its file.
#[derive(Debug)]
pub(crate) struct UnreadMxfp4 {
    name: String,
    blocks: FileBytes,
    scales: FileBytes,
    /// `[E, in, out]`, the shape that the weight has in a file of floats.
    pub(crate) shape: [usize; 3],
}

impl UnreadMxfp4 {
    pub(crate) fn open(shards: &Shards, name: &str) -> Result<Self> {
        let [blocks, scales] = [BLOCKS, SCALES].map(|suffix| format!("{name}{suffix}"));
        let shape = match (shards.shape(&blocks)?, shards.shape(&scales)?) {
            (all @ &[experts, out, groups, 16], found) if *found == all[..3] => {
                [experts, groups.saturating_mul(Mxfp4::BLOCK), out]
            }
            (all, found) => {
                let why = format!(
                    "is {all:?} with scales {found:?}, expected MXFP4 of [E, out, n, 16] with [E, out, n]"
                );
                return Err(shards.invalid(&blocks, &why));
            }
        };
        let [blocks, scales] = [blocks, scales].map(|name| shards.unread_bytes(&name, Dtype::U8));
        Ok(Self { name: name.to_owned(), blocks: blocks?, scales: scales?, shape })
    }

    /// Reads `count` elements from `from` on without dequantising them.
    pub(crate) fn read(&self, from: usize, count: usize) -> Result<Mxfp4> {
        let first = first_row(from, count, Mxfp4::BLOCK)?;
        let scales = self.scales.read(first, count / Mxfp4::BLOCK)?;
        Mxfp4::new(self.blocks.read(from / 2, count / 2)?, scales)
            .map_err(|error| error.at(format_args!("tensor `{}`", self.name.escape_debug())))
    }
}

impl QuantizedStorage for UnreadMxfp4 {
    fn count(&self) -> usize {
        2 * self.blocks.len
    }

    fn bytes(&self) -> usize {
        0
    }

    fn dequantize_into(&self, from: usize, out: &mut [f32]) -> Result<()> {
        self.read(from, out.len())?.dequantize_into(0, out)
    }
}
