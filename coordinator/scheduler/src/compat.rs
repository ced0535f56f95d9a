//! Functions under their names of earlier releases.

use fleetune_shared::internal::HasKind;
use fleetune_shared::{AgentName, ByteSize, GpuFamily, JobId, JobSpec};

use crate::Liveness;
use crate::calibration::{
    AttentionKind, DtypeKind, EstimateCalibration, EstimateKey, Key, Log2Bucket, MethodKind,
    Sample, Speed, ThroughputStats,
};
use crate::explain::ExplainContext;
use crate::oom_retry::OomRetry;
use crate::placement::{Forecast, Policy};
use crate::state::{Agent, Allocations, Job, Phase, State, StoredSpec};

#[doc(hidden)]
impl<'a> ExplainContext<'a> {
    pub fn of(state: &'a State, liveness: &'a Liveness) -> Self {
        Self::new(state, liveness)
    }
}

#[doc(hidden)]
impl OomRetry {
    #[expect(non_upper_case_globals, reason = "the name of a variant")]
    pub const AsAsked: Self = Self::Original;
}

#[doc(hidden)]
impl EstimateCalibration {
    pub fn learn(&mut self, key: Key, sample: Sample) {
        self.record(key, sample);
    }
}

#[doc(hidden)]
impl StoredSpec {
    pub fn is_loop(&self) -> bool {
        self.kind().is_scripted()
    }
}

#[doc(hidden)]
impl Speed {
    pub fn ms(self, work: u64) -> u64 {
        self.duration_ms(work)
    }
}

#[doc(hidden)]
impl ThroughputStats {
    pub fn learn(&mut self, family: GpuFamily, estimate_key: EstimateKey, speed: Speed) {
        self.record(family, estimate_key, speed);
    }
}

#[doc(hidden)]
impl AttentionKind {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl DtypeKind {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl MethodKind {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Log2Bucket {
    pub fn most(self) -> u64 {
        self.upper_bound()
    }
}

#[doc(hidden)]
impl Forecast<'_> {
    pub fn goes_now(&self, job: JobId, now_ms: u64) -> bool {
        self.starts_now(job, now_ms)
    }
}

#[doc(hidden)]
impl Policy {
    pub const HOLDS_MAX: usize = Self::BACKFILL_RESERVATIONS_MAX;
}

#[doc(hidden)]
impl Agent {
    pub fn is_lent(&self) -> bool {
        self.is_schedulable()
    }

    pub fn vram_bytes_open(&self) -> ByteSize {
        self.vram_bytes_available()
    }

    /// Ignores a backoff after faults, which depends on the time.
    pub fn takes_jobs(&self) -> bool {
        self.accepts_jobs(u64::MAX)
    }
}

#[doc(hidden)]
impl Job {
    pub fn ordered(&self) -> JobSpec {
        self.attempt_spec()
    }
}

#[doc(hidden)]
impl Phase {
    pub fn word(&self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Allocations {
    pub fn has_word(&self, label: &str) -> bool {
        self.has_label(label)
    }
}

#[doc(hidden)]
impl State {
    pub fn held_by<'a>(&'a self, agent: &AgentName) -> impl Iterator<Item = &'a Job> {
        self.jobs_on(agent)
    }

    pub fn standing(&self, user: &str, now_ms: u64) -> u64 {
        self.fair_share_usage(user, now_ms)
    }

    pub fn is_awaited(&self, job: JobId) -> bool {
        self.has_pending_preemption(job)
    }
}

#[doc(hidden)]
impl Liveness {
    pub fn heard_ms(&self, agent: &AgentName) -> u64 {
        self.last_contact_ms(agent)
    }
}

#[doc(hidden)]
pub mod ladder {
    pub use crate::oom_retry::{
        AdjustedRun as Adapted, LargestGpu as Largest, OomAttempt as Tried, OomRetry as Rung,
        RetryDecision as Next, next,
    };
}

#[doc(hidden)]
pub mod learning {
    pub use crate::calibration::{
        AttentionKind, DtypeKind, EstimateCalibration as Corrections, EstimateKey as Traits, Key,
        Kind, Log2Bucket as UpTo, MethodKind, Sample, Speed, ThroughputStats as Speeds,
    };
}
