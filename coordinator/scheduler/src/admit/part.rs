//! The jobs of a sweep or a stage before it begins, and whether they fit the fleet.

use fleetune_shared::JobSpec;
use fleetune_shared::recipe::secrets::public_text;

use crate::state::State;
use crate::state::queue::admission;

/// Size of the JSON of the trials that one submission keeps. Each has a copy of recipe and inputs.
pub const KEPT_BYTES_MAX: usize = 16 << 20;
/// Number of trials with a warning of their own.
const WARNED_MAX: usize = 5;

/// Valid sweep or pipeline with its defaults.
#[derive(Clone, Debug)]
pub struct Admitted<T> {
    /// Specification for the log.
    pub spec: T,
    /// One for a sweep, and one for each stage of a pipeline.
    pub parts: Vec<Part>,
}

/// Returns the jobs of those `parts` that take no result of earlier work.
pub fn jobs_to_run(parts: &[Part]) -> impl Iterator<Item = &JobSpec> {
    parts.iter().filter(|part| !part.is_reused).flat_map(|part| &part.jobs)
}

/// Jobs of a sweep or a stage, as far as they are known before it begins.
#[derive(Clone, Debug, Default)]
pub struct Part {
    /// Name in messages, such as "stage `dpo`".
    pub subject: String,
    /// Its job, or one trial of those whose checks have the same outcome.
    pub jobs: Vec<JobSpec>,
    /// Number of further such trials, which would take too much memory.
    pub omitted: usize,
    /// Whether the jobs need no result of an earlier stage.
    pub has_all_inputs: bool,
    /// Whether the stage takes the result of earlier work.
    pub(crate) is_reused: bool,
    /// Clause that names the job or sweep which the stage continues, if it does.
    pub(crate) continuation: Option<String>,
    /// Whether one of the jobs fits a GPU, or the stage needs none.
    can_end: bool,
    /// The first jobs that fit no GPU, and the number of all.
    unfit: Vec<JobSpec>,
    unfit_count: usize,
}

impl Part {
    pub(super) fn new(subject: String, has_all_inputs: bool) -> Self {
        Self { subject, has_all_inputs, ..Self::default() }
    }

    /// Counts a job. Keeps it if it is the first, or while there are `bytes_left`.
    pub(super) fn add(&mut self, state: &State, job: JobSpec, bytes_left: &mut usize) {
        self.count_fit(state, &job);
        if *bytes_left == 0 && !self.jobs.is_empty() {
            self.omitted += 1;
            return;
        }
        let bytes = serde_json::to_vec(&job).map_or(usize::MAX, |json| json.len());
        *bytes_left = bytes_left.saturating_sub(bytes);
        self.jobs.push(job);
    }

    fn count_fit(&mut self, state: &State, job: &JobSpec) {
        if !state.refuses_as_unfit(job) {
            self.can_end = true;
            return;
        }
        self.unfit_count += 1;
        if self.unfit.len() < WARNED_MAX {
            self.unfit.push(job.clone());
        }
    }

    /// Records that the stage takes the result of earlier work, and so needs no GPU.
    pub(super) fn reuse(&mut self) {
        self.is_reused = true;
        (self.can_end, self.unfit, self.unfit_count) = (true, Vec::new(), 0);
    }

    /// Returns the name of one of its jobs in messages.
    pub(crate) fn name_of(&self, job: &JobSpec) -> String {
        let keys = job.sweep_keys.iter();
        let keys = keys.map(|(key, value)| format!(", {key}: {:.40}", public_text(key, value)));
        self.subject.clone() + &keys.collect::<String>()
    }

    /// Returns warnings of the jobs that fit no GPU. An agent may join before they begin.
    #[must_use]
    pub fn fit_warnings(&self, state: &State) -> Vec<String> {
        let subject = &self.subject;
        if let Some(first) = self.unfit.first().filter(|_| !self.can_end) {
            let why = admission::check(state, first);
            let what =
                if first.sweep.is_some() { "has no trial that can run" } else { "cannot run" };
            let hint = why.hint.map(|hint| format!("; {hint}")).unwrap_or_default();
            return vec![format!("{subject} {what}: {}{hint}", why.summary)];
        }
        let warning =
            |job| format!("{}: {}", self.name_of(job), admission::verdicts(state, job).summary);
        let mut warnings: Vec<_> = self.unfit.iter().map(warning).collect();
        if let more @ 1.. = self.unfit_count - self.unfit.len() {
            warnings
                .push(format!("{subject}: no agent can run at least {more} more of its trials"));
        }
        warnings
    }
}
