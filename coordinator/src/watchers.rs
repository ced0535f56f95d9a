//! Notification of streams when a job changes. A change wakes only the streams that follow the job.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use fleetune_shared::JobId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Subscriptions by job.
#[derive(Debug, Default)]
pub(crate) struct Watchers(Mutex<HashMap<JobId, Vec<Arc<Inbox>>>>);

/// Jobs of one subscription that have changed since they were last read.
#[derive(Debug, Default)]
struct Inbox {
    changed: Mutex<BTreeSet<JobId>>,
    filled: Notify,
}

/// Subscription to changes of some jobs, until it is dropped.
#[derive(Debug)]
pub(crate) struct Subscription {
    watchers: Arc<Watchers>,
    jobs: BTreeSet<JobId>,
    inbox: Arc<Inbox>,
}

impl Watchers {
    pub(crate) fn subscribe(self: &Arc<Self>, jobs: BTreeSet<JobId>) -> Subscription {
        let inbox = Arc::<Inbox>::default();
        let mut subscribed = self.0.lock();
        for job in &jobs {
            subscribed.entry(*job).or_default().push(Arc::clone(&inbox));
        }
        drop(subscribed);
        Subscription { watchers: Arc::clone(self), jobs, inbox }
    }

    /// Wakes all subscriptions to the job.
    pub(crate) fn notify(&self, job: JobId) {
        for inbox in self.0.lock().get(&job).into_iter().flatten() {
            inbox.changed.lock().insert(job);
            inbox.filled.notify_one();
        }
    }
}

impl Subscription {
    /// Returns the jobs that have changed since the last call.
    pub(crate) fn take(&self) -> BTreeSet<JobId> {
        std::mem::take(&mut self.inbox.changed.lock())
    }

    /// Waits until a job has changed. Cancel-safe.
    pub(crate) async fn wait_for_change(&self) {
        while self.inbox.changed.lock().is_empty() {
            self.inbox.filled.notified().await;
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut subscribed = self.watchers.0.lock();
        for job in &self.jobs {
            let empty = subscribed.get_mut(job).is_some_and(|inboxes| {
                inboxes.retain(|inbox| !Arc::ptr_eq(inbox, &self.inbox));
                inboxes.is_empty()
            });
            if empty {
                subscribed.remove(job);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_change_wakes_only_the_subscriptions_to_the_job() {
        let watchers = Arc::new(Watchers::default());
        let [first, second] = [1, 2].map(|id| watchers.subscribe([JobId(id)].into()));
        let both = watchers.subscribe([JobId(1), JobId(2)].into());
        watchers.notify(JobId(2));
        watchers.notify(JobId(2));
        second.wait_for_change().await;
        assert_eq!(second.take(), [JobId(2)].into());
        assert_eq!(both.take(), [JobId(2)].into());
        assert_eq!(first.take(), BTreeSet::new());
        let quiet = tokio::time::timeout(Duration::from_millis(10), second.wait_for_change()).await;
        assert!(quiet.is_err(), "what was taken wakes nobody again");
        drop((first, second, both));
        assert!(watchers.0.lock().is_empty());
    }
}
