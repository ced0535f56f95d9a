//! Opening the backend of a device.

use std::sync::{Arc, Weak};

use fleetune_basics::Dtype;
use fleetune_basics::{ByteSize, Device};
use parking_lot::Mutex;

use crate::gpu::driver::{self, VisibleGpu};
use crate::gpu::fault::describe_ptx_fallback;
use crate::gpu::twins::describe_bans;
use crate::gpu::{DriverError, Gpu};
use crate::isa::check_isa_limit;
use crate::ops::{Backend, Bf16Cpu, Cuda, F32Cpu};
use crate::tensor::DType;
use crate::{EngineError, Result, selftest};

static LATEST: Mutex<Weak<Gpu>> = Mutex::new(Weak::new());

/// Opens the backend of a device with activations in `activations`. `ordinal` selects a GPU, whose
/// operations the CPU checks by samples whenever they are larger than before.
///
/// # Errors
/// [`EngineError::Basic`] with the kind `Machine` if there is no such GPU or no driver, if the GPU
/// fails [`selftest::screen`], or for an unknown value of `FLEETUNE_MAX_CPU_ISA`.
pub fn open_backend(
    device: Device,
    ordinal: usize,
    activations: Dtype,
) -> Result<Arc<dyn Backend>> {
    check_isa_limit()?;
    Ok(match (device, activations) {
        (Device::Cpu, Dtype::Float32) => Arc::new(F32Cpu),
        (Device::Cpu, Dtype::Bfloat16) => Arc::new(Bf16Cpu::default()),
        (Device::Cuda, _) => {
            let cuda = checked(open_gpu(ordinal)?, activations)?;
            let bans = describe_bans(&cuda.gpu().bans());
            for warning in describe_ptx_fallback(cuda.gpu()).into_iter().chain(bans) {
                tracing::warn!("{warning}");
            }
            cuda.gpu().begin_spot_checks()?;
            Arc::new(cuda)
        }
    })
}

/// Opens a GPU without checking its results.
///
/// # Errors
/// [`EngineError::Basic`] with the kind `Machine` if there is no such GPU or no driver.
pub fn open_gpu(ordinal: usize) -> Result<Arc<Gpu>> {
    let gpu = Arc::new(Gpu::open(ordinal, None).map_err(|error| unusable(ordinal, &error))?);
    *LATEST.lock() = Arc::downgrade(&gpu);
    Ok(gpu)
}

/// Returns the GPU that [`open_gpu`] opened last, while it is in use. An observer of a run reaches the
/// run's GPU this way.
#[must_use]
pub fn latest_gpu() -> Option<Arc<Gpu>> {
    LATEST.lock().upgrade()
}

/// Returns the GPUs by their ordinals, which CUDA counts from the fastest one or as
/// `CUDA_VISIBLE_DEVICES` lists them; `None` without a driver. Takes none of their memory.
///
/// # Errors
/// As [`open_gpu`] for a driver that does not work.
pub fn visible_gpus() -> Result<Option<Vec<VisibleGpu>>> {
    match driver::visible() {
        Err(DriverError::Missing(_)) => Ok(None),
        listed => listed.map(Some).map_err(|error| unusable(0, &error)),
    }
}

/// A GPU that can compute.
#[derive(Clone, Debug)]
pub struct GpuInfo {
    /// Its name, such as `NVIDIA GeForce RTX 3080`.
    pub name: String,
    /// Memory that no process uses.
    pub free: ByteSize,
}

impl GpuInfo {
    /// Returns the first GPU, or `None` on a machine without a driver or GPU.
    ///
    /// # Errors
    /// As [`open_backend`] if there is a GPU that cannot be used.
    pub fn first() -> Result<Option<Self>> {
        let gpu = match Gpu::open(0, None) {
            Err(DriverError::Missing(_) | DriverError::NoSuchGpu { .. }) => return Ok(None),
            opened => Arc::new(opened.map_err(|error| unusable(0, &error))?),
        };
        selftest::screen(&Cuda::new(gpu.clone(), DType::F32))?;
        checked(gpu.clone(), Dtype::Bfloat16)?;
        Ok(Some(Self { name: gpu.name().to_owned(), free: gpu.free()? }))
    }
}

fn unusable(ordinal: usize, error: &DriverError) -> EngineError {
    let remedy = match error {
        DriverError::Missing(_) | DriverError::NoSuchGpu { .. } => "; `nvidia-smi` must list it",
        DriverError::Failed { .. } | DriverError::TooOld { .. } => "",
    };
    EngineError::machine(format!(
        "GPU {ordinal}: {error}{remedy}; see `fleetune docs gpus#if-the-gpu-is-not-used`"
    ))
}

/// Returns the backend of an opened GPU after the self-check, whose memory it gives back.
fn checked(gpu: Arc<Gpu>, activations: Dtype) -> Result<Cuda> {
    let activations = match activations {
        Dtype::Float32 => DType::F32,
        Dtype::Bfloat16 => DType::BF16,
    };
    let mut cuda = Cuda::new(gpu, activations);
    selftest::screen(&cuda)?;
    cuda.clear_caches();
    cuda.gpu().release_unused()?;
    Ok(cuda)
}
