//! Loops compiled for the widest vector registers of the CPU.
//!
//! A function inside [`simd_dispatch!`] exists once in the source and three times in the binary: for
//! AVX-512, for AVX2 and for any CPU. The version is selected at run time. All versions execute the
//! same operations in the same order, without additional fused operations, so the results are
//! bit-identical on every machine.

/// Vector instructions that the compiler may use.
#[cfg(target_arch = "x86_64")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SimdLevel {
    Avx512,
    Avx2,
    Baseline,
}

/// Returns the highest level that kernels may use. Each tile of a product asks.
#[cfg(target_arch = "x86_64")]
#[inline]
pub(crate) fn level() -> SimdLevel {
    static LEVEL: std::sync::LazyLock<SimdLevel> = std::sync::LazyLock::new(|| {
        if crate::isa::has_features!("avx512f", "avx512bw", "avx512dq", "avx512vl") {
            SimdLevel::Avx512
        } else if crate::isa::has_features!("avx2") {
            SimdLevel::Avx2
        } else {
            SimdLevel::Baseline
        }
    });
    *LEVEL
}

/// Compiles one function for every `SimdLevel`. Generic parameters are in brackets after its name.
macro_rules! simd_dispatch {
    ($(#[$meta:meta])* $vis:vis fn $name:ident $([$($g:tt)*])?
     ($($arg:ident: $ty:ty),* $(,)?) $(-> $ret:ty)? $body:block) => {
        $(#[$meta])*
        #[inline]
        $vis fn $name $(<$($g)*>)? ($($arg: $ty),*) $(-> $ret)? {
            #[inline(always)]
            fn plain $(<$($g)*>)? ($($arg: $ty),*) $(-> $ret)? $body
            #[cfg(target_arch = "x86_64")]
            {
                use crate::tensor::simd::{SimdLevel, level};
                #[target_feature(enable = "avx512f,avx512bw,avx512dq,avx512vl")]
                fn avx512 $(<$($g)*>)? ($($arg: $ty),*) $(-> $ret)? {
                    plain($($arg),*)
                }
                #[target_feature(enable = "avx2")]
                fn avx2 $(<$($g)*>)? ($($arg: $ty),*) $(-> $ret)? {
                    plain($($arg),*)
                }
                #[expect(unsafe_code, reason = "only a machine that has the instructions runs them")]
                // SAFETY: `level` detected the instructions on this CPU.
                match level() {
                    SimdLevel::Avx512 => return unsafe { avx512($($arg),*) },
                    SimdLevel::Avx2 => return unsafe { avx2($($arg),*) },
                    SimdLevel::Baseline => {}
                }
            }
            plain($($arg),*)
        }
    };
}
pub(crate) use simd_dispatch;
