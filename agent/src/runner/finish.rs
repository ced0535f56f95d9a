//! Wait for a trainer that reports to no coordinator.

use std::time::Duration;

use fleetune_shared::TrainerEvent;
use fleetune_shared::job_kind::JobKind;

use super::outcome::{ExitContext, TrainerOutcome, classify};
use super::output::TrainerOutput;
use super::process::Process;

/// Time limit for reading the remaining output after the child has exited.
const LAST_LINES: Duration = Duration::from_secs(2);

/// Passes the events of a child to `on_event` until it ends. Asks it to stop when `stop` resolves.
pub(crate) async fn finish(
    process: Process,
    stop: impl Future<Output = ()>,
    on_event: impl FnMut(TrainerEvent),
) -> std::io::Result<TrainerOutcome> {
    finish_as(JobKind::Train, process, stop, on_event).await
}

/// Runs [`finish`] for a child whose lack of memory has the remedies of `kind`.
pub(crate) async fn finish_as(
    kind: JobKind,
    mut process: Process,
    stop: impl Future<Output = ()>,
    mut on_event: impl FnMut(TrainerEvent),
) -> std::io::Result<TrainerOutcome> {
    let mut exit_context = ExitContext::new(kind);
    let mut note = |output: TrainerOutput, exit_context: &mut ExitContext| match output {
        TrainerOutput::Event(event) => {
            exit_context.event(*event).into_iter().for_each(&mut on_event);
        }
        TrainerOutput::Line(line) => exit_context.line(&line),
        TrainerOutput::NeedsBannedKernel(message) => exit_context.fail_for_banned_kernel(message),
        // No trainer follows this one, and its log has a warning.
        TrainerOutput::Banned(_) => {}
    };
    let mut stop = Box::pin(stop);
    let mut asked = false;
    let status = loop {
        tokio::select! {
            next = process.next() => match next {
                Ok(output) => note(output, &mut exit_context),
                Err(status) => break status?,
            },
            () = &mut stop, if !asked => {
                asked = true;
                process.request_stop();
            }
        }
    };
    process.end_programs().await;
    let rest = async {
        while let Some(output) = process.output().await {
            note(output, &mut exit_context);
        }
    };
    let _ = tokio::time::timeout(LAST_LINES, rest).await;
    Ok(classify(status, exit_context, || process.was_oom_killed()))
}
