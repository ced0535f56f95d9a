//! The faults that decide what becomes of work on a GPU, and the remedies for errors of the driver.
//!
//! [`EngineError`] is closed and cannot hold a [`Fault`], so the GPU keeps that of its latest error.

use std::ffi::c_int;

use parking_lot::Mutex;

use super::Gpu;
use super::twins::BANNED_KERNELS;
use crate::EngineError;

/// Returns whether a `CUresult` leaves the context unusable, so that only a new process recovers.
pub(super) fn lasts(status: c_int) -> bool {
    matches!(
        status,
        // The hardware: uncorrectable memory or NVLink, a contained error, an external device.
        214 | 220 | 226 | 911
        // A kernel: an illegal address, the display's time limit, an assertion, the exceptions from
        // a stack error to an unspecified failure, leaked tensor memory.
        | 700 | 702 | 710 | 714
            ..=719 | 721
        // The context: the driver shuts down, or it was destroyed or ended by MPS. An unknown error
        // follows a suspend of the machine.
        | 4 | 709 | 810 | 999
    )
}

/// Remedy for a kernel that a display's watchdog ends. Attention is one launch for all rows.
pub(super) const SHORTER_KERNELS: &str =
    "lower max_length or per_device_train_batch_size, or use a GPU without a display";

/// Returns the usual cause and the remedy of a `CUresult` from opening a GPU.
pub(super) fn remedy_at_opening(status: c_int) -> &'static str {
    match status {
        // CUDA_ERROR_DEVICE_UNAVAILABLE
        46 => {
            "another process has the GPU to itself, or its compute mode forbids its use; end that \
             process, or run `sudo nvidia-smi --compute-mode=DEFAULT`"
        }
        // CUDA_ERROR_SYSTEM_DRIVER_MISMATCH
        803 => {
            "the driver's library and its kernel module have different versions, as after an \
             upgrade; reboot. A container must use the host's libcuda.so.1, not one of its image"
        }
        // CUDA_ERROR_COMPAT_NOT_SUPPORTED_ON_DEVICE
        804 => {
            "libcuda.so.1 is newer than the kernel module, which only data centre GPUs allow; \
             remove the package cuda-compat or take its folder out of LD_LIBRARY_PATH, or reboot \
             if the driver was upgraded"
        }
        // CUDA_ERROR_UNKNOWN
        999 => {
            "the module nvidia_uvm does not work, as after a suspend; end all programs that use \
             CUDA and run `sudo modprobe -r nvidia_uvm && sudo modprobe nvidia_uvm`, or reboot. \
             A container needs /dev/nvidia-uvm"
        }
        // CUDA_ERROR_OUT_OF_MEMORY
        2 => "other processes may fill the GPU; `nvidia-smi` lists them",
        _ => "look for `NVRM` in the kernel's log",
    }
}

/// Returns the remedy of a `CUresult` that [`lasts`].
pub(super) fn remedy_of_lasting(status: c_int) -> String {
    match status {
        // CUDA_ERROR_LAUNCH_TIMEOUT
        702 => {
            format!("{LASTING_WORDS}; a display's watchdog ended a kernel, so {SHORTER_KERNELS}")
        }
        _ => LASTING_WORDS.into(),
    }
}

/// A fault that decides what becomes of a process or a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// All later work of this process fails too, so it must end.
    Lasting,
    /// The work needs a kernel that is banned on this GPU. Other work is not affected.
    Banned,
    /// A wrong kernel has spoilt a result, and the same work can start again on its plain twin. Each such
    /// fault bans another kernel, so a loop of retries ends.
    Spoilt,
}

/// Words of the message of a [`Fault::Lasting`].
pub const LASTING_WORDS: &str = "only a new process can use the GPU again";

/// Words of the message of a [`Fault::Banned`].
pub(crate) const BANNED_WORDS: &str = "which is banned on this GPU";

/// A static, because a run that fails closes its GPU before its error is reported.
static LATEST: Mutex<Option<Fault>> = Mutex::new(None);

/// Returns the fault behind the latest error of a GPU, unless it was handled. [`Gpu::health`] has a
/// lasting one.
#[must_use]
pub fn pending_fault(gpu: &Gpu) -> Option<Fault> {
    *gpu.fault.lock()
}

/// Returns [`pending_fault`] in a process with one GPU, also after that is closed.
#[must_use]
pub fn latest_fault() -> Option<Fault> {
    *LATEST.lock()
}

/// Returns whether `fault` is pending, and then forgets it. A caller that goes on after an error of a GPU
/// must call it, or the fault passes for the cause of a later error.
pub fn handle_fault(gpu: &Gpu, fault: Fault) -> bool {
    LATEST.lock().take_if(|latest| *latest == fault);
    gpu.fault.lock().take_if(|pending| *pending == fault).is_some()
}

/// Returns the error for a `fault`, which stays pending.
fn raise(gpu: &Gpu, fault: Fault, message: String) -> EngineError {
    *gpu.fault.lock() = Some(fault);
    *LATEST.lock() = Some(fault);
    EngineError::machine(message)
}

/// Returns the error for work that launches a banned kernel.
pub(super) fn banned(gpu: &Gpu, kernel: &str, why: &str) -> EngineError {
    let message = format!(
        "this work needs the kernel `{kernel}`, {BANNED_WORDS} ({why}); use another GPU or \
         `--device cpu`, and {PLEASE_REPORT}"
    );
    raise(gpu, Fault::Banned, message)
}

/// Returns the error for a [`Fault::Spoilt`], with all kernels that are banned by now.
pub(super) fn spoilt(gpu: &Gpu, why: &str) -> EngineError {
    let message = format!(
        "a wrong kernel has spoilt a result that was too large to keep ({why}); a fleet tries \
         again by itself, otherwise repeat the command with {BANNED_KERNELS}={}",
        Vec::from_iter(gpu.bans().into_keys()).join(",")
    );
    raise(gpu, Fault::Spoilt, message)
}

/// Returns the error for a pass whose results vary even with plain kernels.
pub(super) fn unrepeatable(gpu: &Gpu, why: &str) -> EngineError {
    let message = format!(
        "{why}, also with plain kernels; use another GPU or `--device cpu` for this work, \
         {BANNED_WORDS}, and {PLEASE_REPORT}"
    );
    raise(gpu, Fault::Banned, message)
}

/// Returns the warning for a GPU that runs the PTX in place of its machine code.
#[must_use]
pub fn describe_ptx_fallback(gpu: &Gpu) -> Option<String> {
    let error = gpu.machine_code_error.as_ref()?;
    Some(format!(
        "the machine code of the kernels does not load ({error}), so the driver compiles their PTX; \
         {PLEASE_REPORT}"
    ))
}

/// The last words of a message about wrong results.
pub const PLEASE_REPORT: &str =
    "please report it with the file of `fleetune selftest --report FILE`";
