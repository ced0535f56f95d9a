//! Retention of blobs for uploads. No job refers to these blobs yet, so only these records protect
//! them from removal.
//!
//! Times are from the monotonic clock, so a change of the system clock removes nothing. The records
//! are lost with the process. A new process therefore treats every blob without a job as if it had
//! been requested when the process started.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use fleetune_spec::BlobHash;

#[derive(Debug)]
pub(crate) struct Retention {
    started: Instant,
    /// Last request for each blob.
    blobs: HashMap<BlobHash, Request>,
    /// Uploads by the id that the client chose.
    uploads: HashMap<String, Upload>,
    /// Blobs that jobs referred to at the last sweep. No upload needs them any more.
    named: HashSet<BlobHash>,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    at: Instant,
    /// `true` if the request came from a job or a result that refers to the blob. The upload is
    /// then complete.
    names_it: bool,
}

/// Blobs of one upload. Each is kept until the last of them has arrived and a job refers to them
/// all.
#[derive(Debug)]
struct Upload {
    last_request: Instant,
    blobs: HashSet<BlobHash>,
}

fn within(since: Instant, keep_for: Duration, now: Instant) -> bool {
    now.saturating_duration_since(since) < keep_for
}

impl Retention {
    pub(crate) fn new(now: Instant) -> Self {
        Self { started: now, blobs: HashMap::new(), uploads: HashMap::new(), named: HashSet::new() }
    }

    /// Records a request for a blob. `upload` is empty if the client sent no id.
    pub(crate) fn renew(&mut self, upload: &str, blob: BlobHash, now: Instant) {
        self.blobs.insert(blob, Request { at: now, names_it: false });
        if upload.is_empty() {
            return;
        }
        let new = || Upload { last_request: now, blobs: HashSet::new() };
        let upload = self.uploads.entry(upload.to_owned()).or_insert_with(new);
        upload.last_request = now;
        upload.blobs.insert(blob);
    }

    /// Records that a job or a result refers to these blobs, which completes their upload.
    pub(crate) fn complete(&mut self, blobs: &HashSet<BlobHash>, now: Instant) {
        self.blobs.extend(blobs.iter().map(|blob| (*blob, Request { at: now, names_it: true })));
        // Other uploads may contain some of these blobs and still miss others.
        self.uploads.retain(|_, upload| upload.blobs != *blobs);
    }

    /// Returns whether a blob is kept that no job referred to at `now`: until `keep_for` after the
    /// last request for it or for another blob of its upload.
    pub(crate) fn retains(&self, blob: BlobHash, keep_for: Duration, now: Instant) -> bool {
        let requested = match self.blobs.get(&blob) {
            Some(Request { at, names_it }) => !names_it && within(*at, keep_for, now),
            None => within(self.started, keep_for, now) && !self.named.contains(&blob),
        };
        let of_upload =
            |u: &Upload| within(u.last_request, keep_for, now) && u.blobs.contains(&blob);
        // A job may refer to it since `now`.
        self.was_requested_since(blob, now) || requested || self.uploads.values().any(of_upload)
    }

    pub(crate) fn was_requested_since(&self, blob: BlobHash, since: Instant) -> bool {
        self.blobs.get(&blob).is_some_and(|request| request.at >= since)
    }

    /// Ends a sweep that found references to these blobs. Removes expired records.
    pub(crate) fn finish_sweep(
        &mut self,
        named: HashSet<BlobHash>,
        keep_for: Duration,
        now: Instant,
    ) {
        self.named = named;
        self.blobs.retain(|_, request| request.at >= now || within(request.at, keep_for, now));
        self.uploads.retain(|_, upload| within(upload.last_request, keep_for, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const KEEP_FOR: Duration = Duration::from_secs(600);

    #[test]
    fn all_blobs_of_an_upload_are_kept_until_some_time_after_its_last_request() {
        let [first, second, other] = [1, 2, 3].map(|seed| BlobHash([seed; 32]));
        let start = Instant::now();
        let mut retention = Retention::new(start);
        let mut now = start + KEEP_FOR;
        retention.renew("a", first, now);
        retention.renew("", other, now);
        // The second file takes an hour.
        for _ in 0..60 {
            now += MINUTE;
            retention.renew("a", second, now);
            retention.finish_sweep(HashSet::new(), KEEP_FOR, now);
        }
        let held = |now| [first, second, other].map(|blob| retention.retains(blob, KEEP_FOR, now));
        assert_eq!(held(now), [true, true, false]);
        assert_eq!(held(now + 9 * MINUTE), [true, true, false]);
        assert_eq!(held(now + KEEP_FOR), [false; 3]);
    }

    #[test]
    fn a_new_process_keeps_every_blob_at_first_but_those_of_jobs_that_are_removed() {
        let start = Instant::now();
        let mut retention = Retention::new(start);
        let [blob, of_job] = [1, 2].map(|seed| BlobHash([seed; 32]));
        retention.finish_sweep(HashSet::from([of_job]), KEEP_FOR, start);
        let held = |now| [blob, of_job].map(|blob| retention.retains(blob, KEEP_FOR, now));
        assert_eq!(held(start + 9 * MINUTE), [true, false]);
        assert_eq!(held(start + KEEP_FOR), [false, false]);
    }

    #[test]
    fn blobs_of_a_job_are_kept_by_it_alone() {
        let [data, model] = [1, 2].map(|seed| BlobHash([seed; 32]));
        let start = Instant::now();
        let mut retention = Retention::new(start);
        let now = start + KEEP_FOR;
        for upload in ["a", "b"] {
            retention.renew(upload, model, now);
        }
        retention.renew("a", data, now);
        let before = now + MINUTE;
        retention.complete(&HashSet::from([data, model]), before + MINUTE);
        let held = |now| [data, model].map(|blob| retention.retains(blob, KEEP_FOR, now));
        // A sweep that started earlier does not know the job.
        assert_eq!(held(before), [true, true]);
        // A later sweep runs after the job was removed. The other upload continues.
        assert_eq!(held(before + 2 * MINUTE), [false, true]);
        assert_eq!(held(before + KEEP_FOR), [false, false]);
    }
}
