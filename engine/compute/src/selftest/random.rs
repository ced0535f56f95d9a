//! Pseudorandom numbers that are the same on every machine.

use crate::tensor::{Device, Tensor};

use crate::Result;

/// A random number generator; each case creates its own.
#[derive(Default)]
pub(super) struct TensorRng(u64);

impl TensorRng {
    /// Returns 24 bits of Splitmix64 (Steele, Lea, Flood 2014).
    fn next(&mut self) -> u32 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        ((mixed ^ (mixed >> 31)) >> 40) as u32
    }

    /// Returns a tensor of numbers between −`most` and `most`.
    pub(super) fn tensor(&mut self, dims: &[usize], most: f32) -> Result<Tensor> {
        let scale = most / (1 << 23) as f32;
        let count = dims.iter().product();
        let elements: Vec<f32> = (0..count).map(|_| self.next() as f32 * scale - most).collect();
        Tensor::from_vec(elements, dims, &Device::Cpu)
    }

    /// Returns numbers below `limit`, some of them repeated.
    pub(super) fn ids(&mut self, count: usize, limit: usize) -> Vec<u32> {
        (0..count).map(|_| self.next() % limit as u32).collect()
    }
}
