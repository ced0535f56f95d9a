//! Memory of the machine and of this process, in bytes.

use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::{fs, io};

use crate::cgroups::{self, MemoryLimit};
use crate::{native, proc_files};

/// Limit that [`limit_data`] was asked for, whether or not the system enforces it.
static DATA_ASKED: AtomicU64 = AtomicU64::new(u64::MAX);

/// Returns the size of a page: 4 KiB on x86-64, 16 KiB on Apple silicon, and up to 64 KiB on other
/// Arm machines. It neither allocates nor locks, so an allocator may call it.
#[inline]
#[must_use]
pub fn page_bytes() -> usize {
    static KNOWN: AtomicUsize = AtomicUsize::new(0);
    match KNOWN.load(Relaxed) {
        0 => {
            // SAFETY: the call takes a number, and POSIX requires an answer to this one.
            let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
            KNOWN.store(bytes, Relaxed);
            bytes
        }
        bytes => bytes,
    }
}

/// Returns the lowest of the physical memory and the limits of this process's control group and its
/// parents; `None` if the system reports none of them.
#[must_use]
pub fn memory_limit() -> Option<&'static MemoryLimit> {
    static LIMIT: LazyLock<Option<MemoryLimit>> = LazyLock::new(|| {
        let read = |path: &Path| fs::read_to_string(path).ok();
        cgroups::least(read, Path::new("/sys/fs/cgroup"), physical_memory())
    });
    LIMIT.as_ref()
}

fn physical_memory() -> Option<u64> {
    // Only the file has the share of an LXC container.
    proc_files::bytes("/proc/meminfo", "MemTotal:").or_else(|| {
        // SAFETY: the call takes a number.
        let pages = u64::try_from(unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) }).ok()?;
        pages.checked_mul(page_bytes() as u64)
    })
}

/// Returns the memory that can be used now without swapping. Only Linux reports it.
#[must_use]
pub fn available_memory() -> Option<u64> {
    let available = proc_files::bytes("/proc/meminfo", "MemAvailable:")?;
    let Ok(statistics) = fs::read_to_string("/proc/spl/kstat/zfs/arcstats") else {
        return Some(available);
    };
    // A container sees the cache of the whole machine.
    let most = physical_memory().unwrap_or(u64::MAX);
    Some(available.saturating_add(reclaimable_zfs_cache(&statistics).unwrap_or(0)).min(most))
}

/// Returns the part of ZFS's cache that shrinks on demand, from lines `NAME TYPE VALUE`. `MemAvailable` omits it
/// (openzfs/zfs#10255).
fn reclaimable_zfs_cache(statistics: &str) -> Option<u64> {
    let value = |name: &str| {
        let line = statistics.lines().find(|it| it.split_whitespace().next() == Some(name))?;
        line.split_whitespace().nth(2)?.parse::<u64>().ok()
    };
    Some(value("size")?.saturating_sub(value("c_min")?))
}

/// Returns the peak resident memory of this process, mapped files included.
#[must_use]
pub fn resident_peak() -> Option<u64> {
    // On Linux, getrusage(2) also counts the parent's memory from before the `exec`.
    proc_files::bytes("/proc/self/status", "VmHWM:").or_else(|| {
        // SAFETY: the structure has only numbers.
        let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
        // SAFETY: the pointer is valid for the call.
        let has_answered = unsafe { libc::getrusage(libc::RUSAGE_SELF, &raw mut usage) } == 0;
        has_answered.then(|| usage.ru_maxrss as u64 * native::MAXRSS_UNIT_BYTES)
    })
}

/// What the system does about a limit of data memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataLimit {
    /// An allocation beyond it fails.
    Enforced,
    /// The system takes no such limit, as macOS does for ordinary sizes.
    Refused,
}

/// Limits the data memory of this process (`RLIMIT_DATA`) to `bytes`, or to the current hard limit
/// if that is lower. Mapped files do not count.
///
/// # Errors
/// Those of setrlimit(2) but `EINVAL`, which Linux never gives for such a limit.
pub fn limit_data(bytes: u64) -> io::Result<DataLimit> {
    let bytes = bytes.min(data_limits()?.rlim_max);
    DATA_ASKED.store(bytes, Relaxed);
    let limits = libc::rlimit { rlim_cur: bytes, rlim_max: bytes };
    // SAFETY: the pointer is valid for the call.
    if unsafe { libc::setrlimit(libc::RLIMIT_DATA, &raw const limits) } == 0 {
        return Ok(DataLimit::Enforced);
    }
    match io::Error::last_os_error() {
        error if error.raw_os_error() == Some(libc::EINVAL) => Ok(DataLimit::Refused),
        error => Err(error),
    }
}

/// Returns what this process may still allocate within its limit, also one that the system refused.
///
/// # Errors
/// Those of getrlimit(2).
pub fn data_left() -> io::Result<u64> {
    let limit = data_limits()?.rlim_cur.min(DATA_ASKED.load(Relaxed));
    let used = proc_files::bytes("/proc/self/status", "VmData:").or_else(resident_peak);
    Ok(limit.saturating_sub(used.unwrap_or(0)))
}

fn data_limits() -> io::Result<libc::rlimit> {
    let mut limits = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is valid for the call.
    if unsafe { libc::getrlimit(libc::RLIMIT_DATA, &raw mut limits) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(limits)
}

/// Returns how many processes the kernel has killed for lack of memory since its start. Only Linux
/// reports it.
#[must_use]
pub fn oom_kills() -> Option<u64> {
    proc_files::field("/proc/vmstat", "oom_kill ")?.parse().ok()
}

/// Asks Linux to kill this process before others if memory runs out. Other systems have no such order.
pub fn prefer_for_oom_kill() {
    let _ = fs::write("/proc/self/oom_score_adj", "500");
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_page_is_that_of_getconf() {
        let printed = Command::new("getconf").arg("PAGESIZE").output().unwrap().stdout;
        assert_eq!(page_bytes().to_string().as_bytes(), printed.trim_ascii());
    }

    #[test]
    fn the_cache_of_zfs_shrinks_to_its_minimum() {
        let of = |size: u64| {
            let head =
                "9 1 0x01 147 39984 4 5\nname    type data\nc       4    900\nc_min   4    100";
            reclaimable_zfs_cache(&format!("{head}\ndata_size 4 7\nsize    4    {size}\n"))
        };
        assert_eq!([of(800), of(60), reclaimable_zfs_cache("")], [Some(700), Some(0), None]);
    }

    #[test]
    fn written_memory_counts_in_the_peak() {
        let written = std::hint::black_box(vec![1_u8; 32 << 20]);
        let (peak, most) = (resident_peak().unwrap(), memory_limit().unwrap().bytes);
        assert!((written.len() as u64..most).contains(&peak), "{peak} of {most}");
    }
}
