//! The order of a sweep's trials, for the state and for every view.

use std::cmp::Ordering;

use crate::loss_scale::LossScale;
use crate::recipe::SweepGoal;
use crate::seed_mean::{SeedMean, TrialGroup};
use crate::sweep::{RungResult, TrialView};
use crate::sweep_view::{SweepSummary, final_result};
use crate::{JobId, SweepView};

/// Start of the note of a sweep that has ended without a winner, because its trials are not comparable.
/// Logs store it, so its words must stay.
pub const UNLIKE_ROWS: &str = "its trials were validated on different rows, so none is the best";

/// Returns whether a sweep with this note may have a winner.
#[must_use]
pub fn is_comparable(note: Option<&str>) -> bool {
    note.is_none_or(|it| !it.starts_with(UNLIKE_ROWS))
}

/// Trial that can be the best of its sweep.
#[derive(Clone, Copy, Debug)]
pub struct Contender {
    /// Its index. The first trial of a group of seeds stands for the group.
    pub trial: usize,
    /// Result that ranks it.
    pub result: RungResult,
    /// Statistics of its group of seeds.
    pub mean: Option<SeedMean>,
}

/// Everything that decides the winner of a sweep.
#[derive(Clone, Debug)]
pub struct Standings {
    /// Result of each trial; `None` unless it is complete.
    pub results: Vec<Option<RungResult>>,
    /// Number of trials in a group of seeds; `None` if the sweep ranks single trials.
    pub seeds: Option<usize>,
    /// Whether small or large values are better.
    pub goal: SweepGoal,
    /// Whether the results measure the same thing. Otherwise none contends.
    pub is_comparable: bool,
}

impl Standings {
    pub(crate) fn of(sweep: &SweepView, seeds: Option<usize>) -> Self {
        let results = sweep.trials.iter().map(|trial| final_result(sweep, trial)).collect();
        Self { results, seeds, goal: sweep.goal, is_comparable: sweep.is_comparable() }
    }

    /// Returns the groups of seeds, best first if they are comparable; none if the sweep ranks single trials.
    #[must_use]
    pub fn groups(&self) -> Vec<TrialGroup> {
        let Some(seeds) = self.seeds else { return Vec::new() };
        let mut groups = TrialGroup::ranked(&self.results, seeds, self.goal);
        if !self.is_comparable {
            groups.sort_by_key(|it| it.trials.start);
        }
        groups
    }

    /// Returns the complete trials or groups, best first. Of equal ones, the earlier is ahead.
    #[must_use]
    pub fn contenders(&self) -> Vec<Contender> {
        if !self.is_comparable {
            return Vec::new();
        }
        if self.seeds.is_some() {
            let groups = self.groups().into_iter().filter(|it| it.is_complete);
            return groups
                .map(|it| Contender { trial: it.trials.start, result: it.result(), mean: it.value })
                .collect();
        }
        let contender =
            |trial: usize| Some(Contender { trial, result: self.results[trial]?, mean: None });
        let mut complete = Vec::from_iter((0..self.results.len()).filter_map(contender));
        complete.sort_by(|a, b| a.result.compare(&b.result, self.goal));
        complete
    }
}

/// Returns the indices of all trials: those that did not diverge first, then by rung, then by value.
#[must_use]
pub fn single_trials(sweep: &SweepView) -> Vec<usize> {
    let last = |index: usize| {
        let trial = &sweep.trials[index];
        trial.results.last().filter(|_| trial.excluded.is_none())
    };
    let reach = |index: usize| last(index).map(|it| (it.value.is_some(), it.rung));
    let mut ranked = Vec::from_iter(0..sweep.trials.len());
    ranked.sort_by(|&a, &b| {
        let by_value = last(a).zip(last(b)).map(|(a, b)| a.compare(b, sweep.goal));
        reach(b).cmp(&reach(a)).then(by_value.unwrap_or(Ordering::Equal))
    });
    ranked
}

impl SweepView {
    /// Returns whether it may have a winner.
    #[must_use]
    pub fn is_comparable(&self) -> bool {
        is_comparable(self.note.as_deref())
    }

    /// Replaces its note by that for other users, which still says if it has no winner.
    pub fn hide_note(&mut self) {
        let start = if self.is_comparable() { String::new() } else { format!("{UNLIKE_ROWS}; ") };
        self.note = Some(start + Self::PRIVATE_NOTE);
    }

    /// Returns the groups of seeds, best first; none if the sweep ranks single trials.
    #[must_use]
    pub fn seed_groups(&self) -> Vec<TrialGroup> {
        Standings::of(self, self.mean_over_seeds).groups()
    }

    /// Returns [`Self::seed_groups`] as the command line and the web UI give them in JSON.
    #[must_use]
    pub fn seed_groups_json(&self) -> serde_json::Value {
        let json = |group: TrialGroup| {
            serde_json::json!({
                "jobs": Vec::from_iter(self.trials[group.trials].iter().map(|trial| trial.job)),
                "complete": group.is_complete,
                "n": group.value.map_or(0, |it| it.n),
                "mean": group.value.map(|it| it.mean),
                "std": group.value.and_then(|it| it.std),
                "eval_loss": group.eval_loss,
            })
        };
        self.seed_groups().into_iter().map(json).collect()
    }

    /// Returns the indices of the trials, best first. Those of a group keep the order of their seeds,
    /// and those that are not comparable the order in which they began.
    #[must_use]
    pub fn ranked(&self) -> Vec<usize> {
        match self.mean_over_seeds {
            None if !self.is_comparable() => (0..self.trials.len()).collect(),
            None => single_trials(self),
            Some(_) => self.seed_groups().into_iter().flat_map(|group| group.trials).collect(),
        }
    }

    /// Returns the best trial that has run to the end, or the first of the best complete group.
    #[must_use]
    pub fn best(&self) -> Option<&TrialView> {
        self.contenders().first().map(|it| &self.trials[it.trial])
    }

    /// Returns the job of each complete trial, or the jobs of each complete group of seeds, best first.
    #[must_use]
    pub fn ranked_jobs(&self) -> Vec<Vec<JobId>> {
        let seeds = self.mean_over_seeds.unwrap_or(1);
        let jobs = |it: Contender| {
            self.trials.iter().skip(it.trial).take(seeds).filter_map(|trial| trial.job).collect()
        };
        self.contenders().into_iter().map(jobs).collect()
    }

    /// Returns the share of its run that a trial has seen at its last result, from 0 to 1.
    #[must_use]
    pub fn seen(&self, trial: &TrialView) -> Option<f64> {
        match self.stopped_trials.iter().find(|it| Some(it.job) == trial.job) {
            Some(stopped) => stopped.seen,
            None => self.rungs.get(trial.results.last()?.rung as usize).copied(),
        }
    }

    /// Returns the sentences that belong beside the ranking.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut all = self.losses.warnings(&self.name);
        all.extend(self.incomparable.clone());
        all.extend(self.best_warnings.iter().map(|it| format!("the best trial: {it}")));
        all.extend(self.edges.iter().map(|it| it.message.clone()));
        all
    }

    /// Returns what is ranked, for messages such as "no trial is complete".
    #[must_use]
    pub fn ranked_noun(&self) -> &'static str {
        if self.mean_over_seeds.is_some() { "group of seeds" } else { "trial" }
    }

    /// Fills the fields that describe the best trial, from the trials and the other fields.
    #[must_use]
    pub fn with_best(mut self) -> Self {
        let contenders = self.contenders();
        let Some(&Contender { trial, result, mean }) = contenders.first() else { return self };
        let next = contenders.get(1);
        let tie_break = next.and_then(|it| tie_break(&self.trials, &contenders[0], it));
        let mut values = self.trials[trial].values.clone();
        values.retain(|key, _| !self.idle_keys.contains(key));
        if mean.is_some() {
            values.remove("seed");
        }
        self.best_value = mean.map(|it| it.mean).or(result.value);
        self.best_std = mean.and_then(|it| it.std);
        self.best_values = values;
        self.tie_break = tie_break;
        self
    }

    fn contenders(&self) -> Vec<Contender> {
        Standings::of(self, self.mean_over_seeds).contenders()
    }
}

/// Implements the method that both views of a sweep have.
macro_rules! best_remark {
    ($view:ty) => {
        impl $view {
            /// Returns what follows the best values in a text, such as " (mean of 3 seeds)"; often nothing.
            #[must_use]
            pub fn best_remark(&self) -> String {
                let mean = self.mean_over_seeds.map(|seeds| format!("mean of {seeds} seeds"));
                let remarks = Vec::from_iter(mean.into_iter().chain(self.tie_break.clone()));
                if remarks.is_empty() || self.best_value.is_none() {
                    return String::new();
                }
                format!(" ({})", remarks.join("; "))
            }
        }
    };
}

best_remark!(SweepView);
best_remark!(SweepSummary);

/// Says why `best` is ahead of `next`, if their values are equal.
fn tie_break(trials: &[TrialView], best: &Contender, next: &Contender) -> Option<String> {
    if best.result.value != next.result.value {
        return None;
    }
    let job = trials[next.trial].job?;
    let scale = |it: &Contender| LossScale::of(&trials[it.trial].values);
    Some(match best.result.eval_loss.zip(next.result.eval_loss) {
        Some((own, other)) if own != other => match scale(best).difference(&scale(next)) {
            Some(key) => format!(
                "tied with job {job}; the order is arbitrary, because `{key}` changes the loss"
            ),
            None => format!(
                "tied with job {job}, and ahead by validation loss: {own:.4} against {other:.4}"
            ),
        },
        _ => format!("tied with job {job}, and ahead as the earlier one"),
    })
}
#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a sweep by accuracy. Each trial has its value and held-out loss; jobs count from 1.
    fn sweep(seeds: Option<usize>, results: &[(Option<f64>, f64)]) -> SweepView {
        let size = seeds.unwrap_or(1);
        let trials = results.iter().enumerate().map(|(index, (value, loss))| {
            json!({
                "job": index + 1,
                "values": {"r": (index / size).to_string(), "seed": (index % size).to_string()},
                "results": [{"rung": 0, "step": 1, "value": value, "eval_loss": loss}],
            })
        });
        let sweep = json!({
            "name": "s", "user": "", "phase": "ended", "submitted_ms": 0, "strategy": "grid",
            "metric": "eval_acc", "goal": "maximize", "trials_max": 9, "rungs": [1.0], "gpu_ms": 0,
            "trials": Vec::from_iter(trials), "importance": [], "mean_over_seeds": seeds,
        });
        serde_json::from_value::<SweepView>(sweep).unwrap().with_best()
    }

    #[test]
    fn trials_that_are_not_comparable_have_no_order_also_for_other_users() {
        for seeds in [None, Some(2)] {
            let mut sweep = sweep(seeds, &[0.25, 0.5, 0.75, 1.0].map(|it| (Some(it), 1.0)));
            sweep.note = Some(format!("{UNLIKE_ROWS}; a remedy"));
            sweep.hide_note();
            assert!(sweep.is_private() && sweep.best().is_none());
            assert_eq!(sweep.ranked(), [0, 1, 2, 3]);
        }
    }

    #[test]
    fn the_best_trial_says_what_broke_its_tie() {
        for (results, remark) in [
            ([(0.5, 1.89), (0.75, 2.0)], ""),
            (
                [(0.5, 1.89), (0.5, 1.2)],
                " (tied with job 1, and ahead by validation loss: 1.2000 against 1.8900)",
            ),
            ([(0.5, 1.2), (0.5, 1.2)], " (tied with job 2, and ahead as the earlier one)"),
        ] {
            let sweep = sweep(None, &results.map(|(value, loss)| (Some(value), loss)));
            assert_eq!(sweep.best_remark(), remark);
        }
    }

    #[test]
    fn losses_that_are_not_comparable_give_no_lead() {
        let tied = json!(sweep(None, &[(Some(0.5), 1.89), (Some(0.5), 1.2)]));
        let text = tied.to_string().replace(r#""r":"#, r#""beta":"#);
        let sweep = serde_json::from_str::<SweepView>(&text).unwrap().with_best();
        let remark = " (tied with job 1; the order is arbitrary, because `beta` changes the loss)";
        assert_eq!(sweep.best_remark(), remark);
    }

    #[test]
    fn the_best_group_is_complete_and_its_first_seed_stands_for_it() {
        // A lucky seed, the best mean, a diverged seed, and one that has not begun.
        let values = [0.875, 0.125, 0.5, 0.75, 1.0].map(Some).into_iter().chain([None, Some(1.0)]);
        let sweep = sweep(Some(2), &Vec::from_iter(values.map(|value| (value, 1.0))));
        assert_eq!(sweep.ranked(), [2, 3, 0, 1, 4, 5, 6]);
        assert_eq!(sweep.best(), Some(&sweep.trials[2]));
        assert_eq!(sweep.ranked_jobs(), [[3, 4].map(JobId), [1, 2].map(JobId)]);
        assert_eq!(sweep.best_value, Some(0.625));
        assert_eq!(sweep.best_std, Some(0.03125_f64.sqrt()));
        assert_eq!(json!(sweep.best_values), json!({"r": "1"}));
        assert_eq!(sweep.best_remark(), " (mean of 2 seeds)");
    }

    #[test]
    fn a_sweep_without_a_complete_group_has_no_best() {
        let sweep = sweep(Some(2), &[(Some(1.0), 1.0), (None, 1.0), (Some(1.0), 1.0)]);
        assert_eq!((sweep.best(), sweep.best_value), (None, None));
        assert_eq!(sweep.best_remark(), "");
    }

    #[test]
    fn rounding_breaks_no_tie_between_means() {
        let results = [(0.1, 2.0), (0.2, 2.0), (0.0, 1.0), (0.3, 1.5)];
        let sweep = sweep(Some(2), &results.map(|(value, loss)| (Some(value), loss)));
        assert_eq!(sweep.ranked(), [2, 3, 0, 1]);
        assert!(sweep.best_remark().contains("validation loss: 1.2500 against 2.0000"));
    }
}
