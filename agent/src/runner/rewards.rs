//! Relay of external rewards and scorers. A trainer can neither read the owner's programs nor open
//! a connection, so its parent scores the answers.
//!
//! ```text
//!   trainer ──stdout: answers──▶ thread ──▶ programs and servers of the parent's own recipe
//!           ◀──stdin: scores────
//! ```
//!
//! A request holds only answers, so a trainer cannot choose a program or a URL.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc as std_mpsc};
use std::time::Instant;
use std::{io, thread};

use fleetune_rewards::externals::judge::ServedModels;
use fleetune_rewards::sandbox::parts::Parts;
use fleetune_rewards::tools::runner::{PythonTools, job_tools, stoppable_own_tools};
use fleetune_rewards::{Externals, PythonSandbox};
use fleetune_shared::inputs::python_parts;
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer, ScorerRole};
use fleetune_shared::recipe::settings::tools::{HasTools, ToolSettings};
use fleetune_shared::{JobFolder, RewardRequest};
use fleetune_train::tasks::EvalOptions;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tracing::{info, warn};

use crate::blocking::blocking;
use crate::order::{Scored, ScoresReply, ScoresRequest, options_file};

/// Rewards, scorers and tools of a trainer, with the working `folder` of their programs.
#[derive(Clone)]
pub(crate) enum RewardSetup {
    /// Those of the user's own recipe.
    Own {
        scorers: Vec<Scorer>,
        tools: Option<Box<ToolSettings>>,
        folder: PathBuf,
        models: Option<Arc<dyn ServedModels>>,
        /// Whether the reader of an error has just seen the log.
        is_log_shown: bool,
    },
    /// Those of a job, whose Python files run in the sandbox, below `scratch`.
    Job {
        job: Box<JobFolder>,
        folder: PathBuf,
        sandbox: Option<PythonSandbox>,
        scratch: PathBuf,
        models: Arc<dyn ServedModels>,
    },
}

impl RewardSetup {
    fn has_externals(&self) -> bool {
        match self {
            Self::Own { scorers, .. } => scorers.iter().any(Scorer::is_relayed),
            // Only its file tells whether an evaluation has a judge.
            Self::Job { job, .. } if job.spec().kind().has_rewards_in_file() => {
                options_file(job).is_some()
            }
            Self::Job { job, .. } => job.spec().all_scorers().any(Scorer::is_relayed),
        }
    }

    /// Prepares the rewards and the scorers. They share no process.
    fn externals(&self) -> Result<[Externals; 2], String> {
        let all = match self {
            Self::Own { scorers, .. } => scorers.clone(),
            Self::Job { job, .. } => scorers_of(job)?,
        };
        let models = match self {
            Self::Own { models, .. } => models.as_ref(),
            Self::Job { models, .. } => Some(models),
        };
        let prepare = |role: ScorerRole| {
            let list = Vec::from_iter(all.iter().filter(|it| it.role == role).cloned());
            match self {
                Self::Own { folder, .. } => Externals::new(&list, folder),
                Self::Job { job, folder, sandbox, scratch, .. } => {
                    let path_of = |name: &str| job.reward_file(name);
                    let parts_of = |name: &str| parts_of(job, name);
                    Externals::of_job(&list, folder, &path_of, &parts_of, sandbox.as_ref(), scratch)
                }
            }
            .map(|externals| externals.with_models(models))
            .map_err(|error| error.to_string())
        };
        Ok([prepare(ScorerRole::Reward)?, prepare(ScorerRole::Metric)?])
    }

    /// Starts the tools. They share no process with rewards.
    pub(super) fn start_tools(
        &self,
        log: impl Fn(String) + Send + Sync + 'static,
        stop: &(dyn Fn() -> bool + Sync),
    ) -> Result<PythonTools, String> {
        let absent = "the trainer has asked for tools, and its work has none";
        match self {
            Self::Own { tools, folder, .. } => {
                stoppable_own_tools(tools.as_deref().ok_or(absent)?, folder, log, stop)
            }
            Self::Job { job, sandbox, scratch, .. } => {
                let tools = match eval_options_of(job)? {
                    Some(options) => options.tools().cloned(),
                    None => job.spec().tools().cloned(),
                };
                let path_of = |name: &str| job.reward_file(name);
                let parts_of = |name: &str| parts_of(job, name);
                job_tools(
                    &tools.ok_or(absent)?,
                    &path_of,
                    &parts_of,
                    sandbox.as_ref(),
                    scratch,
                    log,
                    stop,
                )
            }
        }
        .map_err(|error| error.to_string())
    }
}

/// Returns the modules and data files of a job's Python file.
fn parts_of(job: &JobFolder, name: &str) -> Parts {
    let parts = python_parts(&job.spec().inputs, name).into_iter();
    parts.map(|(part, input)| (part, job.path_of(input))).collect()
}

/// Returns the rewards and scorers of a job. Of an evaluation's, the session has allowed only Python
/// files, and judges need no permission.
fn scorers_of(job: &JobFolder) -> Result<Vec<Scorer>, String> {
    let Some(options) = eval_options_of(job)? else {
        return Ok(job.spec().all_scorers().cloned().collect());
    };
    let is_allowed = |it: &&Scorer| it.python().is_some() || it.judge().is_some();
    Ok(options.all_scorers().filter(is_allowed).cloned().collect())
}

/// Reads the options of a job that is an evaluation.
fn eval_options_of(job: &JobFolder) -> Result<Option<EvalOptions>, String> {
    let Some((eval, evaluation)) = job.spec().evaluation().zip(JobEvaluation::of_spec(job.spec()))
    else {
        return Ok(None);
    };
    for path in evaluation.setting_files().map(|input| job.path_of(input)) {
        let meta = path.metadata().map_err(|error| format!("{}: {error}", path.display()))?;
        if meta.len() > JobEvaluation::FILE_BYTES_MAX.0 {
            let why =
                "the recipe of an evaluation with Python files or judges may have at most 1 MiB";
            return Err(why.into());
        }
    }
    let path = options_file(job).ok_or("the evaluation has Python files and no scorers")?;
    EvalOptions::read(Some(&path), eval.defaults_edition)
        .map(Some)
        .map_err(|error| error.to_string())
}

/// Returns the owner's sandbox if this machine enforces it, and else says why not.
pub(crate) async fn working_sandbox(
    sandbox: Option<PythonSandbox>,
    scratch: PathBuf,
) -> Option<PythonSandbox> {
    let sandbox = sandbox?;
    blocking(move || sandbox.check(&scratch).map(|()| sandbox).map_err(io::Error::other))
        .await
        .inspect(|it| info!("Python rewards run in a sandbox, with {}", it.interpreter().display()))
        .inspect_err(|why| warn!("Python rewards are not offered: {why}"))
        .ok()
}

/// State that the relay shares with its thread.
#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    scoring: AtomicBool,
    scored_at: Mutex<Option<Instant>>,
}

/// Thread that scores the answers of one trainer. Dropping it waits until its programs have ended.
#[derive(Debug)]
pub(super) struct RewardRelay {
    shared: Arc<Shared>,
    requests: std_mpsc::SyncSender<Vec<u8>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl RewardRelay {
    /// Starts the thread, which sends its replies to `stdin`. Returns `None` if the recipe has no
    /// external rewards.
    pub(super) fn start(
        setup: RewardSetup,
        stdin: mpsc::Sender<String>,
        log: impl Fn(String) + Send + Sync + 'static,
    ) -> io::Result<Option<Self>> {
        if !setup.has_externals() {
            return Ok(None);
        }
        // A trainer waits for each reply.
        let (requests, inbox) = std_mpsc::sync_channel::<Vec<u8>>(1);
        let shared = Arc::<Shared>::default();
        let own = Arc::clone(&shared);
        let relay = move || {
            let log = Arc::new(log);
            let is_log_shown = matches!(setup, RewardSetup::Own { is_log_shown: true, .. });
            let logging = |externals: Externals| {
                let log = Arc::clone(&log);
                let externals = externals.logging(move |line| log(line));
                if is_log_shown { externals.with_shown_log() } else { externals }
            };
            let mut externals = setup.externals().map(|both| both.map(logging));
            let stop = || own.stop.load(Ordering::Relaxed);
            while let Some(request) = inbox.recv().ok().filter(|_| !stop()) {
                own.scoring.store(true, Ordering::Relaxed);
                let scored = match &mut externals {
                    Ok(externals) => score(externals, request, &stop),
                    Err(why) => Err(why.clone()),
                };
                *own.scored_at.lock() = Some(Instant::now());
                own.scoring.store(false, Ordering::Relaxed);
                let reply: Option<ScoresReply> = scored.transpose();
                let Some(Ok(line)) = reply.as_ref().map(serde_json::to_string) else { return };
                // The queue is full only if the trainer does not read its replies.
                if stdin.try_send(line).is_err() || stop() {
                    return;
                }
            }
        };
        let thread = Some(thread::Builder::new().name("rewards".into()).spawn(relay)?);
        Ok(Some(Self { shared, requests, thread }))
    }

    /// Returns the queue for the trainer's requests, each a [`RewardRequest`] as JSON.
    pub(super) fn requests(&self) -> std_mpsc::SyncSender<Vec<u8>> {
        self.requests.clone()
    }

    /// Returns the last time at which the trainer waited for scores.
    pub(super) fn last_wait(&self) -> Option<Instant> {
        let runs = self.thread.as_ref().is_some_and(|thread| !thread.is_finished());
        let waits = runs && self.shared.scoring.load(Ordering::Relaxed);
        if waits { Some(Instant::now()) } else { *self.shared.scored_at.lock() }
    }

    /// Abandons the current request and ends the programs, without waiting for that.
    pub(super) fn stop(&self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        // Wakes the thread. If the queue is full, it wakes anyway.
        let _ = self.requests.try_send(Vec::new());
    }
}

impl Drop for RewardRelay {
    fn drop(&mut self) {
        self.stop();
        // A panic of the thread was printed already.
        let _ = self.thread.take().map(thread::JoinHandle::join);
    }
}

/// Scores a request; `None` after a stop.
fn score(
    [rewards, scorers]: &mut [Externals; 2],
    json: Vec<u8>,
    stop: &(dyn Fn() -> bool + Sync),
) -> Result<Option<Scored>, String> {
    let ScoresRequest::<RewardRequest> { request, epoch, is_for_scorers } =
        serde_json::from_slice(&json)
            .map_err(|error| format!("the trainer's request for rewards: {error}"))?;
    drop(json);
    let externals = if is_for_scorers { scorers } else { rewards };
    externals.set_epoch(epoch);
    let scores = externals.score(&request, stop).map_err(|error| error.to_string())?;
    let metrics = externals.metrics();
    Ok(scores.map(|scores| match metrics.is_empty() {
        true => Scored::Plain(scores),
        false => Scored::WithMetrics { scores, metrics },
    }))
}
