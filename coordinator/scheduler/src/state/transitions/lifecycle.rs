//! Transitions in the lifecycle of a job (see `crate::state::jobs::job`).

use std::collections::BTreeMap;

use fleetune_shared::view::JobPhase;
use fleetune_shared::{
    AgentName, Annotation, Artifact, ArtifactKind, Attempt, AttemptEnd, BlobHash, FailureKind,
    InputRole, JobId, JobSpec, Lineage,
};

use crate::oom_retry::{OomRetry, RetryDecision};
use crate::state::jobs::faults::AVOID_MS;
use crate::state::log::entry::Consequences;
use crate::state::log::record::{Measured, end_of};
use crate::state::{Avoid, Effect, Failure, Job, Lease, Phase, Progress, Report, StopReason};

impl Job {
    pub(in crate::state) fn accepted(id: JobId, spec: JobSpec, now_ms: u64) -> Self {
        Self {
            id,
            spec: spec.into(),
            submitted_ms: now_ms,
            started_ms: None,
            ended_ms: None,
            attempt: Attempt::default(),
            phase: Phase::Queued,
            checkpoint: None,
            steps_total: None,
            machine_failures: 0,
            readers: Default::default(),
            retry_ms: 0,
            avoids: BTreeMap::new(),
            failure: None,
            progress: None,
            attempts: Vec::new(),
            gpu_ms_unrecorded: 0,
            caps: Default::default(),
            oom_retry: OomRetry::Original,
            files_removed_ms: None,
            removed_parents: Vec::new(),
            trial: None,
            stop: None,
            resumed_from: None,
            annotation: Annotation::default(),
            keeps_checkpoint: false,
            saves: Vec::new(),
            ended_workers: BTreeMap::new(),
        }
    }

    /// Applies a report of the current attempt, with its consequences.
    pub(in crate::state) fn apply_report(
        &mut self,
        agent: &AgentName,
        report: Report,
        decided: Consequences,
        now_ms: u64,
    ) {
        if let Some(end) = end_of(&report) {
            self.record(end, Measured::of(&report), now_ms);
        }
        let stop = self.stop.clone();
        match report {
            Report::Started { steps_total } => {
                self.steps_total = (!self.spec.kind().is_scripted()).then_some(steps_total);
                self.started_ms.get_or_insert(now_ms);
                if let Phase::Assigned(lease) = &self.phase {
                    self.phase = Phase::Running(lease.clone());
                    let step = self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.step);
                    self.progress = Some(Progress { began: (step, now_ms), last: (step, now_ms) });
                }
            }
            Report::Checkpoint { artifact } => {
                if self.is_progress(&artifact) {
                    if let Some(progress) = &mut self.progress {
                        progress.last = (artifact.step, now_ms.max(progress.began.1));
                    }
                    self.checkpoint = Some(artifact);
                    self.machine_failures = 0;
                    self.avoids.retain(|_, avoid| !avoid.is_over(now_ms));
                }
            }
            Report::Finished { artifact, summary } if artifact.kind == ArtifactKind::Checkpoint => {
                self.failure = None;
                self.machine_failures = 0;
                self.checkpoint = Some(artifact);
                self.phase = Phase::Paused { agent: agent.clone(), summary };
            }
            Report::Finished { artifact, summary } => {
                let lineage = self.lineage(decided.work_hash.unwrap_or_else(|| self.work_hash()));
                let agent = agent.clone();
                self.failure = None;
                self.checkpoint = None;
                self.end(Phase::Succeeded { agent, artifact, summary, lineage }, now_ms);
            }
            Report::Failed { kind: FailureKind::Machine | FailureKind::Hung, message, .. } => {
                self.requeue(Some(FailureKind::Machine), message);
                self.back_off(agent, decided.retry_after_ms, now_ms);
            }
            Report::Failed { kind, message, .. } => {
                let (attempt, agent) = (self.attempt, agent.clone());
                self.failure = Some(Failure { kind: Some(kind), message, attempt, agent });
                self.end(Phase::Failed, now_ms);
            }
            Report::OutOfMemory { message, .. } => {
                let message = match decided.oom_retry {
                    Some(RetryDecision::Try(oom_retry)) => {
                        self.oom_retry = oom_retry;
                        self.phase = Phase::Queued;
                        message
                    }
                    Some(RetryDecision::Refuse(why)) => {
                        self.end(Phase::Failed, now_ms);
                        why
                    }
                    None => return,
                };
                let (attempt, agent) = (self.attempt, agent.clone());
                let kind = Some(FailureKind::OutOfMemory);
                self.failure = Some(Failure { kind, message, attempt, agent });
            }
            Report::Released { message, .. } | Report::Unreadable { message } => {
                self.requeue(None, message);
            }
        }
        self.await_stop_result(stop);
        if let (Phase::Running(lease), Some(ms)) = (&mut self.phase, decided.remaining_ms) {
            lease.ends_ms.get_or_insert(now_ms.saturating_add(ms));
        }
    }

    /// Returns whether a checkpoint is newer than the last one. A loop can save several in one step.
    pub(in crate::state) fn is_progress(&self, checkpoint: &Artifact) -> bool {
        let position = |it: &Artifact| (it.step, it.sequence());
        self.checkpoint.as_ref().is_none_or(|old| position(old) < position(checkpoint))
    }

    pub(in crate::state) fn end(&mut self, phase: Phase, now_ms: u64) {
        self.saves.extend(self.save_at_early_end(now_ms));
        self.phase = phase;
        self.ended_ms = Some(now_ms);
        self.stop = None;
        self.keeps_checkpoint = self.checkpoint.is_some();
        if let Some(checkpoint) = &mut self.checkpoint {
            // Nothing reads the snapshots and gradients of a loop that has ended.
            checkpoint
                .files
                .retain(|it| !it.name.is_session_state() || it.name.sequence().is_some());
        }
    }

    pub(in crate::state) fn stop(&self, reason: StopReason) -> Vec<Effect> {
        let stop = |lease: &Lease| Effect::Stop {
            agent: lease.agent.clone(),
            job: self.id,
            attempt: self.attempt,
            reason,
        };
        self.lease().map(stop).into_iter().collect()
    }

    /// Ends the current attempt, which was lost with its agent.
    pub(in crate::state) fn mark_lost(&mut self, why: String, now_ms: u64) {
        self.record(AttemptEnd::Released, Measured::default(), now_ms);
        self.requeue(None, why);
    }

    /// Returns the job to the queue.
    fn requeue(&mut self, kind: Option<FailureKind>, message: String) {
        let Some(agent) = self.lease().map(|lease| lease.agent.clone()) else { return };
        self.failure = Some(Failure { kind, message, attempt: self.attempt, agent });
        self.phase = Phase::Queued;
    }

    /// Counts a machine failure. The job is retried after `delay_ms`, preferably on another agent,
    /// and ends without a delay.
    fn back_off(&mut self, agent: &AgentName, delay_ms: Option<u64>, now_ms: u64) {
        let until_ms = now_ms.saturating_add(AVOID_MS);
        self.avoids.insert(agent.clone(), Avoid::Fault { until_ms });
        self.machine_failures += 1;
        match delay_ms {
            Some(ms) => self.retry_ms = now_ms.saturating_add(ms),
            None => self.end(Phase::Failed, now_ms),
        }
    }

    pub(in crate::state) fn published(
        &self,
        agent: &AgentName,
        attempt: Attempt,
        report: &Report,
    ) -> bool {
        match (&self.phase, report) {
            (
                Phase::Succeeded { agent: by, artifact, .. },
                Report::Finished { artifact: again, .. },
            ) => by == agent && self.attempt == attempt && artifact == again,
            (Phase::Paused { agent: by, .. }, Report::Finished { artifact: again, .. }) => {
                by == agent && self.attempt == attempt && self.checkpoint.as_ref() == Some(again)
            }
            _ => false,
        }
    }

    /// Returns the hash of the recipe as it was written, or of the kind of other work.
    pub(in crate::state) fn work_hash(&self) -> BlobHash {
        let statement = match self.spec.to_recipe() {
            Some(recipe) => recipe.lineage_json(),
            None => self.spec.kind().name().to_owned(),
        };
        BlobHash(*blake3::hash(statement.as_bytes()).as_bytes())
    }

    pub(in crate::state) fn lineage(&self, recipe: BlobHash) -> Lineage {
        let hashes = |role| {
            let mut hashes: Vec<_> =
                self.spec.inputs().iter().filter(|i| i.role == role).map(|i| i.file.blob).collect();
            hashes.sort();
            hashes
        };
        let parents = self.spec.merged_from().into_iter().collect();
        Lineage {
            job: self.id,
            recipe,
            base: hashes(InputRole::Model),
            data: hashes(InputRole::Data),
            parents,
            removed_parents: Vec::new(),
        }
    }
}

impl Phase {
    /// Converts a phase for clients.
    #[must_use]
    pub fn kind(&self) -> JobPhase {
        match self {
            Self::Queued => JobPhase::Queued,
            Self::Assigned(_) => JobPhase::Assigned,
            Self::Running(_) => JobPhase::Running,
            Self::Paused { .. } => JobPhase::Paused,
            Self::Pruned { .. } => JobPhase::Pruned,
            Self::Succeeded { .. } => JobPhase::Succeeded,
            Self::Failed => JobPhase::Failed,
            Self::Cancelled => JobPhase::Cancelled,
        }
    }

    /// Returns the name of the phase.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        self.kind().as_str()
    }
}
