//! Refusals of a sandbox, in words for the job's user. Rewards often catch an error and return
//! 0, so a refusal would otherwise only show as a wrong score.

use std::mem::discriminant;
use std::path::PathBuf;
use std::sync::Arc;

use fleetune_spec::abridge::abridged;
use fleetune_spec::{ByteSize, Notice};
use parking_lot::Mutex;

use super::limits::DiskLimit;
use crate::purpose::Purpose;

/// Start of each warning, by which `job show` finds it in a log.
const SUBJECT: &str = "the sandbox ";
/// Most warnings of one kind. Answers may try any number of paths.
const OF_KIND_MAX: usize = 5;
const PATH_CHARS_MAX: usize = 200;
const AS_COMMAND: &str = "a `command` reward, which runs outside the sandbox";
const LOCALLY: &str = "`fleetune train`, which runs tools without a sandbox";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Warning {
    Network,
    UnixSocket,
    SharedMemory,
    Truncate,
    /// Any other system call, by its name or number.
    Call(String),
    Read(PathBuf),
    Write(PathBuf),
    HardLink,
    ClosedFolder,
    Signal,
    RaisedLimit,
    Memory(ByteSize),
    Tasks(usize),
    OpenFiles(u64),
    FileSize(ByteSize),
    HalfFull(DiskLimit),
}

impl Warning {
    fn text(&self, purpose: Purpose) -> String {
        let (code, changed, outside, servers) = match purpose {
            Purpose::Rewards => ("reward", "scores", AS_COMMAND, "from an `http` or"),
            Purpose::Tools => ("tool", "results", LOCALLY, "only under"),
        };
        let shown = |path: &PathBuf| {
            abridged(&path.to_string_lossy().replace(char::is_control, " "), PATH_CHARS_MAX)
        };
        let (what, way) = match self {
            Self::HalfFull(limit) => {
                return format!("{SUBJECT}is half full, and ends the job at {limit}");
            }
            Self::Network => (
                "a network socket".into(),
                format!("put downloads in `files`, and call servers {servers} {outside}"),
            ),
            Self::UnixSocket => (
                "a Unix socket".into(),
                format!(
                    "use pipes or `multiprocessing`, start Python without -I, -E or -S and with \
                     the sandbox's PYTHONPATH, or use {outside}"
                ),
            ),
            Self::SharedMemory => (
                "shared memory without a file".into(),
                "map a temporary file, or use `multiprocessing.Array`".into(),
            ),
            Self::Truncate => {
                ("to truncate a file by its path".into(), "open the file, and truncate that".into())
            }
            Self::Call(name) => {
                (format!("the system call {name}"), format!("do without it, or use {outside}"))
            }
            Self::Read(path) if path.starts_with("/proc") => (
                "to read /proc, as `psutil` does".into(),
                "measure with `resource.getrusage`, and end children with `os.killpg`".into(),
            ),
            Self::Read(path) => (
                format!("to read or run {}", shown(path)),
                format!(
                    "name data in `files`, have programs installed beside the agent's Python, or \
                     use {outside}"
                ),
            ),
            Self::Write(path) => (
                format!("to write or change {}", shown(path)),
                "write to the working folder, or to one from `tempfile`".into(),
            ),
            Self::HardLink => (
                "a hard link to a file in another folder".into(),
                "copy the file, or make a symbolic link".into(),
            ),
            Self::ClosedFolder => (
                "to make a folder unreadable for its owner".into(),
                "keep the bits 0o500 in a folder's mode".into(),
            ),
            Self::Signal => (
                "a signal to a process outside it".into(),
                format!("signal only the processes that the {code} has started"),
            ),
            Self::RaisedLimit => (
                "to raise a hard limit with `setrlimit`".into(),
                "stay within the hard limit that `resource.getrlimit` returns".into(),
            ),
            Self::Memory(most) => (
                format!("more than {most} of memory in a process"),
                "use less, or ask the agent's owner to raise --reward-python-memory".into(),
            ),
            Self::Tasks(most) => (
                format!("more than {most} processes and threads"),
                "start fewer at once, and wait for those that have ended".into(),
            ),
            Self::OpenFiles(most) => (
                format!("more than {most} open files in a process"),
                "close files and pipes after each answer".into(),
            ),
            Self::FileSize(most) => {
                (format!("a file of more than {most}"), "write smaller files".into())
            }
        };
        format!("{SUBJECT}refused {what}, which may change {changed}; {way}")
    }
}

/// Warnings of all sandboxes of one Python file, each once. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Warnings(Arc<Mutex<Collected>>);

#[derive(Default)]
struct Collected {
    purpose: Purpose,
    seen: Vec<Warning>,
    new: Vec<String>,
}

impl Warnings {
    pub(crate) fn new(purpose: Purpose) -> Self {
        Self(Arc::new(Mutex::new(Collected { purpose, ..Collected::default() })))
    }

    pub(super) fn add(&self, warning: Warning) {
        let Collected { purpose, seen, new } = &mut *self.0.lock();
        let of_kind = seen.iter().filter(|it| discriminant(*it) == discriminant(&warning)).count();
        if of_kind < OF_KIND_MAX && !seen.contains(&warning) {
            let is_last = of_kind + 1 == OF_KIND_MAX;
            let end = if is_last { " (further ones of this kind are not named)" } else { "" };
            new.push(warning.text(*purpose) + end);
            seen.push(warning);
        }
    }

    /// Returns the texts of those that were added since the last call.
    pub(crate) fn take_new(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().new)
    }
}

/// Returns the sandbox's warning in a line of a job's log, with the name of its Python file.
#[must_use]
pub fn sandbox_warning(line: &str) -> Option<String> {
    let (file, rest) = line.split_once(": ")?;
    let notice = Notice::from_line(rest);
    let text = notice.as_warning().filter(|it| it.starts_with(SUBJECT))?;
    Some(format!("{file}: {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_warning_comes_once_and_paths_do_not_displace_others() {
        let warnings = Warnings::default();
        (0..20).for_each(|n| warnings.add(Warning::Read(format!("/a\n{}", n / 2).into())));
        warnings.add(Warning::Network);
        let texts = warnings.take_new();
        assert_eq!(texts.len(), OF_KIND_MAX + 1);
        assert!(texts[1].contains("to read or run /a 1,") && texts[4].ends_with("not named)"));
        warnings.add(Warning::Network);
        assert!(warnings.take_new().is_empty());
        let line = format!("a.py: {}", Notice::warning(&texts[5]));
        assert_eq!(sandbox_warning(&line), Some(format!("a.py: {}", texts[5])));
        assert_eq!(sandbox_warning("a.py: warning: it reads `b`"), None);
    }
}
