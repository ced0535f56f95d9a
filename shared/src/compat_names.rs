//! Functions under their names of earlier releases. They are apart from `compat`, which the
//! modules of these types import.

use std::slice;

use crate::inputs::commit_record;
use crate::internal::{HasKind, JobInputs};
use crate::view::{OomRetryKind, Verdict};
use crate::{
    Accuracy, AttemptRecord, AttemptStats, Availability, ByteSize, Input, InputSlot, JobSpec,
    ModelMergeMethod, PeakSource, Ratio, Work,
};

#[doc(hidden)]
impl Availability {
    #[expect(non_upper_case_globals, reason = "the name of a variant")]
    pub const Open: Self = Self::Available;

    pub fn is_open(&self) -> bool {
        self.is_available()
    }

    pub fn yields(&self) -> bool {
        self.evicts_jobs()
    }

    pub fn opens_ms(&self) -> Option<u64> {
        self.available_at_ms()
    }

    pub fn word(&self) -> &'static str {
        match self {
            Self::Available => "open",
            Self::GpuLost { .. } => "gone",
            other => other.as_str(),
        }
    }
}

#[doc(hidden)]
impl PeakSource {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl ModelMergeMethod {
    pub fn elects(self) -> bool {
        self.elects_sign()
    }

    pub fn draws(self) -> bool {
        self.is_random()
    }
}

#[doc(hidden)]
impl Ratio {
    pub fn undone(self, bytes: ByteSize) -> ByteSize {
        self.divide(bytes)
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

#[doc(hidden)]
impl Accuracy {
    pub fn of<'a>(records: impl IntoIterator<Item = &'a AttemptRecord>) -> Self {
        let mut stats = AttemptStats::default();
        records.into_iter().for_each(|record| stats.add(record));
        stats.accuracy()
    }
}

#[doc(hidden)]
impl Work {
    pub fn kind(&self) -> &'static str {
        HasKind::kind(self).name()
    }
}

#[doc(hidden)]
impl JobSpec {
    pub fn is_loop(&self) -> bool {
        self.kind().is_scripted()
    }
}

#[doc(hidden)]
impl Input {
    pub fn commit_record(&self, name: &str, commit: Option<&str>) -> Option<Self> {
        commit_record(self, name, commit)
    }

    pub fn recorded_commit(&self, slot: &InputSlot, name: &str) -> Option<Option<&str>> {
        JobInputs(slice::from_ref(self)).commit(slot, name)
    }

    pub fn is_commit_record(&self) -> bool {
        JobInputs(slice::from_ref(self)).without_commits().is_empty()
    }

    pub fn is_template_record(&self) -> bool {
        JobInputs(slice::from_ref(self)).template_name().is_some()
    }
}

/// Number of attention scores that a GPU held at a time in release 7ebb097.
#[doc(hidden)]
pub const CARD_SCORES: usize = 1 << 24;
