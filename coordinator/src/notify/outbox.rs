//! Order of deliveries: one queue for each receiver. No IO and no clock.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use fleetune_shared::secret::Secret;

/// Pauses before further attempts.
pub const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_secs(2), Duration::from_secs(15), Duration::from_secs(60)];

/// Longest pause that a receiver can ask for.
pub const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// Maximum number of attempts at the same time. Each takes a thread.
pub const ATTEMPTS_MAX: usize = 64;
/// The same for the receivers of one user, so that their silent ones leave threads for others.
pub const ATTEMPTS_PER_USER_MAX: usize = 8;

/// Receiver of a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Receiver {
    /// User whose recipe names it; `None` for a receiver of the whole fleet.
    pub(super) user: Option<String>,
    pub(super) address: Secret<String>,
}

struct Queue<T> {
    items: VecDeque<T>,
    /// Failed attempts of the first item.
    failures: usize,
    /// Time of the next attempt; `None` during an attempt.
    due: Option<Instant>,
}

/// Items that wait for their delivery.
pub(super) struct Outbox<T>(BTreeMap<Receiver, Queue<T>>);

impl<T: Clone> Outbox<T> {
    pub(super) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(super) fn push(&mut self, receiver: Receiver, item: T, now: Instant) {
        let empty = Queue { items: VecDeque::new(), failures: 0, due: Some(now) };
        self.0.entry(receiver).or_insert(empty).items.push_back(item);
    }

    /// Returns the receiver that is due first among those that the limits allow.
    pub(super) fn next_due(&self) -> Option<(Instant, &Receiver)> {
        let busy = self.0.iter().filter(|(_, queue)| queue.due.is_none());
        let busy: Vec<_> = busy.map(|(receiver, _)| &receiver.user).collect();
        let is_allowed = |receiver: &Receiver| {
            let of_user = busy.iter().filter(|user| ***user == receiver.user).count();
            busy.len() < ATTEMPTS_MAX && of_user < ATTEMPTS_PER_USER_MAX
        };
        let waiting = self.0.iter().filter_map(|(receiver, queue)| Some((queue.due?, receiver)));
        waiting.filter(|(_, receiver)| is_allowed(receiver)).min()
    }

    /// Begins an attempt that is due.
    pub(super) fn begin(&mut self, now: Instant) -> Option<(Receiver, T)> {
        let receiver = self.next_due().filter(|(due, _)| *due <= now)?.1.clone();
        let queue = self.0.get_mut(&receiver)?;
        queue.due = None;
        Some((receiver, queue.items.front()?.clone()))
    }

    /// Ends an attempt. `retry` is the pause that the receiver asks for, if another attempt can
    /// succeed. Returns the item unless it will be tried again.
    pub(super) fn end(
        &mut self,
        receiver: &Receiver,
        retry: Option<Duration>,
        now: Instant,
    ) -> Option<T> {
        let queue = self.0.get_mut(receiver)?;
        let asked = retry.unwrap_or_default().min(PAUSE_MAX);
        if let Some(delay) = RETRY_DELAYS.get(queue.failures).filter(|_| retry.is_some()) {
            (queue.failures, queue.due) = (queue.failures + 1, Some(now + asked.max(*delay)));
            return None;
        }
        (queue.failures, queue.due) = (0, Some(now + asked));
        let item = queue.items.pop_front();
        if queue.items.is_empty() {
            self.0.remove(receiver);
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receiver(user: usize, address: usize) -> Receiver {
        Receiver { user: Some(user.to_string()), address: address.to_string().into() }
    }

    #[test]
    fn failing_receiver_delays_only_its_own_messages() {
        let (mut outbox, mut now) = (Outbox::new(), Instant::now());
        let (dead, good) = (receiver(0, 0), receiver(0, 1));
        outbox.push(dead.clone(), "first", now);
        outbox.push(dead.clone(), "second", now);
        for delay in RETRY_DELAYS {
            assert_eq!(outbox.begin(now).unwrap().1, "first");
            outbox.push(good.clone(), "other", now);
            assert_eq!(outbox.begin(now).unwrap().1, "other");
            assert_eq!(outbox.end(&good, None, now), Some("other"));
            assert_eq!(outbox.end(&dead, Some(Duration::ZERO), now), None);
            assert_eq!(outbox.begin(now), None);
            now += delay;
        }
        assert_eq!(outbox.begin(now).unwrap().1, "first");
        assert_eq!(outbox.end(&dead, Some(Duration::ZERO), now), Some("first"));
        assert_eq!(outbox.begin(now).unwrap().1, "second");
    }

    #[test]
    fn attempts_are_bounded_for_each_user_and_in_total() {
        let (mut outbox, now) = (Outbox::new(), Instant::now());
        let begun = (0..10).map(|user| {
            (0..100).for_each(|address| outbox.push(receiver(user, address), (), now));
            std::iter::from_fn(|| outbox.begin(now)).count()
        });
        assert_eq!(begun.collect::<Vec<_>>(), [8, 8, 8, 8, 8, 8, 8, 8, 0, 0]);
    }

    #[test]
    fn a_receiver_gets_the_pause_that_it_asks_for() {
        let (busy, now, seconds) = (receiver(0, 0), Instant::now(), Duration::from_secs);
        for (asked, expected) in [(1, seconds(2)), (10, seconds(10)), (u64::MAX, PAUSE_MAX)] {
            let mut outbox = Outbox::new();
            outbox.push(busy.clone(), (), now);
            outbox.begin(now).unwrap();
            assert_eq!(outbox.end(&busy, Some(seconds(asked)), now), None);
            assert_eq!(outbox.next_due(), Some((now + expected, &busy)));
        }
    }
}
