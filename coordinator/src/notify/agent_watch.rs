//! Choice of the moment at which news of agents is sent. No IO and no clock.
//!
//! A change must last before it is sent, so a restart or an election causes none. Agents that change
//! together share a message, as after a failure of the coordinator's network. An agent that keeps
//! failing must be back for longer each time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fleetune_scheduler::state::agent_records::news::AgentNews;
use fleetune_scheduler::state::log::record_change::AgentStanding;
use fleetune_shared::AgentName;

/// Number of leases for which news must last.
pub const GRACE_LEASES: u32 = fleetune_scheduler::placement::bookings::GRACE_LEASES;
/// The wait for an agent that keeps failing doubles at most so often.
const DOUBLINGS_MAX: u32 = 8;
/// Number of grace times without a message after which an agent's earlier ones are forgotten.
const QUIET_GRACES: u32 = 720;

/// Observations and messages of one leader.
#[derive(Default)]
pub(super) struct AgentWatch {
    /// Unsent news, and since when it is true.
    seen: BTreeMap<AgentName, (AgentStanding, Instant)>,
    /// Number of recent messages about an agent, and the time of the last.
    sent: BTreeMap<AgentName, (u32, Instant)>,
}

impl AgentWatch {
    /// Takes all present news, and returns that of one message, with one standing; or none.
    pub(super) fn due(
        &mut self,
        mut news: Vec<AgentNews>,
        lease: Duration,
        now: Instant,
    ) -> Vec<AgentNews> {
        let grace = lease * GRACE_LEASES;
        self.sent.retain(|_, (_, at)| now.duration_since(*at) < grace * QUIET_GRACES);
        let before = std::mem::take(&mut self.seen);
        for it in &news {
            let known = before.get(&it.agent).filter(|(standing, _)| *standing == it.standing);
            self.seen.insert(it.agent.clone(), known.copied().unwrap_or((it.standing, now)));
        }
        let left = |it: &AgentNews| {
            let messages = self.sent.get(&it.agent).map_or(0, |(count, _)| *count);
            let doublings = if it.notified == AgentStanding::Well { 0 } else { messages / 2 };
            let wait = grace * 2_u32.pow(doublings.min(DOUBLINGS_MAX));
            wait.saturating_sub(now.duration_since(self.seen[&it.agent].1))
        };
        let standing = news.iter().find(|it| left(it).is_zero()).map(|it| it.standing);
        news.retain(|it| Some(it.standing) == standing && left(it) <= grace / 2);
        news
    }

    /// Takes note of a message.
    pub(super) fn record(&mut self, news: &[AgentNews], now: Instant) {
        for it in news {
            let sent = self.sent.entry(it.agent.clone()).or_insert((0, now));
            *sent = (sent.0 + 1, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use AgentStanding::{Gone, Well};

    /// Returns the second, the standing and the number of agents of each message. The grace time
    /// is 120 seconds.
    fn messages(
        agents: u64,
        seconds: u64,
        is_gone: impl Fn(u64, u64) -> bool,
    ) -> Vec<(u64, AgentStanding, usize)> {
        let (mut watch, start) = (AgentWatch::default(), Instant::now());
        let mut notified = BTreeMap::<AgentName, AgentStanding>::new();
        let mut messages = Vec::new();
        for second in (0..seconds).step_by(10) {
            let of_agent = |number: u64| {
                let agent: AgentName = format!("gpu-{number}").parse().unwrap();
                let standing = if is_gone(number, second) { Gone } else { Well };
                let notified = notified.get(&agent).copied().unwrap_or(Well);
                AgentNews { agent, notified, standing, fault: None, jobs: Vec::new() }
            };
            let news = (0..agents).map(of_agent).filter(|it| it.standing != it.notified).collect();
            let now = start + Duration::from_secs(second);
            let due = watch.due(news, Duration::from_secs(10), now);
            watch.record(&due, now);
            messages.extend(due.first().map(|it| (second, it.standing, due.len())));
            notified.extend(due.into_iter().map(|it| (it.agent, it.standing)));
        }
        messages
    }

    #[test]
    fn restarts_cause_no_message() {
        assert!(messages(1, 3_600, |_, second| second % 200 < 100).is_empty());
    }

    #[test]
    fn agents_that_go_and_return_together_share_two_messages() {
        let is_gone = |agent: u64, second: u64| (agent * 10..600 + agent * 10).contains(&second);
        assert_eq!(messages(5, 3_600, is_gone), [(120, Gone, 5), (720, Well, 5)]);
    }

    #[test]
    fn an_agent_that_keeps_failing_is_soon_left_as_gone() {
        let sent = messages(1, 86_400, |_, second| second % 600 < 300);
        let standings: Vec<_> = sent.iter().map(|(_, standing, _)| *standing).collect();
        assert_eq!(standings, [Gone, Well, Gone, Well, Gone]);
    }
}
