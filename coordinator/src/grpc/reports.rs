//! Reports of an agent. One that waits for copies of its files delays only later reports of its job,
//! so that the session still reads heartbeats.

use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::peak;
use fleetune_proto::v1::{self, coordinator_message::Message, report::Change};
use fleetune_proto::waiting::{Notice, Notices};
use fleetune_scheduler::state::{Command, Job, Report};
use fleetune_shared::recipe::metric::selects_by_tasks;
use fleetune_shared::{
    AgentName, Artifact, ArtifactFile, Attempt, FailureKind, JobId, ResultScores,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::coordinator::Coordinator;
use crate::copies::Pinned;
use crate::error::Error;
use crate::sessions::{Outgoing, Session};

/// Time after which an agent that reads no replies is unresponsive.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const MESSAGE_CHARS_MAX: usize = 16 << 10;
/// Maximum number of reports that wait in one session.
const WAITING_MAX: usize = 1000;
/// Pause before copies are asked for again.
const COPIES_PAUSE: Duration = Duration::from_secs(2);

/// Reports of one session. The agent sends unanswered ones again in its next.
pub(super) struct Reports {
    handler: Arc<Handler>,
    waiting: JoinSet<Result<(), Error>>,
    /// Cancelled when the latest report of a job is answered.
    answered: HashMap<u64, CancellationToken>,
}

impl Reports {
    pub(super) fn new(coordinator: Arc<Coordinator>, session: &Session) -> Self {
        let (agent, sender) = (session.agent.clone(), session.sender.clone());
        let handler = Arc::new(Handler { coordinator, agent, sender });
        Self { handler, waiting: JoinSet::new(), answered: HashMap::new() }
    }

    /// Answers a report, or makes it wait.
    pub(super) async fn take(&mut self, report: v1::Report) -> Result<(), Error> {
        self.answered.retain(|_, answered| !answered.is_cancelled());
        let has_files = matches!(report.change, Some(Change::Checkpoint(_) | Change::Finished(_)));
        let needs_copies = has_files && !self.handler.coordinator.is_alone();
        if !needs_copies && !self.answered.contains_key(&report.job) {
            return self.handler.report(report).await;
        }
        if self.waiting.len() >= WAITING_MAX {
            return Err(Error::Busy);
        }
        let (handler, answered) = (Arc::clone(&self.handler), CancellationToken::new());
        let earlier = self.answered.insert(report.job, answered.clone());
        self.waiting.spawn(async move {
            if let Some(earlier) = earlier {
                earlier.cancelled().await;
            }
            handler.report(report).await.inspect(|()| answered.cancel())
        });
        Ok(())
    }

    /// Waits until a waiting report has failed, which ends the session. Cancel-safe.
    pub(super) async fn failure(&mut self) -> Error {
        while let Some(outcome) = self.waiting.join_next().await {
            if let Err(error) = outcome.map_err(Error::from).and_then(|answered| answered) {
                return error;
            }
        }
        std::future::pending().await
    }
}

struct Handler {
    coordinator: Arc<Coordinator>,
    agent: AgentName,
    sender: mpsc::Sender<Outgoing>,
}

impl Handler {
    /// Waits until a majority holds the files, however long that takes. They may be hours of work.
    async fn await_copies(
        &self,
        (job, attempt): (JobId, Attempt),
        files: &[ArtifactFile],
    ) -> Result<Pinned, Error> {
        let coordinator = Arc::clone(&self.coordinator);
        let notices = Notices::new(move |Notice { text, is_line, .. }| {
            if is_line {
                tracing::warn!(%job, "{text}");
            }
            coordinator.note_wait((job, attempt), &text);
        });
        let mut waiting = notices.waiting_for("other coordinators to copy the job's files");
        loop {
            match waiting.during(pin!(self.coordinator.require_copies(files.to_vec()))).await {
                Err(Error::Unavailable(why) | Error::LimitExceeded(why)) => {
                    waiting.pause(&why, COPIES_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }

    async fn report(&self, report: v1::Report) -> Result<(), Error> {
        let v1::Report { sequence, job, attempt, change } = report;
        let (job, attempt) = (JobId(job), Attempt(attempt));
        let outcome = self.apply_report(job, attempt, change).await;
        let (refusal, reason) = match outcome {
            Ok(()) => (v1::AckRefusal::Unspecified, String::new()),
            // The report is valid. The agent sends it again in its next session.
            Err(error) if error.is_retryable() => return Err(error),
            Err(error) => {
                tracing::warn!(agent = %self.agent, %job, %attempt, %error, "report refused");
                (refusal_of(&error), error.to_string())
            }
        };
        let (accepted, refusal) = (reason.is_empty(), refusal.into());
        let ack = v1::Ack { sequence, accepted, reason, refusal };
        let message = v1::CoordinatorMessage { message: Some(Message::Ack(ack)) };
        self.sender
            .send_timeout(Ok(message), REPLY_TIMEOUT)
            .await
            .map_err(|_| Error::TooSlow("replies were not read in time".into()))
    }

    /// Returns the message for a job that the agent has declined.
    fn declined(&self, why: String) -> String {
        self.coordinator.state(|state| match state.agent(&self.agent) {
            Some(agent) => format!("agent `{}` {} ({why})", agent.name, agent.why_declined()),
            // The state refuses such a report.
            None => why,
        })
    }

    async fn apply_report(
        &self,
        job: JobId,
        attempt: Attempt,
        change: Option<Change>,
    ) -> Result<(), Error> {
        let mut report = match read_report(change)? {
            Report::Unreadable { message } => {
                Report::Unreadable { message: self.declined(message) }
            }
            report => report,
        };
        let (mut blobs, mut _pinned) = (HashSet::new(), None);
        if let Report::Checkpoint { artifact } | Report::Finished { artifact, .. } = &report {
            blobs.extend(artifact.files.iter().map(|file| file.blob));
            _pinned = Some(self.await_copies((job, attempt), &artifact.files).await?);
        }
        if let Report::Finished { summary, .. } = &mut report {
            // Only the journal has the steps of all attempts.
            summary.rewards =
                self.coordinator.read_local(move |it| it.journal.evaluations(job).rewards).await?;
            // The state breaks ties between trials by this loss. It is corrected before it enters
            // the log, so that a replay by any version ranks alike.
            if self.coordinator.state(|state| state.job(job).is_some_and(is_ranked_by_best_tasks)) {
                let steps = self.coordinator.read_local(move |it| it.journal.steps(job)).await?;
                let kept = ResultScores::of(summary, true, None).with_steps(&steps);
                summary.eval_loss_last = kept.loss().or(summary.eval_loss_last);
            }
        }
        let agent = self.agent.clone();
        let now_ms = self.coordinator.clock.now_ms();
        let command = Command::Report { agent, job, attempt, report, now_ms };
        self.coordinator.propose(&command).await?;
        self.coordinator.blobs.mark_referenced(&blobs);
        Ok(())
    }
}

/// Returns whether a job is a trial whose value is a metric of `eval_tasks` for its best weights.
fn is_ranked_by_best_tasks(job: &Job) -> bool {
    let settings = job.trial.and_then(|_| job.spec.to_recipe()).map(|recipe| recipe.evaluation);
    settings.is_some_and(|it| it.best.load_at_end && selects_by_tasks(&it))
}

/// Converts the error of a refused report to a code that tells the agent what to do.
fn refusal_of(error: &Error) -> v1::AckRefusal {
    match error {
        // The state refuses a report only if its attempt is not the current one.
        Error::Refused(_) => v1::AckRefusal::Stale,
        Error::Unready(_) => v1::AckRefusal::NotUploaded,
        _ => v1::AckRefusal::Invalid,
    }
}

fn read_report(change: Option<Change>) -> Result<Report, Error> {
    let missing = |name: &str| Error::Invalid(format!("the report's {name} is missing"));
    let artifact = |artifact: v1::Artifact| Artifact::try_from(artifact).map_err(Error::from);
    // The text may contain a trainer's log, and is shown in terminals.
    let plain = |c: &char| !c.is_control() || matches!(c, '\n' | '\t');
    let short = |text: String| text.chars().filter(plain).take(MESSAGE_CHARS_MAX).collect();
    Ok(match change.ok_or_else(|| missing("subject"))? {
        Change::Started(started) => Report::Started { steps_total: started.steps_total },
        Change::Checkpoint(checkpoint) => Report::Checkpoint { artifact: artifact(checkpoint)? },
        Change::Finished(finished) => Report::Finished {
            artifact: artifact(finished.artifact.ok_or_else(|| missing("artifact"))?)?,
            summary: Box::new(finished.summary.ok_or_else(|| missing("summary"))?.try_into()?),
        },
        Change::Failed(failed) => {
            let kind = v1::FailureKind::try_from(failed.kind)
                .map_err(|_| Error::Invalid(format!("failure kind {} is unknown", failed.kind)))
                .and_then(|kind| Ok(FailureKind::try_from(kind)?))?;
            let message = short(failed.message);
            let vram_bytes_peak = peak(failed.memory_bytes_peak, failed.peak_source)?;
            match kind {
                FailureKind::OutOfMemory => Report::OutOfMemory { message, vram_bytes_peak },
                kind => Report::Failed { kind, message, vram_bytes_peak },
            }
        }
        Change::Unreadable(unreadable) => Report::Unreadable { message: short(unreadable.message) },
        Change::Released(released) => Report::Released {
            message: short(released.message),
            vram_bytes_peak: peak(released.memory_bytes_peak, released.peak_source)?,
        },
    })
}
