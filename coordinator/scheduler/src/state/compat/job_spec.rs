//! Use of [`StoredSpec`] as the `JobSpec` that `Job::spec` was in the releases.

use std::ops::Deref;

use fleetune_shared::JobSpec;

use crate::state::StoredSpec;

impl Deref for StoredSpec {
    type Target = JobSpec;
    fn deref(&self) -> &JobSpec {
        self.whole.get_or_init(|| Box::new(self.to_spec()))
    }
}

impl PartialEq<JobSpec> for StoredSpec {
    fn eq(&self, other: &JobSpec) -> bool {
        self.to_spec() == *other
    }
}

impl StoredSpec {
    /// Returns [`Self::to_spec`], so that `job.spec.clone()` is a `JobSpec`.
    #[doc(hidden)]
    #[must_use]
    #[expect(clippy::should_implement_trait, reason = "it takes precedence over `Clone`")]
    pub fn clone(&self) -> JobSpec {
        self.to_spec()
    }
}
