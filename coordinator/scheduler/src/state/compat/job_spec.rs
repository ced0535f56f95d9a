//! Use of [`StoredSpec`] as the `JobSpec` that `Job::spec` was in the releases.

use std::ops::Deref;

use fleetune_shared::JobSpec;
use fleetune_shared::recipe::reward::Reward;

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
    /// Returns the part that similar jobs share, with the job's inputs, model and estimates.
    ///
    /// Its work needs the same memory and time as the job's. The fields of `Self` are empty in it,
    /// and its recipe has placeholders for name, seed, learning rate and similar hyperparameters.
    #[doc(hidden)]
    #[must_use]
    pub fn common(&self) -> &JobSpec {
        &self.common.spec
    }

    /// Returns [`Self::to_spec`], so that `job.spec.clone()` is a `JobSpec`.
    #[doc(hidden)]
    #[must_use]
    #[expect(clippy::should_implement_trait, reason = "it takes precedence over `Clone`")]
    pub fn clone(&self) -> JobSpec {
        self.to_spec()
    }
}

impl StoredSpec {
    /// See [`fleetune_shared::JobSpec::rewards`].
    #[must_use]
    #[allow(clippy::disallowed_methods, reason = "it is released too")]
    pub fn rewards(&self) -> &[Reward] {
        self.common.spec.rewards()
    }
}
