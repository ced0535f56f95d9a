//! Names of repositories and revisions.

use fleetune_shared::{JobId, JobLookup, JobRef, Weights};

use super::commit::Sha;

/// Meaning of a repository's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repo {
    /// `jobs/7`: the result or checkpoint of a job. `None` for `jobs/last`.
    Job(Option<JobId>),
    /// `bases/7`: the model that a job started from. `None` for `bases/last`.
    Base(Option<JobId>),
    /// `sweeps/NAME`: the best trial.
    Sweep(String),
    /// `ORG/NAME`: the base of the reader's newest job with this `model_name_or_path`.
    Model(String),
}

impl Repo {
    /// Parses the two parts of a name. Returns `None` if `jobs` or `bases` is followed by neither
    /// a number nor `last`; [`resolve`](super::resolve) also finds a job by its name.
    #[must_use]
    pub fn parse(owner: &str, name: &str) -> Option<Self> {
        let job = || match job_lookup(name)? {
            JobLookup::Last => Some(None),
            JobLookup::Number(id) => Some(Some(id)),
            _ => None,
        };
        match owner {
            "jobs" => job().map(Self::Job),
            "bases" => job().map(Self::Base),
            "sweeps" => Some(Self::Sweep(name.into())),
            _ => Some(Self::Model(format!("{owner}/{name}"))),
        }
    }
}

/// Parses the part after `jobs/` or `bases/`. The revision chooses the weights.
pub(super) fn job_lookup(name: &str) -> Option<JobLookup> {
    let reference: JobRef = name.parse().ok()?;
    reference.weights().is_none().then(|| reference.target().clone())
}

/// Meaning of a revision's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Revision {
    /// `main`.
    Main,
    /// `latest` or `best`.
    Checkpoint(Weights),
    /// 40 hexadecimal digits in lower case.
    Commit(Sha),
    /// Any other name, such as a tag that a recipe gave its model.
    Other(String),
}

impl From<&str> for Revision {
    fn from(name: &str) -> Self {
        match name {
            "main" => Self::Main,
            "latest" => Self::Checkpoint(Weights::Latest),
            "best" => Self::Checkpoint(Weights::Best),
            _ => Sha::parse(name).map_or_else(|| Self::Other(name.into()), Self::Commit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_named_by_a_plain_number_or_last() {
        assert_eq!(Repo::parse("jobs", "7"), Some(Repo::Job(Some(JobId(7)))));
        assert_eq!(Repo::parse("bases", "last"), Some(Repo::Base(None)));
        assert_eq!(Repo::parse("Jobs", "7"), Some(Repo::Model("Jobs/7".into())));
        for name in ["", "+7", "-7", "7.0", " 7", "seven", "18446744073709551616"] {
            assert_eq!(Repo::parse("jobs", name), None, "{name}");
        }
    }

    #[test]
    fn only_forty_lowercase_digits_name_a_commit() {
        assert!(matches!(Revision::from(&*"0a".repeat(20)), Revision::Commit(_)));
        for name in ["0a".repeat(19), "0a".repeat(32), "0A".repeat(20), "é".repeat(20)] {
            assert_eq!(Revision::from(&*name), Revision::Other(name));
        }
    }
}
