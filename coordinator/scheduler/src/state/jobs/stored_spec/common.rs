//! Common parts of specifications, and the table that stores each once.

use std::sync::{Arc, OnceLock};

use fleetune_shared::JobSpec;
use imbl::OrdMap;

use crate::calibration::{ValidationAnswers, WorkKind};
use crate::state::jobs::host_need::HostNeed;

/// Part of a specification that similar jobs share.
#[derive(Debug)]
pub(crate) struct Common {
    /// BLAKE3 hash of the JSON of `spec`.
    pub(crate) hash: [u8; 32],
    pub(crate) spec: JobSpec,
    // These are slow to compute, and most new parts are replaced by a stored one before they are read.
    host: OnceLock<HostNeed>,
    work_kind: OnceLock<WorkKind>,
    validation_answers: OnceLock<Option<ValidationAnswers>>,
}

impl Common {
    pub(crate) fn new(spec: JobSpec) -> Arc<Self> {
        let json =
            serde_json::to_string(&spec).expect("the keys of a specification's maps are text");
        let hash = *blake3::hash(json.as_bytes()).as_bytes();
        Arc::new(Self {
            hash,
            spec,
            host: OnceLock::new(),
            work_kind: OnceLock::new(),
            validation_answers: OnceLock::new(),
        })
    }

    pub(crate) fn work_kind(&self) -> WorkKind {
        *self.work_kind.get_or_init(|| WorkKind::of(&self.spec))
    }

    pub(crate) fn validation_answers(&self) -> Option<&ValidationAnswers> {
        self.validation_answers.get_or_init(|| ValidationAnswers::of(&self.spec)).as_ref()
    }

    pub(crate) fn host(&self) -> &HostNeed {
        self.host.get_or_init(|| HostNeed::of(&self.spec))
    }
}

impl PartialEq for Common {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}

/// Common parts by hash, each with the number of its jobs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Commons(OrdMap<[u8; 32], (Arc<Common>, usize)>);

impl Commons {
    /// Counts a job of this part, and replaces the part with the stored one that equals it.
    pub(crate) fn add(&mut self, common: &mut Arc<Common>) {
        let (stored, jobs) = self.0.entry(common.hash).or_insert_with(|| (Arc::clone(common), 0));
        *common = Arc::clone(stored);
        *jobs += 1;
    }

    /// Counts one job less, and removes the part with its last job.
    pub(crate) fn remove(&mut self, common: &Common) {
        let Some((_, jobs)) = self.0.get_mut(&common.hash) else { return };
        *jobs -= 1;
        if *jobs == 0 {
            self.0.remove(&common.hash);
        }
    }
}
