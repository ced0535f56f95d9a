//! Result of a trainer, derived from its events, its output and its exit status.

use std::collections::VecDeque;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use fleetune_shared::job_kind::JobKind;
use fleetune_shared::{ByteSize, FailureKind, TrainSummary, TrainerEvent};
use nix::sys::signal::Signal;

use crate::memory_advice;
use crate::order::STOPPED;

/// Information that is collected during a run to derive its result.
#[derive(Debug, Default)]
pub(crate) struct ExitContext {
    /// Summary, and the folder of the checkpoint if the run has paused.
    finished: Option<(TrainSummary, Option<String>)>,
    pub(crate) failed: Option<(FailureKind, String)>,
    /// Whether a kernel that is banned on this GPU is the cause of `failed`.
    pub(crate) needs_banned_kernel: bool,
    /// Peak memory use, if the trainer reported it.
    pub(crate) memory_bytes_peak: Option<ByteSize>,
    /// Last lines of the output, for a crash without an error event.
    lines: VecDeque<String>,
    /// Kind of the job, which decides the remedies; without one, those of a training apply.
    kind: Option<JobKind>,
}

impl ExitContext {
    const LINES: usize = 8;

    pub(crate) fn new(kind: JobKind) -> Self {
        Self { kind: Some(kind), ..Self::default() }
    }

    /// Stores events that describe the end of a run, and returns all others.
    pub(crate) fn event(&mut self, event: TrainerEvent) -> Option<TrainerEvent> {
        match event {
            TrainerEvent::Finished { summary } => self.finished = Some((summary, None)),
            TrainerEvent::Paused { folder, summary } => {
                self.finished = Some((summary, Some(folder)));
            }
            TrainerEvent::Peak { memory_bytes } => self.memory_bytes_peak = Some(memory_bytes),
            TrainerEvent::Failed { kind, message } => {
                self.failed.get_or_insert((kind, message));
            }
            other => return Some(other),
        }
        None
    }

    pub(crate) fn fail_for_banned_kernel(&mut self, message: String) {
        self.needs_banned_kernel |= self.failed.is_none();
        self.failed.get_or_insert((FailureKind::Machine, message));
    }

    pub(crate) fn line(&mut self, line: &str) {
        if self.lines.len() == Self::LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(line.chars().take(400).collect());
    }
}

/// Result of a trainer.
#[derive(Debug, PartialEq)]
pub enum TrainerOutcome {
    /// Finished. The result is in `out`.
    Finished(Box<TrainSummary>),
    /// Paused at the ordered step. The checkpoint is in this folder of `out`.
    Paused { folder: String, summary: Box<TrainSummary> },
    /// Stopped on request, after writing a checkpoint.
    Stopped,
    /// Failed for any other reason.
    Failed {
        kind: FailureKind,
        /// Location, found and expected values, and a remedy.
        message: String,
    },
}

/// Derives the result of a trainer. `memory_ran_out` returns whether the kernel killed a process
/// for lack of memory during the run. It is called only if necessary.
pub(crate) fn classify(
    status: ExitStatus,
    exit_context: ExitContext,
    memory_ran_out: impl FnOnce() -> bool,
) -> TrainerOutcome {
    match exit_context.finished {
        Some((summary, None)) => return TrainerOutcome::Finished(Box::new(summary)),
        Some((summary, Some(folder))) => {
            return TrainerOutcome::Paused { folder, summary: Box::new(summary) };
        }
        None => {}
    }
    if let Some((kind, message)) = exit_context.failed {
        return TrainerOutcome::Failed { kind, message };
    }
    if status.code() == Some(i32::from(STOPPED)) {
        return TrainerOutcome::Stopped;
    }
    let failed = |kind, message: String| {
        let last = Vec::from(exit_context.lines.clone()).join("\n");
        let message =
            if last.is_empty() { message } else { format!("{message}; its last output:\n{last}") };
        TrainerOutcome::Failed { kind, message }
    };
    let signal = status.signal();
    let name = signal.and_then(|number| Signal::try_from(number).ok());
    let refused = exit_context.lines.iter().any(|line| line.contains("memory allocation of"));
    let kind = exit_context.kind.unwrap_or(JobKind::Train);
    let who = if kind.serves() { "server" } else { "trainer" };
    let remedy = memory_advice::remedy(kind);
    match name {
        Some(Signal::SIGKILL) if memory_ran_out() => failed(
            FailureKind::OutOfMemory,
            format!("the machine ran out of memory and its kernel killed the {who}; {remedy}"),
        ),
        Some(Signal::SIGABRT) if refused => failed(
            FailureKind::OutOfMemory,
            format!("the {who} could not allocate memory; {remedy}"),
        ),
        Some(name) => failed(FailureKind::Machine, format!("the {who} was ended by {name}")),
        None => {
            let how = signal.or_else(|| status.code()).unwrap_or_default();
            failed(FailureKind::Machine, format!("the {who} ended with status {how} and no result"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exited(code: i32) -> ExitStatus {
        ExitStatus::from_raw(code << 8)
    }

    fn kind(ending: TrainerOutcome) -> FailureKind {
        match ending {
            TrainerOutcome::Failed { kind, .. } => kind,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn final_event_overrides_exit_status() {
        let summary = TrainSummary { steps: 3, ..TrainSummary::default() };
        let finished = Some((summary.clone(), None));
        let exit_context = ExitContext { finished, ..ExitContext::default() };
        assert_eq!(
            classify(ExitStatus::from_raw(9), exit_context, || false),
            TrainerOutcome::Finished(Box::new(summary))
        );
        let failed = Some((FailureKind::Diverged, "step 3: loss is NaN".to_owned()));
        let exit_context = ExitContext { failed, ..ExitContext::default() };
        assert_eq!(kind(classify(exited(1), exit_context, || false)), FailureKind::Diverged);
    }

    #[test]
    fn kill_counts_as_oom_only_if_the_kernel_reports_it() {
        let killed = ExitStatus::from_raw(9);
        assert_eq!(
            kind(classify(killed, ExitContext::default(), || true)),
            FailureKind::OutOfMemory
        );
        assert_eq!(kind(classify(killed, ExitContext::default(), || false)), FailureKind::Machine);
        let mut exit_context = ExitContext::default();
        exit_context.line("memory allocation of 17179869184 bytes failed");
        assert_eq!(
            kind(classify(ExitStatus::from_raw(6), exit_context, || false)),
            FailureKind::OutOfMemory
        );
        assert_eq!(
            kind(classify(ExitStatus::from_raw(6), ExitContext::default(), || false)),
            FailureKind::Machine
        );
    }

    #[test]
    fn a_server_gets_no_advice_on_training() {
        let said = format!(
            "{:?}",
            classify(ExitStatus::from_raw(9), ExitContext::new(JobKind::Serve), || true)
        );
        assert!(said.contains("killed the server") && !said.contains("train"), "{said}");
    }

    #[test]
    fn exit_without_an_event_fails_with_the_last_log_lines() {
        let mut exit_context = ExitContext::default();
        (0..20).for_each(|i| exit_context.line(&format!("line {i}")));
        let TrainerOutcome::Failed { kind, message } = classify(exited(0), exit_context, || false)
        else {
            panic!()
        };
        assert_eq!(kind, FailureKind::Machine);
        assert!(message.contains("line 19") && !message.contains("line 11\n"), "{message}");
        assert_eq!(classify(exited(3), ExitContext::default(), || false), TrainerOutcome::Stopped);
    }
}
