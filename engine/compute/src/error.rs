//! The error type of the engine.

use std::path::Path;

use fleetune_basics::{BasicError, ByteSize, FailureKind, GpuTier};
use thiserror::Error;

/// The result type of the engine.
pub type Result<T, E = EngineError> = std::result::Result<T, E>;

/// An error of the engine.
#[derive(Debug, Error)]
pub enum EngineError {
    #[error(transparent)]
    Basic(#[from] BasicError),
    /// The run needs more memory than it may hold.
    #[error(
        "out of memory: {needed} needed, {limit} allowed; lower per_device_train_batch_size or max_length, \
             or set gradient_checkpointing: true"
    )]
    OutOfMemory {
        /// Memory in use when the limit was exceeded.
        needed: ByteSize,
        limit: ByteSize,
    },
    /// A GPU refused an allocation.
    #[error(
        "out of memory: the GPU has {total} and an allocation failed at {held}; lower per_device_train_batch_size or \
             max_length, or set gradient_checkpointing: true"
    )]
    GpuFull {
        /// Peak memory use of this run.
        held: ByteSize,
        /// Total memory of the GPU, some of which may be used by others.
        total: ByteSize,
    },
    /// The part of a GPU that is reserved for the run has no free block for a tensor.
    #[error(
        "out of memory: a tensor of {requested} does not fit in the reservation of {reserved}, of which {held} are \
             in use; lower per_device_train_batch_size or max_length, or set gradient_checkpointing: true"
    )]
    ReservationFull {
        requested: ByteSize,
        /// Memory in use, that of the driver included.
        held: ByteSize,
        reserved: ByteSize,
    },
    /// The loss or a gradient is NaN or infinite.
    #[error(
        "step {step}: {what} is {value}; start a new run with a lower learning_rate, which a resumed run \
         cannot change, or look at the rows of this step; see `fleetune docs faq#the-loss-is-nan`"
    )]
    Diverged {
        step: u64,
        /// `loss` or `grad_norm`.
        what: &'static str,
        /// NaN or infinity.
        value: f64,
    },
    /// The observer requested an early end.
    #[error("stopped on request after step {step}")]
    Stopped {
        /// Number of completed steps.
        step: u64,
    },
    /// The driver of a GPU returned an error.
    #[error(transparent)]
    Gpu(#[from] DriverError),
    /// A tensor operation failed, because of a defect in this crate.
    #[error("tensor operation: {0}")]
    Tensor(#[from] candle_core::Error),
}

impl EngineError {
    /// See [`BasicError::Input`].
    pub fn input(text: impl Into<String>) -> Self {
        BasicError::input(text).into()
    }

    /// See [`BasicError::Machine`].
    pub fn machine(text: impl Into<String>) -> Self {
        BasicError::machine(text).into()
    }

    /// See [`BasicError::Internal`].
    pub fn internal(text: impl Into<String>) -> Self {
        BasicError::internal(text).into()
    }

    /// See [`BasicError::Io`].
    pub fn io(path: &Path, source: std::io::Error) -> Self {
        BasicError::io(path, source).into()
    }

    /// See [`BasicError::at`].
    #[must_use]
    pub fn at(self, place: impl std::fmt::Display) -> Self {
        match self {
            Self::Basic(error) => error.at(place).into(),
            other => other,
        }
    }

    /// Returns the kind of failure, which decides whether another attempt is made.
    #[must_use]
    pub fn kind(&self) -> FailureKind {
        match self {
            Self::Basic(error) => error.kind(),
            Self::OutOfMemory { .. } | Self::GpuFull { .. } | Self::ReservationFull { .. } => {
                FailureKind::OutOfMemory
            }
            Self::Diverged { .. } => FailureKind::Diverged,
            Self::Stopped { .. } | Self::Gpu(_) | Self::Tensor(_) => FailureKind::Machine,
        }
    }
}

/// An error of NVIDIA's driver.
#[derive(Debug, Error)]
pub enum DriverError {
    /// There is no driver.
    #[error("no NVIDIA driver: {0}")]
    Missing(String),
    /// A function of the driver failed.
    #[error("{call}: {name} ({text})")]
    Failed { call: &'static str, name: String, text: String },
    #[error(
        "GPU {ordinal} does not exist: the driver has {count} GPUs, and the first has the index 0"
    )]
    NoSuchGpu { ordinal: usize, count: usize },
    #[error(
        "{name} has compute capability {major}.{minor}, expected at least {}",
        capability_min()
    )]
    TooOld { name: String, major: i32, minor: i32 },
}

/// Returns the lowest compute capability that [`GpuTier`] accepts, such as `6.1`.
#[must_use]
pub fn capability_min() -> String {
    let mut version = 0;
    while GpuTier::of((version / 10, version % 10)) == GpuTier::Unusable {
        version += 1;
    }
    format!("{}.{}", version / 10, version % 10)
}

#[cfg(test)]
mod tests {
    use candle_core::{Device, Tensor};

    use super::*;
    use crate::linalg::svd;
    use crate::ops::{Backend, F32Cpu};

    #[test]
    fn defects_are_not_blamed_on_the_input() {
        let matrix = |rows, value: f32| Tensor::full(value, (rows, 2), &Device::Cpu).unwrap();
        let product = F32Cpu.project_dx(&matrix(3, 1.0).into(), &matrix(3, 1.0).into());
        let singular_values = svd(&matrix(2, f32::NAN), 1);
        for error in [product.unwrap_err(), singular_values.unwrap_err()] {
            assert_eq!(error.kind(), FailureKind::Machine, "{error}");
            assert!(error.to_string().ends_with("please report it"), "{error}");
        }
    }
}
