//! Data of the live view: from the coordinator or a recording.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_proto::client::watch::JobEvent;
use fleetune_proto::{Client, ClientError, ErrorCode};
use fleetune_shared::overview::Overview;
use fleetune_shared::view::JobFilter;
use fleetune_shared::view_query::Importances;
use fleetune_shared::{AgentName, JobId};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use tokio_util::task::AbortOnDropHandle;

use super::messages::{Action, Subscriptions, Update};
use super::{Feed, members};
use crate::Failure;
use crate::fleet::evaluated;
use crate::output::{Wording, describe_cancelled, describe_stopped, now_ms, sanitize_line};
use crate::plot::{self, JobCurves};

/// Polling interval for the fleet.
const REFRESH: Duration = Duration::from_secs(1);

/// Line of a recording.
#[derive(Serialize, Deserialize)]
struct Recorded {
    at_ms: u64,
    update: Update,
}

/// Running tasks that send updates.
pub(super) struct Source {
    client: Option<Client>,
    sender: mpsc::Sender<Update>,
    /// Tasks that follow jobs, with whether they also read the log.
    jobs: HashMap<JobId, (bool, AbortOnDropHandle<()>)>,
    sweep: Option<(String, AbortOnDropHandle<()>)>,
    _feed: AbortOnDropHandle<()>,
}

impl Source {
    pub(super) async fn start(feed: Feed, sender: mpsc::Sender<Update>) -> Result<Self, Failure> {
        let (client, feed) = match feed {
            Feed::Replay(path) => {
                let file = File::open(&path).map_err(|error| Failure::io(&path, &error))?;
                (None, tokio::spawn(replay(BufReader::new(file), sender.clone())))
            }
            Feed::Live(client, record) => {
                // Connection errors are printed before the live view takes over the terminal.
                let first = client.overview().await?;
                let file = match record {
                    Some(path) => Some(create(&path)?),
                    None => None,
                };
                let (looking, target) = (client.clone(), sender.clone());
                (Some(client), tokio::spawn(poll(looking, first, target, file)))
            }
        };
        let feed = AbortOnDropHandle::new(feed);
        Ok(Self { client, sender, jobs: HashMap::new(), sweep: None, _feed: feed })
    }

    /// Follows the jobs and the sweep that are shown, and no others.
    pub(super) fn follow(&mut self, wants: Subscriptions) {
        let Some(client) = &self.client else { return };
        self.jobs.retain(|id, (log, _)| wants.jobs.get(id) == Some(log));
        for (id, log) in wants.jobs {
            self.jobs.entry(id).or_insert_with(|| {
                let task = tokio::spawn(follow_job(client.clone(), id, log, self.sender.clone()));
                (log, AbortOnDropHandle::new(task))
            });
        }
        if self.sweep.as_ref().map(|(name, _)| name) != wants.sweep.as_ref() {
            self.sweep = wants.sweep.map(|name| {
                let task = follow_sweep(client.clone(), name.clone(), self.sender.clone());
                (name, AbortOnDropHandle::new(tokio::spawn(task)))
            });
        }
    }

    /// Performs an action of the user. Its result is sent as a note.
    pub(super) fn perform(&self, action: Action) {
        let Some(client) = self.client.clone() else { return };
        let sender = self.sender.clone();
        let done = async move {
            let message = match action {
                Action::None | Action::Quit => return,
                Action::Cancel(id) => {
                    let cancelled = client.cancel(id).await;
                    cancelled.map(|job| {
                        describe_cancelled(&job)
                            .unwrap_or_else(|| format!("job {id} is {}", job.phase.as_str()))
                    })
                }
                Action::Stop(id) => {
                    let stopped = client.stop(id, None).await;
                    stopped.map(|job| describe_stopped(&job, None))
                }
                Action::Drain(name) => change(&client, &name, Change::Drain).await,
                Action::Pause(name) => change(&client, &name, Change::Pause).await,
                Action::Plot(id, steps, main) => {
                    let path = PathBuf::from(format!("job-{id}.svg"));
                    let curves = JobCurves { label: format!("job {id}"), steps, main };
                    let chart = plot::jobs(&[curves], &Wording::default());
                    let written = plot::write(&chart, &path);
                    Ok(match written {
                        Ok(()) => format!("wrote {}", path.display()),
                        Err(_) => format!("cannot write {}", path.display()),
                    })
                }
            };
            let note = message.unwrap_or_else(|error| error.message);
            let _ = sender.send(Update::Note(sanitize_line(&note))).await;
        };
        tokio::spawn(done);
    }
}

#[derive(Clone, Copy)]
enum Change {
    Drain,
    Pause,
}

/// Drains or pauses an agent, or ends that.
async fn change(client: &Client, name: &AgentName, change: Change) -> Result<String, ClientError> {
    let agents = client.agents().await?;
    let agent = agents.iter().find(|agent| agent.name == *name);
    let is_paused =
        agent.is_some_and(|it| it.offer.availability == fleetune_shared::Availability::Paused);
    let is_draining = agent.is_some_and(|it| it.draining);
    Ok(match change {
        Change::Drain => {
            let agent = client.drain(name, !is_draining).await?;
            let what = if agent.draining { "gets no new jobs" } else { "gets jobs again" };
            format!("{name} {what}")
        }
        Change::Pause => {
            client.pause(name, !is_paused).await?;
            format!("{name} is {}", if is_paused { "resumed" } else { "paused" })
        }
    })
}

fn create(path: &Path) -> Result<File, Failure> {
    File::create(path).map_err(|error| Failure::io(path, &error))
}

/// Polls the fleet and its coordinators. They are separate, because a member without a leader still
/// tells which others it reaches.
async fn poll(client: Client, first: Overview, sender: mpsc::Sender<Update>, file: Option<File>) {
    let (polled, updates) = mpsc::channel(1);
    tokio::select! {
        _ = async { tokio::join!(poll_fleet(&client, first, &polled), poll_members(&client, &polled)) } => {}
        () = pass_on(updates, sender, file) => {}
    }
}

async fn poll_fleet(client: &Client, first: Overview, sender: &mpsc::Sender<Update>) {
    let mut update = Update::Fleet(Box::new(first));
    let mut ticks = tokio::time::interval(REFRESH);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.tick().await;
    loop {
        if sender.send(update).await.is_err() {
            return;
        }
        ticks.tick().await;
        update = match client.overview().await {
            Ok(fleet) => Update::Fleet(Box::new(fleet)),
            Err(error) => Update::Note(sanitize_line(&error.message)),
        };
    }
}

/// Sends the state of the coordinators after each change. `poll_fleet` reports failed connections.
async fn poll_members(client: &Client, sender: &mpsc::Sender<Update>) {
    let mut shown = Vec::new();
    loop {
        let notes = client.health().await.map(|fleet| members::notes(&fleet));
        if let Some(notes) = notes.ok().filter(|notes| *notes != shown) {
            shown.clone_from(&notes);
            let _ = sender.send(Update::Members(notes)).await;
        }
        tokio::time::sleep(REFRESH).await;
    }
}

/// Passes updates to the view, and writes them to the recording.
async fn pass_on(
    mut updates: mpsc::Receiver<Update>,
    sender: mpsc::Sender<Update>,
    mut record: Option<File>,
) {
    while let Some(update) = updates.recv().await {
        if let Some(file) = &mut record {
            let line = Recorded { at_ms: now_ms(), update: update.clone() };
            let written = serde_json::to_writer(&mut *file, &line).map_err(std::io::Error::other);
            if written.and_then(|()| file.write_all(b"\n")).is_err() {
                let _ = sender.send(Update::Note("the recording has stopped".into())).await;
                record = None;
            }
        }
        if sender.send(update).await.is_err() {
            return;
        }
    }
}

/// Sends the updates of a recording at their original speed.
async fn replay(lines: BufReader<File>, sender: mpsc::Sender<Update>) {
    let mut before = None;
    for line in lines.lines().map_while(Result::ok) {
        let Ok(Recorded { at_ms, update }) = serde_json::from_str(&line) else { continue };
        let pause = before.map_or(0, |before| at_ms.saturating_sub(before));
        tokio::time::sleep(Duration::from_millis(pause)).await;
        before = Some(at_ms);
        if sender.send(update).await.is_err() {
            return;
        }
    }
    let _ = sender.send(Update::Note("the recording has ended".into())).await;
}

async fn follow_job(client: Client, id: JobId, log: bool, sender: mpsc::Sender<Update>) {
    if log && let Ok(why) = client.explain(id).await {
        let _ = sender.send(Update::Explained(id, Box::new(why))).await;
    }
    if sender.send(Update::LogBegins(id)).await.is_err() {
        return;
    }
    let mut watch = client.watch(id, log);
    loop {
        let event = match watch.next().await {
            Ok(Some(event)) => event,
            // `poll_fleet` reports a coordinator that is down, and the view outlasts it.
            Err(error) if error.code == ErrorCode::Unavailable => {
                tokio::time::sleep(REFRESH).await;
                continue;
            }
            Ok(None) | Err(_) => return,
        };
        let update = match event {
            JobEvent::Job(job) => {
                if let Ok(Some(what)) = evaluated(&client, &job).await {
                    let _ = sender.send(Update::Evaluates(id, what)).await;
                }
                Update::Job(job)
            }
            JobEvent::Metrics(metrics) => Update::Step(id, metrics),
            JobEvent::Samples(samples) => Update::Samples(id, samples),
            JobEvent::Log(line) => Update::Log(id, sanitize_line(&line.text)),
        };
        if sender.send(update).await.is_err() {
            return;
        }
    }
}

async fn follow_sweep(client: Client, name: String, sender: mpsc::Sender<Update>) {
    loop {
        if let Ok(sweep) = client.sweep_with(&name, Importances::Computed).await {
            let _ = sender.send(Update::Sweep(Box::new(sweep))).await;
        }
        let filter = JobFilter { sweep: Some(name.clone()), ..JobFilter::default() };
        if let Ok(page) = client.jobs(filter).await
            && sender.send(Update::Trials(name.clone(), page.jobs)).await.is_err()
        {
            return;
        }
        tokio::time::sleep(REFRESH * 2).await;
    }
}
