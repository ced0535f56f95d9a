//! Element types of tensors: f32, or bf16 for activations in half the memory.

use candle_core::{CpuStorage, WithDType};
use half::bf16;

/// An element type whose arithmetic is done in f32.
pub trait Element: WithDType + Default {
    fn upcast(self) -> f32;

    /// Rounds to the nearest value, ties to even.
    fn downcast(x: f32) -> Self;

    /// Returns the nearest bf16.
    fn round_to_bf16(self) -> bf16;

    /// Returns a mutable slice of the storage, or `None` if it has another element type.
    fn slice_mut(storage: &mut CpuStorage) -> Option<&mut [Self]>;
}

impl Element for f32 {
    #[inline(always)]
    fn upcast(self) -> f32 {
        self
    }

    #[inline(always)]
    fn downcast(x: f32) -> Self {
        x
    }

    #[inline(always)]
    fn round_to_bf16(self) -> bf16 {
        bf16::downcast(self)
    }

    fn slice_mut(storage: &mut CpuStorage) -> Option<&mut [Self]> {
        match storage {
            CpuStorage::F32(all) => Some(all),
            _ => None,
        }
    }
}

impl Element for bf16 {
    #[inline(always)]
    fn upcast(self) -> f32 {
        f32::from_bits(u32::from(self.to_bits()) << 16)
    }

    /// Has no branch, so that the compiler can vectorise it.
    #[inline(always)]
    fn downcast(x: f32) -> Self {
        let bits = x.to_bits();
        let rounded = bits.wrapping_add(0x7FFF + ((bits >> 16) & 1)) >> 16;
        // A NaN must stay a NaN.
        let nan = (bits >> 16) | 0x40;
        Self::from_bits(if x.is_nan() { nan } else { rounded } as u16)
    }

    #[inline(always)]
    fn round_to_bf16(self) -> bf16 {
        self
    }

    fn slice_mut(storage: &mut CpuStorage) -> Option<&mut [Self]> {
        match storage {
            CpuStorage::BF16(all) => Some(all),
            _ => None,
        }
    }
}

/// Evaluates an expression with the element type of a tensor as a type parameter.
macro_rules! dispatch_dtype {
    ($tensor:expr, $N:ident => $call:expr) => {
        match $tensor.dtype() {
            $crate::tensor::DType::BF16 => {
                type $N = half::bf16;
                $call
            }
            _ => {
                type $N = f32;
                $call
            }
        }
    };
}
pub(crate) use dispatch_dtype;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downcast_matches_the_half_crate() {
        for i in 0..200_000u32 {
            let x = f32::from_bits(i.wrapping_mul(21_475));
            let (found, expected) = (<bf16 as Element>::downcast(x), bf16::from_f32(x));
            assert_eq!(found.is_nan(), expected.is_nan());
            assert!(found.is_nan() || found.to_bits() == expected.to_bits(), "{x}");
            assert!(expected.is_nan() || Element::upcast(expected) == expected.to_f32());
        }
    }
}
