//! The one rule for which x86 instructions the CPU kernels use: those that the CPU has, less those
//! beyond `FLEETUNE_MAX_CPU_ISA`. The limit shows how a CPU without AVX-512 would compute.

use crate::{EngineError, Result};

const VARIABLE: &str = "FLEETUNE_MAX_CPU_ISA";

/// The widest instruction set that kernels may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    Native,
    Avx2,
}

impl Limit {
    fn parse(word: &str) -> Result<Self> {
        match word.to_ascii_lowercase().as_str() {
            "" | "native" => Ok(Self::Native),
            "avx2" => Ok(Self::Avx2),
            _ => Err(EngineError::machine(format!(
                "{VARIABLE} is `{word}`, expected avx2 or native"
            ))),
        }
    }

    fn read() -> Result<Self> {
        Self::parse(&std::env::var_os(VARIABLE).unwrap_or_default().to_string_lossy())
    }

    /// Returns the limit of this process. Opening a backend has refused an unknown value.
    #[inline]
    #[cfg(target_arch = "x86_64")]
    pub(crate) fn current() -> Self {
        use std::sync::LazyLock;
        static LIMIT: LazyLock<Limit> = LazyLock::new(|| Limit::read().unwrap_or(Limit::Native));
        *LIMIT
    }

    /// Returns whether the target feature is within the limit. AMX is used only with AVX-512.
    #[inline(always)]
    #[cfg(target_arch = "x86_64")]
    pub(crate) fn allows(self, feature: &str) -> bool {
        self == Self::Native || !feature.starts_with("avx512")
    }
}

/// Checks the value of `FLEETUNE_MAX_CPU_ISA`.
///
/// # Errors
/// With the kind `Machine` if it is unknown.
pub fn check_isa_limit() -> Result<()> {
    Limit::read().map(drop)
}

/// Returns a line for a run's log if `FLEETUNE_MAX_CPU_ISA` sets a limit.
///
/// # Errors
/// As [`check_isa_limit`].
pub fn describe_isa_limit() -> Result<Option<String>> {
    Ok(match Limit::read()? {
        Limit::Native => None,
        Limit::Avx2 => Some(format!("{VARIABLE}=avx2: the CPU uses neither AVX-512 nor AMX")),
    })
}

/// Returns whether kernels may use all of these x86 target features.
#[cfg(target_arch = "x86_64")]
macro_rules! has_features {
    ($($feature:tt),+) => {
        $(is_x86_feature_detected!($feature) && $crate::isa::Limit::current().allows($feature))&&+
    };
}
#[cfg(target_arch = "x86_64")]
pub(crate) use has_features;

/// Compiles a call of an unsafe, inlined kernel for the f32 instructions of `Avx512` or `Avx2`.
/// Returns it as a function with the same safety rules, or `None` if they may not be used.
#[cfg(target_arch = "x86_64")]
macro_rules! compile_for {
    (Avx512, $($rest:tt)*) => { $crate::isa::compile_for!(["avx512f"], $($rest)*) };
    (Avx2, $($rest:tt)*) => { $crate::isa::compile_for!(["avx2", "fma"], $($rest)*) };
    ([$($feature:tt),+], |$($arg:ident: $ty:ty),*| $call:expr) => {{
        $(#[target_feature(enable = $feature)])+
        unsafe fn kernel($($arg: $ty),*) {
            // SAFETY: guaranteed by the caller.
            unsafe { $call }
        }
        $crate::isa::has_features!($($feature),+).then_some(kernel as unsafe fn($($ty),*))
    }};
}
#[cfg(target_arch = "x86_64")]
pub(crate) use compile_for;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_limit_is_refused() {
        let known = ["", "native", "AVX2"].map(|word| Limit::parse(word).unwrap());
        assert_eq!(known, [Limit::Native, Limit::Native, Limit::Avx2]);
        let error = Limit::parse("sse").unwrap_err();
        assert_eq!(error.kind(), fleetune_basics::FailureKind::Machine);
        assert_eq!(error.to_string(), "FLEETUNE_MAX_CPU_ISA is `sse`, expected avx2 or native");
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn the_limit_of_avx2_excludes_every_part_of_avx512() {
        let features = ["avx2", "fma", "f16c", "avx512f", "avx512bf16"];
        assert_eq!(features.map(|it| Limit::Avx2.allows(it)), [true, true, true, false, false]);
        assert!(features.iter().all(|it| Limit::Native.allows(it)));
    }
}
