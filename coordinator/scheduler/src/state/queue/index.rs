//! Indexes that avoid a scan of all jobs. They are derived from the state, never stored and never
//! hashed.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::Estimate;
use fleetune_shared::recipe::reward::Target;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{
    AgentName, AttemptStats, BlobHash, ByteSize, Device, JobId, JobSpec, Offer, Requirements,
};
use imbl::{OrdMap, OrdSet};

use crate::calibration::JobKey;
use crate::state::accounting::limits::LimitIndex;
use crate::state::accounting::usage::CurrentUsage;
use crate::state::group_index::{GroupIndex, StagePart};
use crate::state::jobs::faults::RETRY_MS;
use crate::state::jobs::host_need::HostNeed;
use crate::state::jobs::job::Role;
use crate::state::jobs::list_index::{ListIndex, remove_from_set};
use crate::state::jobs::models::ModelIndex;
use crate::state::jobs::stored_spec::Commons;
use crate::state::{Agent, Avoid, CloneOnWrite, Job};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Index {
    /// Parts of specifications that jobs share.
    commons: Commons,
    /// Waiting jobs with their submission time.
    pub(crate) classes: OrdMap<JobClass, OrdMap<JobId, u64>>,
    /// Current usage by user.
    pub(crate) current_usage: OrdMap<String, CurrentUsage>,
    /// Jobs that count towards limits.
    pub(crate) limited: LimitIndex,
    /// Number of reservations by job priority.
    pub(crate) reserved: OrdMap<i32, usize>,
    /// Number of jobs preempted for each waiting job.
    pub(crate) preempted_for: OrdMap<JobId, usize>,
    /// Agents that cache each blob.
    pub(crate) caches: OrdMap<BlobHash, OrdSet<AgentName>>,
    /// Jobs by phase.
    pub(crate) phases: OrdMap<JobPhase, OrdSet<JobId>>,
    /// Jobs with a stored result.
    pub(crate) results: OrdSet<JobId>,
    /// Jobs by base model and user.
    pub(crate) models: ModelIndex,
    /// Jobs that wait for the result of their stop.
    pub(crate) stopping: OrdSet<JobId>,
    /// Jobs that have workers, or all their parts.
    pub(crate) wholes: OrdSet<JobId>,
    /// Loops that have neither ended nor been asked to stop.
    pub(crate) open_loops: OrdSet<JobId>,
    /// Servers, also those that have ended.
    pub(crate) servers: OrdSet<JobId>,
    /// Jobs by sweep.
    pub(crate) sweeps: OrdMap<String, OrdSet<JobId>>,
    /// Jobs that have not ended, by sweep.
    pub(crate) unfinished_trials: OrdMap<String, OrdSet<JobId>>,
    /// Sweeps by time, user, phase and request.
    pub(crate) sweep_groups: GroupIndex,
    /// Pipelines in the same orders.
    pub(crate) pipeline_groups: GroupIndex,
    /// Jobs and sweeps of stages, with the names of their pipelines.
    pub(crate) stage_parts: OrdSet<(StagePart, String)>,
    /// Jobs by user, name and evaluated job.
    pub(crate) lists: ListIndex,
    /// Statistics of ended attempts, by agent.
    pub(crate) attempt_stats: OrdMap<AgentName, CloneOnWrite<AttemptStats>>,
}

/// Group of waiting jobs that differ only in age.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobClass {
    pub(crate) priority: i32,
    pub(crate) user: String,
    pub(crate) request: ResourceRequest,
    /// Earliest time of the next attempt; 0 for jobs that have not failed.
    pub(crate) retry_ms: u64,
}

/// Properties of a job that decide where it can run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ResourceRequest {
    /// Estimated memory by device, not corrected. For a job that may stream it is the least.
    pub(crate) needs: Vec<(Device, u64)>,
    /// Memory needed on the agent's machine.
    pub(crate) host: HostNeed,
    /// Calibration key; `None` for servers, with offloading, and after an out-of-memory retry.
    pub(crate) estimate_key: Option<JobKey>,
    /// Maximum work of the job, rounded up to limit the number of distinct requests. `None` with
    /// images, whose work it does not count.
    pub(crate) work: Option<u64>,
    pub(crate) requirements: Option<Requirements>,
    /// Whether the job is a server.
    pub(crate) is_server: bool,
    /// Programs and URLs that the agent's owner must allow.
    pub(crate) reward_targets: BTreeSet<Target>,
    /// Agents to avoid after earlier attempts.
    pub(crate) avoids: BTreeMap<AgentName, Avoid>,
    /// Whether the job has had its regular retries. It then avoids agents even if there is no other.
    pub(crate) awaits_other_machine: bool,
}

impl ResourceRequest {
    pub(crate) fn of(spec: &JobSpec) -> Self {
        Self::new(spec, HostNeed::of(spec), spec.work_max())
    }

    fn new(spec: &JobSpec, host: HostNeed, work: Option<u64>) -> Self {
        let is_server = spec.kind().serves();
        let offloads = host.streaming.is_some()
            || spec.recipe().is_some_and(|recipe| recipe.offloads(Device::Cuda));
        let need = |(device, estimate): (&Device, &Estimate)| {
            let least = host.level_within(*device, ByteSize(0));
            (*device, least.map_or(estimate.total(), |level| level.need).0)
        };
        let key = JobKey::of(spec);
        let work = work.filter(|_| key.is_some_and(JobKey::is_text));
        Self {
            is_server,
            reward_targets: spec.reward_targets(),
            needs: spec.estimates.iter().map(need).collect(),
            host,
            estimate_key: key.filter(|_| !is_server && !offloads),
            work: work.and_then(u64::checked_next_power_of_two),
            requirements: spec.requirements().filter(|r| **r != Requirements::default()).cloned(),
            avoids: BTreeMap::new(),
            awaits_other_machine: false,
        }
    }

    /// Returns the resource request of a job at its retry stage.
    pub(crate) fn for_job(job: &Job) -> Self {
        let request = Self::new(&job.spec.common.spec, job.host_need(), job.work_max());
        let mut request = Self { avoids: job.avoids.clone(), ..request };
        if !request.is_server && job.machine_failures as usize > RETRY_MS.len() {
            request.await_other_machine();
        }
        let Some(adapted) = job.oom_retry.adapted() else { return request };
        let need = |device: &Device| Some((*device, adapted.vram_bytes_needed(*device)?.0));
        let needs = adapted.estimates.keys().filter_map(need).collect();
        Self { needs, estimate_key: None, ..request }
    }

    /// Avoids all agents with a failure for as long as the last, so that the job reaches every other.
    fn await_other_machine(&mut self) {
        self.awaits_other_machine = true;
        let is_fault = |avoid: &Avoid| matches!(avoid, Avoid::Fault { .. });
        if let Some(last) = self.avoids.values().copied().filter(is_fault).max() {
            self.avoids.values_mut().filter(|it| is_fault(it)).for_each(|it| *it = last);
        }
    }

    /// Returns the estimated memory, not corrected.
    pub(crate) fn estimated(&self, device: Device) -> Option<ByteSize> {
        self.needs.iter().find(|(d, _)| *d == device).map(|(_, bytes)| ByteSize(*bytes))
    }

    /// Returns whether an agent's owner allows the job's rewards.
    pub(super) fn has_permission_of(&self, agent: &Agent) -> bool {
        self.reward_targets.iter().all(|target| agent.offer.allowed_rewards.allows(target))
    }

    /// Returns the flags that an agent's owner must add to allow the job's rewards, if any.
    pub(crate) fn missing_flags(&self, agent: &Agent) -> Option<String> {
        agent.offer.allowed_rewards.missing_flags(&self.reward_targets)
    }

    /// Describes the first requirement of the job that an agent does not meet.
    pub(super) fn unmet_by(&self, agent: &Agent) -> Option<String> {
        self.requirements.as_ref()?.unmet(&agent.offer)
    }

    /// Returns whether an agent has declined the job, and has not joined again since.
    pub(super) fn is_declined_by(&self, agent: &Agent) -> bool {
        self.avoids.get(&agent.name) == Some(&Avoid::Unreadable { joined_ms: agent.joined_ms })
    }

    /// Returns until when other agents are preferred to this one, after a recent failed attempt.
    pub(super) fn avoids_until(&self, agent: &AgentName, now_ms: u64) -> Option<u64> {
        match self.avoids.get(agent)? {
            Avoid::Fault { until_ms } => Some(*until_ms).filter(|until_ms| now_ms < *until_ms),
            Avoid::Unreadable { .. } => None,
        }
    }

    pub(crate) fn anti_affinity(&self) -> Option<&str> {
        self.requirements.as_ref().and_then(|requirements| requirements.anti_affinity.as_deref())
    }
}

impl JobClass {
    pub(super) fn of(job: &Job) -> Self {
        let (request, retry_ms) = (ResourceRequest::for_job(job), job.retry_ms);
        Self { priority: job.priority(), user: job.spec.user.clone(), request, retry_ms }
    }

    /// Returns the times at which its jobs may be retried, or an avoided agent may be used again.
    pub(in crate::state) fn changes_ms(&self) -> impl Iterator<Item = u64> {
        let over = self.request.avoids.values().filter_map(|avoid| match avoid {
            Avoid::Fault { until_ms } => Some(*until_ms),
            Avoid::Unreadable { .. } => None,
        });
        over.chain([self.retry_ms])
    }
}

impl Index {
    /// Adds a job, which then shares the common part of its specification with equal ones.
    pub(in crate::state) fn add(&mut self, job: &mut Job) {
        self.commons.add(&mut job.spec.common);
        if !job.is_worker() {
            self.lists.add(job);
        }
        if matches!(job.caps.role, Role::Whole(_)) {
            self.wholes.insert(job.id);
        }
        self.limited.add(job);
        self.phases.entry(job.shown_phase()).or_default().insert(job.id);
        if job.has_result() {
            self.results.insert(job.id);
        }
        self.models.add(job);
        if job.spec.kind().serves() {
            self.servers.insert(job.id);
        }
        if let Some(sweep) = &job.spec.sweep {
            self.sweeps.entry(sweep.clone()).or_default().insert(job.id);
            if !job.is_final() {
                self.unfinished_trials.entry(sweep.clone()).or_default().insert(job.id);
            }
        }
        for record in &job.attempts {
            self.attempt_stats.entry(record.agent.clone()).or_default().add(record);
        }
        if job.spec.kind().is_scripted() && !job.is_final() && job.stop.is_none() {
            self.open_loops.insert(job.id);
        }
        if job.awaits_stop_result() {
            self.stopping.insert(job.id);
        }
        if job.is_waiting() {
            self.classes.entry(JobClass::of(job)).or_default().insert(job.id, job.submitted_ms);
        }
        if let Some(lease) = job.lease() {
            let holding = self.current_usage.entry(job.spec.user.clone()).or_default();
            holding.add(lease.vram_bytes.0, lease.since_ms);
            *self.reserved.entry(job.priority()).or_default() += 1;
            if let Some(preemptor) = lease.preempted_by {
                *self.preempted_for.entry(preemptor).or_default() += 1;
            }
        }
    }

    pub(in crate::state) fn remove(&mut self, job: &Job) {
        self.commons.remove(&job.spec.common);
        self.lists.remove(job);
        self.limited.remove(job);
        remove_from_set(&mut self.phases, &job.shown_phase(), &job.id);
        self.results.remove(&job.id);
        self.models.remove(job);
        self.servers.remove(&job.id);
        if let Some(sweep) = &job.spec.sweep {
            remove_from_set(&mut self.sweeps, sweep, &job.id);
            remove_from_set(&mut self.unfinished_trials, sweep, &job.id);
        }
        for record in &job.attempts {
            let empty = self.attempt_stats.get_mut(&record.agent).is_some_and(|stats| {
                stats.remove(record);
                stats.is_empty()
            });
            if empty {
                self.attempt_stats.remove(&record.agent);
            }
        }
        self.stopping.remove(&job.id);
        self.wholes.remove(&job.id);
        self.open_loops.remove(&job.id);
        if job.is_waiting() {
            let class = JobClass::of(job);
            let empty = self.classes.get_mut(&class).is_some_and(|jobs| {
                jobs.remove(&job.id);
                jobs.is_empty()
            });
            if empty {
                self.classes.remove(&class);
            }
        }
        if let Some(lease) = job.lease() {
            if let Some(holding) = self.current_usage.get_mut(&job.spec.user) {
                holding.remove(lease.vram_bytes.0, lease.since_ms);
                if holding.is_empty() {
                    self.current_usage.remove(&job.spec.user);
                }
            }
            decrement(&mut self.reserved, job.priority());
            if let Some(preemptor) = lease.preempted_by {
                decrement(&mut self.preempted_for, preemptor);
            }
        }
    }

    pub(in crate::state) fn recache(
        &mut self,
        agent: &AgentName,
        before: Option<&Offer>,
        now: &Offer,
    ) {
        let none = BTreeSet::new();
        let before = before.map_or(&none, |offer| &offer.blobs_cached);
        for blob in before.difference(&now.blobs_cached) {
            remove_from_set(&mut self.caches, blob, agent);
        }
        for blob in now.blobs_cached.difference(before) {
            self.caches.entry(*blob).or_default().insert(agent.clone());
        }
    }
}

fn decrement<K: Ord + Clone>(counts: &mut OrdMap<K, usize>, key: K) {
    if let Some(count) = counts.get_mut(&key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&key);
        }
    }
}
