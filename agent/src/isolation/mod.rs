//! Isolation of trainers: a trainer parses files of other people's jobs, and needs only its own
//! folder and the GPU. `docs/reference/security-model.md` describes what is protected.
//!
//! A machine without this sandbox works only for its own account. Its agent joins only that
//! account's coordinator on loopback, which refuses it if other users submit there.

#[cfg(target_os = "linux")]
mod linux;

use std::sync::LazyLock;
use std::thread;

#[cfg(target_os = "linux")]
pub(crate) use self::linux::isolate;

/// Way to a sandbox, for a machine that has none.
pub const SANDBOX_REMEDY: &str = "use Linux with Landlock and seccomp, and in a container allow their \
                                  system calls; see `fleetune docs set-up#what-a-machine-needs`";

/// Isolates nothing, and says why.
#[cfg(not(target_os = "linux"))]
pub(crate) fn isolate(
    _inputs: Option<&std::path::Path>,
    _folders: &[std::path::PathBuf],
    _uses_gpu: bool,
) -> Result<i32, String> {
    Err(format!("it runs {}", std::env::consts::OS))
}

/// Returns the kernel's version of Landlock, if a thread can be isolated as a trainer is. A process
/// tries that once, so what an agent tells its coordinator holds for all its trainers.
///
/// # Errors
/// The reason why this machine has no sandbox.
pub fn sandbox() -> Result<i32, &'static str> {
    static TRIED: LazyLock<Result<i32, String>> = LazyLock::new(|| {
        let thread = thread::Builder::new().spawn(|| isolate(None, &[], true));
        let ended = thread.map_err(|error| format!("starting a thread: {error}"))?.join();
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    TRIED.as_ref().copied().map_err(String::as_str)
}
