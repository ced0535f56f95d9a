//! Last request for each model, which removals and retention respect.
//!
//! Those for the results of jobs are also kept in a file, because retention counts in weeks.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use fleetune_blobs::AtomicFile;
use fleetune_scheduler::serving::in_use::ModelsInUse;
use fleetune_scheduler::serving::model::ModelOrigin;
use fleetune_shared::JobId;
use parking_lot::Mutex;

/// File in the coordinator's folder, with a list of jobs and the times of their last requests.
const FILE: &str = "served.json";

#[derive(Debug, Default)]
pub(crate) struct ModelRequests {
    models: Mutex<BTreeMap<ModelOrigin, Requests>>,
    /// Start of this leader's term, and the last job at that time.
    term: Mutex<Option<(Instant, JobId)>>,
}

#[derive(Debug)]
struct Requests {
    open: usize,
    ended_at: Instant,
    /// Date of the last request, if an earlier process has answered it.
    saved_ms: Option<u64>,
}

impl Requests {
    fn idle_ms(&self) -> u64 {
        if self.open > 0 { 0 } else { self.ended_at.elapsed().as_millis() as u64 }
    }
}

impl ModelRequests {
    pub(super) fn begin_term(&self, last_job: JobId) {
        *self.term.lock() = Some((Instant::now(), last_job));
    }

    pub(super) fn begin(&self, model: &ModelOrigin) {
        let new = Requests { open: 0, ended_at: Instant::now(), saved_ms: None };
        let mut models = self.models.lock();
        let it = models.entry(model.clone()).or_insert(new);
        (it.open, it.saved_ms) = (it.open + 1, None);
    }

    pub(super) fn end(&self, model: &ModelOrigin) {
        if let Some(it) = self.models.lock().get_mut(model) {
            (it.open, it.ended_at) = (it.open.saturating_sub(1), Instant::now());
        }
    }

    /// Returns the use of all models now. A request counts for `idle_max` after its end.
    pub(super) fn in_use(&self, idle_max: Duration) -> ModelsInUse {
        let idle = |(model, it): (&ModelOrigin, &Requests)| (model.clone(), it.idle_ms());
        let inherited_up_to = match *self.term.lock() {
            Some((begun, last_job)) => (begun.elapsed() <= idle_max).then_some(last_job),
            // The term has not begun here, so every server is another leader's.
            None => Some(JobId(u64::MAX)),
        };
        ModelsInUse {
            idle_ms: self.models.lock().iter().map(idle).collect(),
            idle_ms_max: idle_max.as_millis() as u64,
            inherited_up_to,
        }
    }

    /// Adds the requests that earlier processes have saved in `folder`. `age_ms` returns the time
    /// that the fleet has run since a date.
    pub(crate) fn load(&self, folder: &Path, age_ms: impl Fn(u64) -> u64) -> io::Result<()> {
        let saved: Vec<(JobId, u64)> = match fs::read(folder.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            text => serde_json::from_slice(&text?)?,
        };
        let (mut models, now) = (self.models.lock(), Instant::now());
        for (job, at_ms) in saved {
            let ended_at = now.checked_sub(Duration::from_millis(age_ms(at_ms))).unwrap_or(now);
            let requests = Requests { open: 0, ended_at, saved_ms: Some(at_ms) };
            models.entry(ModelOrigin::Job(job)).or_insert(requests);
        }
        Ok(())
    }

    /// Saves the last request for each job that `exists`.
    pub(crate) fn save(
        &self,
        folder: &Path,
        now_ms: u64,
        exists: impl Fn(JobId) -> bool,
    ) -> io::Result<()> {
        let of_job = |(model, it): (&ModelOrigin, &Requests)| match model {
            ModelOrigin::Job(job) => {
                Some((*job, it.saved_ms.unwrap_or(now_ms.saturating_sub(it.idle_ms()))))
            }
            ModelOrigin::Version(_) => None,
        };
        let mut jobs = Vec::from_iter(self.models.lock().iter().filter_map(of_job));
        if jobs.is_empty() {
            return Ok(());
        }
        jobs.retain(|(job, _)| exists(*job));
        let file = folder.join(FILE);
        AtomicFile::new(&file).private().synced().concurrent().write(serde_json::to_vec(&jobs)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn the_last_request_for_a_result_outlasts_a_restart() {
        let (folder, before) = (tempfile::tempdir().unwrap(), ModelRequests::default());
        let [kept, removed] = [1, 2].map(|id| ModelOrigin::Job(JobId(id)));
        before.begin(&kept);
        before.begin(&removed);
        before.save(folder.path(), DAY_MS, |job| job == JobId(1)).unwrap();

        // The fleet has run for 3 of the 400 days since, and the date must outlast a further restart.
        let age_ms = |date_ms| if date_ms == DAY_MS { 3 * DAY_MS } else { 0 };
        for _ in 0..2 {
            let after = ModelRequests::default();
            after.load(folder.path(), age_ms).unwrap();
            let idle_ms = after.in_use(Duration::ZERO).idle_ms;
            assert_eq!((idle_ms[&kept] / DAY_MS, idle_ms.get(&removed)), (3, None));
            after.save(folder.path(), 401 * DAY_MS, |_| true).unwrap();
        }

        fs::write(folder.path().join(FILE), "[[1,").unwrap();
        assert!(before.load(folder.path(), age_ms).is_err());
    }
}
