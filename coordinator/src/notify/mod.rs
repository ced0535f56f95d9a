//! Notifications about jobs, sweeps, bookings, agents and disks ([`message::Kind`]).
//!
//! ```text
//!   ended job or sweep ──▶ Notifier ──▶ queue of each receiver ──▶ webhook, ntfy topic, program
//!                                         ├──▶ `notified`, read by the next leader
//!                                         └──▶ the job's log, after a failure
//! ```

pub(crate) mod agent_watch;
mod bookings;
mod delivery;
mod disks;
pub(crate) mod message;
pub(crate) mod outbox;
mod transport;

use std::collections::HashSet;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Instant;

use fleetune_scheduler::groups::sweeps_ended_since;
use fleetune_scheduler::state::agent_records::news::agent_news;
use fleetune_scheduler::state::log::record_change::RecordChange;
use fleetune_scheduler::state::sweep_control::count_repairs;
use fleetune_scheduler::state::{Command, Job, State, Sweep};
use fleetune_scheduler::sweep::control::losses_in;
use fleetune_scheduler::sweep::details::ranked_sweep;
use fleetune_scheduler::sweep::effect::idle_keys;
use fleetune_scheduler::sweep::progress::view_with;
use fleetune_shared::ending::Ending;
use fleetune_shared::secret::Secret;
use fleetune_shared::view::JobSummary;
use fleetune_shared::view_query::Importances;
use fleetune_shared::{JobId, NotifyTarget, NotifyUrl, SweepView, Work};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::journal::LogLine;
use agent_watch::AgentWatch;
use delivery::{Deliveries, Delivery};
pub(crate) use delivery::{edit_records, records_written};
use message::{Kind, Message, about_agents, about_job, about_sweep};
use outbox::Receiver;

/// Time after the end of a job in which a notification is still of use.
const AGE_MS_MAX: u64 = 3_600_000;

/// Sender of notifications.
pub(crate) struct Notifier {
    /// Receivers of all notifications.
    targets: Vec<NotifyTarget>,
    /// Events that need no notification any more, for all receivers or for one.
    done: HashSet<String>,
    deliveries: Deliveries,
    agents: AgentWatch,
}

impl Notifier {
    /// Starts the thread that delivers.
    pub(crate) fn new(targets: Vec<NotifyTarget>, folder: &Path) -> Self {
        let path = folder.join("notified");
        let known = std::fs::read_to_string(&path).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%error, "recent notifications may be repeated");
            }
            String::new()
        });
        let deliveries = Deliveries::start(path);
        Self {
            targets,
            done: known.lines().map(str::to_owned).collect(),
            deliveries,
            agents: AgentWatch::default(),
        }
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
        // Release 1ada988 recorded sweeps by name.
        coordinator.state(|state| {
            for sweep in state.sweeps().filter(|sweep| sweep.phase.is_final()) {
                if self.done.remove(&format!("sweep {}", sweep.spec.name)) {
                    self.done.insert(key_of(state, sweep));
                }
            }
        });
    }

    /// Notifies about a job if it has ended. Trials belong to the notification of their sweep.
    pub(crate) fn job_changed(&mut self, coordinator: &Coordinator, id: JobId) {
        let own = coordinator.state(|state| {
            let job = state.job(id).filter(|job| job.is_final() && job.spec.sweep.is_none())?;
            match &job.spec.to_work() {
                Work::Train { recipe } => Some(
                    recipe.notify.clone().filter(|_| !state.access().is_revoked(&job.spec.user)),
                ),
                Work::Merge(_) | Work::Eval(_) => Some(None),
                // Servers start and end all day.
                Work::Serve(_) => None,
            }
        });
        let Some(own) = own.filter(|_| !coordinator.is_isolated) else { return };
        self.notify(own, &format!("job {id}"), || {
            let job = coordinator.job_view(id)?;
            let mut listed = JobSummary::from(&job);
            if let Some(scores) = job.result_scores() {
                coordinator.journal.add_listed_scores(&mut listed, scores, true);
            }
            let stored = coordinator.state(|state| state.job(id).cloned())?;
            let ending = Ending::of_job(job.phase, coordinator.journal.stop_cause(&stored))?;
            Some((about_job(&job, ending, &listed), Some(id)))
        });
    }

    /// Notifies about sweeps that have ended, and logs the deliveries that have failed meanwhile.
    pub(crate) fn check_sweeps(&mut self, coordinator: &Coordinator) {
        if coordinator.is_isolated {
            return;
        }
        let now_ms = coordinator.clock.now_ms();
        let since_ms = now_ms.saturating_sub(AGE_MS_MAX);
        coordinator.state(|state| {
            for sweep in sweeps_ended_since(state, since_ms) {
                // A sweep that an earlier release accepted may name a program.
                let own = sweep.spec.recipe.notify_url().unwrap_or_default();
                let own = own.filter(|_| !state.access().is_revoked(&sweep.spec.user));
                self.notify(own, &key_of(state, sweep), || {
                    let view = view_with(state, &sweep.spec.name, Importances::Omitted, now_ms)?;
                    let idle = idle_keys(&sweep.spec.recipe);
                    let idle_keys = idle.into_iter().map(String::from).collect();
                    let losses = losses_in(state, &view);
                    let view = ranked_sweep(state, SweepView { idle_keys, losses, ..view });
                    let job = view.ranked().into_iter().find_map(|index| view.trials[index].job);
                    Some((about_sweep(&view), job))
                });
            }
        });
        while let Ok((job, text)) = self.deliveries.failures.try_recv() {
            if let Some(attempt) = coordinator.state(|state| Some(state.job(job)?.attempt)) {
                coordinator.journal.log(job, &LogLine { attempt, at_ms: now_ms, text });
            }
        }
    }

    /// Notifies about agents that have disappeared, are faulty or are back. The log gets the message
    /// first, so that no leader repeats it.
    pub(crate) async fn check_agents(&mut self, coordinator: &Coordinator) -> Result<(), Error> {
        if coordinator.is_isolated || !self.targets.iter().any(|it| Kind::Agent.reaches(it)) {
            return Ok(());
        }
        let now_ms = coordinator.clock.now_ms();
        let news = coordinator.state(|state| agent_news(state, now_ms));
        let due = self.agents.due(news, coordinator.lease, Instant::now());
        let Some(standing) = due.first().map(|news| news.standing) else { return Ok(()) };
        let agents = due.iter().map(|news| news.agent.clone()).collect();
        let notified = Command::AgentRecords(RecordChange::Notified { agents, standing });
        coordinator.propose(&notified).await?;
        self.agents.record(&due, Instant::now());
        let key = format!("agents {standing:?} at {now_ms}");
        self.notify(None, &key, || Some((about_agents(standing, &due), None)));
        Ok(())
    }

    /// Queues a message for each receiver that has not had it. `message` also returns the job whose
    /// log reports a failure.
    fn notify(
        &mut self,
        own: Option<NotifyUrl>,
        key: &str,
        message: impl FnOnce() -> Option<(Message, Option<JobId>)>,
    ) {
        if (self.targets.is_empty() && own.is_none()) || !self.done.insert(key.to_owned()) {
            return;
        }
        let Some((message, job)) = message() else { return };
        let own = own.map(|url| (Some(message.user.clone()), NotifyTarget::from(url)));
        let targets = self.targets.iter().filter(|it| message.kind.reaches(it));
        for (user, target) in targets.map(|it| (None, it.clone())).chain(own) {
            let address = address_of(&target);
            let hash = blake3::hash(address.expose().as_bytes());
            let record = format!("{key} to {:.16}", hash.to_hex());
            if self.done.insert(record.clone()) {
                let delivery = Delivery { record, job, target, message: message.clone() };
                self.deliveries.push(Receiver { user, address }, delivery);
            }
        }
    }
}

/// Returns the text whose hash stands for a receiver in the stored records of deliveries.
fn address_of(target: &NotifyTarget) -> Secret<String> {
    match target {
        NotifyTarget::Webhook(url) => url.clone(),
        NotifyTarget::Ntfy(url) => format!("ntfy:{}", url.expose()).into(),
        NotifyTarget::Program(path) => path.display().to_string().into(),
    }
}

/// Identifies an end of a sweep. An extended sweep ends again, and a removed one frees its name.
fn key_of(state: &State, sweep: &Sweep) -> String {
    let key = format!("sweep {} {:?} +{}", sweep.spec.name, sweep.request.0, sweep.trials_added);
    match count_repairs(state, &sweep.spec.name) {
        0 => key,
        count => format!("{key} repair {count}"),
    }
}
