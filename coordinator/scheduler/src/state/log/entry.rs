//! Entries of the log: a list of changes with the leader's decisions.
//!
//! ```text
//!   Command ──decide──▶ Entry ──▶ log ──▶ apply_entry
//!           rules of              │       no estimator, calibration or retry rule
//!           this version          └─ a later version replays it to the same state
//! ```
//!
//! The leader decides on a state that may be a few entries behind. `apply_entry` therefore still
//! checks what other entries can change: phases, attempts and reserved memory.

use fleetune_shared::view::Explanation;
use fleetune_shared::{
    AgentName, Annotation, Attempt, BlobHash, ByteSize, GpuFamily, JobId, JobSpec,
};
use fleetune_shared::{Estimate, FailureKind, Recipe, SweepChange, SweepPhase};
use serde::{Deserialize, Serialize};

use super::receipts::Receipt;
use super::record::{Measured, end_of};
use super::uptime::ClockReading;
use crate::calibration::{ImageKey, Key, Sample, TimingChange};
use crate::oom_retry::{self, Estimator, OomAttempt, RetryDecision};
use crate::state::jobs::faults::retry_after_ms;
use crate::state::queue::admission;
use crate::state::queue::offloading::with_recipe;
use crate::state::workers::WorkerChange;
use crate::state::{
    Command, Job, Phase, Report, ReservationBasis, ResourceRequest, StageStart, State, TrialStart,
};

/// Maximum number of verdicts of GPUs in an entry. Further refusals have only summary and hint.
const VERDICTS_MAX: usize = 10_000;

/// Changes with all decisions that depend on the version of the leader.
///
/// The decisions and the reply belong to the first change. A refusal ends the entry and undoes nothing,
/// so a later change must be one that is never refused, unless all before it are `Clock`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// Changes in the order of their application.
    pub changes: Vec<Command>,
    /// Jobs of the command that are refused, by their position in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::state) refusals: Vec<(usize, Explanation)>,
    /// For an assignment of a job to a GPU that meets its requirements.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::state) placement: Option<Placement>,
    /// For a report about the current attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::state) consequences: Option<Consequences>,
    /// Whether jobs that this entry ends keep their checkpoints. Earlier leaders deleted them.
    #[serde(default)]
    pub(in crate::state) keeps_checkpoints: bool,
    /// Whether the sweep that this entry extends is paused and stays so. Earlier leaders resumed it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::state) keeps_pause: bool,
    /// For a user's request that has an id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::state) receipt: Option<Receipt>,
    /// Time of the state in a backup that has just become complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::state) backup_ms: Option<u64>,
    /// The leader's clocks. They replace the times of the changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::state) clocks: Option<ClockReading>,
    /// Tags and notes of a submission: one for all its jobs, or one for each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::state) annotations: Vec<Annotation>,
}

/// Decision about an assignment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::state) struct Placement {
    /// Session of the agent for which the decision holds.
    pub(in crate::state) joined_ms: u64,
    /// Memory of the GPU that is never reserved.
    pub(in crate::state) vram_bytes_margin: ByteSize,
    pub(in crate::state) basis: ReservationBasis,
    /// Expected duration of the attempt.
    pub(in crate::state) duration_ms: Option<u64>,
    /// Highest attempt with this job number that the agent had from elsewhere, or 0.
    pub(in crate::state) fenced: Attempt,
    /// Whether a worker that it creates gets an ID apart from the numbers of jobs. Earlier leaders gave it
    /// the next number.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::state) numbers_apart: bool,
    /// For a worker of a training: the attempt of that job which it joins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::state) joins: Option<Attempt>,
}

/// Decision about a report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::state) struct Consequences {
    /// Measured memory for the calibration.
    pub(in crate::state) sample: Option<(Key, Sample)>,
    /// The rest of the key of `sample`, for a job with images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::state) images: Option<ImageKey>,
    /// Key and model of the card, and the change of its timings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::state) timing: Option<Box<(u64, GpuFamily, TimingChange)>>,
    /// Whether that card keeps a timing of each kind of work. Earlier leaders kept only the latest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::state) keeps_kinds: bool,
    /// Hash of the work in the lineage of a result.
    pub(in crate::state) work_hash: Option<BlobHash>,
    /// Next stage after the attempt ran out of memory.
    pub(in crate::state) oom_retry: Option<RetryDecision>,
    /// Delay of the next attempt after a machine failure. Without one, such a failure ends the job.
    pub(in crate::state) retry_after_ms: Option<u64>,
    /// Expected remaining time of an attempt that had no prediction.
    pub(in crate::state) remaining_ms: Option<u64>,
}

impl Entry {
    /// Returns the entry with a reading of the leader's clocks.
    #[must_use]
    pub fn timed(self, clocks: Option<ClockReading>) -> Self {
        Self { clocks, ..self }
    }

    /// Returns whether it has such a reading.
    pub(in crate::state) fn is_timed(&self) -> bool {
        self.clocks.is_some()
    }

    /// Returns the entry of a submission with tags and notes. Empty ones are not stored.
    #[must_use]
    pub fn annotated(self, annotations: Vec<Annotation>) -> Self {
        if annotations.iter().all(Annotation::is_empty) {
            self
        } else {
            Self { annotations, ..self }
        }
    }
}

impl State {
    /// Decides everything about one command or several that needs an estimate or a retry rule. Only
    /// the leader calls it; the result goes into the log.
    #[must_use]
    pub fn decide(&self, changes: impl Into<Vec<Command>>) -> Entry {
        let mut entry = self.decide_with(
            changes.into(),
            &fleetune_estimate::estimate_training,
            admission::check,
        );
        let first = entry.changes.first();
        if let Some(consequences) = &mut entry.consequences {
            consequences.sample.take_if(|(key, _)| !key.measures_need());
            consequences.retry_after_ms =
                consequences.retry_after_ms.or_else(|| self.late_retry_ms(first?));
        }
        let keeps_pause = matches!(first,
            Some(Command::ChangeSweep { sweep, change: SweepChange::Extend { .. }, .. })
                if self.sweep(sweep).is_some_and(|it| it.phase == SweepPhase::Paused));
        Entry { keeps_checkpoints: true, keeps_pause, ..entry }
    }

    /// Returns whether a job is refused because it fits no GPU. A fleet without agents may get any.
    pub(crate) fn refuses_as_unfit(&self, spec: &JobSpec) -> bool {
        !self.agents.is_empty() && !self.fits_any_gpu(spec)
    }

    /// Decides with the given estimator. `explain` describes a job that fits no GPU.
    pub(in crate::state) fn decide_with(
        &self,
        changes: Vec<Command>,
        estimator: Estimator<'_>,
        explain: fn(&Self, &JobSpec) -> Explanation,
    ) -> Entry {
        let (mut refusals, mut placement, mut consequences) = (Vec::new(), None, None);
        let too_large = |spec: &JobSpec| self.refuses_as_unfit(spec).then(|| explain(self, spec));
        let submitted = |spec: &JobSpec| self.priority_refusal(spec).or_else(|| too_large(spec));
        match changes.first() {
            Some(Command::Submit { specs, .. }) => refusals = self.refusals(specs, submitted),
            Some(Command::Resume { spec, .. }) => {
                refusals = self.refusals(std::slice::from_ref(spec), submitted);
            }
            Some(
                Command::BeginTrial { start: TrialStart::Job { spec, .. }, .. }
                | Command::BeginStage { start: StageStart::Job { spec }, .. },
            ) => {
                refusals = self.refusals(std::slice::from_ref(spec), too_large);
            }
            Some(Command::Assign { job, agent, .. }) => {
                let joins = changes.contains(&Command::Workers(WorkerChange::Join { job: *job }));
                placement = self.placement(*job, agent, joins);
            }
            Some(Command::Report { agent, job, attempt, report, now_ms }) => {
                let job = self.job(*job).filter(|_| self.is_live(agent, *job, *attempt));
                consequences = job.map(|job| self.consequences(job, report, *now_ms, estimator));
            }
            _ => {}
        }
        Entry {
            changes,
            refusals,
            placement,
            consequences,
            keeps_checkpoints: false,
            keeps_pause: false,
            receipt: None,
            backup_ms: None,
            clocks: None,
            annotations: Vec::new(),
        }
    }

    fn refusals(
        &self,
        specs: &[JobSpec],
        refusal: impl Fn(&JobSpec) -> Option<Explanation>,
    ) -> Vec<(usize, Explanation)> {
        let refused = |(at, spec)| Some((at, refusal(spec)?));
        let mut refusals: Vec<_> = specs.iter().enumerate().filter_map(refused).collect();
        let detailed = (VERDICTS_MAX / self.agents.len().max(1)).max(1);
        refusals.iter_mut().skip(detailed).for_each(|(_, why)| why.gpus = Vec::new());
        refusals
    }

    fn placement(&self, id: JobId, name: &AgentName, joins: bool) -> Option<Placement> {
        let (job, agent) = (self.job(id)?, self.agent(name)?);
        let unmet = job.spec.requirements().and_then(|asked| asked.unmet(&agent.offer));
        let request = ResourceRequest::for_job(job);
        if unmet.is_some() || request.missing_flags(agent).is_some() {
            return None;
        }
        let family = agent.family;
        let (estimate, correction) = match job.level_on(agent) {
            Some(level) => (Some(level.need), job.streaming_correction()),
            None => {
                let estimate = job.estimate(family.device).map(Estimate::total);
                (estimate, self.correction(request.estimate_key, family))
            }
        };
        let fenced = self.fenced.get(name).into_iter().flatten().filter(|it| it.job == id);
        Some(Placement {
            joined_ms: agent.joined_ms,
            vram_bytes_margin: agent.offer.gpu.margin(),
            basis: ReservationBasis {
                family,
                vram_bytes_estimated: estimate.unwrap_or_default(),
                correction,
            },
            duration_ms: self.ms_expected(job, agent),
            fenced: fenced.map(|it| it.attempt).max().unwrap_or_default(),
            numbers_apart: joins || job.uses_workers(),
            joins: joins.then_some(job.attempt),
        })
    }

    fn consequences(
        &self,
        job: &Job,
        report: &Report,
        now_ms: u64,
        estimator: Estimator<'_>,
    ) -> Consequences {
        let has_finished = matches!(report, Report::Finished { .. });
        let is_machine_failure =
            matches!(report, Report::Failed { kind: FailureKind::Machine | FailureKind::Hung, .. });
        let serves = job.spec.kind().serves() && matches!(job.phase, Phase::Running(_));
        let served_ms =
            job.progress.filter(|_| serves).map_or(0, |it| now_ms.saturating_sub(it.began.1));
        Consequences {
            sample: end_of(report)
                .and_then(|end| job.sample(end, Measured::of(report), self.has_had_workers(job))),
            images: job.spec.estimate_key().and_then(|key| key.images),
            timing: None,
            keeps_kinds: false,
            work_hash: has_finished.then(|| job.work_hash()),
            oom_retry: self.after_out_of_memory(job, report, estimator),
            retry_after_ms: retry_after_ms(job.machine_failures + 1, served_ms)
                .filter(|_| is_machine_failure),
            remaining_ms: self.remaining_ms_after(job, report),
        }
    }

    /// Returns the decision for a job that ran out of memory; `None` for other reports.
    fn after_out_of_memory(
        &self,
        job: &Job,
        report: &Report,
        estimator: Estimator<'_>,
    ) -> Option<RetryDecision> {
        let Report::OutOfMemory { vram_bytes_peak: peak, .. } = report else { return None };
        let lease = job.lease()?;
        if let Some(retry) = self.agent(&lease.agent).and_then(|it| job.retry_streaming_more(it)) {
            return Some(RetryDecision::Try(retry));
        }
        let tried = OomAttempt {
            device: lease.basis.family.device,
            reserved: lease.vram_bytes,
            estimated: job.sized_at(lease),
            peak: peak.map(|peak| peak.bytes),
        };
        let spec = job.spec.to_spec();
        let largest = self.largest_gpu(&job.attempt_spec());
        let can_offload = |recipe: &Recipe| self.can_offload(&with_recipe(&spec, recipe.clone()));
        Some(oom_retry::next_with(estimator, &can_offload, &spec, &job.oom_retry, tried, largest))
    }
}
