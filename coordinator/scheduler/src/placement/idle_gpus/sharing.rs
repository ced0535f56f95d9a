//! Division of the idle GPUs between several jobs with `use_idle_gpus`: by priority, then by the fair share of
//! their users, and evenly between the jobs of one user.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use fleetune_shared::JobId;

use crate::state::{CurrentUsage, Job, State};

/// GPUs and usage of the jobs, with the workers that are about to pass from one job to another.
pub(super) struct Shares<'a> {
    workers: BTreeMap<JobId, usize>,
    users: BTreeMap<&'a str, UserShare>,
}

#[derive(Clone, Copy)]
struct UserShare {
    usage: u64,
    gpus: u32,
}

impl<'a> Shares<'a> {
    pub(super) fn of(state: &'a State, now_ms: u64) -> Self {
        let (mut workers, mut users) = (BTreeMap::new(), BTreeMap::new());
        for job in state.takers_of_idle_gpus() {
            let user = job.spec.user.as_str();
            let usage = state.fair_share_usage(user, now_ms);
            // The own GPU of a training counts as one of its workers.
            workers
                .insert(job.id, state.staying_workers(job.id).count() + usize::from(job.is_lead()));
            users.insert(user, UserShare { usage, gpus: state.gpus_in_use(user) });
        }
        Self { workers, users }
    }

    /// Returns the sort key of a job. The least gets the next GPU.
    pub(super) fn order(&self, job: &Job) -> (Reverse<i32>, u64, usize) {
        (Reverse(job.priority()), self.user(job).usage, self.workers[&job.id])
    }

    /// Returns the GPUs that the user of `taker` has beside the one that `giver` would leave.
    pub(super) fn gpus_beside(&self, taker: &Job, giver: &Job) -> u32 {
        self.user(taker).gpus - u32::from(taker.spec.user == giver.spec.user)
    }

    /// Returns whether `giver` owes `taker` a worker's GPU, which has this reservation.
    ///
    /// With equal priority, the taker must not be ahead afterwards. Of three GPUs, two equal users therefore
    /// keep two and one, and do not take the third from each other with a new start each time.
    pub(super) fn owes(&self, giver: &Job, taker: &Job, vram_bytes: u64) -> bool {
        let is_behind = if giver.spec.user == taker.spec.user {
            self.workers[&taker.id] + 2 <= self.workers[&giver.id]
        } else {
            let moved = CurrentUsage::initial_usage(vram_bytes);
            self.user(taker).usage.saturating_add(2 * moved) <= self.user(giver).usage
        };
        let is_due = taker.priority() > giver.priority()
            || (taker.priority() == giver.priority() && is_behind);
        is_due && self.workers[&giver.id] > 1
    }

    /// Counts a worker's GPU for `taker` instead of `giver`.
    pub(super) fn pass(&mut self, giver: &'a Job, taker: &'a Job, vram_bytes: u64) {
        let moved = CurrentUsage::initial_usage(vram_bytes);
        self.workers.entry(giver.id).and_modify(|count| *count -= 1);
        self.workers.entry(taker.id).and_modify(|count| *count += 1);
        self.users.entry(&giver.spec.user).and_modify(|it| {
            *it = UserShare { usage: it.usage.saturating_sub(moved), gpus: it.gpus - 1 };
        });
        self.users.entry(&taker.spec.user).and_modify(|it| {
            *it = UserShare { usage: it.usage.saturating_add(moved), gpus: it.gpus + 1 };
        });
    }

    fn user(&self, job: &Job) -> UserShare {
        self.users[job.spec.user.as_str()]
    }
}
