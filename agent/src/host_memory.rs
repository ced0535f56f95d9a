//! Memory of this machine.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use fleetune_shared::ByteSize;

/// Returns the machine's memory, or the limit of this process's control group if that is lower, as
/// in a container or under Slurm. `None` if the system reports neither.
#[must_use]
pub fn host_memory() -> Option<ByteSize> {
    static BYTES: LazyLock<Option<u64>> = LazyLock::new(|| {
        let read = |path: &Path| fs::read_to_string(path).ok();
        least(read, Path::new("/sys/fs/cgroup"))
    });
    BYTES.map(ByteSize)
}

/// Returns the lowest of the physical memory and the limits of the control group (version 2) and
/// its parents.
fn least(read: impl Fn(&Path) -> Option<String>, groups: &Path) -> Option<u64> {
    let field = |path: &str, key: &str| {
        let text = read(Path::new(path))?;
        Some(text.lines().find_map(|line| line.strip_prefix(key))?.trim().to_owned())
    };
    let kib =
        field("/proc/meminfo", "MemTotal:").and_then(|it| it.strip_suffix(" kB")?.parse().ok());
    let group = field("/proc/self/cgroup", "0::/").unwrap_or_default();
    // A group without a limit has the value `max`.
    let limit = |group: &Path| read(&groups.join(group).join("memory.max"))?.trim().parse().ok();
    Path::new(&group).ancestors().filter_map(limit).chain(kib.map(|kib: u64| kib << 10)).min()
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!((with("max\n"), with("4096\n")), (Some(8192), Some(4096)));
    }
}
