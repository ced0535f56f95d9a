//! The values that a step updates, in f32 or in bf16.

use std::ops::Range;

use half::bf16;

use super::rounding::Rounding;
use crate::tensor::slices::upcast;

/// Elements that share a scale in 8-bit formats and are updated together.
pub const BLOCK: usize = 256;

/// A contiguous range of one tensor's elements.
#[derive(Debug)]
pub enum Values<'a> {
    F32(&'a mut [f32]),
    /// Updated with stochastic rounding.
    Bf16(&'a mut [bf16], Rounding),
}

impl<'a> Values<'a> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::F32(all) => all.len(),
            Self::Bf16(all, ..) => all.len(),
        }
    }

    /// Returns the elements in `range`.
    pub fn part(&mut self, range: Range<usize>) -> Values<'_> {
        match self {
            Self::F32(all) => Values::F32(&mut all[range]),
            Self::Bf16(all, rounding) => {
                let rounding = rounding.offset_by(range.start);
                Values::Bf16(&mut all[range], rounding)
            }
        }
    }

    /// Splits the elements into runs of `length`; the last may be shorter.
    pub(super) fn chunks(self, length: usize) -> Vec<Self> {
        match self {
            Self::F32(all) => all.chunks_mut(length).map(Values::F32).collect(),
            Self::Bf16(all, rounding) => {
                let runs = all.chunks_mut(length).enumerate();
                runs.map(|(run, part)| Values::Bf16(part, rounding.offset_by(run * length)))
                    .collect()
            }
        }
    }

    /// Loads the elements of block `block`, as many as `into` has.
    pub(super) fn load(&self, block: usize, into: &mut [f32]) {
        let range = block * BLOCK..block * BLOCK + into.len();
        match self {
            Self::F32(all) => into.copy_from_slice(&all[range]),
            Self::Bf16(all, _) => upcast(into, &all[range]),
        }
    }

    /// Replaces the elements of block `block`.
    pub(super) fn store(&mut self, block: usize, elements: &[f32]) {
        let range = block * BLOCK..block * BLOCK + elements.len();
        match self {
            Self::F32(all) => all[range].copy_from_slice(elements),
            Self::Bf16(all, rounding) => {
                rounding.offset_by(range.start).round(elements, &mut all[range]);
            }
        }
    }

    /// Calls `change` with the `count` elements of block `block`.
    pub(super) fn update_block(
        &mut self,
        block: usize,
        count: usize,
        change: impl FnOnce(&mut [f32]),
    ) {
        match self {
            Self::F32(all) => change(&mut all[block * BLOCK..block * BLOCK + count]),
            Self::Bf16(..) => {
                let mut elements = [0.0; BLOCK];
                let elements = &mut elements[..count];
                self.load(block, elements);
                change(elements);
                self.store(block, elements);
            }
        }
    }

    /// Calls `change` with all elements at once.
    pub fn update_all(self, change: impl FnOnce(&mut [f32])) {
        match self {
            Self::F32(all) => change(all),
            Self::Bf16(all, rounding) => {
                let mut elements = vec![0.0; all.len()];
                upcast(&mut elements, all);
                change(&mut elements);
                rounding.round(&elements, all);
            }
        }
    }
}
