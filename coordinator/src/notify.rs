//! Notifications about jobs and sweeps that have ended.
//!
//! ```text
//!   changed job, ended sweep ──▶ Notifier ──▶ thread ──▶ webhook, ntfy topic, program
//!                                              └──▶ `notified`, read at the next start
//! ```

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use fleetune_scheduler::state::Job;
use fleetune_shared::view::{JobPhase, JobView};
use fleetune_shared::{JobId, NotifyTarget, NotifyUrl, SweepView, Work};
use serde::Serialize;
use ureq::tls::{RootCerts, TlsConfig};

use crate::coordinator::Coordinator;
use crate::requests::sweeps;

/// Time after the end of a job in which a notification is still of use.
const AGE_MS_MAX: u64 = 3_600_000;
/// Maximum time for a request or a program.
const TIME_MAX: Duration = Duration::from_secs(20);
/// Pauses before further attempts.
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_secs(2), Duration::from_secs(15), Duration::from_secs(60)];

/// Body of a notification, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Message {
    /// Sentence for people, under the name that Slack and Mattermost expect.
    text: String,
    /// The same sentence for Discord.
    content: String,
    /// `job` or `sweep`.
    kind: &'static str,
    /// Number of the job or name of the sweep.
    id: String,
    name: String,
    user: String,
    phase: String,
}

/// Message that waits for its delivery.
struct Delivery {
    targets: Vec<NotifyTarget>,
    message: Message,
}

/// Sender of notifications.
pub(crate) struct Notifier {
    /// Receivers of all notifications.
    targets: Vec<NotifyTarget>,
    /// Jobs and sweeps that need no notification any more.
    done: HashSet<String>,
    orders: mpsc::Sender<Delivery>,
}

impl Notifier {
    /// Starts the thread that delivers.
    pub(crate) fn new(targets: Vec<NotifyTarget>, folder: &Path) -> Self {
        let path = folder.join("notified");
        let known = std::fs::read_to_string(&path).unwrap_or_default();
        let (orders, queue) = mpsc::channel();
        thread::spawn(move || deliver_all(&queue, &path));
        Self { targets, done: known.lines().map(str::to_owned).collect(), orders }
    }

    /// Notifies about jobs that ended just before the coordinator did.
    pub(crate) fn catch_up(&mut self, coordinator: &Coordinator) {
        let since_ms = coordinator.clock.now_ms().saturating_sub(AGE_MS_MAX);
        let is_recent = |job: &&Job| job.ended_ms.is_some_and(|ended| ended >= since_ms);
        let recent: Vec<JobId> =
            coordinator.state(|state| state.jobs().filter(is_recent).map(|job| job.id).collect());
        for job in recent {
            self.job_changed(coordinator, job);
        }
    }

    /// Notifies about a job if it has ended. Trials belong to the notification of their sweep.
    pub(crate) fn job_changed(&mut self, coordinator: &Coordinator, id: JobId) {
        let own = coordinator.state(|state| {
            let job = state.job(id).filter(|job| job.is_final() && job.spec.sweep.is_none())?;
            match &job.spec.work {
                Work::Train { recipe } => Some(recipe.notify.clone()),
                Work::Merge(_) | Work::Eval(_) => Some(None),
            }
        });
        let Some(own) = own else { return };
        self.notify(own, &format!("job {id}"), || Some(about_job(&coordinator.job_view(id)?)));
    }

    /// Notifies about sweeps that have ended.
    pub(crate) fn check_sweeps(&mut self, coordinator: &Coordinator) {
        let since_ms = coordinator.clock.now_ms().saturating_sub(AGE_MS_MAX);
        let ended: Vec<(String, Option<NotifyUrl>)> = coordinator.state(|state| {
            let ended = state.sweeps().filter(|it| it.ended_ms.is_some_and(|at| at >= since_ms));
            // A sweep that an earlier release accepted may name a program.
            ended
                .map(|it| (it.spec.name.clone(), it.spec.recipe.notify_url().unwrap_or_default()))
                .collect()
        });
        for (name, own) in ended {
            self.notify(own, &format!("sweep {name}"), || {
                Some(about_sweep(&sweeps::get(coordinator, &name).ok()?))
            });
        }
    }

    fn notify(
        &mut self,
        own: Option<NotifyUrl>,
        key: &str,
        message: impl FnOnce() -> Option<Message>,
    ) {
        let targets: Vec<NotifyTarget> =
            self.targets.iter().cloned().chain(own.map(Into::into)).collect();
        if targets.is_empty() || self.done.contains(key) {
            return;
        }
        self.done.insert(key.to_owned());
        if let Some(message) = message() {
            // The thread runs as long as this value exists.
            let _ = self.orders.send(Delivery { targets, message });
        }
    }
}

fn message(
    kind: &'static str,
    id: String,
    name: &str,
    user: &str,
    phase: &str,
    text: String,
) -> Message {
    let (name, user, phase) = (name.to_owned(), user.to_owned(), phase.to_owned());
    Message { content: text.clone(), text, kind, id, name, user, phase }
}

fn about_job(job: &JobView) -> Message {
    let end = match job.phase {
        JobPhase::Succeeded => {
            let summary = job.summary.as_ref();
            let eval = summary.and_then(|it| it.eval_loss_last);
            let loss = eval.map(|loss| format!(": held-out loss {loss:.4}"));
            format!("has succeeded{}", loss.unwrap_or_default())
        }
        JobPhase::Failed => {
            let why = job.failure.as_ref().map_or("", |failure| failure.message.as_str());
            format!("has failed: {why}")
        }
        phase => format!("was {}", phase.as_str()),
    };
    let text = format!("job {} {} {end}", job.id, job.name);
    message("job", job.id.to_string(), &job.name, &job.user, job.phase.as_str(), text)
}

fn about_sweep(sweep: &SweepView) -> Message {
    let best = sweep.ranked().first().map(|index| &sweep.trials[*index]);
    let best = best.and_then(|best| {
        let value = best.results.last()?.value?;
        let values = best.values.iter().map(|(key, value)| format!("{key} {value}"));
        let values = values.collect::<Vec<_>>().join(", ");
        Some(format!(": best {} {value:.4} with {values}", sweep.metric))
    });
    let (name, phase) = (&sweep.name, sweep.phase.as_str());
    let text = format!("sweep {name} has {phase}{}", best.unwrap_or_default());
    message("sweep", name.clone(), name, &sweep.user, phase, text)
}

/// Delivers messages until the notifier is dropped.
fn deliver_all(queue: &mpsc::Receiver<Delivery>, path: &PathBuf) {
    let tls = TlsConfig::builder().root_certs(RootCerts::PlatformVerifier).build();
    let config = ureq::Agent::config_builder().timeout_global(Some(TIME_MAX)).tls_config(tls);
    let agent = config.build().new_agent();
    while let Ok(Delivery { targets, message }) = queue.recv() {
        for target in &targets {
            let mut pauses = RETRY_DELAYS.iter();
            while let Err(error) = deliver(&agent, target, &message) {
                let Some(pause) = pauses.next() else {
                    tracing::warn!(error, id = message.id, "a notification was not delivered");
                    break;
                };
                thread::sleep(*pause);
            }
        }
        let file = File::options().create(true).append(true).open(path);
        let line = format!("{} {}\n", message.kind, message.id);
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            tracing::warn!(%error, "a notification may be repeated after a restart");
        }
    }
}

fn deliver(agent: &ureq::Agent, target: &NotifyTarget, message: &Message) -> Result<(), String> {
    let json = serde_json::to_vec(message).map_err(|error| error.to_string())?;
    let sent = match target {
        NotifyTarget::Webhook(url) => {
            agent.post(url).header("content-type", "application/json").send(&json)
        }
        NotifyTarget::Ntfy(url) => agent.post(url).send(&message.text),
        NotifyTarget::Program(path) => {
            return run(path, &json).map_err(|error| format!("{}: {error}", path.display()));
        }
    };
    sent.map(drop).map_err(|error| error.to_string())
}

/// Runs a program with `input` as its stdin.
fn run(path: &Path, input: &[u8]) -> io::Result<()> {
    let mut child = Command::new(path)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program may ignore its input.
        let _ = stdin.write_all(input);
    }
    let begun = Instant::now();
    loop {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(io::Error::other(status.to_string())),
            None if begun.elapsed() > TIME_MAX => {
                child.kill()?;
                child.wait()?;
                return Err(io::Error::from(io::ErrorKind::TimedOut));
            }
            None => thread::sleep(Duration::from_millis(50)),
        }
    }
}
