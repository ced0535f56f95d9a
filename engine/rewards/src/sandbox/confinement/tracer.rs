//! Thread that traces all tasks of a sandbox: its processes and their threads.
//!
//! The kernel attaches each new task to it, and kills them all when it ends, also if the agent is
//! killed. It lets a call run by its registers alone, which no other thread of a task can change.
//! The wrappers of `nix` cannot pass on real-time signals.
#![expect(unsafe_code, reason = "system calls without a safe form")]

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::{fs, io, mem};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::libc::{self as c, c_int, c_long};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill};
use nix::unistd::{ForkResult, Pid, fork, getpgid, pipe2, read, write};
use parking_lot::Mutex;

use super::calls::{self, ALLOWED, ARGUMENTS, REGISTERS};
use super::entry::drop_capabilities;
use super::limits::Limits;
use super::request::Request;
use super::scratch::Scratch;
use super::warnings::{Warning, Warnings};

const OPTIONS: c_int = c::PTRACE_O_EXITKILL
    | c::PTRACE_O_TRACESECCOMP
    | c::PTRACE_O_TRACESYSGOOD
    | c::PTRACE_O_TRACECLONE
    | c::PTRACE_O_TRACEFORK
    | c::PTRACE_O_TRACEVFORK
    | c::PTRACE_O_TRACEEXEC;
/// Flags that wait for all tasks of this thread, also for the stop of one that is not traced yet, and
/// for no child of another thread.
const OWN: c_int = c::__WALL | c::WSTOPPED | c::__WNOTHREAD;
/// Signal of a stop at the end of a call.
const CALL_ENDED: c_int = c::SIGTRAP | 0x80;

/// Tasks of a sandbox. They are reaped only under its lock, so their ids are not reused meanwhile.
#[derive(Default)]
pub(super) struct Tasks {
    pub(super) living: BTreeSet<Pid>,
    /// First process, which waits for the others and ends with its child.
    reaper: Option<Pid>,
    /// Pipe with the number of the error, if that process has failed before its `exec`.
    start_error: Option<OwnedFd>,
    /// Tasks that have ended, and keep their id until their parent waits for them.
    zombies: BTreeSet<Pid>,
    /// Tasks that may start another one, and have not done so yet.
    starting: BTreeSet<Pid>,
    /// Status of the first process, or the reason why it could not start or was killed.
    pub(super) end: Option<Result<ExitStatus, String>>,
}

/// Owner of the thread. Dropping it kills all tasks and waits for their end.
pub(super) struct Tracer {
    pub(super) tasks: Arc<Mutex<Tasks>>,
    thread: Option<JoinHandle<()>>,
}

impl Tracer {
    /// Forks a process that runs `enter`, and returns without waiting for its `exec`. `enter` must ask
    /// to be traced, and may only make system calls.
    ///
    /// `Command::spawn` would wait for the `exec`, while a signal makes the child wait for its tracer.
    pub(super) fn start(
        enter: impl Fn() -> nix::Result<Infallible> + Send + 'static,
        scratch: Scratch,
        limits: Limits,
        warnings: Warnings,
    ) -> io::Result<Self> {
        let tasks = Arc::<Mutex<Tasks>>::default();
        let (own, (sender, forked)) = (Arc::clone(&tasks), mpsc::channel());
        let thread = thread::Builder::new().name("sandbox".into()).spawn(move || {
            // What this thread does for a task needs no right that the task lacks.
            match drop_capabilities().and_then(|()| fork_first(enter)) {
                Ok((reaper, start_error)) => {
                    let (reaper, start_error) = (Some(reaper), Some(start_error));
                    *own.lock() = Tasks { reaper, start_error, ..Tasks::default() };
                    _ = sender.send(Ok(()));
                    Server { tasks: own, scratch, limits, warnings }.trace();
                }
                Err(error) => _ = sender.send(Err(error)),
            }
        })?;
        let tracer = Self { tasks, thread: Some(thread) };
        forked.recv().map_err(io::Error::other)??;
        Ok(tracer)
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        self.tasks.lock().finish(Err("was stopped".into()));
        // After a panic of the thread, the kernel has killed the tasks.
        _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Forks the first process. Returns that process with the pipe to which it writes an error of `enter`.
fn fork_first(enter: impl Fn() -> nix::Result<Infallible>) -> nix::Result<(Pid, OwnedFd)> {
    // The child inherits the mask, so it runs no handler of this process, and `reaper.py` clears it.
    // SIGTRAP must stop the child after its `exec`.
    let mut blocked = SigSet::all();
    blocked.remove(Signal::SIGTRAP);
    blocked.thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
    // SAFETY: the child only makes system calls; it neither allocates nor locks.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => Ok((child, reader)),
        ForkResult::Child => {
            let Err(error) = enter();
            _ = write(writer, &(error as c_int).to_ne_bytes());
            // SAFETY: the call takes only a number.
            unsafe { c::_exit(1) }
        }
    }
}

/// Describes an error of the first process, which can only report a number, with its likely cause.
fn start_failure(number: c_int) -> String {
    let failure = format!("cannot start in the sandbox: {}", io::Error::from_raw_os_error(number));
    let cause = match number {
        c::EPERM => {
            "the agent must be able to trace its children, which kernel.yama.ptrace_scope above 1, a \
             debugger or a filter of system calls prevents"
        }
        c::EINVAL | c::ENOSYS => "it needs a kernel with seccomp filters and `close_range`",
        c::EACCES => "the interpreter must be readable without the privileges of root",
        _ => return failure,
    };
    format!("{failure}; {cause}")
}

/// Way in which a stopped task continues.
enum Resume {
    /// With a signal, or 0.
    With(c_int),
    UntilCallEnds,
}

/// State of the tracer's thread.
struct Server {
    tasks: Arc<Mutex<Tasks>>,
    scratch: Scratch,
    limits: Limits,
    warnings: Warnings,
}

impl Server {
    /// Serves the stops of all tasks until none is left.
    fn trace(&self) {
        let mut is_attached = false;
        while let Some(task) = peek(c::P_ALL, 0, 0) {
            // The lock is free meanwhile, so a slow disk does not delay the limits.
            let Some(status) = self.tasks.lock().take_event(task) else { continue };
            let resume = if is_attached {
                self.serve(task, status)
            } else {
                let attached = attach(task);
                is_attached = attached.is_ok();
                // SIGSTOP has come before the process asked to be traced.
                if attached == Err(Errno::ESRCH) {
                    _ = kill(task, Signal::SIGCONT);
                }
                attached.map(|()| Resume::With(0))
            };
            let resumed = resume.and_then(|resume| match resume {
                Resume::With(signal) => tell(c::PTRACE_CONT.into(), task, 0, signal.into()),
                Resume::UntilCallEnds => tell(c::PTRACE_SYSCALL.into(), task, 0, 0),
            });
            match resumed {
                // The task was killed during its stop.
                Ok(()) | Err(Errno::ESRCH) => {}
                Err(error) => {
                    self.tasks.lock().finish(Err(format!("cannot be traced: {error}")));
                    _ = kill(task, Signal::SIGKILL);
                }
            }
        }
    }

    fn serve(&self, task: Pid, status: c_int) -> nix::Result<Resume> {
        let message = || ask(c::PTRACE_GETEVENTMSG.into(), task, 0);
        match (status >> 16, c::WSTOPSIG(status)) {
            // Each task begins with SIGSTOP. A sandbox has no job control.
            (0, c::SIGSTOP | c::SIGTSTP | c::SIGTTIN | c::SIGTTOU) => {}
            (0, CALL_ENDED) => self.note_result(task)?,
            (0, signal) => {
                if signal == c::SIGXFSZ {
                    self.warnings.add(Warning::FileSize(self.limits.file));
                }
                return Ok(Resume::With(signal));
            }
            (c::PTRACE_EVENT_SECCOMP, _) => {
                let (number, arguments) = call_of(task)?;
                let request = match message()? == c_long::from(ALLOWED) {
                    true => calls::allowed(number, arguments),
                    false => calls::replaced(number, arguments),
                };
                return self.answer(task, request);
            }
            // The event names a new task, which may have ended already, or the id before an `exec`.
            _ => {
                let (other, mut tasks) = (Pid::from_raw(message()? as c_int), self.tasks.lock());
                match is_traced(other) {
                    true => tasks.living.insert(other),
                    false => tasks.living.remove(&other),
                };
            }
        }
        Ok(Resume::With(0))
    }

    /// Lets a call run, or skips it and sets its result.
    fn answer(&self, task: Pid, request: Request) -> nix::Result<Resume> {
        let (error, warning) = match request {
            Request::Access { .. }
            | Request::Rename(_)
            | Request::Link(_)
            | Request::Limit(_)
            | Request::Allocate(_) => return Ok(Resume::UntilCallEnds),
            Request::Start => {
                let error = self.tasks.lock().answer_start(task, self.limits.tasks);
                (error, error.map(|_| Warning::Tasks(self.limits.tasks)))
            }
            Request::Signal(target) => {
                let error = self.tasks.lock().answer_signal(target);
                let exists = || kill(Pid::from_raw(target), None) != Err(Errno::ESRCH);
                (error, (error == Some(c::ESRCH) && exists()).then_some(Warning::Signal))
            }
            Request::Change(place, change) => {
                let (error, warning) = self.scratch.change(task, place, change);
                (Some(error), warning)
            }
            Request::Fail(error, warning) => (Some(error), warning),
        };
        warning.into_iter().for_each(|it| self.warnings.add(it));
        if let Some(error) = error {
            let [number, result] = REGISTERS;
            tell(c::PTRACE_POKEUSER.into(), task, number, -1)?;
            tell(c::PTRACE_POKEUSER.into(), task, result, (-error).into())?;
        }
        Ok(Resume::With(0))
    }

    /// Warns if a call has failed at a wall or a limit.
    fn note_result(&self, task: Pid) -> nix::Result<()> {
        let result = ask(c::PTRACE_PEEKUSER.into(), task, REGISTERS[1])?;
        let errors = [c::EACCES, c::EXDEV, c::EMFILE, c::ENOMEM, c::EPERM];
        let Some(error) = errors.into_iter().find(|it| result == -c_long::from(*it)) else {
            return Ok(());
        };
        let (number, arguments) = call_of(task)?;
        let written = |place| self.scratch.refusal(task, place, true);
        let warning = match (error, calls::allowed(number, arguments)) {
            (c::EMFILE, _) => Some(Warning::OpenFiles(self.limits.open_files)),
            (c::EACCES, Request::Access { place, writes }) => {
                self.scratch.refusal(task, place, writes)
            }
            (c::EACCES | c::EXDEV, Request::Rename(places)) => places.into_iter().find_map(written),
            (c::EACCES, Request::Link(place)) => written(place),
            // Unlike a rename, a link that fails within the folder is not replaced by a copy.
            (c::EXDEV, Request::Link(place)) => written(place).or(Some(Warning::HardLink)),
            // Other limits are the reward's own, and refuse the same outside the sandbox.
            (c::EPERM, Request::Limit(resource)) => {
                let is_ours = self.limits.rlimits().iter().any(|it| it.0 as u32 == resource);
                is_ours.then_some(Warning::RaisedLimit)
            }
            (c::ENOMEM, Request::Allocate(bytes)) => {
                let most = self.limits.memory;
                (exceeds_only(task, bytes, most.0) == Some(true)).then_some(Warning::Memory(most))
            }
            _ => None,
        };
        warning.into_iter().for_each(|it| self.warnings.add(it));
        Ok(())
    }
}

/// Returns whether `bytes` more take a task's data beyond `most`, and it has no lower limit of its own,
/// as rewards set for an answer. Returns `None` if it has been killed.
fn exceeds_only(task: Pid, bytes: u64, most: u64) -> Option<bool> {
    let read = |file: &str| fs::read(format!("/proc/{task}/{file}")).ok();
    let both = [read("status")?, read("limits")?].concat();
    let text = String::from_utf8_lossy(&both);
    // A limit without a number is `unlimited`.
    let number = |name: &str| -> Option<u64> {
        let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
        rest.split_whitespace().next()?.parse().ok()
    };
    let has_own = number("Max data size").is_some_and(|it| it < most)
        || number("Max address space").is_some_and(|it| it <= most);
    Some(!has_own && (number("VmData:")? << 10).saturating_add(bytes) > most)
}

/// Returns the number and the arguments of the call at which a task has stopped.
fn call_of(task: Pid) -> nix::Result<(c_long, [u64; 5])> {
    let register = |offset| ask(c::PTRACE_PEEKUSER.into(), task, offset);
    let mut arguments = [0; 5];
    for (argument, offset) in arguments.iter_mut().zip(ARGUMENTS) {
        *argument = register(offset)? as u64;
    }
    // The kernel ignores the upper half of the number.
    Ok(((register(REGISTERS[0])? as c_int).into(), arguments))
}

/// Prepares the first process, which has stopped at a signal, or else before the first instruction of
/// its program.
fn attach(task: Pid) -> nix::Result<()> {
    // If memory runs out between two looks, the kernel should kill these processes first.
    _ = fs::write(format!("/proc/{task}/oom_score_adj"), "1000");
    tell(c::PTRACE_SETOPTIONS.into(), task, 0, OPTIONS.into())
}

impl Tasks {
    /// Kills all tasks. Those that are just starting are killed at their first stop.
    pub(super) fn finish(&mut self, end: Result<ExitStatus, String>) {
        if self.end.is_some() {
            return;
        }
        self.end = Some(end);
        // It may hang before its first stop.
        if self.living.is_empty()
            && let Some(reaper) = self.reaper.filter(|it| !self.zombies.contains(it))
        {
            _ = kill(reaper, Signal::SIGKILL);
        }
        // The reaper ends by itself after its child, which would otherwise remain as a zombie.
        let spared = self.reaper.filter(|_| self.living.len() > 1);
        for task in self.living.iter().filter(|it| Some(**it) != spared) {
            _ = kill(*task, Signal::SIGKILL);
        }
    }

    /// Takes the event of a task, and returns its status if that is a stop to serve.
    fn take_event(&mut self, task: Pid) -> Option<c_int> {
        let mut status = 0;
        // SAFETY: the pointer is to an integer.
        if unsafe { c::waitpid(task.as_raw(), &raw mut status, OWN | c::WNOHANG) } <= 0 {
            return None;
        }
        self.starting.remove(&task);
        if !c::WIFSTOPPED(status) {
            self.living.remove(&task);
            self.zombies.insert(task);
            if Some(task) == self.reaper {
                let failure = self.read_start_error().map(start_failure);
                self.finish(failure.map_or(Ok(ExitStatus::from_raw(status)), Err));
            }
            return None;
        }
        self.living.insert(task);
        if self.end.is_some() {
            _ = kill(task, Signal::SIGKILL);
            return None;
        }
        Some(status)
    }

    fn read_start_error(&self) -> Option<c_int> {
        let mut bytes = [0; size_of::<c_int>()];
        // An empty pipe gives 0, or `EAGAIN` while another new process still has its other end.
        let count = read(self.start_error.as_ref()?, &mut bytes);
        (count == Ok(bytes.len())).then(|| c_int::from_ne_bytes(bytes))
    }

    fn forget_reaped(&mut self) {
        self.zombies.retain(|it| kill(*it, None).is_ok());
    }

    /// Returns the error of a call that starts a task; `None` lets it run.
    fn answer_start(&mut self, task: Pid, tasks_max: usize) -> Option<c_int> {
        self.forget_reaped();
        self.living.retain(|it| is_traced(*it));
        if self.living.len() + self.zombies.len() + self.starting.len() >= tasks_max {
            return Some(c::EAGAIN);
        }
        self.starting.insert(task);
        None
    }

    /// Returns the error, or 0, in place of a call that signals `target`; `None` lets it run.
    fn answer_signal(&mut self, target: c_int) -> Option<c_int> {
        self.forget_reaped();
        let is_meant = |task: &Pid| match target {
            // The caller's group, and all processes of the user.
            0 | -1 => target == 0,
            1.. => task.as_raw() == target,
            _ => getpgid(Some(*task)).is_ok_and(|group| -group.as_raw() == target),
        };
        if self.living.iter().any(|it| is_meant(it) && is_traced(*it)) {
            return None;
        }
        Some(if self.zombies.iter().any(is_meant) { 0 } else { c::ESRCH })
    }
}

/// Asks the kernel whether this thread traces a task.
fn is_traced(task: Pid) -> bool {
    peek(c::P_PID, task.as_raw().cast_unsigned(), c::WNOHANG).is_some()
}

/// Returns a task with an event, without taking the event; `None` if this thread has no such task.
fn peek(kind: c::idtype_t, id: c::id_t, flags: c_int) -> Option<Pid> {
    loop {
        // SAFETY: zeros are a valid `siginfo_t`, and `waitid` fills its process id.
        let (outcome, task) = unsafe {
            let mut info: c::siginfo_t = mem::zeroed();
            (
                c::waitid(kind, id, &raw mut info, OWN | c::WEXITED | c::WNOWAIT | flags),
                info.si_pid(),
            )
        };
        match Errno::result(outcome) {
            Err(Errno::EINTR) => {}
            outcome => return outcome.ok().map(|_| Pid::from_raw(task)),
        }
    }
}

/// Makes a request of `ptrace` that takes a number.
fn tell(request: c_long, task: Pid, offset: usize, value: c_long) -> nix::Result<()> {
    let task = c_long::from(task.as_raw());
    // SAFETY: these requests touch no memory of this process.
    Errno::result(unsafe { c::syscall(c::SYS_ptrace, request, task, offset, value) }).map(drop)
}

/// Makes a request of `ptrace` that gives a number.
fn ask(request: c_long, task: Pid, offset: usize) -> nix::Result<c_long> {
    let (task, mut value): (c_long, c_long) = (task.as_raw().into(), 0);
    // SAFETY: these requests write one word.
    Errno::result(unsafe { c::syscall(c::SYS_ptrace, request, task, offset, &raw mut value) })?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use fleetune_spec::ByteSize;
    use nix::unistd::pause;

    use super::*;
    use crate::sandbox::confinement::entry::ask_to_be_traced;

    fn start(enter: impl Fn() -> nix::Result<Infallible> + Send + 'static) -> Tracer {
        let scratch = Scratch::new("/nonexistent".into(), Vec::new());
        Tracer::start(enter, scratch, Limits::new(ByteSize(1 << 30)), Warnings::default()).unwrap()
    }

    fn end_of(tracer: &Tracer) -> Result<ExitStatus, String> {
        let started = Instant::now();
        loop {
            if let Some(end) = &tracer.tasks.lock().end {
                return end.clone();
            }
            assert!(started.elapsed() < Duration::from_secs(60), "the start hangs");
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn signal_itself(signals: &[Signal]) -> nix::Result<()> {
        signals.iter().try_for_each(|signal| kill(Pid::this(), *signal))
    }

    #[test]
    fn no_signal_before_the_exec_keeps_the_program_from_running() {
        use Signal::{SIGCONT, SIGSTOP, SIGTERM, SIGTRAP, SIGTSTP};
        let cases: [(&[Signal], &[Signal]); 5] = [
            (&[], &[SIGCONT]),
            (&[], &[SIGTRAP]),
            (&[SIGSTOP], &[]),
            (&[SIGSTOP, SIGSTOP], &[SIGSTOP, SIGCONT, SIGSTOP]),
            (&[SIGTERM, SIGTSTP], &[SIGTERM]),
        ];
        for (untraced, traced) in cases {
            let tracer = start(move || {
                signal_itself(untraced)?;
                ask_to_be_traced()?;
                signal_itself(traced)?;
                let args = [c"/bin/true".as_ptr(), std::ptr::null()];
                // SAFETY: the list ends in null, and its text is static.
                unsafe { c::execv(args[0], args.as_ptr()) };
                Err(Errno::last())
            });
            assert_eq!(end_of(&tracer), Ok(ExitStatus::default()), "{untraced:?} {traced:?}");
        }
    }

    #[test]
    fn a_start_that_hangs_keeps_nobody_waiting_and_leaves_no_process() {
        let tracer = start(|| {
            loop {
                pause();
            }
        });
        let first = tracer.tasks.lock().reaper.unwrap();
        drop(tracer);
        assert_eq!(kill(first, None), Err(Errno::ESRCH));
    }

    #[test]
    fn a_start_that_fails_names_its_cause() {
        let why = end_of(&start(|| Err(Errno::EPERM))).unwrap_err();
        assert!(why.starts_with("cannot start") && why.contains("ptrace_scope"), "{why}");
    }
}
