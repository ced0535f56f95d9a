//! Links from a stage to the earlier one whose result it uses.

use crate::job_ref::{JobLookup, JobRef};
use crate::{InputRole, JobId};

/// Returns the one of a stage's `inputs` whose weights it continues: the adapter, or else the model.
pub fn weights_among<T>(inputs: &[T], has_role: impl Fn(&T, InputRole) -> bool) -> Option<&T> {
    let of = |role: InputRole| inputs.iter().find(|&input| has_role(input, role));
    of(InputRole::Adapter).or_else(|| of(InputRole::Model))
}

/// Returns the job of a name such as `job:7@best`.
#[must_use]
pub fn job_number_in(name: &str) -> Option<JobId> {
    match JobRef::prefixed(name)?.ok()?.target() {
        JobLookup::Number(id) => Some(*id),
        _ => None,
    }
}
