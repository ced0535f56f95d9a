//! The latest forecast of ends, so that its cost does not grow with the viewers.

use std::sync::Arc;

use fleetune_scheduler::ends::{ExpectedEnds, ForecastSubjects};
use parking_lot::Mutex;

/// Age from which a forecast is made again.
const AGE_MAX_MS: u64 = 2_000;

#[derive(Default)]
pub(crate) struct EndsCache(Mutex<Option<Forecast>>);

struct Forecast {
    subjects: ForecastSubjects,
    made_ms: u64,
    ends: Arc<ExpectedEnds>,
}

impl EndsCache {
    /// Returns the ends, which `forecast` makes unless they are recent. Other callers wait for it.
    pub(crate) fn get(
        &self,
        subjects: ForecastSubjects,
        now_ms: u64,
        forecast: impl FnOnce() -> ExpectedEnds,
    ) -> Arc<ExpectedEnds> {
        let mut latest = self.0.lock();
        if let Some(known) = &*latest
            && known.subjects == subjects
            && known.made_ms.abs_diff(now_ms) < AGE_MAX_MS
        {
            return Arc::clone(&known.ends);
        }
        let ends = Arc::new(forecast());
        *latest = Some(Forecast { subjects, made_ms: now_ms, ends: Arc::clone(&ends) });
        ends
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forecast_is_shared_until_it_is_old_or_has_other_subjects() {
        let cache = EndsCache::default();
        let get = |pipeline: &str, now_ms| {
            let subjects =
                ForecastSubjects { sweeps: Vec::new(), pipelines: vec![pipeline.into()] };
            cache.get(subjects, now_ms, ExpectedEnds::default)
        };
        assert!(Arc::ptr_eq(&get("a", 0), &get("a", AGE_MAX_MS - 1)));
        assert!(!Arc::ptr_eq(&get("a", 0), &get("a", AGE_MAX_MS)));
        assert!(!Arc::ptr_eq(&get("a", AGE_MAX_MS), &get("a", 0)));
        assert!(!Arc::ptr_eq(&get("a", 0), &get("b", 0)));
    }
}
