//! The kernels, compiled for each instruction set.

use half::{bf16, f16};

use super::dots::{self, Dots};
use super::grid::Grid;
use super::integer::{self, Lookahead, Sums};
use super::lanes;
use super::mix::{self, Mix};
use super::rounded::Rounded;
use crate::quant::panels::format::Panel;

type Integer = unsafe fn(usize, &Panel<&[u8]>, &[Rounded], &mut [Sums], &mut [Lookahead; 2]);

/// The kernels of an instruction set that this CPU has. Calls must keep the other safety rules of
/// the functions named here.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kernels {
    pub(super) name: &'static str,
    /// [`integer::multiply`].
    pub(super) integer: Integer,
    /// [`dots::multiply`].
    pub(super) dots_f32: unsafe fn(&Dots<'_, f32>, Grid<'_>),
    pub(super) dots_bf16: unsafe fn(&Dots<'_, bf16>, Grid<'_>),
    pub(super) dots_f16: unsafe fn(&Dots<'_, f16>, Grid<'_>),
    /// [`mix::add`].
    pub(super) mix: unsafe fn(&Mix<'_>, Grid<'_>),
}

/// Compiles the kernels for an implementation of `Lanes`, with the given features of the CPU: all
/// of them under a name, or only `integer`.
macro_rules! compile {
    (integer, $lanes:ty $(, $feature:tt)*) => {{
        $(#[target_feature(enable = $feature)])*
        unsafe fn integer(
            format: usize,
            panel: &Panel<&[u8]>,
            x: &[Rounded],
            sums: &mut [Sums],
            others: &mut [Lookahead; 2],
        ) {
            // SAFETY: guaranteed by the caller.
            unsafe { integer::multiply::<$lanes>(format, panel, x, sums, others) }
        }
        integer as Integer
    }};
    ($name:literal, $lanes:ty $(, $feature:tt)*) => {{
        $(#[target_feature(enable = $feature)])*
        unsafe fn dots<N: dots::Stored>(dots: &Dots<'_, N>, y: Grid<'_>) {
            // SAFETY: guaranteed by the caller.
            unsafe { dots::multiply::<$lanes, N>(dots, y) }
        }
        $(#[target_feature(enable = $feature)])*
        unsafe fn mix(mix: &Mix<'_>, y: Grid<'_>) {
            // SAFETY: guaranteed by the caller.
            unsafe { mix::add::<$lanes>(mix, y) }
        }
        let integer = compile!(integer, $lanes $(, $feature)*);
        let (dots_f32, dots_bf16, dots_f16) = (dots::<f32>, dots::<bf16>, dots::<f16>);
        Kernels { name: $name, integer, dots_f32, dots_bf16, dots_f16, mix }
    }};
}

/// Returns the kernels for an x86 CPU with the given features, if this CPU has them.
#[cfg(target_arch = "x86_64")]
macro_rules! detect {
    ($name:tt, $lanes:ty, $($feature:tt),*) => {
        crate::isa::has_features!($($feature),*).then_some(compile!($name, $lanes $(, $feature)*))
    };
}

impl Kernels {
    pub(super) const PORTABLE: Self = compile!("portable", lanes::Portable);

    /// Returns the kernels with vector instructions that this CPU can run, the fastest first.
    pub(super) fn vectorized() -> Vec<Self> {
        #[cfg(target_arch = "x86_64")]
        let sets = {
            let vnni = detect!(
                "AVX-512",
                lanes::Avx512,
                "avx512f",
                "avx512bw",
                "avx512dq",
                "avx512vl",
                "avx512vnni"
            );
            let wide = detect!(
                integer,
                lanes::Avx512With<false>,
                "avx512f",
                "avx512bw",
                "avx512dq",
                "avx512vl"
            );
            let avx2 = detect!("AVX2", lanes::Avx2, "avx2", "fma", "f16c");
            // On Skylake, one row of bf16 is slower with 16 lanes, so floats keep the 8 of AVX2.
            let name = "AVX-512 without VNNI";
            let mixed = wide.zip(avx2).map(|(integer, avx2)| Self { name, integer, ..avx2 });
            [vnni, mixed, avx2]
        };
        #[cfg(not(target_arch = "x86_64"))]
        let sets: [Option<Self>; 0] = [];
        sets.into_iter().flatten().collect()
    }
}
