//! Decides whether a checkpoint follows a step.

use std::time::Duration;

use fleetune_shared::recipe::Checkpointing;

/// Reason for a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// A multiple of `save_steps`, the best model so far, or a stop.
    Regular,
    /// `save_minutes` have passed. The next checkpoint replaces this one.
    Time,
}

/// Returns the reason for a checkpoint after `step`, if there is one. `unsaved` is the time since
/// the last checkpoint or the first step.
pub(crate) fn occasion(
    settings: Checkpointing,
    step: u64,
    is_best: bool,
    unsaved: Duration,
) -> Option<Occasion> {
    if settings.save_steps.is_some_and(|every| is_best || step.is_multiple_of(every)) {
        return Some(Occasion::Regular);
    }
    is_overdue(settings, unsaved).then_some(Occasion::Time)
}

/// Returns whether the time without a checkpoint has reached `save_minutes`.
pub(super) fn is_overdue(settings: Checkpointing, unsaved: Duration) -> bool {
    settings.save_after.is_some_and(|after| unsaved >= after)
}

#[cfg(test)]
mod tests {
    use fleetune_shared::Recipe;

    use super::*;

    fn after(keys: &str, step: u64, seconds: u64) -> Option<Occasion> {
        let recipe = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"));
        occasion(recipe.unwrap().checkpointing, step, false, Duration::from_secs(seconds))
    }

    #[test]
    fn the_default_is_every_500_steps_or_ten_minutes() {
        assert_eq!(after("", 7, 599), None);
        assert_eq!(after("", 7, 600), Some(Occasion::Time));
        assert_eq!(after("", 500, 1), Some(Occasion::Regular));
        assert_eq!(after("", 500, 600), Some(Occasion::Regular));
    }

    #[test]
    fn zero_disables_checkpoints() {
        assert_eq!(after("save_steps: 0", 500, 9_000), None);
        assert_eq!(after("save_minutes: 0", 7, 9_000), None);
        assert_eq!(after("save_steps: 0\nsave_minutes: 0.5", 500, 30), Some(Occasion::Time));
    }
}
