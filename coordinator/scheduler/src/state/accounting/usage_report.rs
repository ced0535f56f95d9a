//! Report of the time on GPUs: the ledger, and the attempts that still run.

use std::collections::{BTreeMap, HashMap};

use fleetune_shared::{AgentName, Day, UsageFilter, UsageReport, UsageRow};

use super::ledger::{Account, days_of};
use crate::state::State;

impl State {
    /// Returns the time on GPUs until `now_ms`, by user, machine and device.
    #[must_use]
    pub fn usage_report(&self, filter: UsageFilter, now_ms: u64) -> UsageReport {
        // The log may not have the step of a clock that was just set.
        let mut state = self.clone();
        state.advance_clock(now_ms);
        let UsageFilter { since, until, user: only } = filter;
        let machines = state.workstations();
        let mut sums = BTreeMap::new();
        let mut add = |day: Day, Account(agent, user, device): &Account, ms: u64| {
            let is_within = day >= since && until.is_none_or(|until| day <= until);
            if is_within && (only.is_none() || *user == only) {
                let machine = machines.get(agent).map_or(agent.as_str(), |name| *name).to_owned();
                *sums.entry((user.clone(), machine, *device)).or_default() += ms;
            }
        };
        state.ledger.sums().for_each(|(day, account, ms)| add(day, account, ms));
        for job in state.agents().flat_map(|agent| state.jobs_on(&agent.name)) {
            let Some(lease) = job.lease() else { continue };
            let account = Account::of(job, &lease.agent, lease.basis.family.device);
            days_of(lease.since_ms, state.clock_ms).for_each(|(day, ms)| add(day, &account, ms));
        }
        for (booking, grant) in state.grants() {
            let account = grant.account(&booking.asked.user);
            let until_ms = booking.used_until_ms(grant, state.clock_ms);
            days_of(grant.since_ms, until_ms).for_each(|(day, ms)| add(day, &account, ms));
        }
        let row = |((user, machine, device), gpu_ms)| UsageRow { user, machine, device, gpu_ms };
        UsageReport {
            since,
            until: until.unwrap_or_else(|| Day::of(state.clock_ms)),
            user: only,
            stored_since: Some(state.ledger.first_day()).filter(|first| *first > since),
            rows: sums.into_iter().map(row).collect(),
        }
    }

    /// Returns the workstation of each agent that belongs to one. Its agents have one key, and are
    /// named `WORKSTATION-GPU`.
    fn workstations(&self) -> HashMap<&AgentName, &str> {
        let mut by_key: HashMap<_, Vec<&AgentName>> = HashMap::new();
        for agent in self.agents() {
            by_key.entry(agent.key_hash).or_default().push(&agent.name);
        }
        let mut workstations = HashMap::new();
        for names in by_key.into_values() {
            // The names are sorted, so the first and the last have the prefix of all.
            let [first, .., last] = names[..] else { continue };
            let (first, last) = (first.as_str(), last.as_str());
            let mut prefixes = first.rmatch_indices('-').map(|(at, _)| at);
            if let Some(end) = prefixes.find(|at| *at > 0 && last.starts_with(&first[..=*at])) {
                workstations.extend(names.into_iter().map(|name| (name, &first[..end])));
            }
        }
        workstations
    }
}
