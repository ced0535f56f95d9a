//! The keys of a stored sweep that its user can change. It has them in the released recipe type.

use fleetune_shared::SweepSpec;

pub(super) fn set_priority(spec: &mut SweepSpec, priority: i32) {
    spec.recipe.priority = Some(priority);
}

pub(super) fn set_concurrency(spec: &mut SweepSpec, trials: u64) {
    if let Some(section) = &mut spec.recipe.sweep {
        section.max_concurrent = Some(trials);
    }
}
