//! One attempt of a job, from its start until its end is acknowledged.
//!
//! ```text
//!   Fetching ──▶ Training ──▶ Delivering ──▶ Ended
//!      │            ├───────▶ Releasing ──────▶│
//!      └────────────┴───────▶ Failing ────────▶│
//!
//!   killed (cancelled, fenced): from any stage to Ended, without a report
//! ```
//!
//! The session (`crate::session`) starts and stops attempts and sends their messages. [`process`]
//! manages the trainer's process. A server is a trainer that never finishes; [`relay`] carries its
//! requests, and those of a loop. [`rewards`] runs the programs and servers that score a trainer's
//! answers, and [`tools`] the tools that its model calls.

mod adapter_folders;
mod bans;
mod fetch;
mod finish;
mod host_start;
pub(crate) mod lines;
mod outcome;
mod output;
mod process;
mod progress;
mod quantized_base;
mod relay;
mod reporter;
mod rewards;
mod tools;
pub mod trial;
mod uploader;
mod workspace;

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_compute::gpu::crashes::CRASHED_KERNELS;
use fleetune_compute::gpu::late_bans::EARLIER_BANS;
use fleetune_proto::v1;
use fleetune_proto::v1::report::Change;
use fleetune_rewards::PythonSandbox;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::{
    Artifact, ArtifactKind, ByteSize, Device, FailureKind, JobFolder, Peak, PeakSource,
    RewardPermissions, TrainSummary, TrainerEvent,
};
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};

use crate::attempt::AttemptId;
use crate::blocking::blocking;
use crate::cache::Cache;
use crate::compile_cache::{CACHE_PATH, CompileCache};
use crate::fleet_models::FleetModels;
use crate::peers::{Switch, pipes};
use crate::reservations::Reservations;
use adapter_folders::AdapterFolders;
use host_start::{ends_start, lack_at_start};
use lines::Throttle;
use progress::{shows_progress, with_progress};
use reporter::{AttemptReporter, DeliveryError};
use uploader::{CheckpointUploader, PendingCheckpoint};

pub(crate) use bans::Bans;
pub(crate) use fetch::Start;
pub(crate) use finish::{finish, finish_as};
pub(crate) use lines::now_ms;
pub use outcome::TrainerOutcome;
pub(crate) use outcome::{ExitContext, classify};
pub(crate) use output::TrainerOutput;
pub(crate) use process::{Launch, Process};
pub(crate) use reporter::{Answer, AttemptMessage, Refused, failed};
pub(crate) use rewards::{RewardSetup, working_sandbox};
pub(crate) use workspace::{WorkResult, Workspace};

/// Resources shared by all attempts of an agent.
#[derive(Debug)]
pub(crate) struct RunnerContext {
    pub(crate) program: PathBuf,
    pub(crate) silence_max: Duration,
    pub(crate) cache: Arc<Cache>,
    pub(crate) client: fleetune_proto::client::Client,
    /// Connection for the tunnels of servers, whose answers must not wait for transfers.
    pub(crate) tunnels: fleetune_proto::client::Client,
    pub(crate) switch: Arc<Switch>,
    pub(crate) device: Device,
    pub(crate) gpu_uuid: Option<String>,
    pub(crate) bans: Bans,
    /// Kernels that crashed the check of the GPU.
    pub(crate) crashed_kernels: Vec<String>,
    pub(crate) compile_cache: CompileCache,
    pub(crate) reservations: Reservations,
    /// Host memory that the owner has declared.
    pub(crate) declared_host_memory: Option<ByteSize>,
    pub(crate) allowed_rewards: RewardPermissions,
    /// Working folder of the rewards' programs.
    pub(crate) reward_folder: PathBuf,
    pub(crate) reward_python: Option<PythonSandbox>,
}

/// Request of the session to an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Control {
    /// Continue.
    Run,
    /// Write a checkpoint, upload it and end.
    Release(Release),
    /// End at once without a report.
    Kill,
}

/// Details of a request to release a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Release {
    /// Reason to report to the coordinator.
    pub(crate) why: String,
    /// Time at which the trainer is killed if it has not written its checkpoint.
    pub(crate) deadline: Instant,
    /// Time without progress after which it is killed sooner.
    pub(crate) silence_max: Duration,
}

impl Release {
    /// Returns a request that gives the trainer a fixed time.
    pub(crate) fn within(why: &str, time: Duration) -> Self {
        Self { why: why.to_owned(), deadline: Instant::now() + time, silence_max: time }
    }

    /// Returns the time at which the trainer is killed if it last showed progress at `active`.
    /// Rewards and tools need no time of their own, because a stop abandons them.
    fn deadline_after(&self, active: Instant) -> Instant {
        self.deadline.min(active + self.silence_max)
    }
}

/// Start of an attempt.
#[derive(Debug)]
pub(crate) enum StartMode {
    /// Request of the coordinator.
    Start(Box<Start>),
    /// Undelivered result of an earlier run of this agent.
    Result,
}

/// Stage of an attempt, with its data.
enum Stage {
    Fetching(Box<Start>),
    Training { start: Box<Start>, order: PathBuf },
    Delivering(Box<WorkResult>),
    Releasing(String),
    Failing(FailureKind, String),
    NeedsBannedKernel(String),
    Ended,
}

pub(crate) struct Attempt {
    context: Arc<RunnerContext>,
    reporter: Arc<AttemptReporter>,
    workspace: Workspace,
    control: watch::Receiver<Control>,
    /// Stored outside of the future that uses it, so that a kill can wait for its end.
    process: Option<Process>,
    /// Peak memory use of the trainer, for an end without a summary.
    peak: Option<Peak>,
}

impl Attempt {
    pub(crate) fn new(
        id: AttemptId,
        workspace: Workspace,
        context: Arc<RunnerContext>,
        to_session: mpsc::Sender<AttemptMessage>,
        control: watch::Receiver<Control>,
    ) -> Self {
        let reporter = AttemptReporter::new(id, &context.client, to_session);
        Self { context, reporter, workspace, control, process: None, peak: None }
    }

    /// Runs the attempt until its end is acknowledged or it is killed. `predecessors` are attempts
    /// of the same job that have not ended yet. The attempt waits for them, so that a job never has
    /// two trainers.
    pub(crate) async fn run(
        mut self,
        beginning: StartMode,
        predecessors: Vec<Arc<watch::Sender<Control>>>,
    ) {
        let mut control = self.control.clone();
        tokio::select! {
            biased;
            Ok(_) = control.wait_for(|control| *control == Control::Kill) => info!("attempt {}: ended", self.reporter.id),
            () = self.run_stages(beginning, predecessors) => {}
        }
        if let Some(mut process) = self.process.take() {
            process.kill().await;
        }
        let workspace = self.workspace.clone();
        if let Err(error) = blocking(move || workspace.remove()).await {
            warn!("{}: {error}", self.workspace.root().display());
        }
    }

    async fn run_stages(
        &mut self,
        beginning: StartMode,
        predecessors: Vec<Arc<watch::Sender<Control>>>,
    ) {
        for predecessor in predecessors {
            predecessor.closed().await;
        }
        let mut stage = match beginning {
            StartMode::Start(start) => Stage::Fetching(start),
            StartMode::Result => match self.workspace.read_result() {
                Some(result) => Stage::Delivering(Box::new(result)),
                None => Stage::Ended,
            },
        };
        loop {
            stage = match stage {
                Stage::Fetching(start) => self.fetch(start).await,
                Stage::Training { start, order } => self.train(&start, order).await,
                Stage::Delivering(result) => self.deliver(*result).await,
                Stage::Releasing(message) => {
                    info!("attempt {}: released: {message}", self.reporter.id);
                    let (memory_bytes_peak, peak_source) = self.peak();
                    let released = v1::Released { message, memory_bytes_peak, peak_source };
                    self.reporter.report_end(Change::Released(released)).await;
                    Stage::Ended
                }
                // Neither the job nor the machine has failed: the job avoids this agent.
                Stage::NeedsBannedKernel(message) => {
                    warn!("attempt {}: {message}", self.reporter.id);
                    self.reporter.report_end(Change::Unreadable(v1::Unreadable { message })).await;
                    Stage::Ended
                }
                Stage::Failing(kind, message) => {
                    warn!("attempt {}: {message}", self.reporter.id);
                    let kind = v1::FailureKind::from(kind).into();
                    let (memory_bytes_peak, peak_source) = self.peak();
                    let failed = v1::Failed { kind, message, memory_bytes_peak, peak_source };
                    self.reporter.report_end(Change::Failed(failed)).await;
                    Stage::Ended
                }
                Stage::Ended => break,
            };
        }
    }

    /// Returns the peak memory use of the trainer in the format of reports.
    fn peak(&self) -> (Option<u64>, i32) {
        let source = self.peak.map(|peak| v1::PeakSource::from(peak.source).into());
        (self.peak.map(|peak| peak.bytes.0), source.unwrap_or_default())
    }

    async fn fetch(&mut self, start: Box<Start>) -> Stage {
        info!("attempt {}: fetching inputs of {}", self.reporter.id, start.spec.name);
        let mut control = self.control.clone();
        let context = Arc::clone(&self.context);
        let fetching = fetch::fetch(&start, &self.workspace, &context, &self.reporter);
        tokio::select! {
            release = release_requested(&mut control) => Stage::Releasing(release.why),
            fetched = fetching => match fetched {
                Ok(order) => Stage::Training { start, order },
                Err(message) => Stage::Failing(FailureKind::Machine, message),
            }
        }
    }

    async fn train(&mut self, start: &Start, order: PathBuf) -> Stage {
        let has_user_code =
            start.spec.all_scorers().next().is_some() || !start.spec.reward_targets().is_empty();
        let job = start.folder_in(&self.workspace);
        let launch = Launch {
            program: &self.context.program,
            order: &order,
            folder: self.workspace.root(),
            gpu_uuid: self.context.gpu_uuid.as_deref(),
            rewards: Some(RewardSetup::Job {
                job: Box::new(job.clone()),
                folder: self.context.reward_folder.clone(),
                sandbox: self.context.reward_python.clone(),
                scratch: self.workspace.root().to_owned(),
                models: Arc::new(FleetModels::of_attempt(
                    self.context.tunnels.clone(),
                    self.reporter.id,
                )),
            }),
        };
        let relayed = relay::Limits::of(&start.spec).map(|limits| {
            let (context, reporter) = (Arc::clone(&self.context), Arc::clone(&self.reporter));
            let root = self.workspace.root().to_owned();
            let adapters = AdapterFolders::new(root, limits.adapter_bytes, context, reporter);
            let client = self.context.tunnels.clone();
            relay::start(&self.reporter, client, adapters, limits.drain, self.control.clone())
        });
        let (stdin, _relay) = match relayed.transpose() {
            Ok(Some((socket, relay))) => (socket, Some(relay)),
            Ok(None) => (Stdio::piped(), None),
            Err(error) => {
                return Stage::Failing(
                    FailureKind::Machine,
                    format!("the server's socket: {error}"),
                );
            }
        };
        let reservation = self.context.reservations.add(start.vram_bytes_on_gpu());
        let variables = vec![
            (EARLIER_BANS, self.context.bans.list().into()),
            (CRASHED_KERNELS, self.context.crashed_kernels.join(",").into()),
            (CACHE_PATH, self.workspace.compile_cache().into()),
        ];
        let (switch, client) = (&self.context.switch, &self.context.client);
        let carried = start
            .role()
            .map(|_| pipes::for_attempt(Arc::clone(switch), self.reporter.id, client.clone()));
        let (pipes, _links) = match carried.transpose() {
            Ok(carried) => carried.unzip(),
            Err(error) => {
                return Stage::Failing(
                    FailureKind::Machine,
                    format!("the trainer's pipes: {error}"),
                );
            }
        };
        let process =
            match Process::start_with(&launch, (stdin, pipes.unwrap_or_default()), variables).await
            {
                Ok(process) => self.process.insert(process),
                Err(error) => {
                    let message = format!("starting {}: {error}", self.context.program.display());
                    return Stage::Failing(FailureKind::Machine, message);
                }
            };
        reservation.set_pid(process.pid());
        if let Err(error) = self.workspace.record_trainer_pid(process.pid()) {
            let message = format!("{}: {error}", self.workspace.root().display());
            return Stage::Failing(FailureKind::Machine, message);
        }
        info!("attempt {}: training, process {}", self.reporter.id, process.pid());
        let uploader = CheckpointUploader::new(Arc::clone(&self.reporter));
        let mut listener = TrainerListener {
            job: &job,
            bans: &self.context.bans,
            reporter: &self.reporter,
            workspace: &self.workspace,
            uploader: &uploader,
            throttle: Throttle::new(Instant::now()),
            exit_context: ExitContext::new(start.spec.kind()),
        };
        let silence_max = self.context.silence_max;
        let mut silence = Box::pin(tokio::time::sleep(silence_max));
        let mut units = None;
        let mut grace = Box::pin(tokio::time::sleep(Duration::MAX));
        let mut released: Option<Release> = None;
        let mut late = false;
        // A loop's script may be waiting for the checkpoint. Other jobs go on to their next one.
        let mut needs_checkpoints = start.spec.kind().is_scripted();
        let floor = start.host_memory(self.context.device).floor();
        let mut host_lack = Box::pin(lack_at_start(floor, self.context.declared_host_memory));
        let mut is_starting = true;
        let status = loop {
            tokio::select! {
                next = process.next() => match next {
                    Ok(output) => {
                        if is_starting && ends_start(&output, start.spec.kind()) {
                            is_starting = false;
                            reservation.set_host_floor(floor);
                        }
                        let advanced = shows_progress(&output, &mut units);
                        listener.on_output(output).await;
                        // Reset after the event was handled, because it can take long to set a
                        // checkpoint aside.
                        if advanced {
                            silence.as_mut().reset(tokio::time::Instant::now() + silence_max);
                            if let Some(release) = &released {
                                grace.as_mut().reset(release.deadline_after(Instant::now()).into());
                            }
                        }
                    }
                    Err(status) => break status,
                },
                () = &mut silence => {
                    // Rewards and tools have their own time limits.
                    let until = process.last_wait_for_programs().map(|at| at + silence_max);
                    if let Some(until) = until.filter(|until| *until > Instant::now()) {
                        silence.as_mut().reset(until.into());
                        continue;
                    }
                    process.kill().await;
                    late = released.is_some();
                    let seconds = silence_max.as_secs();
                    let message =
                        format!("the trainer made no progress for {seconds} s and was ended");
                    listener.exit_context.failed = Some((FailureKind::Hung, message));
                }
                why = uploader.failure(), if needs_checkpoints && released.is_none() => {
                    needs_checkpoints = false;
                    process.kill().await;
                    listener.exit_context.failed = Some((FailureKind::Machine, why));
                    listener.exit_context.needs_banned_kernel = false;
                }
                why = &mut host_lack, if is_starting => {
                    is_starting = false;
                    process.kill().await;
                    listener.exit_context.failed.get_or_insert((FailureKind::Machine, why));
                }
                release = release_changed(&mut self.control, released.as_ref()) => {
                    grace.as_mut().reset(release.deadline_after(Instant::now()).into());
                    if released.replace(release).is_none() {
                        process.request_stop();
                    }
                }
                () = &mut grace, if released.is_some() && !late => {
                    // The job resumes from the last checkpoint that was uploaded before.
                    late = true;
                    process.kill().await;
                }
            }
        };
        process.end_programs().await;
        // A child process of the trainer may keep the pipes open, so there is a time limit.
        let rest = async {
            while let Some(output) = process.output().await {
                listener.on_output(output).await;
            }
        };
        let _ = tokio::time::timeout(Duration::from_secs(2), rest).await;
        let mut throttle = listener.throttle;
        let exit_context = listener.exit_context;
        if let Some(line) = throttle.flush() {
            self.reporter.log(line).await;
        }
        // A trainer allocates its whole reservation at once, so the driver does not see its need.
        // The driver's figure only stands in for a trainer that was killed before it could report.
        let own = exit_context.memory_bytes_peak.map(|bytes| (bytes, PeakSource::Trainer));
        let peak = own.or_else(|| Some((reservation.vram_bytes_peak()?, PeakSource::Driver)));
        self.peak = peak.map(|(bytes, source)| Peak { bytes, source });
        let needs_banned_kernel = exit_context.needs_banned_kernel;
        let ending = match status {
            Ok(status) => classify(status, exit_context, || process.was_oom_killed()),
            Err(error) => {
                let message = format!("waiting for the trainer: {error}");
                TrainerOutcome::Failed { kind: FailureKind::Machine, message }
            }
        };
        self.process = None;
        drop(reservation);
        match ending {
            TrainerOutcome::Finished(summary) => {
                self.has_result(start.result_kind(), *summary, None).await
            }
            TrainerOutcome::Paused { folder, summary } => {
                self.has_result(ArtifactKind::Checkpoint, *summary, Some(folder)).await
            }
            TrainerOutcome::Stopped => {
                uploader.flush().await;
                let why = released.map(|release| release.why);
                Stage::Releasing(why.unwrap_or_else(|| "the trainer was asked to stop".into()))
            }
            TrainerOutcome::Failed { kind, message } => {
                // If the trainer was killed because it did not stop in time, for example, the job
                // has not failed. The signal that stops an agent may also end a reward or a tool.
                let interruption =
                    released.filter(|_| late || has_user_code || kind == FailureKind::Machine);
                if let Some(Release { why, .. }) = interruption {
                    uploader.flush().await;
                    let rest = if late { "; its checkpoint was not ready in time" } else { "" };
                    return Stage::Releasing(format!("{why}{rest}"));
                }
                // After these failures, another attempt resumes from the uploaded checkpoint. A
                // user can resume a job with rewards, scorers or tools after any failure.
                let again = [FailureKind::Machine, FailureKind::Hung, FailureKind::OutOfMemory];
                if has_user_code || again.contains(&kind) {
                    uploader.flush().await;
                }
                let message = job.with_user_names(&message);
                if needs_banned_kernel && kind == FailureKind::Machine {
                    return Stage::NeedsBannedKernel(message);
                }
                Stage::Failing(kind, message)
            }
        }
    }

    /// Records the result of the trainer, so that it is delivered even after a restart.
    async fn has_result(
        &self,
        kind: ArtifactKind,
        summary: TrainSummary,
        checkpoint: Option<String>,
    ) -> Stage {
        let result = WorkResult { kind, summary, checkpoint };
        let (workspace, mark) = (self.workspace.clone(), result.clone());
        if let Err(error) = blocking(move || workspace.write_result(&mark)).await {
            warn!("{}: {error}", self.workspace.root().display());
        }
        Stage::Delivering(Box::new(result))
    }

    async fn deliver(&mut self, result: WorkResult) -> Stage {
        let found = self.workspace.result_files(&result);
        let WorkResult { kind, summary, .. } = result;
        let finished = |files| {
            let artifact = Artifact { kind, step: summary.steps, files };
            Change::Finished(v1::Finished {
                artifact: Some(artifact.into()),
                summary: Some(summary.clone().into()),
            })
        };
        let published = match found {
            Ok((folder, names)) if names.is_empty() => {
                Err(DeliveryError(format!("{}: the trainer left no result", folder.display())))
            }
            Ok((folder, names)) => {
                // Kept first, because the job's next attempt may end this one before the answer.
                if kind == ArtifactKind::Checkpoint {
                    self.context.cache.keep_checkpoint(self.reporter.id.job, &folder, &names).await;
                }
                let local_store = self.context.cache.coordinator_folder();
                let publish = |_| self.reporter.publish(&folder, &names, local_store, finished);
                with_progress(&self.reporter, ("uploading the result", 0), publish).await
            }
            Err(error) => {
                Err(DeliveryError(format!("{}: {error}", self.workspace.out().display())))
            }
        };
        match published {
            Ok(()) => {
                info!("attempt {}: finished", self.reporter.id);
                Stage::Ended
            }
            Err(DeliveryError(message)) => Stage::Failing(FailureKind::Machine, message),
        }
    }
}

/// Handler of a trainer's output, which forwards events and log lines to the coordinator.
struct TrainerListener<'a> {
    job: &'a JobFolder,
    bans: &'a Bans,
    reporter: &'a AttemptReporter,
    workspace: &'a Workspace,
    uploader: &'a CheckpointUploader,
    throttle: Throttle,
    exit_context: ExitContext,
}

impl TrainerListener<'_> {
    async fn on_output(&mut self, output: TrainerOutput) {
        match output {
            TrainerOutput::Line(line) => {
                self.exit_context.line(&line);
                self.log(line).await;
            }
            TrainerOutput::NeedsBannedKernel(message) => {
                self.exit_context.fail_for_banned_kernel(message);
            }
            TrainerOutput::Banned(list) => self.bans.record(&list, self.reporter.id.job).await,
            TrainerOutput::Event(event) => {
                if let Some(event) = self.exit_context.event(*event) {
                    self.event(event).await;
                }
            }
        }
    }

    async fn event(&mut self, event: TrainerEvent) {
        match event {
            TrainerEvent::Log { message } => self.log(message).await,
            TrainerEvent::Started { step, steps_total } => {
                self.reporter.notify(Change::Started(v1::Started { step, steps_total })).await;
            }
            TrainerEvent::Step(metrics) => self.reporter.metrics(metrics).await,
            TrainerEvent::Samples { step, answers } => self.reporter.samples(step, answers).await,
            TrainerEvent::Checkpoint { step, folder } => {
                let workspace = self.workspace.clone();
                match blocking(move || workspace.stage_checkpoint(&folder)).await {
                    Ok(folder) => self.uploader.enqueue(PendingCheckpoint { step, folder }).await,
                    Err(error) => {
                        let why = format!("checkpoint {step}: {error}");
                        // The trainer removes a checkpoint only after it has written a newer one.
                        if error.kind() != io::ErrorKind::NotFound {
                            self.uploader.record_failure(why.clone());
                        }
                        self.log(why).await;
                    }
                }
            }
            TrainerEvent::Progress { .. }
            | TrainerEvent::Peak { .. }
            | TrainerEvent::Paused { .. }
            | TrainerEvent::Finished { .. }
            | TrainerEvent::Failed { .. } => {}
        }
    }

    async fn log(&mut self, line: String) {
        for line in self.throttle.admit(self.job.with_user_names(&line), Instant::now()) {
            self.reporter.log(line).await;
        }
    }
}

/// Waits for a request to release the job.
async fn release_requested(control: &mut watch::Receiver<Control>) -> Release {
    release_changed(control, None).await
}

/// Waits for a request to release the job that differs from `before`.
async fn release_changed(
    control: &mut watch::Receiver<Control>,
    before: Option<&Release>,
) -> Release {
    let fresh =
        |control: &Control| matches!(control, Control::Release(release) if Some(release) != before);
    let requested = control.wait_for(fresh).await.map(|control| control.clone());
    match requested {
        Ok(Control::Release(release)) => release,
        // The session has ended, and this attempt ends with it.
        _ => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_that_was_done_resets_the_watchdog() {
        let mut units = None;
        let mut advances = |output: TrainerOutput| super::shows_progress(&output, &mut units);
        let progress = |units| TrainerOutput::Event(Box::new(TrainerEvent::Progress { units }));
        assert!(advances(progress(0)));
        assert!(!advances(progress(0)));
        assert!(!advances(TrainerOutput::Line("busy".into())));
        assert!(advances(progress(3)));
        assert!(!advances(progress(3)));
        assert!(advances(TrainerOutput::Event(Box::new(TrainerEvent::Log {
            message: "loaded".into()
        }))));
    }
}
