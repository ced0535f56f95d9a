//! Expected start of a waiting job, in words.

use super::ExplainContext;
use crate::placement::Start;
use crate::state::Job;

impl ExplainContext<'_> {
    /// Returns the expected start of a job and a note: why it is unknown, or what it ignores.
    pub(super) fn expected_start(&self, job: &Job) -> (Option<u64>, Option<String>) {
        if !job.is_waiting() {
            return (None, None);
        }
        match self.forecast().borrow_mut().start_of(job) {
            Start::Expected { ms, endless: 0 } => (Some(ms), None),
            Start::Expected { ms, .. } if ms <= self.now_ms() => (Some(ms), None),
            Start::Expected { ms, endless } => {
                let (jobs, end) =
                    if endless == 1 { ("job", "it ends") } else { ("jobs", "they end") };
                let note = format!(
                    "it is not known yet when {endless} {jobs} will end: sooner if {end} first"
                );
                (Some(ms), Some(note))
            }
            Start::Behind { job, agent } => {
                let placed = self.state.job(job).is_some_and(|job| job.lease().is_some());
                let why = if placed { "runs" } else { "goes first" };
                let cause = match self.state.job(job).and_then(|job| job.spec.server()) {
                    Some(_) => {
                        "that job serves a model, and ends once no requests come for a while"
                    }
                    None => "its recipe has no max_steps, or no speed was measured on that GPU yet",
                };
                let job = self.state.whole_job(job);
                let note = format!(
                    "job {job} {why} on `{agent}` and it is not known yet when it ends: {cause}"
                );
                (None, Some(note))
            }
            Start::TooFar { ms } => {
                let hours = ms.saturating_sub(self.now_ms()) / 3_600_000;
                (None, Some(format!("not within the {hours} h of the forecast")))
            }
            Start::Limited => {
                (None, Some("it is not known when its user is below the limit of GPUs".into()))
            }
            Start::Nowhere => (
                None,
                Some("no GPU that is large enough is available or will be at a known time".into()),
            ),
        }
    }
}
