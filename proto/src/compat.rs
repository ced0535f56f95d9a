//! Functions under their names of release 7ebb097.

use std::hash::{Hash, Hasher};

use crate::v1::{
    AttemptRecord, GpuVerdict, Lineage, OffHours, Offer, OomRetryKind, OwnerActive, Verdict,
};

#[doc(hidden)]
impl Offer {
    pub fn max_jobs_per_card(&self) -> u32 {
        self.max_jobs_per_gpu()
    }
}

#[doc(hidden)]
impl OwnerActive {
    pub fn opens_ms(&self) -> u64 {
        self.available_at_ms()
    }
}

#[doc(hidden)]
impl OffHours {
    pub fn opens_ms(&self) -> u64 {
        self.available_at_ms()
    }
}

#[doc(hidden)]
impl AttemptRecord {
    pub fn vram_bytes_as_run(&self) -> u64 {
        self.vram_bytes_batch_estimate()
    }
}

#[doc(hidden)]
impl GpuVerdict {
    pub fn lacks(&self) -> &str {
        self.reason()
    }
}

#[doc(hidden)]
impl OomRetryKind {
    #[expect(non_upper_case_globals, reason = "the name of a variant")]
    pub const BiggerCard: Self = Self::BiggerGpu;
}

#[doc(hidden)]
impl Verdict {
    #[expect(non_upper_case_globals, reason = "the name of a variant")]
    pub const Closed: Self = Self::Unavailable;
}

// prost derives neither trait for a message that contains itself.
impl Eq for Lineage {}

impl Hash for Lineage {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.job, &self.recipe).hash(state);
    }
}
