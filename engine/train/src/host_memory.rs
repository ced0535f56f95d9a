//! Memory of this machine.

use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;
use std::{env, fs, io};

use fleetune_estimate::host::PROCESS_BYTES;
use fleetune_shared::ByteSize;
use fleetune_system::boot_id;
use fleetune_system::memory::{available_memory, memory_limit};

use crate::{EngineError, Result};

/// Environment variable with the most memory that runs may lock.
pub const VARIABLE: &str = "FLEETUNE_HOST_MEMORY";

/// Bytes of this process's Slurm allocation, if they are below [`memory_limit`].
static ALLOCATED: LazyLock<Option<u64>> = LazyLock::new(|| {
    let allocated = allocated_by_slurm(|name| env::var(name).ok());
    allocated.filter(|bytes| memory_limit().is_none_or(|limit| *bytes < limit.bytes))
});

/// Returns the least of the machine's memory, the limits of this process's control group and its
/// parents, and the memory of its Slurm allocation. `None` if the system reports none of them.
#[must_use]
pub fn total() -> Option<ByteSize> {
    ALLOCATED.or_else(|| memory_limit().map(|limit| limit.bytes)).map(ByteSize)
}

/// Returns a number that processes have in common if they share [`total`]. It has 48 bits, so that
/// readers of JSON keep it exact.
#[must_use]
pub fn id() -> Option<u64> {
    let boot = boot_id().ok()?;
    // Each container sees its group under the same path.
    let group = memory_limit()?.group.as_ref().map(fs::metadata).transpose().ok()?;
    let mut place = format!("{boot} {}", group.map_or(0, |it| it.ino()));
    if let (Some(_), Ok(job)) = (*ALLOCATED, env::var("SLURM_JOB_ID")) {
        place = format!("{place} {job}");
    }
    let hash = blake3::hash(place.as_bytes());
    Some(u64::from_le_bytes(*hash.as_bytes().first_chunk()?) >> 16)
}

/// Returns the value of [`VARIABLE`], if it is set.
///
/// # Errors
/// If it is no size.
pub fn declared() -> io::Result<Option<ByteSize>> {
    let parsed = env::var_os(VARIABLE).map(|text| text.to_string_lossy().parse::<ByteSize>());
    parsed.transpose().map_err(io::Error::other)
}

/// Returns the memory that can be locked now without swapping, so that `headroom` of the machine stays
/// available; `None` if that is unknown. A limit is already a share, so it loses only the part of `headroom`
/// that is for this process.
pub(crate) fn available(headroom: ByteSize) -> Result<Option<ByteSize>> {
    let declared =
        declared().map_err(|error| EngineError::machine(format!("{VARIABLE}: {error}")))?;
    let spare = available_memory().map(|bytes| ByteSize(bytes.saturating_sub(headroom.0)));
    Ok(lockable(declared, total(), spare, ByteSize(headroom.0.min(PROCESS_BYTES))))
}

/// Returns whether a control group or Slurm limits this process. [`available`] does not know how much of
/// such a limit is in use.
pub(crate) fn is_limited() -> bool {
    ALLOCATED.is_some() || memory_limit().is_some_and(|limit| limit.group.is_some())
}

/// Returns whether a declared size is beyond the machine's. It then overrules the system, as dry runs need.
pub(crate) fn overrules(declared: Option<ByteSize>, total: Option<ByteSize>) -> bool {
    declared > total
}

/// Returns the least of the sizes, so that an owner who offers a part keeps the memory in use.
fn lockable(
    declared: Option<ByteSize>,
    total: Option<ByteSize>,
    unused: Option<ByteSize>,
    process: ByteSize,
) -> Option<ByteSize> {
    if overrules(declared, total) {
        return declared;
    }
    let beside_process = total.map(|it| ByteSize(it.0.saturating_sub(process.0)));
    [declared, beside_process, unused].into_iter().flatten().min()
}

/// Returns the bytes that Slurm has allocated on this node, from the output variables of sbatch(1).
///
/// Without its cgroup plugin, Slurm sets no limit in the kernel. It writes sizes as plain numbers of
/// MiB, and 0 grants the whole node. A job that another one has submitted may also inherit that
/// one's variables, so the least counts.
fn allocated_by_slurm(variable: impl Fn(&str) -> Option<String>) -> Option<u64> {
    let number = |name: &str| variable(name)?.parse::<u64>().ok().filter(|number| *number > 0);
    let product = |size: &str, count: &str| number(size)?.checked_mul(number(count)?);
    let sizes = [
        number("SLURM_MEM_PER_NODE"),
        product("SLURM_MEM_PER_CPU", "SLURM_CPUS_ON_NODE"),
        product("SLURM_MEM_PER_GPU", "SLURM_GPUS_ON_NODE"),
    ];
    sizes.into_iter().flatten().min()?.checked_mul(1 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offered_part_does_not_hide_the_memory_in_use() {
        let of = |declared: Option<u64>| {
            lockable(declared.map(ByteSize), Some(ByteSize(32)), Some(ByteSize(10)), ByteSize(1))
                .unwrap()
                .0
        };
        assert_eq!([None, Some(4), Some(24), Some(64)].map(of), [10, 4, 10, 64]);
    }

    #[test]
    fn a_limit_keeps_room_for_the_process() {
        let found = lockable(None, Some(ByteSize(8)), Some(ByteSize(100)), ByteSize(1));
        assert_eq!(found, Some(ByteSize(7)));
    }

    #[test]
    fn slurm_allocates_by_node_cpu_or_gpu() {
        for (variables, gib) in [
            ("", None),
            ("MEM_PER_NODE=4096 CPUS_ON_NODE=4", Some(4_u64)),
            ("MEM_PER_NODE=0", None),
            ("MEM_PER_NODE= MEM_PER_CPU=1024 CPUS_ON_NODE=6", Some(6)),
            ("MEM_PER_GPU=3072 GPUS_ON_NODE=2 CPUS_ON_NODE=4", Some(6)),
            ("MEM_PER_NODE=32768 MEM_PER_CPU=1024 CPUS_ON_NODE=2", Some(2)),
            ("MEM_PER_CPU=1024", None),
        ] {
            let variable = |name: &str| {
                let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
                let (_, value) = pairs.find(|(key, _)| name == format!("SLURM_{key}"))?;
                Some(value.to_owned())
            };
            assert_eq!(allocated_by_slurm(variable), gib.map(|gib| gib << 30), "{variables}");
        }
    }
}
