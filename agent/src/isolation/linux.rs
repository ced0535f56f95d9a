//! Isolation on Linux: Landlock limits the files, and seccomp the sockets.
//!
//! A kernel without Landlock runs trainers without that limit, and one without seccomp runs none.
//! Landlock's first version also refuses renames across folders; `transfer.rs` of the engine copies then.

use std::env;
use std::path::{Path, PathBuf};

use landlock::{
    ABI, Access, AccessFs, LandlockStatus, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetError,
    RulesetStatus, path_beneath_rules,
};
use nix::libc;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

/// Folders with programs, libraries and the state of the system, which a trainer may read.
const SYSTEM: [&str; 12] = [
    "/bin", "/etc", "/lib", "/lib32", "/lib64", "/nix", "/opt", "/proc", "/run", "/sbin", "/sys",
    "/usr",
];
/// Those of them that a process without a GPU reads. The others may hold a coordinator's TLS key,
/// which systemd puts below `/run`.
const KERNEL: [&str; 2] = ["/proc", "/sys"];
/// Folders that the GPU driver needs to write to.
const DEVICES: [&str; 2] = ["/dev", "/proc/self"];
/// Latest version of Landlock whose limits are used.
const LANDLOCK: ABI = ABI::V5;

/// Limits this process to reading the system's files and `inputs`, and to writing to `folders`. Also
/// denies internet sockets. Affects the calling thread and all threads and processes that it starts.
/// Unless it `uses_gpu`, the system's files are the kernel's only.
/// Returns the version of Landlock that limits the files, if the kernel has one.
pub(crate) fn isolate(
    inputs: Option<&Path>,
    folders: &[PathBuf],
    uses_gpu: bool,
) -> Result<Option<i32>, String> {
    let landlock =
        limit_files(inputs, folders, uses_gpu).map_err(|error| format!("Landlock: {error}"))?;
    deny_internet().map_err(|error| format!("seccomp: {error}"))?;
    Ok(landlock)
}

fn limit_files(
    inputs: Option<&Path>,
    folders: &[PathBuf],
    uses_gpu: bool,
) -> Result<Option<i32>, RulesetError> {
    let system = SYSTEM.iter().map(PathBuf::from).chain(library_folders()).filter(|_| uses_gpu);
    let read = KERNEL.iter().map(PathBuf::from).chain(system).chain(inputs.map(Path::to_owned));
    let write = DEVICES.iter().map(PathBuf::from).chain(folders.iter().cloned());
    let status = Ruleset::default()
        .handle_access(AccessFs::from_all(LANDLOCK))?
        .create()?
        .add_rules(path_beneath_rules(read, AccessFs::from_read(LANDLOCK)))?
        .add_rules(path_beneath_rules(write, AccessFs::from_all(LANDLOCK)))?
        .restrict_self()?;
    Ok(match status.landlock {
        LandlockStatus::Available { effective_abi, kernel_abi }
            if status.ruleset != RulesetStatus::NotEnforced =>
        {
            Some(kernel_abi.unwrap_or(effective_abi as i32))
        }
        _ => None,
    })
}

/// Returns the folders in which the GPU's libraries may be installed besides the system's: those of
/// `LD_LIBRARY_PATH`, that of `FLEETUNE_CUBLAS`, which also has `libcublasLt`, and the program's own.
fn library_folders() -> impl Iterator<Item = PathBuf> {
    let paths = env::var_os("LD_LIBRARY_PATH").unwrap_or_default();
    let cublas = PathBuf::from(env::var_os("FLEETUNE_CUBLAS").unwrap_or_default());
    let named = env::split_paths(&paths).chain(cublas.parent().map(Path::to_owned));
    let named: Vec<_> = named.filter(|path| path.is_absolute()).collect();
    let own = env::current_exe().ok().and_then(|path| path.parent().map(Path::to_owned));
    named.into_iter().chain(own)
}

/// Denies IPv4 and IPv6 sockets with the error EACCES.
fn deny_internet() -> Result<(), Box<dyn std::error::Error>> {
    let family = |family: libc::c_int| {
        let is_family = SeccompCondition::new(
            0,
            SeccompCmpArgLen::Dword,
            SeccompCmpOp::Eq,
            u64::from(family.unsigned_abs()),
        )?;
        SeccompRule::new(vec![is_family])
    };
    let rules = vec![family(libc::AF_INET)?, family(libc::AF_INET6)?];
    let filter = SeccompFilter::new(
        [(libc::SYS_socket, rules)].into(),
        SeccompAction::Allow,
        SeccompAction::Errno(libc::EACCES.unsigned_abs()),
        env::consts::ARCH.try_into()?,
    )?;
    let program: BpfProgram = filter.try_into()?;
    Ok(seccompiler::apply_filter(&program)?)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::{fs, io, thread};

    use fleetune_test_support::in_child_process;

    use super::*;

    #[test]
    fn trainers_may_read_the_folder_of_the_chosen_cublas() {
        in_child_process(&["env", "FLEETUNE_CUBLAS=/srv/cuda/libcublas.so.12"], || {
            assert!(library_folders().any(|folder| folder == Path::new("/srv/cuda")));
        });
    }

    #[test]
    fn an_isolated_thread_reaches_its_folder_and_nothing_else() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let secret = other.path().join("secret");
        fs::write(&secret, "x").unwrap();
        let (inputs, folder) = (own.path().to_owned(), own.path().join("out"));
        let model = inputs.join("model");
        fs::create_dir(&folder).and_then(|()| fs::write(&model, "x")).unwrap();
        let isolated = move || {
            let limited =
                isolate(Some(&inputs), std::slice::from_ref(&folder), true).unwrap().is_some();
            fs::read(&model).unwrap();
            assert_eq!(fs::write(&model, "y").is_err(), limited);
            assert_eq!(fs::hard_link(&model, folder.join("link")).is_err(), limited);
            fs::write(folder.join("result"), "x").unwrap();
            fs::read_dir("/usr").unwrap();
            isolate(Some(&inputs), &[], false).unwrap();
            assert_eq!(fs::read_dir("/usr").is_err(), limited);
            fs::read("/proc/self/status").unwrap();
            (limited, fs::read(secret), TcpListener::bind("127.0.0.1:0").map(drop))
        };
        let (limited, read, bound) = thread::spawn(isolated).join().unwrap();
        assert_eq!(bound.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        // A kernel without Landlock does not limit files.
        assert_eq!(read.is_err(), limited);
        TcpListener::bind("127.0.0.1:0").expect("other threads are not limited");
    }
}
