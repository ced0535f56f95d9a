//! Name and version of the system.

use std::ffi::CStr;
use std::{env, io, mem};

/// Returns the kernel's version, as `uname -r` prints it.
///
/// # Errors
/// Those of uname(2).
pub fn kernel_release() -> io::Result<String> {
    // SAFETY: the structure has only arrays of characters.
    let mut names: libc::utsname = unsafe { mem::zeroed() };
    // SAFETY: the pointer is valid for the call.
    if unsafe { libc::uname(&raw mut names) } < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call ends each name with a zero.
    Ok(unsafe { CStr::from_ptr(names.release.as_ptr()) }.to_string_lossy().into_owned())
}

/// Refuses `what` on any system but Linux. The reason `needs` completes "which has".
///
/// # Errors
/// For example "a service needs Linux, which has systemd; this machine runs macos".
pub fn require_linux(what: &str, needs: &str) -> io::Result<()> {
    require_linux_on(env::consts::OS, what, needs)
}

fn require_linux_on(system: &str, what: &str, needs: &str) -> io::Result<()> {
    if system == "linux" {
        return Ok(());
    }
    let why = format!("{what} needs Linux, which has {needs}; this machine runs {system}");
    Err(io::Error::new(io::ErrorKind::Unsupported, why))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_release_is_that_of_uname() {
        let printed = Command::new("uname").arg("-r").output().unwrap().stdout;
        assert_eq!(kernel_release().unwrap().as_bytes(), printed.trim_ascii());
    }

    #[test]
    fn another_system_is_refused_by_name() {
        require_linux_on("linux", "a service", "systemd").unwrap();
        assert_eq!(
            require_linux_on("macos", "a service", "systemd").unwrap_err().to_string(),
            "a service needs Linux, which has systemd; this machine runs macos"
        );
    }
}
