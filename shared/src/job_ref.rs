//! References to jobs, as commands, recipes and routes take them.
//!
//! ```text
//!   text ──parse──▶ JobRef ──lookups──▶ what to look for, in order ──▶ the first that exists
//! ```
//!
//! The coordinator looks in its state. A client uses lists, which coordinators of every release
//! have. `docs/train/jobs.md` describes the forms.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use crate::{JobId, SavedPath, SavedPathError, Weights};

const JOB: &str = "job:";
const SWEEP: &str = "sweep:";
pub(crate) const BASE: &str = "base:";
const NAME: &str = "name:";
const NAME_CHARS_MAX: usize = 100;
/// Most jobs of a range such as `3-5`.
pub const RANGE_JOBS_MAX: u64 = 10_000;

/// Reference such as `7`, `3-5`, `last`, `tone`, `name:007`, `job:7@best` or `sweep:tone`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobRef {
    text: String,
    target: JobLookup,
    weights: Option<Weights>,
}

/// One search for jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobLookup {
    /// The job with this number.
    Number(JobId),
    /// The jobs from the first to the second, both included.
    Range(JobId, JobId),
    /// The newest job of the caller's [last submission](LastSubmission).
    Last,
    /// The caller's jobs with this name.
    Named(String),
    /// The sweep with this name, or else the caller's newest for [`JobRef::LAST`].
    Sweep(String),
}

/// Meaning that wins if a text has several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefPrecedence {
    /// A job whose name is the whole text, for commands about jobs.
    Job,
    /// A sweep, for the name of a result.
    Sweep,
}

/// Reason why a text is no reference.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("`{text:.120}` {why}")]
pub struct JobRefError {
    text: String,
    why: String,
}

impl FromStr for JobRef {
    type Err = JobRefError;

    fn from_str(text: &str) -> Result<Self, JobRefError> {
        if text.starts_with(SavedPath::SCHEME) {
            // A search that ignores `saved` must not find the job, whose result has other weights.
            let target = JobLookup::Named(text.to_owned());
            return Ok(Self { text: text.to_owned(), target, weights: None });
        }
        let chosen = |it: Weights| Some((text.strip_suffix(&format!("@{it}"))?, Some(it)));
        let (rest, weights) =
            chosen(Weights::Best).or_else(|| chosen(Weights::Latest)).unwrap_or((text, None));
        let target = match (rest.strip_prefix(SWEEP), rest.strip_prefix(JOB)) {
            (Some(name), _) => Ok(JobLookup::Sweep(name.to_owned())),
            (_, Some(job)) if job.split_once('@').is_some_and(|(job, _)| !is_word(job)) => {
                Err("names no weights, expected @best or @latest".to_owned())
            }
            (_, job) => parse_job(job.unwrap_or(rest)),
        };
        match target {
            Ok(target) => Ok(Self { text: text.to_owned(), target, weights }),
            Err(why) => Err(JobRefError { text: text.to_owned(), why }),
        }
    }
}

/// Returns whether a text is read as a name. A mistyped number or range is an error instead.
fn is_word(text: &str) -> bool {
    text != JobRef::LAST && !text.chars().all(|c| c.is_ascii_digit() || "+-, ".contains(c))
}

fn parse_job(text: &str) -> Result<JobLookup, String> {
    const EXPECTED: &str =
        "names no job, expected a number such as 7, a range such as 3-5, last, or a name";
    if text == JobRef::LAST {
        return Ok(JobLookup::Last);
    }
    if is_word(text) || text.is_empty() {
        let name = text.strip_prefix(NAME).unwrap_or(text);
        let is_valid = (1..=NAME_CHARS_MAX).contains(&name.chars().count())
            && !name.chars().any(char::is_control);
        return is_valid.then(|| JobLookup::Named(name.to_owned())).ok_or_else(|| EXPECTED.into());
    }
    let number = |digits: &str| match digits.parse::<u64>() {
        Ok(n) if n > 0 && !digits.starts_with('+') => Ok(n),
        _ => Err(format!("{EXPECTED}; a job of this name is `{NAME}{text:.100}`")),
    };
    let (from, to) = text.split_once('-').unwrap_or((text, text));
    let (from, to) = (number(from)?, number(to)?);
    match to.checked_sub(from) {
        None => Err(format!("is empty, did you mean {to}-{from}?")),
        Some(0) => Ok(JobLookup::Number(JobId(from))),
        Some(RANGE_JOBS_MAX..) => Err(format!("has more than {RANGE_JOBS_MAX} jobs")),
        Some(_) => Ok(JobLookup::Range(JobId(from), JobId(to))),
    }
}

impl JobRef {
    /// Word for the caller's last job, sweep or pipeline.
    pub const LAST: &str = "last";

    /// Parses a text that starts with `job:`, `sweep:` or `tinker://`; `None` for any other.
    #[must_use]
    pub fn prefixed(text: &str) -> Option<Result<Self, JobRefError>> {
        let prefixes = [JOB, SWEEP, SavedPath::SCHEME];
        prefixes.iter().any(|prefix| text.starts_with(prefix)).then(|| text.parse())
    }

    /// Returns the named checkpoint of a loop; `None` unless the text starts with `tinker://`.
    #[must_use]
    pub fn saved(&self) -> Option<Result<SavedPath, SavedPathError>> {
        self.text.starts_with(SavedPath::SCHEME).then(|| self.text.parse())
    }

    /// Parses a text that may also be a path; `None` if it is one. A plain name always is, so that a
    /// missing folder never becomes a job of its name.
    pub fn unless_path(
        text: &str,
        exists: impl FnOnce() -> bool,
    ) -> Option<Result<Self, JobRefError>> {
        Self::prefixed(text).or_else(|| {
            let found: Self = text.parse().ok()?;
            let is_one = !matches!(found.target, JobLookup::Range(..));
            (is_one && found.plain_name().is_none() && !exists()).then_some(Ok(found))
        })
    }

    /// Parses the job of a text such as `base:7`, the model that the job started from; `None` for
    /// any other text.
    #[must_use]
    pub fn of_base(text: &str) -> Option<Self> {
        text.strip_prefix(BASE)?.parse().ok().filter(|job: &Self| job.weights.is_none())
    }

    /// Returns the search that the form of the text asks for.
    #[must_use]
    pub fn target(&self) -> &JobLookup {
        &self.target
    }

    /// Returns the weights that the end of the text chooses.
    #[must_use]
    pub fn weights(&self) -> Option<Weights> {
        self.weights
    }

    /// Returns the name if it has no prefix, so that it may be a job's or a sweep's.
    #[must_use]
    pub fn plain_name(&self) -> Option<&str> {
        let JobLookup::Named(name) = &self.target else { return None };
        (!self.text.starts_with(JOB) && !self.text.starts_with(NAME)).then_some(name)
    }

    /// Returns the stage that `job:NAME` means in a pipeline.
    #[must_use]
    pub fn stage(text: &str) -> Option<&str> {
        let stage = text.strip_prefix(JOB).filter(|it| !it.starts_with(NAME))?;
        let target = text.parse().map(|it: Self| it.target);
        (!matches!(target, Ok(JobLookup::Number(_) | JobLookup::Last))).then_some(stage)
    }

    /// Returns the searches to try in order, each with the weights that the text then chooses.
    #[must_use]
    pub fn lookups(&self, precedence: RefPrecedence) -> Vec<(JobLookup, Option<Weights>)> {
        let whole = JobLookup::Named(self.text.clone());
        let whole = (is_word(&self.text) && whole != self.target).then_some((whole, None));
        let target = Some((self.target.clone(), self.weights));
        let sweep = self.plain_name().map(|name| (JobLookup::Sweep(name.into()), self.weights));
        let order = match precedence {
            RefPrecedence::Job => [whole, target, sweep],
            RefPrecedence::Sweep => [sweep, target, whole],
        };
        order.into_iter().flatten().collect()
    }
}

impl fmt::Display for JobRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl JobLookup {
    /// Returns the message for a search that found nothing.
    #[must_use]
    pub fn not_found(&self) -> String {
        match self {
            Self::Number(id) => format!("there is no job {id}"),
            Self::Range(from, to) => format!("no job from {from} to {to}"),
            Self::Last => "there is no last job, you have submitted none".to_owned(),
            Self::Named(name) => format!("no job of yours is named `{name}`"),
            Self::Sweep(name) => format!("no sweep is named `{name:.120}`"),
        }
    }
}

/// Search for the newest job of the last submission. That job need not have the highest number: an
/// earlier sweep or pipeline may have created jobs since.
#[derive(Debug)]
pub struct LastSubmission<T>(Option<(u64, T)>);

impl<T> Default for LastSubmission<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> LastSubmission<T> {
    /// Takes the next older job, with the time at which its sweep or pipeline was submitted.
    /// Returns whether the search has ended.
    pub fn settles(&mut self, job: T, created_ms: u64, parent_ms: Option<u64>) -> bool {
        let requested_ms = parent_ms.unwrap_or(created_ms);
        if self.0.as_ref().is_none_or(|(last_ms, _)| requested_ms > *last_ms) {
            self.0 = Some((requested_ms, job));
        }
        // No older job was requested after this one was created.
        self.0.as_ref().is_some_and(|(last_ms, _)| created_ms <= *last_ms)
    }

    /// Returns the job.
    pub fn found(self) -> Option<T> {
        self.0.map(|(_, job)| job)
    }
}

#[cfg(test)]
mod tests {
    use super::JobLookup::{Last, Named, Number, Range, Sweep};
    use super::*;

    fn target(text: &str) -> Result<JobLookup, String> {
        text.parse::<JobRef>().map(|it| it.target).map_err(|why| why.to_string())
    }

    #[test]
    fn jobs_are_named_by_number_range_name_or_as_the_last() {
        for (texts, expected) in [
            ("7 007 7-7 job:7 7@best job:7@latest", Number(JobId(7))),
            ("3-5 job:3-5", Range(JobId(3), JobId(5))),
            ("last job:last last@best", Last),
            ("lr-1e-4 job:lr-1e-4 name:lr-1e-4", Named("lr-1e-4".into())),
            ("name:007 job:name:007@best", Named("007".into())),
            ("a@b job:a@b", Named("a@b".into())),
            ("sweep:7 sweep:7@best", Sweep("7".into())),
        ] {
            for text in texts.split(' ') {
                assert_eq!(target(text).as_ref(), Ok(&expected), "{text}");
            }
        }
    }

    #[test]
    fn a_mistyped_number_is_an_error_and_no_name() {
        let bad = " a\nb 3,4 -3 3- 0 +7 1-2-3 99999999999999999999 1-99999 job: name: job:1@worst";
        for text in bad.split(' ') {
            assert!(target(text).is_err(), "{text}");
        }
        assert_eq!(target("5-3").unwrap_err(), "`5-3` is empty, did you mean 3-5?");
        assert!(target("2026-03-01").unwrap_err().ends_with("`name:2026-03-01`"));
    }

    #[test]
    fn random_texts_keep_the_promises_of_the_grammar() {
        let parts: Vec<_> = "job:|sweep:|base:|name:|last|@best|@latest|@|-|+|0|7|42|é|a| |/|\n"
            .split('|')
            .collect();
        for seed in 0..20_000_u32 {
            let bytes = blake3::hash(&seed.to_le_bytes()).as_bytes().map(usize::from);
            let text: String =
                bytes[1..=1 + bytes[0] % 5].iter().map(|at| parts[at % parts.len()]).collect();
            let by_name = (Named(text.clone()), None);
            // Every valid name can be written.
            let finds = |form: &str| {
                let found = form.parse::<JobRef>();
                found.is_ok_and(|it| {
                    it.lookups(RefPrecedence::Job).iter().any(|it| it.0 == by_name.0)
                })
            };
            assert!(text.contains('\n') || finds(&format!("name:{text}@best")), "{text:?}");
            // A path that exists loses only to a prefix.
            assert_eq!(JobRef::unless_path(&text, || true), JobRef::prefixed(&text), "{text:?}");
            let Ok(found) = text.parse::<JobRef>() else { continue };
            assert_eq!(found.to_string(), text);
            // A number has one meaning, and any other text is first the name of a job.
            let lookups = found.lookups(RefPrecedence::Job);
            assert!(
                if is_word(&text) { lookups[0] == by_name } else { lookups.len() == 1 },
                "{text:?}"
            );
            if JobRef::prefixed(&text).is_none() && !text.contains('@') {
                assert_eq!(target(&format!("job:{text}@best")), Ok(found.target), "{text:?}");
            }
        }
    }

    #[test]
    fn a_late_trial_of_an_earlier_sweep_is_not_the_last_job() {
        let mut last = LastSubmission::default();
        assert!(!last.settles("trial", 30, Some(10)));
        assert!(last.settles("job", 20, None));
        assert_eq!(last.found(), Some("job"));
    }
}
