//! The ranking of a sweep's released view, which has no means over seeds.

use crate::sweep::{SweepView, TrialView};
use crate::sweep_ranking::{Standings, single_trials};

impl SweepView {
    /// Returns the indices of the trials, best first: higher rungs before lower ones, because
    /// values of different rungs are not comparable. This view has no means over seeds, so it
    /// always ranks single trials.
    #[must_use]
    pub fn ranked(&self) -> Vec<usize> {
        single_trials(self)
    }

    /// Returns the best trial that has run to the end.
    #[must_use]
    pub fn best(&self) -> Option<&TrialView> {
        Standings::of(self, None).contenders().first().map(|it| &self.trials[it.trial])
    }
}
