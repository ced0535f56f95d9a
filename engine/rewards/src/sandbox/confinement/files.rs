//! Files that a sandbox may open.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use landlock::{
    ABI, Access, AccessFs, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetError, Scope,
    path_beneath_rules,
};

use super::programs;
use crate::sandbox::folder::Folder;

/// Installed programs and libraries, and what they read at their start.
const SYSTEM: [&str; 22] = [
    "/bin",
    "/dev/random",
    "/dev/urandom",
    "/dev/zero",
    "/etc/ld.so.cache",
    "/etc/mime.types",
    "/lib",
    "/lib64",
    "/nix/store",
    "/proc/cpuinfo",
    "/sys/devices/system/cpu",
    "/usr/bin",
    "/usr/include",
    "/usr/lib",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/local/include",
    "/usr/local/lib",
    "/usr/local/lib64",
    "/usr/local/libexec",
    "/usr/local/share/git-core",
    "/usr/share",
];

/// Parts of a prefix of Python. The rest may be the owner's project, or even the home folder.
const OF_PREFIX: [&str; 3] = ["lib", "lib64", "pyvenv.cfg"];

/// Starts of the paths that Python, the C library, shells and numerical libraries try, and do without.
#[rustfmt::skip]
const PROBES: &[&str] = &[
    "/dev/shm/__KMP", "/dev/tty", "/etc/crypto-policies", "/etc/gai.conf", "/etc/group",
    "/etc/host.conf", "/etc/hosts", "/etc/inputrc", "/etc/ld.so", "/etc/locale", "/etc/localtime",
    "/etc/nsswitch.conf", "/etc/authselect", "/etc/passwd", "/etc/pki", "/etc/python",
    "/etc/resolv.conf", "/etc/selinux", "/etc/ssl", "/etc/terminfo", "/proc/cgroups",
    "/proc/filesystems", "/proc/meminfo", "/proc/mounts", "/proc/self/auxv", "/proc/self/cgroup",
    "/proc/self/fd", "/proc/self/maps", "/proc/self/mount", "/proc/self/status", "/proc/stat",
    "/proc/sys/", "/run/systemd", "/sys/",
];

/// Returns whether a program is likely to work although it cannot open `path`.
pub(super) fn is_probe(path: &Path) -> bool {
    let text = path.to_string_lossy();
    PROBES.iter().any(|start| text.starts_with(start)) || text.contains("/__pycache__")
}

pub(super) fn readable(interpreter: &Path, prefixes: &[PathBuf]) -> Vec<PathBuf> {
    let of_python = prefixes.iter().flat_map(|prefix| OF_PREFIX.map(|part| prefix.join(part)));
    let mut paths = Vec::from_iter(SYSTEM.iter().map(PathBuf::from).chain(of_python));
    paths.push(interpreter.into());
    for folder in programs::folders(prefixes) {
        paths.extend(programs::all_in(&folder, interpreter));
    }
    paths
}

/// Returns the rules for a sandbox in `folder`. Paths that do not exist get none.
pub(super) fn ruleset(
    abi: ABI,
    mut readable: Vec<PathBuf>,
    folder: &Folder,
) -> io::Result<OwnedFd> {
    let holds_data =
        |it: &&PathBuf| it.canonicalize().is_ok_and(|it| folder.code().starts_with(it));
    if let Some(open) = readable.iter().find(holds_data) {
        let open = open.display();
        return Err(io::Error::other(format!(
            "the data folder is in {open}, which jobs could read"
        )));
    }
    readable.push(folder.code());
    let created = || -> Result<Option<OwnedFd>, RulesetError> {
        let of_files = || Ruleset::default().handle_access(AccessFs::from_all(abi));
        let scoped = of_files()?.scope(Scope::from_all(abi)).and_then(Ruleset::create);
        let writable = [folder.scratch(), "/dev/null".into()];
        // No wall needs scopes. RHEL 9.7 reports version 6, and refuses its scope for signals.
        Ok(scoped
            .or_else(|_| of_files()?.create())?
            .add_rules(path_beneath_rules(readable, AccessFs::from_read(abi)))?
            .add_rules(path_beneath_rules(writable, AccessFs::from_all(abi)))?
            .into())
    };
    created().map_err(|error| io::Error::other(format!("Landlock: {error}")))?.ok_or_else(|| {
        io::Error::other(
            "Landlock is not available; use a kernel that lists `landlock` in \
             /sys/kernel/security/lsm, as Ubuntu does from 22.04 on, Debian from 12 and RHEL from \
             9.6, and in a container allow its system calls",
        )
    })
}
