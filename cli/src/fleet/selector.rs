//! Selection of jobs: `7`, `3-5`, `last` or a name.

use std::collections::{HashMap, HashSet};
use std::str::FromStr;

use fleetune_proto::Client;
use fleetune_shared::view::{JobFilter, JobSummary};
use fleetune_shared::{JobId, StagePhase};

use super::listing::matching_jobs;
use super::user::own_user;
use crate::Failure;
use crate::output::{Mode, Output, sanitize_line};

/// Selection of jobs on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Selector {
    /// The newest job of the last submission: a job, a sweep or a pipeline.
    Last,
    /// The jobs from the first to the second number, both included.
    Range(u64, u64),
    /// The newest job of the caller with this name.
    Name(String),
}

impl FromStr for Selector {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "last" {
            return Ok(Self::Last);
        }
        // A mistyped number or range is an error, not a name.
        let is_numeric = text.chars().all(|c| c.is_ascii_digit() || "+-, ".contains(c));
        if !is_numeric && text.chars().count() <= 100 && !text.chars().any(char::is_control) {
            return Ok(Self::Name(text.to_owned()));
        }
        let bad = || {
            format!(
                "`{text}` names no job, expected a number such as 7, a range such as 3-5, last, or a name"
            )
        };
        let number = |digits: &str| match digits.parse::<u64>() {
            Ok(n) if n > 0 && digits.bytes().all(|b| b.is_ascii_digit()) => Ok(n),
            _ => Err(bad()),
        };
        let (from, to) = match text.split_once('-') {
            Some((from, to)) => (number(from)?, number(to)?),
            None => (number(text)?, number(text)?),
        };
        if from > to {
            return Err(format!("`{text}` is empty, did you mean {to}-{from}?"));
        }
        if to - from >= 10_000 {
            return Err(format!("`{text}` has more than 10000 jobs"));
        }
        Ok(Self::Range(from, to))
    }
}

impl Selector {
    /// Returns whether it is a name, which could also be a path.
    pub(crate) fn is_name(&self) -> bool {
        matches!(self, Self::Name(_))
    }

    /// Returns the numbers of the selected jobs. A single job need not exist. A range returns the
    /// jobs that exist.
    pub(crate) async fn resolve(&self, client: &Client) -> Result<Vec<JobId>, Failure> {
        match *self {
            Self::Range(from, to) if from == to => Ok(vec![JobId(from)]),
            Self::Range(from, to) => {
                let filter = JobFilter {
                    after: Some(JobId(to.saturating_add(1))),
                    limit: Some((to - from + 1) as u32),
                    ..JobFilter::default()
                };
                let jobs = client.jobs(filter).await?.jobs;
                // The page ends at the last number. If numbers are missing, it also contains jobs
                // before the first one.
                let ids = jobs.iter().rev().map(|job| job.id);
                let found: Vec<JobId> = ids.filter(|id| id.0 >= from).collect();
                if found.is_empty() {
                    let message = format!("no job from {from} to {to}");
                    return Err(
                        Failure::new("not_found", message).hint("`fleetune jobs --all` lists them")
                    );
                }
                Ok(found)
            }
            Self::Last => Ok(vec![last(client, |_| true).await?.id]),
            Self::Name(ref name) => Ok(vec![named(client, name).await?]),
        }
    }

    /// Returns the jobs of several selectors in their order, each once.
    pub(crate) async fn resolve_all(
        selectors: &[Self],
        client: &Client,
    ) -> Result<Vec<JobId>, Failure> {
        let (mut jobs, mut seen) = (Vec::new(), HashSet::new());
        for selector in selectors {
            jobs.extend(selector.resolve(client).await?.into_iter().filter(|id| seen.insert(*id)));
        }
        Ok(jobs)
    }

    /// Returns the jobs to cancel or remove. Without logins, `last` may be another user's job, which
    /// is refused.
    pub(crate) async fn resolve_own(
        selectors: &[Self],
        client: &Client,
    ) -> Result<Vec<JobId>, Failure> {
        let mut selectors = selectors.to_vec();
        for selector in selectors.iter_mut().filter(|it| **it == Self::Last) {
            let JobSummary { id, user, .. } = last(client, |_| true).await?;
            if !client.is_identified() && !user.is_empty() && user != own_user() {
                let message = format!("the last job, {id}, belongs to `{user}`");
                return Err(Failure::new("refused", message).hint("name the job by its number"));
            }
            *selector = Self::Range(id.0, id.0);
        }
        Self::resolve_all(&selectors, client).await
    }

    /// Returns the job that the name of a model or adapter selects. Only trainings and merges count
    /// as the last one.
    pub(crate) async fn resolve_model(&self, client: &Client) -> Result<JobId, Failure> {
        match self {
            Self::Last => Ok(last(client, |job| matches!(&*job.kind, "train" | "merge")).await?.id),
            Self::Range(..) | Self::Name(_) => self.resolve_one(client).await,
        }
    }

    /// Returns the number of the selected job. Fails if several are selected.
    pub(crate) async fn resolve_one(&self, client: &Client) -> Result<JobId, Failure> {
        let jobs = self.resolve(client).await?;
        match jobs.as_slice() {
            [one] => Ok(*one),
            several => {
                let message = format!("{} jobs are selected, expected one", several.len());
                Err(Failure::usage(&message))
            }
        }
    }
}

/// Returns the caller's newest job with a name, and prints a note if there are several.
async fn named(client: &Client, name: &str) -> Result<JobId, Failure> {
    let filter = JobFilter {
        name: Some(name.to_owned()),
        // Without logins, the coordinator does not know the caller.
        user: (!client.is_identified()).then(own_user),
        own: true,
        limit: Some(2),
        ..JobFilter::default()
    };
    let jobs = matching_jobs(client, filter).await?.jobs;
    let newest = jobs.first().ok_or_else(|| {
        Failure::new("not_found", format!("no job of yours is named `{name}`"))
            .hint("`fleetune jobs --all` lists jobs; name one of another user by its number")
    })?;
    if jobs.len() > 1 {
        let note = format!(
            "several jobs are named `{name}`; this is the newest, job {} (`fleetune jobs --name` \
             lists them)",
            newest.id
        );
        Output::new(Mode::Table).note(&sanitize_line(&note));
    }
    Ok(newest.id)
}

/// Returns the job for [`Selector::Last`] among those that `counts` accepts. It need not have the
/// highest number: an earlier sweep or pipeline may have created jobs since.
async fn last(client: &Client, counts: fn(&JobSummary) -> bool) -> Result<JobSummary, Failure> {
    let mut filter = JobFilter { limit: Some(100), own: true, ..JobFilter::default() };
    let mut page = client.jobs(filter.clone()).await?;
    let sweeps = client.sweeps().await?.into_iter();
    let mut sweeps: HashMap<_, _> = sweeps.map(|it| (it.name, it.submitted_ms)).collect();
    let mut stages = HashMap::new();
    for pipeline in client.pipelines().await? {
        for stage in pipeline.stages.into_iter().filter(|it| it.phase != StagePhase::Reused) {
            stages.extend(stage.job.map(|job| (job, pipeline.submitted_ms)));
            sweeps.extend(stage.sweep.map(|sweep| (sweep, pipeline.submitted_ms)));
        }
    }
    let requested_ms = |job: &JobSummary| {
        let parent = stages.get(&job.id).or_else(|| sweeps.get(job.sweep.as_ref()?));
        parent.copied()
    };
    let time = |job: &JobSummary| requested_ms(job).unwrap_or(job.submitted_ms);
    let mut last: Option<JobSummary> = None;
    'pages: loop {
        for job in page.jobs.into_iter().filter(counts) {
            // Jobs come newest first, so no later one was requested after this one was created.
            let is_settled = requested_ms(&job).is_none()
                || last.as_ref().is_some_and(|last| job.submitted_ms < time(last));
            if last.as_ref().is_none_or(|last| time(&job) > time(last)) {
                last = Some(job);
            }
            if is_settled {
                break 'pages;
            }
        }
        let Some(next) = page.next else { break };
        filter.after = Some(next);
        page = client.jobs(filter.clone()).await?;
    }
    last.ok_or_else(|| {
        Failure::new("not_found", "there is no last job, you have submitted none")
            .hint("`fleetune submit RECIPE` sends one")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_are_named_by_number_range_or_as_the_last() {
        assert_eq!("7".parse(), Ok(Selector::Range(7, 7)));
        assert_eq!("3-5".parse(), Ok(Selector::Range(3, 5)));
        assert_eq!("last".parse(), Ok(Selector::Last));
        assert_eq!("lr-1e-4".parse(), Ok(Selector::Name("lr-1e-4".into())));
    }

    #[test]
    fn invalid_selector_error_lists_valid_forms() {
        for bad in
            ["", "a\nb", "3,4", "-3", "3-", "0", "+7", "1-2-3", "99999999999999999999", "1-99999"]
        {
            assert!(bad.parse::<Selector>().is_err(), "{bad}");
        }
        assert_eq!("5-3".parse::<Selector>().unwrap_err(), "`5-3` is empty, did you mean 3-5?");
    }
}
