//! Trainer processes, which agents start and tests find in `/proc`.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::TIMEOUT;

/// Trainer that has got SIGSTOP. Its job uses no CPU, and cannot end before the test has acted.
pub struct FrozenTrainer(Pid);

impl FrozenTrainer {
    /// Stops the trainer with its order in `folder` as soon as it has logged `steps` steps. Returns
    /// `None` if there is none, or if it ends before.
    pub(crate) fn after(folder: &Path, steps: u64) -> Option<Self> {
        let (pid, begun) = (Pid::from_raw(*trainers_under(folder).first()?), Instant::now());
        // The coordinator learns of a step too late for a short job.
        while !has_logged(pid, steps) {
            assert!(begun.elapsed() < TIMEOUT, "the trainer hangs before step {steps}");
            signal(pid, None)?;
            thread::sleep(Duration::from_millis(5));
        }
        signal(pid, Some(Signal::SIGSTOP)).map(|()| Self(pid))
    }

    /// Lets the trainer run for a sixteenth of the time, as on a slow GPU, until it has logged
    /// `steps` steps or is gone. It is frozen again afterwards.
    pub fn run_slowly_until(&self, steps: u64) {
        while !has_logged(self.0, steps) && signal(self.0, Some(Signal::SIGCONT)).is_some() {
            thread::sleep(Duration::from_millis(2));
            signal(self.0, Some(Signal::SIGSTOP));
            thread::sleep(Duration::from_millis(30));
        }
    }

    /// Lets the trainer continue, unless it was killed.
    pub fn thaw(&self) {
        signal(self.0, Some(Signal::SIGCONT));
    }
}

fn has_logged(trainer: Pid, steps: u64) -> bool {
    let metrics = fs::read_to_string(format!("/proc/{trainer}/cwd/out/metrics.jsonl"));
    metrics.is_ok_and(|text| text.lines().count() as u64 >= steps)
}

/// Sends a signal. Returns `None` if the process is gone.
fn signal(pid: Pid, signal: Option<Signal>) -> Option<()> {
    match kill(pid, signal) {
        Ok(()) => Some(()),
        Err(Errno::ESRCH) => None,
        Err(error) => panic!("failed to signal process {pid}: {error}"),
    }
}

/// Returns the process ids of all trainers whose orders are in `folder`.
pub(crate) fn trainers_under(folder: &Path) -> Vec<i32> {
    let folder = format!("{}/", folder.display());
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid: &i32| {
            let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let mut words = command.split('\0').skip(1);
            words.next() == Some("trainer") && words.any(|word| word.starts_with(&folder))
        })
        .collect()
}
