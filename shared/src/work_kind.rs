//! The kind of a job, from its stored work.

use crate::{JobSpec, Work};
use fleetune_spec::job_kind::JobKind;

impl Work {
    /// Returns its kind.
    pub fn kind(&self) -> JobKind {
        match self {
            Self::Train { recipe } => recipe.kind(),
            Self::Merge(_) => JobKind::Merge,
            Self::Eval(_) => JobKind::Evaluate,
            Self::Serve(_) => JobKind::Serve,
        }
    }
}

impl JobSpec {
    /// Returns its kind.
    pub fn kind(&self) -> JobKind {
        self.work.kind()
    }
}
