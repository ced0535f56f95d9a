//! Memory of this machine.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{env, fs, io};

use fleetune_shared::ByteSize;

use crate::{EngineError, Result};

/// Environment variable with the most memory that runs may lock.
pub const VARIABLE: &str = "FLEETUNE_HOST_MEMORY";

/// Lowest limit in bytes, with the control group that sets it.
type Limit = (u64, Option<PathBuf>);

static LIMIT: LazyLock<Option<Limit>> = LazyLock::new(|| least(read, Path::new("/sys/fs/cgroup")));

/// Bytes of this process's Slurm allocation, if they are below [`LIMIT`].
static ALLOCATED: LazyLock<Option<u64>> = LazyLock::new(|| {
    let allocated = allocated_by_slurm(|name| env::var(name).ok());
    allocated.filter(|bytes| LIMIT.as_ref().is_none_or(|(limit, _)| bytes < limit))
});

/// Returns the least of the machine's memory, the limits of this process's control group and its
/// parents, and the memory of its Slurm allocation. `None` if the system reports none of them.
#[must_use]
pub fn total() -> Option<ByteSize> {
    ALLOCATED.or_else(|| LIMIT.as_ref().map(|(bytes, _)| *bytes)).map(ByteSize)
}

/// Returns a number that processes have in common if they share [`total`]. It has 48 bits, so that
/// readers of JSON keep it exact.
#[must_use]
pub fn id() -> Option<u64> {
    let boot = read(Path::new("/proc/sys/kernel/random/boot_id"))?;
    // Each container sees its group under the same path.
    let group = LIMIT.as_ref()?.1.as_ref().map(fs::metadata).transpose().ok()?;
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

/// Returns the memory that can be locked now without swapping; `None` if that is unknown.
pub(crate) fn available() -> Result<Option<ByteSize>> {
    let declared =
        declared().map_err(|error| EngineError::machine(format!("{VARIABLE}: {error}")))?;
    Ok(lockable(declared, total(), meminfo(&read, "MemAvailable:").map(ByteSize)))
}

/// Returns whether a control group or Slurm limits this process. [`available`] does not know how much of
/// such a limit is in use.
pub(crate) fn is_limited() -> bool {
    ALLOCATED.is_some() || matches!(*LIMIT, Some((_, Some(_))))
}

/// Returns the least of the sizes, so that an owner who offers a part keeps the memory in use. A size
/// beyond the machine's overrules the system, as dry runs need.
fn lockable(
    declared: Option<ByteSize>,
    total: Option<ByteSize>,
    unused: Option<ByteSize>,
) -> Option<ByteSize> {
    if declared > total { declared } else { [declared, total, unused].into_iter().flatten().min() }
}

fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

fn field(read: &impl Fn(&Path) -> Option<String>, path: &str, key: &str) -> Option<String> {
    let text = read(Path::new(path))?;
    Some(text.lines().find_map(|line| line.strip_prefix(key))?.trim().to_owned())
}

fn meminfo(read: &impl Fn(&Path) -> Option<String>, key: &str) -> Option<u64> {
    let kib: u64 = field(read, "/proc/meminfo", key)?.strip_suffix(" kB")?.parse().ok()?;
    Some(kib << 10)
}

/// Returns the lowest of the physical memory and the limits of the control group and its parents.
///
/// A container may see its own group at the top of `groups`, and the whole path in its membership.
fn least(read: impl Fn(&Path) -> Option<String>, groups: &Path) -> Option<Limit> {
    let memberships = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    // Version 1 has a hierarchy for each list of controllers, version 2 one with an empty list.
    let (top, group, file) = match group_of(&memberships, "memory") {
        Some(group) => (groups.join("memory"), group, "memory.limit_in_bytes"),
        None => (groups.to_owned(), group_of(&memberships, "").unwrap_or_default(), "memory.max"),
    };
    // A group without a limit has the value `max`, or in version 1 nearly 2^63.
    let limit = |group: &Path| {
        let folder = top.join(group);
        Some((read(&folder.join(file))?.trim().parse().ok()?, Some(folder)))
    };
    let physical = meminfo(&read, "MemTotal:").map(|bytes| (bytes, None));
    Path::new(group).ancestors().filter_map(limit).chain(physical).min()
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

/// Returns the relative path of a controller's group, from lines `ID:CONTROLLERS:/PATH` (cgroups(7)).
fn group_of<'a>(memberships: &'a str, controller: &str) -> Option<&'a str> {
    memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        controllers.split(',').any(|name| name == controller).then_some(path)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offered_part_does_not_hide_the_memory_in_use() {
        let of = |declared: Option<u64>| {
            lockable(declared.map(ByteSize), Some(ByteSize(32)), Some(ByteSize(10))).unwrap().0
        };
        assert_eq!([None, Some(4), Some(24), Some(64)].map(of), [10, 4, 10, 64]);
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

    #[test]
    fn the_limit_of_a_parent_group_counts() {
        let with = |parent: &'static str| {
            let read = |path: &Path| match path.to_str()? {
                "/proc/meminfo" => Some("MemTotal:       8 kB\nMemFree: 1 kB\n".into()),
                "/proc/self/cgroup" => Some("0::/slurm/job\n".into()),
                "/groups/slurm/job/memory.max" => Some("max\n".into()),
                "/groups/slurm/memory.max" => Some(parent.into()),
                _ => None,
            };
            least(read, Path::new("/groups"))
        };
        assert_eq!(
            (with("max\n"), with("4096\n")),
            (Some((8192, None)), Some((4096, Some("/groups/slurm".into()))))
        );
    }

    #[test]
    fn version_1_limits_a_slurm_job_and_a_container() {
        const UNLIMITED: &str = "9223372036854771712\n";
        let found = |group: &str, limited: &str| {
            let read = |path: &Path| match path.to_str()? {
                "/proc/meminfo" => Some("MemTotal:       8 kB\n".into()),
                "/proc/self/cgroup" => Some(format!("5:cpu,cpuacct:/\n4:memory:{group}\n0::/a\n")),
                _ if path == Path::new(limited).join("memory.limit_in_bytes") => {
                    Some("4096\n".into())
                }
                _ => path.ends_with("memory.limit_in_bytes").then(|| UNLIMITED.into()),
            };
            least(read, Path::new("/groups")).unwrap()
        };
        let task = "/slurm/uid_1000/job_7/step_batch/task_0";
        let job = "/groups/memory/slurm/uid_1000/job_7";
        assert_eq!(found(task, job), (4096, Some(job.into())));
        assert_eq!(found("/docker/1f", "/groups/memory"), (4096, Some("/groups/memory".into())));
        assert_eq!(found("/user.slice", job), (8192, None));
    }
}
