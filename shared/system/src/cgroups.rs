//! Memory limits of Linux's control groups.

use std::path::{Path, PathBuf};

/// Most memory that a process can have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemoryLimit {
    /// Its size.
    pub bytes: u64,
    /// Folder of the control group that sets it; `None` for the physical memory.
    pub group: Option<PathBuf>,
}

/// Returns the lowest of the `physical` memory and the limits of the control group and its parents.
///
/// A container may see its own group at the top of `groups`, and the whole path in its membership.
pub(crate) fn least(
    read: impl Fn(&Path) -> Option<String>,
    groups: &Path,
    physical: Option<u64>,
) -> Option<MemoryLimit> {
    let memberships = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    // Version 1 has a hierarchy for each list of controllers, version 2 one with an empty list.
    // Beyond `memory.high`, Linux throttles a process until it frees memory, and locked memory is never freed.
    let (top, group, files) = match group_of(&memberships, "memory") {
        Some(group) => (groups.join("memory"), group, &["memory.limit_in_bytes"][..]),
        None => {
            let group = group_of(&memberships, "").unwrap_or_default();
            (groups.to_owned(), group, &["memory.max", "memory.high"][..])
        }
    };
    // A group without a limit has the value `max`, or in version 1 nearly 2^63.
    let limit = |group: &Path| {
        let folder = top.join(group);
        let limits = files.iter().filter_map(|file| read(&folder.join(file))?.trim().parse().ok());
        let bytes = limits.min()?;
        Some(MemoryLimit { bytes, group: Some(folder) })
    };
    let physical = physical.map(|bytes| MemoryLimit { bytes, group: None });
    Path::new(group).ancestors().filter_map(limit).chain(physical).min()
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
    fn the_limit_of_a_parent_group_counts() {
        let with = |parent: &'static str| {
            let read = |path: &Path| match path.to_str()? {
                "/proc/self/cgroup" => Some("0::/slurm/job\n".into()),
                "/groups/slurm/job/memory.max" => Some("max\n".into()),
                "/groups/slurm/memory.max" => Some(parent.into()),
                _ => None,
            };
            least(read, Path::new("/groups"), Some(8192)).map(|it| (it.bytes, it.group))
        };
        assert_eq!(
            (with("max\n"), with("4096\n")),
            (Some((8192, None)), Some((4096, Some("/groups/slurm".into()))))
        );
    }

    #[test]
    fn the_lower_of_the_hard_and_the_throttling_limit_counts() {
        for (max, high, bytes) in
            [("max", "2048", 2048), ("4096", "2048", 2048), ("1024", "2048", 1024)]
        {
            let read = |path: &Path| match path.to_str()? {
                "/proc/self/cgroup" => Some("0::/service\n".into()),
                "/groups/service/memory.max" => Some(max.into()),
                "/groups/service/memory.high" => Some(high.into()),
                _ => None,
            };
            assert_eq!(least(read, Path::new("/groups"), Some(8192)).unwrap().bytes, bytes);
        }
    }

    #[test]
    fn version_1_limits_a_slurm_job_and_a_container() {
        const UNLIMITED: &str = "9223372036854771712\n";
        let found = |group: &str, limited: &str| {
            let read = |path: &Path| match path.to_str()? {
                "/proc/self/cgroup" => Some(format!("5:cpu,cpuacct:/\n4:memory:{group}\n0::/a\n")),
                _ if path == Path::new(limited).join("memory.limit_in_bytes") => {
                    Some("4096\n".into())
                }
                _ => path.ends_with("memory.limit_in_bytes").then(|| UNLIMITED.into()),
            };
            least(read, Path::new("/groups"), Some(8192)).map(|it| (it.bytes, it.group)).unwrap()
        };
        let task = "/slurm/uid_1000/job_7/step_batch/task_0";
        let job = "/groups/memory/slurm/uid_1000/job_7";
        assert_eq!(found(task, job), (4096, Some(job.into())));
        assert_eq!(found("/docker/1f", "/groups/memory"), (4096, Some("/groups/memory".into())));
        assert_eq!(found("/user.slice", job), (8192, None));
    }
}
