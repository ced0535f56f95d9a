//! Calls of macOS. `linux.rs` has the same items, and describes them.

use std::ffi::CStr;
use std::{io, mem, ptr};

pub(crate) use crate::parent_watch::watch as exit_with_parent;

pub(crate) const MAXRSS_UNIT_BYTES: u64 = 1;

/// Returns the UUID of this start of the machine.
///
/// # Errors
/// Those of sysctl(3).
pub fn boot_id() -> io::Result<String> {
    sysctl_text(c"kern.bootsessionuuid")
}

/// Returns the name of the processor, such as `Apple M2`.
///
/// # Errors
/// Those of sysctl(3).
pub fn processor() -> io::Result<Vec<String>> {
    Ok(vec![sysctl_text(c"machdep.cpu.brand_string")?])
}

/// Returns the start of a process in microseconds since 1970; `None` if it has ended.
#[must_use]
pub fn start_time(pid: u32) -> Option<u64> {
    // SAFETY: the structure has only numbers.
    let mut info: libc::proc_bsdinfo = unsafe { mem::zeroed() };
    let (pid, size) = (i32::try_from(pid).ok()?, size_of_val(&info) as libc::c_int);
    // SAFETY: the pointer is valid for that many bytes.
    let written =
        unsafe { libc::proc_pidinfo(pid, libc::PROC_PIDTBSDINFO, 0, (&raw mut info).cast(), size) };
    (written == size && info.pbi_status != libc::SZOMB)
        .then(|| info.pbi_start_tvsec * 1_000_000 + info.pbi_start_tvusec)
}

/// Returns whether the calling thread is the first of its process.
#[must_use]
pub fn is_main_thread() -> bool {
    // SAFETY: the call has no arguments.
    unsafe { libc::pthread_main_np() == 1 }
}

fn sysctl_text(name: &CStr) -> io::Result<String> {
    let mut text = [0_u8; 256];
    let (start, mut size) = (text.as_mut_ptr().cast(), text.len());
    // SAFETY: the name ends with a zero, and `start` is valid for `size` bytes.
    if unsafe { libc::sysctlbyname(name.as_ptr(), start, &raw mut size, ptr::null_mut(), 0) } < 0 {
        return Err(io::Error::last_os_error());
    }
    let text = CStr::from_bytes_until_nul(&text).map_err(io::Error::other)?;
    Ok(text.to_string_lossy().into_owned())
}
