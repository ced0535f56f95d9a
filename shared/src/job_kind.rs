//! The kind of a job, from its stored work.

use crate::internal::{HasKind, JobKind};
use crate::{JobSpec, Work};

impl HasKind for Work {
    fn kind(&self) -> JobKind {
        match self {
            Self::Train { recipe } => recipe.kind(),
            Self::Merge(_) => JobKind::Merge,
            Self::Eval(_) => JobKind::Evaluate,
            Self::Serve(_) => JobKind::Serve,
        }
    }
}

impl HasKind for JobSpec {
    fn kind(&self) -> JobKind {
        HasKind::kind(&self.work)
    }
}
