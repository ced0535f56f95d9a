//! Jobs of the state that a [`JobRef`] stands for, on the routes of servers, the hub and the page.

use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{
    JobId, JobLookup, JobRef, LastSubmission, RefPrecedence, Role, UserName, Weights,
};

use crate::state::sweep_control::repeated_trials;
use crate::state::{Job, State, Sweep};

/// Rights of the sender of a request.
pub trait Reader {
    /// Returns the sender's name; `None` if senders are not identified.
    fn name(&self) -> Option<&str>;
    /// Returns whether the sender may read a job and its files.
    fn may_read(&self, job: &Job) -> bool;
}

/// Returns whether a user with this role may read a job with its log and files.
#[must_use]
pub fn may_read(user: &UserName, role: Role, job: &Job) -> bool {
    role == Role::Admin || user.as_str() == job.spec.user || job.readers.contains(user)
}

/// Meaning of a reference. The reader may lack the right to read it.
#[derive(Debug)]
pub enum Referent<'a> {
    /// Jobs, newest first; at least one.
    Jobs(Vec<&'a Job>),
    /// A sweep.
    Sweep(&'a Sweep),
}

/// Returns the first meaning of a reference that exists, with the weights that it chooses. Only
/// jobs that `counts` accepts can be the last one.
pub fn referent<'a>(
    state: &'a State,
    reader: &dyn Reader,
    reference: &JobRef,
    precedence: RefPrecedence,
    counts: fn(&Job) -> bool,
) -> Option<(Referent<'a>, Option<Weights>)> {
    reference.lookups(precedence).into_iter().find_map(|(lookup, weights)| {
        let jobs = match lookup {
            JobLookup::Number(id) => Vec::from_iter(state.job(id)),
            JobLookup::Range(from, to) => {
                (from.0..=to.0).rev().filter_map(|id| state.job(JobId(id))).collect()
            }
            JobLookup::Last => Vec::from_iter(last_job(state, reader, counts)),
            JobLookup::Named(name) => named_jobs(state, reader, &name),
            JobLookup::Sweep(name) => {
                return Some((Referent::Sweep(named_sweep(state, reader, &name)?), weights));
            }
        };
        (!jobs.is_empty()).then_some((Referent::Jobs(jobs), weights))
    })
}

pub(super) fn is_own(reader: &dyn Reader, owner: &str) -> bool {
    reader.name().is_none_or(|name| name == owner)
}

/// Returns the reader's own jobs with a name, newest first. Anybody can give a job any name.
pub(crate) fn named_jobs<'a>(state: &'a State, reader: &dyn Reader, name: &str) -> Vec<&'a Job> {
    let jobs = state.lists().named(name).filter_map(|id| state.job(id));
    let own = jobs.filter(|job| is_own(reader, &job.spec.user) && !job.spec.kind().serves());
    let mut jobs: Vec<_> = own.collect();
    jobs.reverse();
    jobs
}

/// Returns the newest sweep of a name, or else the reader's newest for `last`.
pub(crate) fn named_sweep<'a>(
    state: &'a State,
    reader: &dyn Reader,
    name: &str,
) -> Option<&'a Sweep> {
    let newest =
        || state.groups(GroupKind::Sweep).newest_of(reader.name()).find_map(|it| state.sweep(it));
    let named = state.named_group(GroupKind::Sweep, name, reader.name());
    named.and_then(|it| state.sweep(&it.name)).or_else(|| (name == JobRef::LAST).then(newest)?)
}

/// Returns the newest job of the reader's last submission, among those that `counts` accepts.
pub(crate) fn last_job<'a>(
    state: &'a State,
    reader: &dyn Reader,
    counts: impl Fn(&Job) -> bool,
) -> Option<&'a Job> {
    // A retry is a submission of its own, also if it fills a trial.
    let parent_ms = |job: &Job| {
        let mut repeats = job.spec.sweep.iter().flat_map(|it| repeated_trials(state, it));
        if repeats.any(|it| it.job == job.id) { None } else { state.group_submitted_ms(job) }
    };
    let mut last = LastSubmission::default();
    for job in state.newest_jobs_of(reader.name()).filter(|job| !job.spec.kind().serves()) {
        if counts(job) && last.settles(job, job.submitted_ms, parent_ms(job)) {
            break;
        }
    }
    last.found()
}
