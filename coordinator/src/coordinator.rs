//! State that requests and the dispatcher share: the raft node, blobs, journals and open sessions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use fleetune_scheduler::state::log::timing::with_timing;
use fleetune_scheduler::state::{
    AccessChange, ClockReading, Command, Entry, Job, Phase, Reply, State, Submitted,
};
use fleetune_scheduler::sweep::stopped::exclusion;
use fleetune_scheduler::view;
use fleetune_shared::view::JobView;
use fleetune_shared::{Annotation, ArtifactFile, BlobHash, ByteSize, JobId, UserName};
use tokio_util::sync::CancellationToken;

use crate::answer_cache::AnswerCache;
use crate::clock::Clock;
use crate::copies::{Copies, Pinned};
use crate::downloads::Downloads;
use crate::ends_cache::EndsCache;
use crate::error::Error;
use crate::evaluation_files::{JudgeCache, ScorerCache};
use crate::fleet_state::{self, FleetState};
use crate::gateways::Gateways;
use crate::hub::HubFiles;
use crate::journal::Journal;
use crate::peers::Peers;
use crate::preflight::Preflights;
use crate::raft::storage::Disk;
use crate::raft::{Node, Proposal};
use crate::recent_checkpoints::RecentCheckpoints;
use crate::result_checks::CheckCache;
use crate::rules::CoordinatorRules;
use crate::security::Security;
use crate::servers::Servers;
use crate::sessions::Sessions;
use crate::sweep_turn::{SweepTurn, SweepTurns};
use crate::tasks::spawn_blocking;
use crate::uploads::PendingUploads;
use crate::waits::Waits;
use crate::watchers::Watchers;
use fleetune_blobs::{BlobStore, Presence};

/// Maximum size of a command. Raft accepts up to 64 MiB of uncommitted entries.
const COMMAND_BYTES_MAX: usize = 16 << 20;

pub(crate) struct Coordinator {
    /// Folder with all stored data.
    pub(crate) folder: PathBuf,
    pub(crate) node: Node<FleetState>,
    pub(crate) peers: Peers,
    pub(crate) blobs: BlobStore,
    pub(crate) copies: Copies,
    pub(crate) journal: Journal,
    pub(crate) sessions: Sessions,
    pub(crate) waits: Waits,
    pub(crate) downloads: Downloads,
    pub(crate) answers: AnswerCache,
    pub(crate) ends: EndsCache,
    pub(crate) scorers: ScorerCache,
    pub(crate) checks: CheckCache,
    pub(crate) judges: JudgeCache,
    pub(crate) recent_checkpoints: RecentCheckpoints,
    pub(crate) gateways: Gateways,
    pub(crate) servers: Arc<Servers>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) disk: Disk,
    pub(crate) uploads: PendingUploads,
    /// Absent unless the admin configured a hub.
    pub(crate) hub: Option<Arc<HubFiles>>,
    /// Absent if the program that runs this coordinator has no engine.
    pub(crate) preflights: Option<Preflights>,
    pub(crate) security: Security,
    /// Id of the cluster.
    pub(crate) cluster: String,
    /// Whether this is a copy for testing a backup, which must not act for the real fleet.
    pub(crate) is_isolated: bool,
    pub(crate) clock: Clock,
    pub(crate) heartbeat: Duration,
    pub(crate) lease: Duration,
    pub(crate) blob_age_min: Duration,
    pub(crate) keep_results: Option<Duration>,
    pub(crate) rules: CoordinatorRules,
    /// A removal holds it alone from its plan to its entry. Changes of tags and submissions with
    /// judges share it, so one that was acknowledged before a removal's entry protects its job.
    pub(crate) removal_turn: tokio::sync::RwLock<()>,
    pub(crate) sweep_turns: SweepTurns,
    /// Cancelled when the process stops.
    pub(crate) stopping: CancellationToken,
}

impl Coordinator {
    /// Returns whether this is the only member.
    pub(crate) fn is_alone(&self) -> bool {
        self.node.status().members.is_alone(self.node.id())
    }

    /// Reads the leader's clocks.
    pub(crate) fn reading(&self) -> ClockReading {
        self.clock.read(self.node.status().term)
    }

    /// Returns the local state, advanced to this moment.
    pub(crate) fn present_state(&self) -> State {
        self.state(|state| state.at(&self.reading()))
    }

    /// Decides about one command or several, and adds the time.
    pub(crate) fn entry(&self, changes: impl Into<Vec<Command>>) -> Entry {
        let mut changes: Vec<Command> = changes.into();
        let lost = changes.first().and_then(Command::may_lose);
        let silent_ms = lost.and_then(|it| self.sessions.silence_ms(it, &self.clock));
        let mut entry = self.state(|state| {
            let excluded = changes.first().and_then(|first| exclusion(state, first));
            changes.extend(excluded);
            state.decide(changes)
        });
        if let Some(Command::Report { job, .. }) = entry.changes.first() {
            let rates = self.journal.step_rates(*job);
            entry = self.state(|state| with_timing(state, entry, &rates));
        }
        entry.timed(Some(self.reading().of_agent(silent_ms, BTreeMap::new())))
    }

    /// Gives the job `id` the metrics of the job `from`, which it resumes, up to `step`. It reads files.
    pub(crate) fn inherit_journal(&self, id: JobId, from: JobId, step: u64) {
        self.journal.inherit_steps(id, from, step);
        self.state(|state| self.journal.note_resumed_parts(state, id, from, self.clock.now_ms()));
    }

    /// Notes why an attempt waits. The wait of a worker is shown as that of its job, unless the job has a GPU
    /// of its own.
    pub(crate) fn note_wait(&self, attempt: (JobId, fleetune_shared::Attempt), text: &str) {
        let whole = self.state(|state| {
            state
                .job_of_worker(attempt.0)
                .filter(|it| it.lease().is_none())
                .map(|it| (it.id, it.attempt))
        });
        self.waits.record(whole.unwrap_or(attempt), text, std::time::Instant::now());
    }

    /// Returns the refusal that a command would get, without writing to the log.
    pub(crate) fn try_out(&self, command: Command) -> Result<(), Error> {
        Ok(self.state(State::clone).apply_entry(self.entry(command)).reply.map(drop)?)
    }

    /// Decides about a command, and encodes both for the log.
    fn decide(&self, command: Command) -> Result<Proposal<Entry>, Error> {
        encode(&self.entry(command))
    }

    /// Counts files among a user's pending uploads. Returns an error beyond a quarter of the disk.
    /// Agents are no users and not limited, because they upload only checkpoints and results.
    pub(crate) fn count_uploads(
        &self,
        user: Option<&UserName>,
        files: &[(BlobHash, u64)],
    ) -> Result<(), Error> {
        let Some(user) = user else { return Ok(()) };
        let is_stored = |blob| !matches!(self.blobs.stat(blob), Ok(Presence::Absent) | Err(_));
        let remove_settled = |pending: &mut HashMap<BlobHash, u64>| {
            let needed = self.blobs_needed(&BTreeSet::new());
            pending.retain(|blob, _| !needed.contains(blob) && is_stored(*blob));
        };
        let limit = self.disk.bytes_total().unwrap_or(u64::MAX) / 4;
        files.iter().try_for_each(|file| self.uploads.add(user, *file, limit, remove_settled))
    }

    /// Returns an error once this member knows of its removal. After a recovery, removed members
    /// can still form a majority, whose changes the fleet never gets.
    pub(crate) fn require_membership(&self) -> Result<(), Error> {
        let why = "this coordinator was removed from its fleet, and accepts no changes";
        if self.peers.removed.is_cancelled() { Err(Error::Unavailable(why.into())) } else { Ok(()) }
    }

    async fn replicate(&self, proposal: Proposal<Entry>) -> Result<Reply, Error> {
        self.require_membership()?;
        let answer = self.node.propose(proposal).await;
        self.require_membership()?;
        Ok(answer??)
    }

    /// Replicates a command and returns its reply.
    pub(crate) async fn propose(&self, command: &Command) -> Result<Reply, Error> {
        self.replicate(self.decide(command.clone())?).await
    }

    /// Waits until the state has all earlier decisions about sweeps, and keeps out further ones.
    pub(crate) async fn sweep_turn(&self) -> Result<SweepTurn<'_>, Error> {
        let barrier = async {
            Box::pin(self.propose(&Command::Clock { now_ms: self.clock.now_ms() })).await.map(drop)
        };
        self.sweep_turns.take(barrier).await
    }

    /// Replicates a change of access, with the current time.
    pub(crate) async fn change_access(&self, change: AccessChange) -> Result<(), Error> {
        self.propose(&Command::Access { change, now_ms: self.clock.now_ms() }).await.map(drop)
    }

    /// Replicates an entry that is decided already.
    pub(crate) async fn propose_entry(&self, entry: &Entry) -> Result<Reply, Error> {
        self.replicate(encode(entry)?).await
    }

    /// Replicates commands in the given order. If one of them cannot be encoded, none is proposed.
    pub(crate) async fn propose_all(&self, commands: &[Command]) -> Vec<Result<Reply, Error>> {
        let encoded: Result<Vec<_>, _> =
            commands.iter().map(|command| self.decide(command.clone())).collect();
        match self.require_membership().and(encoded) {
            Ok(encoded) => {
                let answers = self.node.propose_all(encoded).await;
                answers
                    .into_iter()
                    .map(|answer| self.require_membership().and_then(|()| Ok(answer??)))
                    .collect()
            }
            Err(error) => vec![Err(error)],
        }
    }

    /// Replicates a submission with these input files and returns its reply. Returns an error if a
    /// file is not on a majority, or the disk is nearly full.
    pub(crate) async fn submit(
        self: &Arc<Self>,
        files: Vec<ArtifactFile>,
        changes: Vec<Command>,
        annotations: Vec<Annotation>,
    ) -> Result<Reply, Error> {
        let blobs = files.iter().map(|file| file.blob).collect();
        let (_pinned, proposal) = self.prepare(files, changes, annotations).await?;
        let reply = self.replicate(proposal).await?;
        // A refused job may be submitted again in another form.
        let is_refused = |outcome: &Submitted| matches!(outcome, Submitted::Refused(_));
        if !matches!(&reply, Reply::Submitted(outcomes) if outcomes.iter().any(is_refused)) {
            self.blobs.mark_referenced(&blobs);
        }
        Ok(reply)
    }

    /// Returns the error that [`Self::submit`] would return, without replicating the command.
    pub(crate) async fn require_submittable(
        self: &Arc<Self>,
        files: Vec<ArtifactFile>,
        changes: Vec<Command>,
        annotations: Vec<Annotation>,
    ) -> Result<(), Error> {
        self.prepare(files, changes, annotations).await.map(drop)
    }

    async fn prepare(
        self: &Arc<Self>,
        files: Vec<ArtifactFile>,
        changes: Vec<Command>,
        annotations: Vec<Annotation>,
    ) -> Result<(Pinned, Proposal<Entry>), Error> {
        // The hint of each refused job is a search with the estimator.
        let decide = |coordinator: &Self| {
            coordinator.require_space_on_majority()?;
            encode(&coordinator.entry(changes).annotated(annotations))
        };
        self.require_copies_after(files, decide).await
    }

    /// Reads the current local state. No lock is held meanwhile, so a slow `read` delays no other
    /// request.
    pub(crate) fn state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.node.state().state)
    }

    /// Reads the fleet's state, including all earlier acknowledged changes. Runs on a blocking
    /// thread, so that a slow read blocks no other request.
    pub(crate) async fn read_consistent<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.node.read_barrier().await?;
        self.read_local(read).await
    }

    /// Runs blocking work on this member without a read barrier, so the state may lack changes of
    /// other requests.
    pub(crate) async fn read_local<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let coordinator = Arc::clone(self);
        Ok(spawn_blocking(move || read(&coordinator)).await?)
    }

    /// Returns the view of a job with all details. Replies use `requests::Views`.
    pub(crate) fn job_view(&self, id: JobId) -> Option<JobView> {
        let liveness = self.sessions.liveness();
        let mut view =
            self.state(|state| state.job(id).map(|job| view::job(state, &liveness, job)))?;
        self.journal.add_progress(&mut view);
        Some(view)
    }

    /// Returns an error unless the blobs of all files are complete on this member.
    pub(crate) fn require_blobs<'a>(
        &self,
        files: impl IntoIterator<Item = &'a ArtifactFile>,
    ) -> Result<(), Error> {
        for file in files {
            let (name, blob) = (&file.name, file.blob);
            match self.blobs.stat(blob)? {
                Presence::Complete { bytes } if bytes == file.bytes.0 => {}
                Presence::Complete { bytes } => {
                    return Err(Error::Invalid(format!(
                        "`{name}` is declared with {} bytes, but its blob {} has {bytes}",
                        file.bytes.0,
                        blob.short()
                    )));
                }
                Presence::Partial { bytes } => {
                    return Err(Error::Unready(format!(
                        "only {bytes} of {} bytes of `{name}` (blob {}) are uploaded",
                        file.bytes.0,
                        blob.short()
                    )));
                }
                Presence::Absent => {
                    return Err(Error::Unready(format!(
                        "`{name}` (blob {}) is not uploaded; upload it first",
                        blob.short()
                    )));
                }
            }
        }
        Ok(())
    }

    /// Writes the result file of a job that [has one](has_result_file).
    pub(crate) fn write_result(&self, id: JobId) {
        let record = |state: &State| {
            serde_json::to_vec(state.job(id).filter(|job| has_result_file(job))?).ok()
        };
        self.journal.write_result(id, || self.state(record));
    }

    /// Writes missing result files: those of results from older versions, or from just before a
    /// power failure.
    pub(crate) fn write_missing_results(&self) {
        let kept = self.journal.jobs_with_result();
        let jobs: Vec<_> = self.state(|state| state.jobs().map(|job| job.id).collect());
        for job in jobs.into_iter().filter(|job| !kept.contains(job)) {
            self.write_result(job);
        }
    }
}

/// Returns whether a job has ended with a result or a checkpoint. Its result file makes them available even
/// without the database.
pub(crate) fn has_result_file(job: &Job) -> bool {
    job.keeps_checkpoint || matches!(job.phase, Phase::Succeeded { .. })
}

/// Encodes an entry for the log.
fn encode(entry: &Entry) -> Result<Proposal<Entry>, Error> {
    let proposal = fleet_state::encode(entry)
        .map_err(|error| Error::Invalid(format!("the request cannot be serialised: {error}")))?;
    let bytes = proposal.entry.len();
    if bytes > COMMAND_BYTES_MAX {
        let (found, limit) = (ByteSize(bytes as u64), ByteSize(COMMAND_BYTES_MAX as u64));
        return Err(Error::LimitExceeded(format!(
            "the request takes {found} in the log, expected at most {limit}; send it in parts"
        )));
    }
    Ok(proposal)
}
