//! System calls of a sandbox on x86-64. All others fail with `ENOSYS`, on which libraries fall back
//! to older ones, as from `clone3` to `clone`.

use std::collections::BTreeMap;
use std::io;
use std::mem::offset_of;

use nix::libc::{self as c, c_int, c_long, user_regs_struct as Registers};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule, TargetArch,
};

/// Offsets of a call's number, first argument and result among the registers of a stopped task.
pub(super) const REGISTERS: [usize; 3] =
    [offset_of!(Registers, orig_rax), offset_of!(Registers, rdi), offset_of!(Registers, rax)];

/// Calls that wait for the tracer because they start a task.
pub(super) const STARTING: &[c_long] = &[c::SYS_clone, c::SYS_fork, c::SYS_vfork];
/// Calls that wait for it because they signal the task in their first argument.
const SIGNALLING: &[c_long] = &[c::SYS_kill, c::SYS_tkill, c::SYS_tgkill];

/// Calls with any arguments.
#[rustfmt::skip]
const FREE: &[c_long] = &[
    // Open files.
    c::SYS_read, c::SYS_write, c::SYS_readv, c::SYS_writev, c::SYS_pread64, c::SYS_pwrite64,
    c::SYS_lseek, c::SYS_close, c::SYS_dup, c::SYS_dup2, c::SYS_dup3, c::SYS_pipe, c::SYS_pipe2,
    c::SYS_fstat, c::SYS_fstatfs, c::SYS_getdents64, c::SYS_ftruncate, c::SYS_fsync,
    c::SYS_fdatasync, c::SYS_flock, c::SYS_fadvise64,
    // Paths. Landlock does not cover `chmod`, `chown`, `utime`, `setxattr` and, before
    // Linux 6.2, `truncate`, so they are absent.
    c::SYS_stat, c::SYS_lstat, c::SYS_newfstatat, c::SYS_statx, c::SYS_access, c::SYS_faccessat,
    c::SYS_faccessat2, c::SYS_readlink, c::SYS_readlinkat, c::SYS_getcwd, c::SYS_chdir,
    c::SYS_fchdir, c::SYS_umask, c::SYS_mkdir, c::SYS_mkdirat, c::SYS_rmdir, c::SYS_unlink,
    c::SYS_unlinkat, c::SYS_rename, c::SYS_renameat, c::SYS_renameat2,
    // Memory.
    c::SYS_brk, c::SYS_munmap, c::SYS_mremap, c::SYS_mprotect, c::SYS_madvise, c::SYS_msync,
    c::SYS_membarrier,
    // Waiting and time.
    c::SYS_poll, c::SYS_ppoll, c::SYS_select, c::SYS_pselect6, c::SYS_epoll_create,
    c::SYS_epoll_create1, c::SYS_epoll_ctl, c::SYS_epoll_wait, c::SYS_epoll_pwait, c::SYS_eventfd2,
    c::SYS_nanosleep, c::SYS_clock_nanosleep, c::SYS_clock_gettime, c::SYS_clock_getres,
    c::SYS_gettimeofday, c::SYS_time, c::SYS_times, c::SYS_alarm, c::SYS_setitimer,
    c::SYS_getitimer, c::SYS_pause, c::SYS_sched_yield, c::SYS_restart_syscall,
    // Signals.
    c::SYS_rt_sigaction, c::SYS_rt_sigprocmask, c::SYS_rt_sigreturn, c::SYS_rt_sigpending,
    c::SYS_rt_sigsuspend, c::SYS_rt_sigtimedwait, c::SYS_sigaltstack, c::SYS_kill, c::SYS_tkill,
    c::SYS_tgkill,
    // Processes.
    c::SYS_fork, c::SYS_vfork, c::SYS_execve, c::SYS_exit, c::SYS_exit_group, c::SYS_wait4,
    c::SYS_waitid, c::SYS_setsid, c::SYS_setpgid, c::SYS_arch_prctl, c::SYS_set_tid_address,
    c::SYS_set_robust_list, c::SYS_rseq, c::SYS_getrlimit, c::SYS_setrlimit,
    // Facts.
    c::SYS_getpid, c::SYS_getppid, c::SYS_gettid, c::SYS_getpgid, c::SYS_getpgrp, c::SYS_getsid,
    c::SYS_getuid, c::SYS_geteuid, c::SYS_getgid, c::SYS_getegid, c::SYS_getresuid,
    c::SYS_getresgid, c::SYS_getgroups, c::SYS_getrusage, c::SYS_getcpu, c::SYS_getrandom,
    c::SYS_sched_getaffinity, c::SYS_sysinfo, c::SYS_uname,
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
    c::F_SETLK, c::F_SETLKW,
];

/// Call, index of an argument, and pairs of a mask and a value, of which one must match.
type Narrowed = (c_long, u8, Vec<(c_int, c_int)>);

fn narrowed() -> [Narrowed; 10] {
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
    [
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

/// Returns the filters in the order in which they are installed. The strictest verdict counts.
pub(super) fn filters() -> io::Result<Vec<BpfProgram>> {
    compile().map_err(|error| io::Error::other(format!("seccomp: {error}")))
}

fn compile() -> Result<Vec<BpfProgram>, BackendError> {
    let any = |calls: &[c_long]| BTreeMap::from_iter(calls.iter().map(|call| (*call, Vec::new())));
    let mut allowed = any(FREE);
    for (call, index, choices) in narrowed() {
        let rule = |(mask, value): (c_int, c_int)| {
            let test = SeccompCmpOp::MaskedEq(mask.cast_unsigned().into());
            let value = value.cast_unsigned().into();
            SeccompRule::new(vec![SeccompCondition::new(
                index,
                SeccompCmpArgLen::Dword,
                test,
                value,
            )?])
        };
        allowed.insert(call, choices.into_iter().map(rule).collect::<Result<_, _>>()?);
    }
    let filter = |calls, listed, others| {
        BpfProgram::try_from(SeccompFilter::new(calls, others, listed, TargetArch::x86_64)?)
    };
    Ok(vec![
        filter(
            any(&[STARTING, SIGNALLING].concat()),
            SeccompAction::Trace(0),
            SeccompAction::Allow,
        )?,
        filter(allowed, SeccompAction::Allow, SeccompAction::Errno(c::ENOSYS.unsigned_abs()))?,
    ])
}
