//! The latest forecast of ends, so that its cost does not grow with the viewers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_scheduler::ends::{ExpectedEnds, ForecastSubjects};
use parking_lot::Mutex;

use crate::revision::Revision;

/// Age from which a forecast is made again.
const AGE_MAX_MS: u64 = 2_000;
/// The same for a dear forecast, while no job runs and the state stays the same.
const QUIET_AGE_MAX_MS: u64 = 60_000;
/// Forecasts of an unchanged state take at most one part of the time in this many.
const TIME_PER_COST: u64 = 400;

#[derive(Default)]
pub(crate) struct EndsCache(Mutex<Option<Forecast>>);

struct Forecast {
    subjects: ForecastSubjects,
    revision: Option<Revision>,
    made_ms: u64,
    cost: Duration,
    ends: Arc<ExpectedEnds>,
}

impl EndsCache {
    /// Returns the ends, which `forecast` makes unless they are recent. Other callers wait for it.
    /// `revision` is that of the forecast's state; `None` if a job runs, whose steps the log lacks.
    pub(crate) fn get(
        &self,
        subjects: ForecastSubjects,
        revision: Option<Revision>,
        now_ms: u64,
        forecast: impl FnOnce() -> ExpectedEnds,
    ) -> Arc<ExpectedEnds> {
        let mut latest = self.0.lock();
        let is_same = |known: &Forecast| revision.is_some() && known.revision == revision;
        if let Some(known) = &*latest
            && known.subjects == subjects
            && known.made_ms.abs_diff(now_ms) < age_max_ms(known.cost, is_same(known))
        {
            return Arc::clone(&known.ends);
        }
        let begun = Instant::now();
        let ends = Arc::new(forecast());
        let (made_ms, cost) = (now_ms, begun.elapsed());
        *latest = Some(Forecast { subjects, revision, made_ms, cost, ends: Arc::clone(&ends) });
        ends
    }
}

/// Returns how long a forecast is shared. One of 50 ms, for example, serves an idle fleet for 20 s.
fn age_max_ms(cost: Duration, is_same_state: bool) -> u64 {
    let earned_ms = if is_same_state { cost.as_millis() as u64 * TIME_PER_COST } else { 0 };
    earned_ms.clamp(AGE_MAX_MS, QUIET_AGE_MAX_MS)
}

#[cfg(test)]
mod tests {
    use fleetune_scheduler::Liveness;

    use super::*;

    #[test]
    fn a_forecast_is_shared_until_it_is_old_or_has_other_subjects() {
        let cache = EndsCache::default();
        let get = |pipeline: &str, now_ms| {
            let subjects =
                ForecastSubjects { sweeps: Vec::new(), pipelines: vec![pipeline.into()] };
            cache.get(subjects, None, now_ms, ExpectedEnds::default)
        };
        assert!(Arc::ptr_eq(&get("a", 0), &get("a", AGE_MAX_MS - 1)));
        assert!(!Arc::ptr_eq(&get("a", 0), &get("a", AGE_MAX_MS)));
        assert!(!Arc::ptr_eq(&get("a", AGE_MAX_MS), &get("a", 0)));
        assert!(!Arc::ptr_eq(&get("a", 0), &get("b", 0)));
    }

    #[test]
    fn a_dear_forecast_lasts_until_the_state_changes() {
        let cache = EndsCache::default();
        let dear = || {
            std::thread::sleep(Duration::from_millis(20));
            ExpectedEnds::default()
        };
        let get = |applied: Option<u64>, now_ms| {
            let revision = applied.map(|it| Revision::of(it, &Liveness::default()));
            cache.get(ForecastSubjects::default(), revision, now_ms, dear)
        };
        let first = get(Some(7), 0);
        assert!(Arc::ptr_eq(&first, &get(Some(7), 3 * AGE_MAX_MS)));
        let second = get(Some(8), 3 * AGE_MAX_MS);
        assert!(!Arc::ptr_eq(&first, &second));
        assert!(!Arc::ptr_eq(&second, &get(Some(8), 3 * AGE_MAX_MS + QUIET_AGE_MAX_MS)));
        assert!(!Arc::ptr_eq(&get(None, 0), &get(None, AGE_MAX_MS)));
    }
}
