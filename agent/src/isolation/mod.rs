//! Isolation of trainers: a trainer parses files of other people's jobs, and needs only its own
//! folder and the GPU. `docs/reference/security-model.md` describes what is protected.

#[cfg(target_os = "linux")]
mod linux;

use std::io;

use fleetune_system::internal::require_linux;

#[cfg(target_os = "linux")]
pub(crate) use self::linux::isolate;

/// Isolates nothing. [`require_sandbox`] keeps other people's jobs from such a machine.
#[cfg(not(target_os = "linux"))]
pub(crate) fn isolate(
    _inputs: Option<&std::path::Path>,
    _folders: &[std::path::PathBuf],
    _uses_gpu: bool,
) -> Result<Option<i32>, String> {
    Ok(None)
}

/// Refuses to work for other machines on a system that cannot isolate trainers.
///
/// # Errors
/// On any system but Linux.
pub fn require_sandbox() -> io::Result<()> {
    require_linux("a fleet of several machines", "the sandbox for other people's jobs")
}

/// Isolates a new thread as a trainer is isolated, and returns whether the kernel limits its files.
///
/// # Errors
/// The reason why every trainer would fail here.
pub fn try_isolation() -> Result<bool, String> {
    Ok(try_landlock()?.is_some())
}

/// Does as [`try_isolation`], and returns the kernel's version of Landlock.
///
/// # Errors
/// As [`try_isolation`].
pub fn try_landlock() -> Result<Option<i32>, String> {
    let thread = std::thread::Builder::new().spawn(|| isolate(None, &[], true));
    let ended = thread.map_err(|error| format!("starting a thread: {error}"))?.join();
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
