//! Resource limits for processes that parse untrusted files. Such a process ends with its parent,
//! writes no core dump, and cannot allocate more memory than valid files need.

use std::sync::LazyLock;
use std::{env, io, thread};

use fleetune_shared::ByteSize;
use fleetune_system::memory::{DataLimit, limit_data};
use fleetune_system::process::{disable_core_dumps, exit_with_parent};
use fleetune_train::host_memory;
use nix::sys::stat::{Mode, umask};

/// Memory allowed above the given limit, for threads, buffers and short excesses. The engine
/// detects an excess itself and reports it.
const SLACK: u64 = 1 << 30;

pub(crate) const THREADS: &str = "RAYON_NUM_THREADS";

/// Returns the environment variable that limits the threads of a child process to the cores it may
/// use, or `None` if the user has set it.
///
/// Without it, candle counts the machine's cores for every GEMM, and starts a spinning thread for
/// each of them, even if Slurm or a container allows only a few.
pub(crate) fn thread_limit() -> Option<(&'static str, String)> {
    static CORES: LazyLock<usize> = LazyLock::new(|| {
        let usable = thread::available_parallelism().map_or(1, usize::from);
        cores(usable, env::var("SLURM_CPUS_ON_NODE").ok().as_deref())
    });
    env::var_os(THREADS).is_none().then(|| (THREADS, CORES.to_string()))
}

/// Returns the `usable` cores, or those that Slurm has `allocated` if they are fewer: without a task
/// plugin, Slurm does not bind a job to its cores.
fn cores(usable: usize, allocated: Option<&str>) -> usize {
    match allocated.map(str::parse::<usize>) {
        Some(Ok(count @ 1..)) => usable.min(count),
        _ => usable,
    }
}

/// Lets only this user read files that this process and its children create from now on.
pub fn create_private_files() {
    umask(Mode::from_bits_truncate(0o077));
}

/// Returns 1.25 × `limit` plus [`SLACK`].
pub(crate) const fn with_slack(limit: ByteSize) -> ByteSize {
    ByteSize(limit.0.saturating_add(limit.0 / 4).saturating_add(SLACK))
}

/// Ends this process with `parent`, disables core dumps, and limits its data memory to `limit`
/// [with slack](with_slack) and at most to the machine's memory.
pub(crate) fn set_limits(parent: u32, limit: ByteSize) -> io::Result<DataLimit> {
    exit_with_parent(parent)?;
    let asked = with_slack(limit).0;
    let bytes = host_memory::total().map_or(asked, |host| asked.min(host.0));
    let limited = disable_core_dumps().and_then(|()| limit_data(bytes));
    limited.map_err(|error| io::Error::other(format!("setrlimit: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slurm_only_lowers_the_count_of_cores() {
        let allocated = [None, Some("4"), Some("128"), Some("0"), Some("")];
        assert_eq!(allocated.map(|it| cores(64, it)), [64, 4, 64, 64, 64]);
    }
}
