//! Time on GPUs of all ended attempts, by day, agent and user. It outlives the jobs.

use fleetune_shared::{AgentName, Attempt, Day, Device};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::state::Job;

/// Maximum number of sums. The oldest days are dropped first.
pub const SUMS_MAX: usize = 100_000;

/// Daily sums of time on GPUs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct Ledger {
    /// Milliseconds by day and account.
    #[serde(with = "as_list")]
    sums: OrdMap<(u32, Account), u64>,
    /// First day that was not dropped.
    first_day: u32,
    /// Day on which the clock was last set forward.
    set_forward_on: Option<u32>,
}

/// Agent, user and device that time is added to. Servers have no user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::state) struct Account(
    pub(in crate::state) AgentName,
    pub(in crate::state) Option<String>,
    pub(in crate::state) Device,
);

impl Account {
    pub(in crate::state) fn of(job: &Job, agent: &AgentName, device: Device) -> Self {
        Self(agent.clone(), (!job.spec.kind().serves()).then(|| job.spec.user.clone()), device)
    }
}

/// Splits a span of time into its days, each with its milliseconds. Old logs have 0 for no time,
/// so a span from 0 is empty.
pub(in crate::state) fn days_of(from_ms: u64, to_ms: u64) -> impl Iterator<Item = (Day, u64)> {
    let part = move |day: Day| {
        (day, to_ms.min(day.start_ms() + Day::MS).saturating_sub(from_ms.max(day.start_ms())))
    };
    let days = (Day::of(from_ms).0..=Day::of(to_ms).0).take_while(move |_| from_ms > 0);
    days.map(Day).map(part).filter(|(_, ms)| *ms > 0)
}

impl Ledger {
    /// Returns the ledger of the attempts that jobs have stored.
    pub(in crate::state) fn of<'a>(jobs: impl Iterator<Item = &'a Job>) -> Self {
        let mut ledger = Self::default();
        jobs.for_each(|job| ledger.add(job, None));
        ledger
    }

    /// Adds the ended attempts of a job that come after `known`.
    pub(in crate::state) fn add(&mut self, job: &Job, known: Option<Attempt>) {
        for record in job.attempts.iter().filter(|record| Some(record.attempt) > known) {
            let account = Account::of(job, &record.agent, record.family.device);
            self.add_span(&account, record.started_ms, record.ended_ms);
        }
    }

    /// Adds the time of one attempt or booking.
    pub(in crate::state) fn add_span(&mut self, account: &Account, from_ms: u64, to_ms: u64) {
        for (day, ms) in days_of(from_ms, to_ms) {
            self.add_to(day, account.clone(), ms);
        }
        self.drop_oldest_days(SUMS_MAX);
    }

    fn add_to(&mut self, day: Day, account: Account, ms: u64) {
        if day.0 >= self.first_day {
            *self.sums.entry((day.0, account)).or_default() += ms;
        }
    }

    /// Drops whole days until at most `sums_max` sums or only the last day are left.
    fn drop_oldest_days(&mut self, sums_max: usize) {
        while let Some((oldest, _)) = self.sums.get_min().filter(|_| self.sums.len() > sums_max)
            && self.sums.get_max().is_some_and(|((newest, _), _)| *newest > oldest.0)
        {
            self.first_day = oldest.0 + 1;
            while let Some((key, _)) = self.sums.get_min().filter(|it| it.0.0 < self.first_day) {
                self.sums.remove(&key.clone());
            }
        }
    }

    /// Returns all sums in milliseconds, oldest first.
    pub(in crate::state) fn sums(&self) -> impl Iterator<Item = (Day, &Account, u64)> {
        self.sums.iter().map(|((day, account), ms)| (Day(*day), account, *ms))
    }

    /// Returns the first day that was not dropped.
    pub(in crate::state) fn first_day(&self) -> Day {
        Day(self.first_day)
    }

    /// Follows a clock that was set. Days keep their dates, unless the clock returns from a step
    /// forward: the days in between then move back with it.
    pub(in crate::state) fn follow_clock(&mut self, before_ms: u64, now_ms: u64) {
        if now_ms > before_ms {
            self.set_forward_on = Some(Day::of(before_ms).0);
        } else if let Some(moved) = self.way_back(before_ms, now_ms) {
            for ((day, account), ms) in std::mem::take(&mut self.sums) {
                self.add_to(Day(moved(day)), account, ms);
            }
        }
    }

    /// Returns the new number of each day, if a step returns from a step forward.
    pub(in crate::state) fn way_back(
        &self,
        before_ms: u64,
        now_ms: u64,
    ) -> Option<impl Fn(u32) -> u32 + use<>> {
        let (before, today) = (Day::of(before_ms).0, Day::of(now_ms).0);
        let first = self.set_forward_on.filter(|day| (*day..before).contains(&today))?;
        Some(
            move |day: u32| {
                if day > today {
                    day.saturating_sub(before - today).clamp(first, today)
                } else {
                    day
                }
            },
        )
    }
}

/// Stores the sums as a list, because the keys of a JSON object are texts.
mod as_list {
    use imbl::OrdMap;
    use serde::{Deserialize, Deserializer, Serializer};

    use super::Account;

    type Sums = OrdMap<(u32, Account), u64>;

    pub(super) fn serialize<S: Serializer>(sums: &Sums, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(sums.iter().map(|((day, account), ms)| (day, account, ms)))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Sums, D::Error> {
        let list = Vec::<(u32, Account, u64)>::deserialize(from)?;
        Ok(list.into_iter().map(|(day, account, ms)| ((day, account), ms)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(user: &str) -> Account {
        Account("desk".parse().unwrap(), Some(user.into()), Device::Cuda)
    }

    #[test]
    fn a_span_is_split_at_midnight() {
        let parts: Vec<_> = days_of(Day::MS - 5, 2 * Day::MS + 7).collect();
        assert_eq!(parts, [(Day(0), 5), (Day(1), Day::MS), (Day(2), 7)]);
        assert_eq!(days_of(5, Day::MS).collect::<Vec<_>>(), [(Day(0), Day::MS - 5)]);
        assert_eq!(days_of(0, 9).chain(days_of(9, 9)).chain(days_of(9, 5)).count(), 0);
    }

    #[test]
    fn whole_days_are_dropped_oldest_first_and_never_the_last() {
        let mut ledger = Ledger::default();
        for (day, user) in [(3, "ann"), (3, "bob"), (5, "ann"), (8, "ann"), (8, "bob")] {
            ledger.add_to(Day(day), account(user), 1);
        }
        let days = |ledger: &Ledger| ledger.sums().map(|(day, ..)| day.0).collect::<Vec<_>>();
        ledger.drop_oldest_days(4);
        ledger.add_to(Day(3), account("ann"), 1);
        assert_eq!((days(&ledger), ledger.first_day()), (vec![5, 8, 8], Day(4)));
        ledger.drop_oldest_days(1);
        assert_eq!(days(&ledger), [8, 8]);
    }
}
