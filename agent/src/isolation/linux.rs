//! Isolation on Linux: Landlock limits the files, and seccomp the sockets.
//!
//! Before its third version, Landlock lets a process truncate any file, so seccomp refuses that too.
//! Landlock's first version also refuses renames across folders; `transfer.rs` of the engine copies then.

use std::collections::BTreeMap;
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
/// Bit by which a process on x86-64 calls the kernel's x32 interface, whose calls have the same names.
#[cfg(target_arch = "x86_64")]
const X32: libc::c_long = 0x4000_0000;

/// System calls, each with the rules of which one must match its arguments; any match without a rule.
type Calls = BTreeMap<libc::c_long, Vec<SeccompRule>>;

/// Limits this process to reading the system's files and `inputs`, and to writing to `folders`. Also
/// denies internet sockets. Affects the calling thread and all threads and processes that it starts.
/// Unless it `uses_gpu`, the system's files are the kernel's only.
/// Returns the kernel's version of Landlock. After an error, the limits that the kernel has still apply.
pub(crate) fn isolate(
    inputs: Option<&Path>,
    folders: &[PathBuf],
    uses_gpu: bool,
) -> Result<i32, String> {
    isolate_with(LANDLOCK, inputs, folders, uses_gpu)
}

fn isolate_with(
    abi: ABI,
    inputs: Option<&Path>,
    folders: &[PathBuf],
    uses_gpu: bool,
) -> Result<i32, String> {
    let landlock = limit_files(abi, inputs, folders, uses_gpu);
    limit_calls().map_err(|error| format!("seccomp fails: {error}"))?;
    let landlock = landlock.map_err(|error| format!("Landlock fails: {error}"))?;
    landlock.ok_or_else(|| "Landlock is not available".into())
}

fn limit_files(
    abi: ABI,
    inputs: Option<&Path>,
    folders: &[PathBuf],
    uses_gpu: bool,
) -> Result<Option<i32>, RulesetError> {
    let system = SYSTEM.iter().map(PathBuf::from).chain(library_folders()).filter(|_| uses_gpu);
    let read = KERNEL.iter().map(PathBuf::from).chain(system).chain(inputs.map(Path::to_owned));
    let write = DEVICES.iter().map(PathBuf::from).chain(folders.iter().cloned());
    let status = Ruleset::default()
        .handle_access(AccessFs::from_all(abi))?
        .create()?
        .add_rules(path_beneath_rules(read, AccessFs::from_read(abi)))?
        .add_rules(path_beneath_rules(write, AccessFs::from_all(abi)))?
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

/// Denies IPv4 and IPv6 sockets, and the truncation of a file that is not opened for writing.
fn limit_calls() -> Result<(), Box<dyn std::error::Error>> {
    let rule = |argument, mask: libc::c_int, value: libc::c_int| {
        let test = SeccompCmpOp::MaskedEq(mask.cast_unsigned().into());
        let value = value.cast_unsigned().into();
        SeccompRule::new(vec![SeccompCondition::new(
            argument,
            SeccompCmpArgLen::Dword,
            test,
            value,
        )?])
    };
    // Landlock asks for no right to write with these two access modes.
    let truncates = |argument| {
        let with = |mode| rule(argument, libc::O_ACCMODE | libc::O_TRUNC, mode | libc::O_TRUNC);
        [libc::O_RDONLY, libc::O_ACCMODE].into_iter().map(with).collect::<Result<_, _>>()
    };
    let denied = Calls::from([
        (libc::SYS_socket, vec![rule(0, !0, libc::AF_INET)?, rule(0, !0, libc::AF_INET6)?]),
        (libc::SYS_truncate, Vec::new()),
        #[cfg(target_arch = "x86_64")]
        (libc::SYS_open, truncates(1)?),
        (libc::SYS_openat, truncates(2)?),
        (libc::SYS_open_by_handle_at, truncates(2)?),
    ]);
    fail(denied, libc::EACCES)?;
    // These do the same with arguments that seccomp cannot see. Libraries work without them.
    let absent = [libc::SYS_openat2, libc::SYS_io_uring_setup].map(|call| (call, Vec::new()));
    fail(absent.into(), libc::ENOSYS)
}

/// Makes `calls` fail with `error`.
fn fail(calls: Calls, error: libc::c_int) -> Result<(), Box<dyn std::error::Error>> {
    #[cfg(target_arch = "x86_64")]
    let calls =
        calls.into_iter().flat_map(|(it, rules)| [(it | X32, Vec::new()), (it, rules)]).collect();
    let filter = SeccompFilter::new(
        calls,
        SeccompAction::Allow,
        SeccompAction::Errno(error.unsigned_abs()),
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
    use nix::errno::Errno;
    use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, open, openat2};
    use nix::sys::stat::Mode;
    use nix::unistd::truncate;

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
            isolate(Some(&inputs), std::slice::from_ref(&folder), true).unwrap();
            fs::read(&model).unwrap();
            fs::write(&model, "y").unwrap_err();
            fs::hard_link(&model, folder.join("link")).unwrap_err();
            fs::write(folder.join("result"), "x").unwrap();
            fs::read_dir("/usr").unwrap();
            isolate(Some(&inputs), &[], false).unwrap();
            fs::read_dir("/usr").unwrap_err();
            fs::read("/proc/self/status").unwrap();
            [fs::read(secret).map(drop), TcpListener::bind("127.0.0.1:0").map(drop)]
        };
        for refused in thread::spawn(isolated).join().unwrap() {
            assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        }
        TcpListener::bind("127.0.0.1:0").expect("other threads are not limited");
    }

    #[test]
    fn no_version_of_landlock_lets_a_trainer_empty_a_file_that_it_may_not_write() {
        for abi in [ABI::V1, ABI::V2, LANDLOCK] {
            let [inputs, out, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
            let [input, result, owners] = [&inputs, &out, &other].map(|it| it.path().join("file"));
            for path in [&input, &result, &owners] {
                fs::write(path, "kept").unwrap();
            }
            let isolated = || {
                isolate_with(abi, Some(inputs.path()), &[out.path().into()], true).unwrap();
                for path in [&input, &owners] {
                    assert_eq!(truncate(path, 0), Err(Errno::EACCES), "{abi}");
                    for mode in [OFlag::O_RDONLY, OFlag::O_WRONLY, OFlag::O_ACCMODE] {
                        let flags = mode | OFlag::O_TRUNC;
                        open(path, flags, Mode::empty()).unwrap_err();
                        openat2(AT_FDCWD, path, OpenHow::new().flags(flags)).unwrap_err();
                    }
                }
                fs::write(&result, "new").unwrap();
            };
            thread::scope(|scope| scope.spawn(isolated).join().unwrap());
            let contents = [input, owners, result].map(|it| fs::read_to_string(it).unwrap());
            assert_eq!(contents, ["kept", "kept", "new"], "{abi}");
        }
    }

    #[test]
    fn a_kernel_that_lacks_a_part_has_no_sandbox() {
        for (call, error, cause) in [
            (libc::SYS_landlock_create_ruleset, libc::ENOSYS, "Landlock is not available"),
            (libc::SYS_landlock_create_ruleset, libc::EOPNOTSUPP, "Landlock is not available"),
            (libc::SYS_landlock_create_ruleset, libc::EPERM, "Landlock is not available"),
            (libc::SYS_landlock_restrict_self, libc::EPERM, "Landlock fails"),
            (libc::SYS_seccomp, libc::EINVAL, "seccomp fails"),
        ] {
            let without = move || {
                fail([(call, Vec::new())].into(), error).unwrap();
                isolate(None, &[], true)
            };
            let why = thread::spawn(without).join().unwrap().unwrap_err();
            assert!(why.starts_with(cause), "{why}");
        }
    }
}
