//! Calls of Linux. `macos.rs` has the same items.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use crate::proc_files;

/// Unit of `ru_maxrss` in getrusage(2).
pub(crate) const MAXRSS_UNIT_BYTES: u64 = 1 << 10;

/// Returns a text that is new after each start of the machine, and the same in all its containers.
/// It may end with a line break.
///
/// # Errors
/// If the system does not report it.
pub fn boot_id() -> io::Result<String> {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
}

/// Returns the model and the instruction sets of the first processor.
///
/// # Errors
/// If the system does not report them.
pub fn processor() -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for line in BufReader::new(File::open("/proc/cpuinfo")?).lines() {
        let line = line?;
        if line.is_empty() {
            break;
        }
        if ["model", "flags", "CPU part", "Features"].iter().any(|name| line.starts_with(*name)) {
            found.push(line);
        }
    }
    Ok(found)
}

/// Returns a number that tells a process from a later one with its ID; `None` if it has ended.
#[must_use]
pub fn start_time(pid: u32) -> Option<u64> {
    let stat = proc_files::stat_from_state(Path::new(&format!("/proc/{pid}/stat")))?;
    let mut fields = stat.split(' ');
    let state = fields.next()?;
    // Field 22 has the clock ticks since the boot.
    let started = fields.nth(18)?.parse().ok()?;
    (state != "Z").then_some(started)
}

/// Returns whether the calling thread is the first of its process.
#[must_use]
pub fn is_main_thread() -> bool {
    // SAFETY: the call has no arguments. Old C libraries have no function for it.
    unsafe { libc::syscall(libc::SYS_gettid) == libc::c_long::from(std::process::id()) }
}

pub(crate) fn exit_with_parent(_parent: u32) -> io::Result<()> {
    // SAFETY: the call takes only numbers.
    match unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong) } {
        0 => Ok(()),
        _ => Err(io::Error::other(format!("PR_SET_PDEATHSIG: {}", io::Error::last_os_error()))),
    }
}
