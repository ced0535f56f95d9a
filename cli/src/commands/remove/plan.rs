//! Decisions about the jobs that a removal would take, and which of them stay.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::view::JobView;
use fleetune_shared::{JobId, job_ranges};

use crate::output::{JobGroups, JobMarks, numbered_jobs, sanitize_line};

/// Jobs that a removal would take.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) jobs: Vec<JobView>,
    /// Sweeps of the jobs, by name.
    pub(super) sweeps: BTreeMap<String, Ranking>,
}

/// Order of a sweep's results.
#[derive(Default)]
pub(super) struct Ranking {
    /// Job of each complete trial, or the jobs of each complete group of seeds, best first.
    pub(super) places: Vec<Vec<JobId>>,
    /// Jobs of the sweep that still have a result.
    pub(super) stored: BTreeSet<JobId>,
}

impl Ranking {
    /// Returns the jobs of the first `count` places that still have a result. Without such a place,
    /// any result may be the best.
    fn best_stored(&self, count: usize) -> BTreeSet<JobId> {
        let best = self.ranked_stored(count);
        if best.is_empty() { self.stored.clone() } else { best }
    }

    fn ranked_stored(&self, count: usize) -> BTreeSet<JobId> {
        let has_result = |jobs: &&Vec<JobId>| jobs.iter().any(|id| self.stored.contains(id));
        self.places.iter().filter(has_result).take(count).flatten().copied().collect()
    }
}

impl Plan {
    /// Takes the `count` best trials of each sweep out of the plan. Returns notes for the user.
    pub(super) fn spare_best(&mut self, count: usize) -> Vec<String> {
        let planned = self.ids();
        let (mut spared, mut notes) = (BTreeSet::new(), Vec::new());
        for (name, ranking) in &self.sweeps {
            let (name, kept) = (sanitize_line(name), &ranking.best_stored(count) & &planned);
            let which = match ranking.ranked_stored(count).is_empty() {
                true => format!("sweep `{name}` has no ranking, so its results"),
                false => format!("the best of sweep `{name}`"),
            };
            if !kept.is_empty() {
                let jobs = numbered_jobs(kept.len(), &job_ranges(&kept));
                notes.push(format!("{which} stay: {jobs}"));
            }
            spared.extend(kept);
        }
        if self.sweeps.is_empty() && !planned.is_empty() {
            notes.push("no selected job is a trial of a sweep, so --keep-best keeps none".into());
        }
        self.spare(&spared);
        notes
    }

    pub(super) fn spare(&mut self, jobs: &BTreeSet<JobId>) {
        self.jobs.retain(|job| !jobs.contains(&job.id));
    }

    pub(super) fn ids(&self) -> BTreeSet<JobId> {
        self.jobs.iter().map(|job| job.id).collect()
    }

    /// Returns all jobs with their marks.
    pub(super) fn groups(&self) -> JobGroups {
        self.marked().map(|(job, marks)| (job.id, marks)).collect()
    }

    /// Returns the jobs that stay unless the user agrees: those whose stored result or checkpoint is
    /// a sweep's best, tagged, shared or being served. Of a job that `is_named_alone`, only the last
    /// counts, because its owner may not know of the requests.
    pub(super) fn valued(&self, is_named_alone: bool) -> JobGroups {
        let is_valued = |(job, marks): &(&JobView, JobMarks)| {
            let is_marked =
                marks.best_of.is_some() || !marks.tags.is_empty() || !marks.readers.is_empty();
            (job.artifact.is_some() || job.checkpoint.is_some())
                && (marks.is_served || (is_marked && !is_named_alone))
        };
        self.marked().filter(is_valued).map(|(job, marks)| (job.id, marks)).collect()
    }

    fn marked(&self) -> impl Iterator<Item = (&JobView, JobMarks)> {
        let best = BTreeSet::from_iter(self.sweeps.values().flat_map(|it| it.best_stored(1)));
        self.jobs.iter().map(move |job| {
            let marks = JobMarks {
                user: job.user.clone(),
                tags: job.annotation.tags.iter().cloned().collect(),
                readers: job.readers.clone(),
                best_of: job.sweep.clone().filter(|_| best.contains(&job.id)),
                is_served: job.served,
            };
            (job, marks)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::views;

    /// Returns the plan for the trials 1 to 4 of a sweep, of which job 3 is the best and job 1 the next.
    fn plan() -> Plan {
        let job = |id| {
            let mut job = views::jobs().remove(2);
            job.id = JobId(id);
            job.sweep = Some("lr".into());
            job
        };
        let places = [3, 1, 2, 4].map(|id| vec![JobId(id)]).into();
        let ranking = Ranking { places, stored: (1..=4).map(JobId).collect() };
        let sweeps = [("lr".into(), ranking)].into();
        Plan { jobs: (1..=4).map(job).collect(), sweeps }
    }

    #[test]
    fn best_tagged_shared_and_served_results_are_valued() {
        let mut plan = plan();
        let valued = |plan: &Plan| job_ranges(&plan.valued(false).jobs());
        assert_eq!(valued(&plan), "3");
        plan.jobs[0].annotation.tags.insert("prod".into());
        assert_eq!(valued(&plan), "1 3");
        plan.jobs[3].readers.push("ann".into());
        assert_eq!(valued(&plan), "1 3-4");
        plan.jobs[1].served = true;
        assert_eq!(valued(&plan), "1-4");
        assert_eq!(job_ranges(&plan.valued(true).jobs()), "2");
        // A job without stored weights loses no result.
        plan.jobs[0].artifact = None;
        plan.jobs[0].checkpoint = None;
        assert_eq!(valued(&plan), "2-4");
        assert_eq!(job_ranges(&plan.groups().jobs()), "1-4");
    }

    #[test]
    fn spared_trials_leave_the_plan() {
        let mut plan = plan();
        assert_eq!(plan.spare_best(2), ["the best of sweep `lr` stay: jobs 1 3"]);
        assert_eq!(job_ranges(&plan.ids()), "2 4");
        assert!(plan.valued(false).is_empty());
    }

    #[test]
    fn a_group_of_seeds_stays_whole_and_a_removed_result_takes_no_place() {
        let places = [[5, 6], [1, 2], [3, 4]].map(|ids| ids.map(JobId).into()).into();
        let ranking = Ranking { places, stored: (2..=4).map(JobId).collect() };
        assert_eq!(job_ranges(&ranking.best_stored(1)), "1-2");
    }

    #[test]
    fn a_sweep_without_a_ranking_keeps_all_its_results() {
        let ranking = Ranking { places: Vec::new(), stored: (1..=2).map(JobId).collect() };
        let mut plan = Plan { sweeps: [("lr".into(), ranking)].into(), ..plan() };
        assert_eq!(job_ranges(&plan.valued(false).jobs()), "1-2");
        let notes = plan.spare_best(1);
        assert_eq!(job_ranges(&plan.ids()), "3-4");
        assert_eq!(notes, ["sweep `lr` has no ranking, so its results stay: jobs 1-2"]);
    }

    #[test]
    fn the_runner_up_is_valued_once_the_winner_is_gone() {
        let mut plan = plan();
        plan.sweeps.get_mut("lr").unwrap().stored.remove(&JobId(3));
        assert_eq!(job_ranges(&plan.valued(false).jobs()), "1");
    }

    #[test]
    fn a_removal_that_spares_nothing_says_why() {
        let notes = Plan { sweeps: BTreeMap::new(), ..plan() }.spare_best(1);
        assert!(notes[0].contains("no selected job is a trial"), "{notes:?}");
    }
}
