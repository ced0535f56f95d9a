//! System calls of a sandbox on x86-64. All others go to the tracer, which makes them fail with
//! `ENOSYS`. On that, libraries fall back to older ones, as from `clone3` to `clone`.

use std::collections::BTreeMap;
use std::io;
use std::mem::offset_of;

use nix::libc::{self as c, c_int, c_long, user_regs_struct as Registers};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule, TargetArch,
};

use super::request::{Change, Place, Request, TimeUnit};
use super::warnings::Warning;

/// Offsets of a call's number and result among the registers of a stopped task.
pub(super) const REGISTERS: [usize; 2] =
    [offset_of!(Registers, orig_rax), offset_of!(Registers, rax)];
/// Offsets of its first arguments.
pub(super) const ARGUMENTS: [usize; 5] = [
    offset_of!(Registers, rdi),
    offset_of!(Registers, rsi),
    offset_of!(Registers, rdx),
    offset_of!(Registers, r10),
    offset_of!(Registers, r8),
];

/// Message of a stop at a call that the filter allows. Every other stop is at a call that never runs.
pub(super) const ALLOWED: u32 = 1;

/// Allowed calls that wait for the tracer: they start or signal a task, or the kernel may refuse them.
#[rustfmt::skip]
const TRACED: &[c_long] = &[
    c::SYS_clone, c::SYS_fork, c::SYS_vfork, c::SYS_kill, c::SYS_tkill, c::SYS_tgkill,
    c::SYS_open, c::SYS_openat, c::SYS_creat, c::SYS_execve, c::SYS_mkdir, c::SYS_mkdirat,
    c::SYS_rmdir, c::SYS_unlink, c::SYS_unlinkat, c::SYS_rename, c::SYS_renameat, c::SYS_renameat2,
    c::SYS_link, c::SYS_linkat, c::SYS_symlink, c::SYS_symlinkat, c::SYS_mknod, c::SYS_mknodat,
    c::SYS_setrlimit,
];

/// Least size of a traced call for writable memory. glibc's `malloc` asks `mmap` for at least this
/// much before it gives up, so smaller calls need no stop.
const TRACED_BYTES_MIN: u64 = 1 << 20;

/// Calls that libraries try, and do without.
#[rustfmt::skip]
const PROBES: &[c_long] = &[
    c::SYS_clone3, c::SYS_openat2, c::SYS_fchmodat2, c::SYS_close_range, c::SYS_pidfd_open,
    c::SYS_epoll_pwait2, c::SYS_io_uring_setup, c::SYS_pkey_alloc, c::SYS_copy_file_range,
    c::SYS_splice, c::SYS_prctl, c::SYS_capget, c::SYS_mbind, c::SYS_get_mempolicy,
    c::SYS_set_mempolicy, c::SYS_sched_setaffinity, c::SYS_mincore, c::SYS_readahead,
];

/// Names of refused calls that users may meet.
#[rustfmt::skip]
const NAMES: &[(c_long, &str)] = &[
    (c::SYS_chroot, "chroot"), (c::SYS_clone, "clone"), (c::SYS_fcntl, "fcntl"),
    (c::SYS_futex, "futex"), (c::SYS_getpriority, "getpriority"),
    (c::SYS_inotify_init1, "inotify_init1"), (c::SYS_mknod, "mknod"), (c::SYS_mknodat, "mknod"),
    (c::SYS_mlock, "mlock"), (c::SYS_mount, "mount"), (c::SYS_open, "open"),
    (c::SYS_openat, "open"), (c::SYS_perf_event_open, "perf_event_open"),
    (c::SYS_personality, "personality"), (c::SYS_prlimit64, "prlimit"), (c::SYS_ptrace, "ptrace"),
    (c::SYS_rt_sigqueueinfo, "sigqueue"), (c::SYS_sched_setscheduler, "sched_setscheduler"),
    (c::SYS_seccomp, "seccomp"), (c::SYS_semget, "semget"), (c::SYS_setgroups, "setgroups"),
    (c::SYS_setns, "setns"), (c::SYS_setpriority, "setpriority"), (c::SYS_sync, "sync"),
    (c::SYS_unshare, "unshare"),
];

/// Calls with any arguments.
#[rustfmt::skip]
const FREE: &[c_long] = &[
    // Open files.
    c::SYS_read, c::SYS_write, c::SYS_readv, c::SYS_writev, c::SYS_pread64, c::SYS_pwrite64,
    c::SYS_lseek, c::SYS_close, c::SYS_dup, c::SYS_dup2, c::SYS_dup3, c::SYS_pipe, c::SYS_pipe2,
    c::SYS_fstat, c::SYS_fstatfs, c::SYS_getdents64, c::SYS_ftruncate, c::SYS_fsync,
    c::SYS_fdatasync, c::SYS_flock, c::SYS_fadvise64, c::SYS_preadv, c::SYS_pwritev,
    // They only tell bash that its input is no socket.
    c::SYS_getpeername, c::SYS_getsockname,
    // Paths. Landlock does not cover `chmod`, `chown`, `utime`, `setxattr` and, before
    // Linux 6.2, `truncate`, so they are absent. It allows hard links only within the sandbox's folder.
    c::SYS_stat, c::SYS_lstat, c::SYS_newfstatat, c::SYS_statx, c::SYS_access, c::SYS_faccessat,
    c::SYS_faccessat2, c::SYS_readlink, c::SYS_readlinkat, c::SYS_getcwd, c::SYS_chdir,
    c::SYS_fchdir, c::SYS_umask, c::SYS_mkdir, c::SYS_mkdirat, c::SYS_rmdir, c::SYS_unlink,
    c::SYS_unlinkat, c::SYS_rename, c::SYS_renameat, c::SYS_renameat2, c::SYS_creat,
    c::SYS_statfs, c::SYS_symlink, c::SYS_symlinkat, c::SYS_link, c::SYS_linkat,
    // Memory.
    c::SYS_brk, c::SYS_munmap, c::SYS_mremap, c::SYS_mprotect, c::SYS_madvise, c::SYS_msync,
    c::SYS_membarrier,
    // Waiting and time.
    c::SYS_poll, c::SYS_ppoll, c::SYS_select, c::SYS_pselect6, c::SYS_epoll_create,
    c::SYS_epoll_create1, c::SYS_epoll_ctl, c::SYS_epoll_wait, c::SYS_epoll_pwait, c::SYS_eventfd2,
    c::SYS_nanosleep, c::SYS_clock_nanosleep, c::SYS_clock_gettime, c::SYS_clock_getres,
    c::SYS_gettimeofday, c::SYS_time, c::SYS_times, c::SYS_alarm, c::SYS_setitimer,
    c::SYS_getitimer, c::SYS_pause, c::SYS_sched_yield, c::SYS_restart_syscall,
    c::SYS_timer_create, c::SYS_timer_settime, c::SYS_timer_gettime, c::SYS_timer_delete,
    // Signals.
    c::SYS_rt_sigaction, c::SYS_rt_sigprocmask, c::SYS_rt_sigreturn, c::SYS_rt_sigpending,
    c::SYS_rt_sigsuspend, c::SYS_rt_sigtimedwait, c::SYS_sigaltstack, c::SYS_kill, c::SYS_tkill,
    c::SYS_tgkill,
    // Processes.
    c::SYS_fork, c::SYS_vfork, c::SYS_execve, c::SYS_exit, c::SYS_exit_group, c::SYS_wait4,
    c::SYS_waitid, c::SYS_setsid, c::SYS_setpgid, c::SYS_arch_prctl, c::SYS_set_tid_address,
    c::SYS_set_robust_list, c::SYS_rseq, c::SYS_getrlimit, c::SYS_setrlimit, c::SYS_execveat,
    // Without capabilities, they only choose among the ids that a process has. `make` calls them.
    c::SYS_setuid, c::SYS_setgid, c::SYS_setresuid, c::SYS_setresgid,
    // Facts.
    c::SYS_getpid, c::SYS_getppid, c::SYS_gettid, c::SYS_getpgid, c::SYS_getpgrp, c::SYS_getsid,
    c::SYS_getuid, c::SYS_geteuid, c::SYS_getgid, c::SYS_getegid, c::SYS_getresuid,
    c::SYS_getresgid, c::SYS_getgroups, c::SYS_getrusage, c::SYS_getcpu, c::SYS_getrandom,
    c::SYS_sched_getaffinity, c::SYS_sysinfo, c::SYS_uname, c::SYS_sched_getparam,
    c::SYS_sched_getscheduler, c::SYS_sched_get_priority_min, c::SYS_sched_get_priority_max,
];

/// Flags of threads and plain child processes: no namespaces, and no way to leave the tracer.
const CLONE_FLAGS: c_int = 0xff
    | c::CLONE_VM
    | c::CLONE_FS
    | c::CLONE_FILES
    | c::CLONE_SIGHAND
    | c::CLONE_VFORK
    | c::CLONE_THREAD
    | c::CLONE_SYSVSEM
    | c::CLONE_SETTLS
    | c::CLONE_PARENT_SETTID
    | c::CLONE_CHILD_SETTID
    | c::CLONE_CHILD_CLEARTID;

/// Commands of `fcntl`, without those that make the kernel signal a process.
#[rustfmt::skip]
const FCNTL: &[c_int] = &[
    c::F_DUPFD, c::F_DUPFD_CLOEXEC, c::F_GETFD, c::F_SETFD, c::F_GETFL, c::F_SETFL, c::F_GETLK,
    c::F_SETLK, c::F_SETLKW, c::F_OFD_GETLK, c::F_OFD_SETLK, c::F_OFD_SETLKW, c::F_GETPIPE_SZ,
];

/// Call, index of an argument, and pairs of a mask and a value, of which one must match.
type Narrowed = (c_long, u8, Vec<(c_int, c_int)>);

fn narrowed() -> [Narrowed; 12] {
    let masked = |mask, values: &[c_int]| Vec::from_iter(values.iter().map(|it| (mask, *it)));
    // Landlock ignores the access mode 3, and before Linux 6.2 lets a reader truncate.
    let mut open = masked(c::O_ACCMODE, &[c::O_WRONLY, c::O_RDWR]);
    open.push((c::O_ACCMODE | c::O_TRUNC, c::O_RDONLY));
    // All threads have the same open files, so that one of them shows all.
    let thread = c::CLONE_THREAD | c::CLONE_FILES;
    let ioctl = [c::TCGETS, c::TIOCGWINSZ, c::FIONBIO, c::FIONREAD, c::FIOCLEX, c::FIONCLEX];
    let futex = [c::FUTEX_WAIT, c::FUTEX_WAKE, c::FUTEX_WAIT_BITSET, c::FUTEX_WAKE_BITSET];
    let futex = [&futex[..], &[c::FUTEX_REQUEUE, c::FUTEX_CMP_REQUEUE, c::FUTEX_WAKE_OP]].concat();
    // Shared anonymous memory can be held without counting for any process.
    let mmap = [c::MAP_SHARED, c::MAP_ANONYMOUS].map(|flag| (flag | c::MAP_HUGETLB, 0));
    let fifo = masked(c::S_IFMT.cast_signed(), &[c::S_IFIFO.cast_signed()]);
    [
        (c::SYS_mknod, 1, fifo.clone()),
        (c::SYS_mknodat, 2, fifo),
        (c::SYS_open, 1, open.clone()),
        (c::SYS_openat, 2, open),
        (c::SYS_clone, 0, masked(!CLONE_FLAGS | thread, &[0, thread])),
        (c::SYS_close_range, 2, masked(!c::CLOSE_RANGE_CLOEXEC.cast_signed(), &[0])),
        (c::SYS_mmap, 3, mmap.into()),
        (c::SYS_fcntl, 1, masked(!0, FCNTL)),
        (c::SYS_ioctl, 1, masked(!0, &ioctl.map(|it| it as c_int))),
        (c::SYS_futex, 1, masked(c::FUTEX_CMD_MASK, &futex)),
        (c::SYS_prctl, 0, masked(!0, &[c::PR_SET_NAME, c::PR_GET_NAME, c::PR_SET_PDEATHSIG])),
        // Process 0 is the caller.
        (c::SYS_prlimit64, 0, masked(!0, &[0])),
    ]
}

/// Returns the filters in the order in which they are installed. The strictest verdict counts, and of
/// two stops the message of the later filter.
pub(super) fn filters() -> io::Result<Vec<BpfProgram>> {
    compile().map_err(|error| io::Error::other(format!("seccomp: {error}")))
}

fn compile() -> Result<Vec<BpfProgram>, BackendError> {
    let any = |calls: &[c_long]| BTreeMap::from_iter(calls.iter().map(|call| (*call, Vec::new())));
    let mut allowed = any(FREE);
    let condition = |index: u8, (mask, value): (c_int, c_int)| {
        let test = SeccompCmpOp::MaskedEq(mask.cast_unsigned().into());
        SeccompCondition::new(index, SeccompCmpArgLen::Dword, test, value.cast_unsigned().into())
    };
    for (call, index, choices) in narrowed() {
        let rule = |choice| SeccompRule::new(vec![condition(index, choice)?]);
        allowed.insert(call, choices.into_iter().map(rule).collect::<Result<_, _>>()?);
    }
    // `PRIO_PROCESS` and 0 are the caller. With `PRIO_USER`, 0 would be all processes of the owner.
    for call in [c::SYS_getpriority, c::SYS_setpriority] {
        let own = vec![condition(0, (!0, 0))?, condition(1, (!0, 0))?];
        allowed.insert(call, vec![SeccompRule::new(own)?]);
    }
    let mut traced = any(TRACED);
    for call in [c::SYS_mmap, c::SYS_mprotect] {
        let is_large =
            SeccompCondition::new(1, SeccompCmpArgLen::Qword, SeccompCmpOp::Ge, TRACED_BYTES_MIN)?;
        let writes = condition(2, (c::PROT_WRITE, c::PROT_WRITE))?;
        traced.insert(call, vec![SeccompRule::new(vec![is_large, writes])?]);
    }
    // Without a new value it only reads a limit, as each program does at its start.
    let sets = SeccompCondition::new(2, SeccompCmpArgLen::Qword, SeccompCmpOp::Ne, 0)?;
    traced.insert(c::SYS_prlimit64, vec![SeccompRule::new(vec![sets])?]);
    let filter = |calls, listed, others| {
        BpfProgram::try_from(SeccompFilter::new(calls, others, listed, TargetArch::x86_64)?)
    };
    Ok(vec![
        filter(traced, SeccompAction::Trace(ALLOWED), SeccompAction::Allow)?,
        filter(allowed, SeccompAction::Allow, SeccompAction::Trace(0))?,
    ])
}

/// Returns what a call asks for that the filter allows.
pub(super) fn allowed(number: c_long, [a, b, third, fourth, _]: [u64; 5]) -> Request {
    let access = |place, writes| Request::Access { place, writes };
    let writes = |flags: u64| flags as c_int & (c::O_ACCMODE | c::O_CREAT) != c::O_RDONLY;
    match number {
        c::SYS_clone | c::SYS_fork | c::SYS_vfork => Request::Start,
        c::SYS_kill | c::SYS_tkill | c::SYS_tgkill => Request::Signal(a as c_int),
        c::SYS_execve => access(Place::path(a), false),
        c::SYS_open => access(Place::path(a), writes(b)),
        c::SYS_openat => access(Place::at(a, b, 0), writes(third)),
        c::SYS_creat | c::SYS_mkdir | c::SYS_rmdir | c::SYS_unlink | c::SYS_mknod => {
            access(Place::path(a), true)
        }
        c::SYS_mkdirat | c::SYS_unlinkat | c::SYS_mknodat => access(Place::at(a, b, 0), true),
        c::SYS_symlink => access(Place::path(b), true),
        c::SYS_symlinkat => access(Place::at(b, third, 0), true),
        c::SYS_link => Request::Link(Place::path(b)),
        c::SYS_linkat => Request::Link(Place::at(third, fourth, 0)),
        c::SYS_rename => Request::Rename([a, b].map(Place::path).map(Place::unfollowed)),
        c::SYS_renameat | c::SYS_renameat2 => Request::Rename(
            [Place::at(a, b, 0), Place::at(third, fourth, 0)].map(Place::unfollowed),
        ),
        c::SYS_mmap | c::SYS_mprotect => Request::Allocate(b),
        c::SYS_setrlimit => Request::Limit(a as u32),
        c::SYS_prlimit64 => Request::Limit(b as u32),
        _ => Request::Fail(c::ENOSYS, None),
    }
}

/// Returns what takes the place of a call that the filter does not allow.
pub(super) fn replaced(number: c_long, [a, b, third, fourth, fifth]: [u64; 5]) -> Request {
    let mode = |place, mode: u64| Request::Change(place, Change::Mode(mode as u32));
    let owner =
        |place, ids: [u64; 2]| Request::Change(place, Change::Owner(ids.map(|it| it as u32)));
    let times = |place, address, unit| Request::Change(place, Change::Times(address, unit));
    let refused = |warning| Request::Fail(c::ENOSYS, Some(warning));
    let quiet = |error| Request::Fail(error, None);
    // The C library asks its cache of users over such a socket, and Netlink for addresses.
    let of_cache = [c::AF_UNIX, c::SOCK_STREAM | c::SOCK_CLOEXEC | c::SOCK_NONBLOCK];
    match number {
        c::SYS_chmod => mode(Place::path(a), b),
        c::SYS_fchmod => mode(Place::open(a), b),
        c::SYS_fchmodat => mode(Place::at(a, b, 0), third),
        c::SYS_chown => owner(Place::path(a), [b, third]),
        c::SYS_lchown => owner(Place::path(a).unfollowed(), [b, third]),
        c::SYS_fchown => owner(Place::open(a), [b, third]),
        c::SYS_fchownat => owner(Place::at(a, b, fifth), [third, fourth]),
        c::SYS_utime => times(Place::path(a), b, TimeUnit::Seconds),
        c::SYS_utimes => times(Place::path(a), b, TimeUnit::Microseconds),
        c::SYS_futimesat => times(Place::at(a, b, 0), third, TimeUnit::Microseconds),
        c::SYS_utimensat => times(Place::at(a, b, fourth), third, TimeUnit::Nanoseconds),
        // Programs expect file systems without these.
        c::SYS_setxattr..=c::SYS_fremovexattr | c::SYS_fallocate => quiet(c::EOPNOTSUPP),
        // Node copies a file by reading and writing after this error, but not after `ENOSYS`.
        c::SYS_sendfile => quiet(c::EINVAL),
        c::SYS_ioctl => quiet(c::ENOTTY),
        c::SYS_fcntl if b as c_int == c::F_SETPIPE_SZ => quiet(c::EPERM),
        c::SYS_socket if [a as c_int, b as c_int] == of_cache => quiet(c::ENOSYS),
        c::SYS_socket if a as c_int == c::AF_NETLINK => quiet(c::ENOSYS),
        c::SYS_socket if a as c_int != c::AF_UNIX => refused(Warning::Network),
        c::SYS_socket | c::SYS_socketpair => refused(Warning::UnixSocket),
        c::SYS_mmap | c::SYS_memfd_create | c::SYS_shmget => refused(Warning::SharedMemory),
        c::SYS_truncate => refused(Warning::Truncate),
        _ if PROBES.contains(&number) => quiet(c::ENOSYS),
        _ => refused(Warning::Call(match NAMES.iter().find(|it| it.0 == number) {
            Some((_, name)) => format!("`{name}`"),
            None => format!("number {number} of x86-64"),
        })),
    }
}
