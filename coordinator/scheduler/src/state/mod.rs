//! Replicated state of the fleet.
//!
//! Only [`State::apply_entry`] changes it. The state is deterministic: maps are ordered, time comes from
//! the command, and [`State::hash`] compares two nodes byte by byte.
//!
//! A clone is cheap for any number of jobs: the maps are persistent, and large values are copied on
//! write. Long reads therefore use a clone.

pub(crate) mod access;
pub(crate) mod accounting;
pub mod agent_records;
pub mod agents;
pub mod bookings;
mod clone_on_write;
mod effect;
mod group_index;
mod group_names;
pub mod group_stop;
mod history;
pub mod host_links;
pub mod idle_fleet;
pub mod jobs;
pub mod kept_tags;
pub mod lent_hours;
pub mod log;
pub mod moves;
mod pipeline;
pub mod pipeline_control;
pub mod queue;
pub mod register_stage;
pub mod registry;
pub mod speed;
pub mod stored;
mod sweep;
pub mod sweep_control;
pub mod training_workers;
pub mod transitions;
pub(crate) mod trial_tests;
pub mod workers;

use std::collections::BTreeMap;
use std::io::BufWriter;

use fleetune_shared::host_link::HostLink;
use fleetune_shared::lent_hours::LentHours;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{Accuracy, AgentName, AttemptStats, BlobHash, GpuFamily, JobId};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

pub use access::{Access, AccessChange, Admission, SecretHash};
pub use accounting::usage::Usage;
pub(crate) use accounting::usage::{CurrentUsage, FairShareUsage};
pub use agents::agent::Agent;
pub use agents::allocations::{Allocations, Reservation};
pub use effect::{Applied, Effect, Refusal, Reply, StopReason, Submitted};
pub use history::{HistoryPoint, JOBS_SKIPPED_MIN, NewHistory};
pub(crate) use jobs::defaults::{add_tower_of_merge, estimates, evaluated_as};
pub use jobs::faults::{Avoid, Health};
pub(crate) use jobs::job::Role;
pub use jobs::job::{
    Caps, Failure, Job, Lease, Phase, Progress, ReservationBasis, StopRequest, TrialOf, TrialRung,
};
pub use jobs::stop_result::StopResult;
pub use jobs::stored_spec::StoredSpec;
pub use log::command::{ActiveAttempt, Command, LoopChange, Report};
pub use log::entry::Entry;
pub use log::receipts::Receipt;
pub use log::uptime::ClockReading;
pub(crate) use pipeline::free_name;
pub use pipeline::{Pipeline, RegisterEnd, Stage, StageStart};
pub use queue::fair_share::effective_priority;
pub(crate) use queue::fair_share::{FairShareQueue, QueueOrder, Turn};
pub use queue::fit::Obstacle;
pub(crate) use queue::fit::{Avoidance, GpuPlan, Hosts, Room};
pub(crate) use queue::index::ResourceRequest;
pub use sweep::{Exclusion, Sweep, SweepTrial, TrialCopy, TrialStart, Values};

use accounting::ledger::Ledger;
use accounting::limits::FleetLimits;
use agent_records::AgentRecords;
use agents::autoscalers::Autoscalers;
use agents::temporary::TemporaryAgents;
use bookings::Bookings;
use clone_on_write::CloneOnWrite;
use group_stop::StoppedGroups;
use history::Timeline;
use jobs::list_index::ListIndex;
use kept_tags::KeptTags;
use log::receipts::Receipts;
use log::replies::Replies;
use log::uptime::Uptime;
use moves::Move;
use queue::index::{Index, JobClass};
use registry::Registry;
use stored::{StoredRegisterStage, add_register_stages, convert_in_stages};
use sweep_control::SweepRepairs;
use trial_tests::TestStages;
use workers::Share;

use crate::calibration::{EstimateCalibration, FittedTimings};

/// Replicated state of the fleet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Snapshot")]
pub struct State {
    /// Jobs by ID. IDs are assigned in order and never reused.
    #[serde(serialize_with = "jobs::snapshot_jobs::serialize")]
    jobs: OrdMap<JobId, CloneOnWrite<Job>>,
    /// Agents by name. Disconnected agents stay, to explain why jobs wait for their GPU.
    agents: OrdMap<AgentName, CloneOnWrite<Agent>>,
    /// Replies to submissions, repeated for retries. The oldest are removed.
    requests: Replies,
    /// Highest job ID assigned so far.
    next_job: u64,
    /// Number of stored replies so far, used to find the oldest.
    next_answer: u64,
    /// Time of the latest command.
    clock_ms: u64,
    /// Accrued usage by user, without current reservations.
    usages: OrdMap<String, Usage>,
    /// Corrections of memory estimates.
    corrections: CloneOnWrite<EstimateCalibration>,
    /// Latest timed attempts of each card.
    #[serde(skip_serializing_if = "FittedTimings::is_empty")]
    timings: FittedTimings,
    /// Users and admitted agents.
    access: CloneOnWrite<Access>,
    /// Sweeps by name.
    sweeps: OrdMap<String, CloneOnWrite<Sweep>>,
    /// Repeated trials, by sweep.
    #[serde(skip_serializing_if = "OrdMap::is_empty")]
    repairs: OrdMap<String, SweepRepairs>,
    /// Moves of jobs between GPUs. Those of a job that has ended stay until the next move.
    #[serde(skip_serializing_if = "OrdMap::is_empty")]
    moves: OrdMap<JobId, Vec<Move>>,
    /// Highest ID of a worker so far, or 0.
    #[serde(skip_serializing_if = "workers::is_none_yet")]
    last_worker: u64,
    /// The jobs that are workers of others.
    #[serde(skip_serializing_if = "OrdMap::is_empty")]
    workers: OrdMap<JobId, Share>,
    /// Pipelines by name.
    pipelines: OrdMap<String, CloneOnWrite<Pipeline>>,
    /// Stages with `trials: all`, by pipeline.
    #[serde(skip_serializing_if = "OrdMap::is_empty")]
    trial_tests: OrdMap<String, Vec<TestStages>>,
    /// Sweeps and pipelines that begin nothing more.
    #[serde(skip_serializing_if = "StoppedGroups::is_empty")]
    stopped_groups: StoppedGroups,
    /// Attempts that an agent had when it joined, and that were not the current ones. After a
    /// restore, their numbers would be issued again.
    fenced: OrdMap<AgentName, Vec<ActiveAttempt>>,
    /// Limits of users.
    limits: FleetLimits,
    /// Tags that protect jobs from removal.
    #[serde(skip_serializing_if = "KeptTags::is_empty")]
    kept_tags: KeptTags,
    /// Time on GPUs of ended attempts.
    ledger: Ledger,
    /// Hours and incidents of each agent.
    #[serde(skip_serializing_if = "AgentRecords::is_empty")]
    agent_records: AgentRecords,
    /// Bookings of whole GPUs.
    #[serde(skip_serializing_if = "Bookings::is_empty")]
    bookings: Bookings,
    /// Receipts of the latest other requests.
    #[serde(skip_serializing_if = "Receipts::is_empty")]
    receipts: Receipts,
    /// Time that leaders have measured.
    #[serde(skip_serializing_if = "Uptime::is_empty")]
    uptime: Uptime,
    /// Epochs that the state has come through, and its last backup.
    #[serde(skip_serializing_if = "Timeline::is_empty")]
    timeline: Timeline,
    /// Names of temporary agents, and the GPUs that they had lately.
    #[serde(skip_serializing_if = "TemporaryAgents::is_empty")]
    temporary_agents: CloneOnWrite<TemporaryAgents>,
    /// GPUs that autoscalers can bring.
    #[serde(skip_serializing_if = "Autoscalers::is_empty")]
    autoscalers: CloneOnWrite<Autoscalers>,
    /// Hours of the GPUs that are not always lent.
    #[serde(skip_serializing_if = "OrdMap::is_empty")]
    lent_hours: OrdMap<AgentName, LentHours>,
    /// Buses and lockable memory of the agents that have measured any.
    #[serde(skip_serializing_if = "OrdMap::is_empty")]
    host_links: OrdMap<AgentName, HostLink>,
    /// Registered models.
    #[serde(skip_serializing_if = "Registry::is_empty")]
    registry: Registry,
    /// Whether a client has built it from views, without a log.
    #[serde(skip)]
    is_from_views: bool,
    /// Derived data, rebuilt when a snapshot is read.
    #[serde(skip)]
    index: Index,
}

/// State in a snapshot. Fields missing in older snapshots get default values.
#[derive(Deserialize)]
struct Snapshot {
    #[serde(deserialize_with = "jobs::snapshot_jobs::deserialize")]
    jobs: Vec<CloneOnWrite<Job>>,
    agents: BTreeMap<AgentName, Agent>,
    requests: Replies,
    next_job: u64,
    next_answer: u64,
    #[serde(default)]
    clock_ms: u64,
    #[serde(default)]
    usages: BTreeMap<String, Usage>,
    #[serde(default)]
    corrections: EstimateCalibration,
    #[serde(default)]
    timings: FittedTimings,
    #[serde(default)]
    access: Access,
    #[serde(default)]
    sweeps: BTreeMap<String, Sweep>,
    #[serde(default)]
    repairs: OrdMap<String, SweepRepairs>,
    #[serde(default)]
    moves: OrdMap<JobId, Vec<Move>>,
    #[serde(default)]
    last_worker: u64,
    #[serde(default)]
    workers: OrdMap<JobId, Share>,
    #[serde(default)]
    pipelines: BTreeMap<String, Pipeline>,
    #[serde(default)]
    trial_tests: OrdMap<String, Vec<TestStages>>,
    #[serde(default)]
    register_stages: BTreeMap<String, StoredRegisterStage>,
    #[serde(default)]
    stopped_groups: StoppedGroups,
    #[serde(default)]
    fenced: OrdMap<AgentName, Vec<ActiveAttempt>>,
    #[serde(default)]
    limits: FleetLimits,
    #[serde(default)]
    kept_tags: KeptTags,
    ledger: Option<Ledger>,
    #[serde(default)]
    agent_records: AgentRecords,
    #[serde(default)]
    bookings: Bookings,
    #[serde(default)]
    receipts: Receipts,
    #[serde(default)]
    timeline: Timeline,
    #[serde(default)]
    uptime: Uptime,
    #[serde(default)]
    temporary_agents: TemporaryAgents,
    #[serde(default)]
    autoscalers: Autoscalers,
    #[serde(default)]
    lent_hours: OrdMap<AgentName, LentHours>,
    #[serde(default)]
    host_links: OrdMap<AgentName, HostLink>,
    #[serde(default)]
    registry: Registry,
}

impl From<Snapshot> for State {
    fn from(stored: Snapshot) -> Self {
        let Snapshot {
            mut jobs,
            mut agents,
            requests,
            next_job,
            next_answer,
            clock_ms,
            usages,
            corrections,
            timings,
            access,
            sweeps,
            repairs,
            moves,
            last_worker,
            workers,
            mut pipelines,
            trial_tests,
            register_stages,
            stopped_groups,
            fenced,
            limits,
            kept_tags,
            ledger,
            agent_records,
            bookings,
            receipts,
            uptime,
            timeline,
            temporary_agents,
            autoscalers,
            lent_hours,
            host_links,
            mut registry,
        } = stored;
        registry.numbers_lost = timeline.versions_lost;
        add_register_stages(&mut pipelines, register_stages);
        convert_in_stages(pipelines.values_mut().flat_map(|it| &mut it.spec.stages));
        let ledger = ledger.unwrap_or_else(|| Ledger::of(jobs.iter().map(|job| &**job)));
        let mut index = Index::default();
        for job in &mut jobs {
            job.caps = limits.caps(job);
            index.add(job);
            if let Some(lease) = job.lease()
                && let Some(agent) = agents.get_mut(&lease.agent)
            {
                agent.allocations.add(job, lease);
            }
        }
        for agent in agents.values_mut() {
            agent.family = GpuFamily::of(&agent.offer.gpu);
            index.recache(&agent.name, None, &agent.offer);
        }
        Self {
            jobs: jobs.into_iter().map(|job| (job.id, job)).collect(),
            agents: agents.into_iter().collect(),
            requests,
            next_job,
            next_answer,
            clock_ms,
            usages: usages.into_iter().collect(),
            corrections: corrections.into(),
            timings,
            access: access.into(),
            sweeps: sweeps
                .into_iter()
                .map(|(name, sweep)| (name, CloneOnWrite::from(sweep)))
                .collect(),
            repairs,
            moves,
            last_worker,
            workers,
            pipelines: pipelines
                .into_iter()
                .map(|(name, it)| (name, CloneOnWrite::from(it)))
                .collect(),
            trial_tests,
            stopped_groups,
            fenced,
            limits,
            kept_tags,
            ledger,
            agent_records,
            bookings,
            receipts,
            uptime,
            timeline,
            temporary_agents: temporary_agents.restored().into(),
            lent_hours,
            host_links,
            registry,
            autoscalers: autoscalers.restored().into(),
            is_from_views: false,
            index,
        }
        .with_indexed_groups()
        .with_roles()
    }
}

impl State {
    /// Returns all jobs, oldest first.
    pub fn jobs(&self) -> impl DoubleEndedIterator<Item = &Job> {
        self.jobs.values().map(|job| &**job)
    }

    /// Returns a job.
    #[must_use]
    pub fn job(&self, id: JobId) -> Option<&Job> {
        self.jobs.get(&id).map(|job| &**job)
    }

    /// Returns the highest job ID assigned so far.
    #[must_use]
    pub fn last_job(&self) -> JobId {
        JobId(self.next_job)
    }

    /// Returns all agents, sorted by name.
    pub fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.agents.values().map(|agent| &**agent)
    }

    /// Returns an agent.
    #[must_use]
    pub fn agent(&self, name: &AgentName) -> Option<&Agent> {
        self.agents.get(name).map(|agent| &**agent)
    }

    /// Returns the jobs with a reservation on an agent's GPU.
    pub fn jobs_on<'a>(&'a self, agent: &AgentName) -> impl Iterator<Item = &'a Job> {
        let reservations =
            self.agents.get(agent).map(|agent| agent.allocations.reservations.iter());
        reservations.into_iter().flatten().filter_map(|reservation| self.job(reservation.job))
    }

    /// Returns the reserved memory of an agent's GPU, in bytes.
    #[must_use]
    pub fn vram_bytes_reserved(&self, agent: &AgentName) -> u64 {
        self.agents.get(agent).map_or(0, |agent| agent.allocations.vram_bytes)
    }

    /// Returns the corrections of memory estimates.
    #[must_use]
    pub fn corrections(&self) -> &EstimateCalibration {
        &self.corrections
    }

    /// Returns the users and admitted agents.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Returns the time of the latest command.
    #[must_use]
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// Returns the fair-share usage of a user in MiB·s: accrued usage plus current reservations.
    /// Users with less usage go first.
    #[must_use]
    pub fn fair_share_usage(&self, user: &str, now_ms: u64) -> u64 {
        self.share(user).at(now_ms)
    }

    /// Returns the accrued and current usage of a user.
    pub(crate) fn share(&self, user: &str) -> FairShareUsage {
        let usage = self.usages.get(user).copied().unwrap_or_default();
        let mut current = self.index.current_usage.get(user).copied().unwrap_or_default();
        for grant in self.grants_of(user) {
            current.add(grant.gpu.vram_bytes_total.0, grant.since_ms);
        }
        FairShareUsage { usage, current }
    }

    /// Returns the jobs in a phase.
    pub(crate) fn in_phase(&self, phase: JobPhase) -> OrdSet<JobId> {
        self.index.phases.get(&phase).cloned().unwrap_or_default()
    }

    /// Returns the jobs with a stored result.
    pub(crate) fn results(&self) -> OrdSet<JobId> {
        self.index.results.clone()
    }

    /// Returns the servers, also those that have ended, newest first.
    pub fn servers(&self) -> impl Iterator<Item = &Job> {
        self.index.servers.iter().rev().filter_map(|id| self.job(*id))
    }

    /// Returns the jobs by user, name and evaluated job.
    pub(crate) fn lists(&self) -> &ListIndex {
        &self.index.lists
    }

    /// Returns the jobs of a sweep.
    #[must_use]
    pub fn in_sweep(&self, sweep: &str) -> OrdSet<JobId> {
        self.index.sweeps.get(sweep).cloned().unwrap_or_default()
    }

    /// Returns statistics of ended attempts, by agent.
    pub(crate) fn attempt_stats(&self) -> impl Iterator<Item = (&AgentName, &AttemptStats)> {
        self.index.attempt_stats.iter().map(|(agent, stats)| (agent, &**stats))
    }

    /// Returns how accurate the reservations on an agent's GPU were.
    pub(crate) fn accuracy(&self, agent: &AgentName) -> Accuracy {
        self.index.attempt_stats.get(agent).map(|stats| stats.accuracy()).unwrap_or_default()
    }

    /// Returns the groups of equivalent waiting jobs.
    pub(crate) fn classes(&self) -> impl Iterator<Item = &JobClass> {
        self.index.classes.keys()
    }

    /// Returns the same groups, each with its oldest job.
    pub(crate) fn oldest_of_classes(&self) -> impl Iterator<Item = (&JobClass, &Job)> {
        let classes = self.index.classes.iter();
        classes.filter_map(|(class, jobs)| Some((class, self.job(*jobs.keys().next()?)?)))
    }

    /// Returns the agents that cache each blob.
    pub(crate) fn caches(&self) -> &OrdMap<BlobHash, OrdSet<AgentName>> {
        &self.index.caches
    }

    /// Returns the lowest priority of a job with a reservation.
    pub(crate) fn least_urgent_reserved(&self) -> Option<i32> {
        self.index.reserved.keys().next().copied()
    }

    /// Returns whether other jobs were preempted for this one.
    #[must_use]
    pub fn has_pending_preemption(&self, job: JobId) -> bool {
        self.index.preempted_for.contains_key(&job)
    }

    /// Returns the waiting jobs in scheduling order, assuming that each one is placed.
    #[must_use]
    pub fn queue(&self) -> Vec<&Job> {
        QueueOrder::of(self).jobs.into_iter().filter_map(|id| self.job(id)).collect()
    }

    /// Returns the BLAKE3 hash of the whole state. Nodes that applied the same log have the same
    /// hash.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new();
        serde_json::to_writer(BufWriter::new(&mut hasher), self)
            .expect("the keys of the state's maps are text or numbers");
        *hasher.finalize().as_bytes()
    }
}
