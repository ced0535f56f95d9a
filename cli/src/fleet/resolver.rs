//! Search for all that a name can mean, with a coordinator of any release.
//!
//! [`JobRef::lookups`] orders the meanings, here as in the coordinator, and the first one is taken.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use fleetune_proto::{Client, ErrorCode};
use fleetune_shared::view::{JobFilter, JobSummary};
use fleetune_shared::view_query::{Candidates, FoundName, GroupKind, Importances, NameQuery};
use fleetune_shared::{JobId, JobLookup, JobRef, RefPrecedence, SweepView, Weights};

use super::meaning::Meaning;
use super::{is_foreign, own_user};
use crate::Failure;
use crate::output::{Mode, Output, sanitize_line};

/// Jobs or sweep that a reference selects.
pub(crate) enum Selected {
    /// Jobs, oldest first. One that is named by its number need not exist.
    Jobs(Vec<JobId>),
    Last(Box<JobSummary>),
    /// The caller's jobs with a name, newest first; at least one.
    Named(Vec<JobId>),
    Sweep(Box<SweepView>),
}

/// Result of the search for a reference.
pub(super) struct Resolved {
    pub(super) selected: Selected,
    /// Weights that the reference chooses.
    pub(super) weights: Option<Weights>,
    /// The selected meaning, and then the others. Numbers and ranges have none.
    pub(super) meanings: Vec<Meaning>,
}

/// Returns what a reference stands for; `None` if there is no such thing.
pub(super) async fn resolve(
    client: &Client,
    reference: &JobRef,
    precedence: RefPrecedence,
    among: Candidates,
) -> Result<Option<Resolved>, Failure> {
    let (mut taken, mut meanings) = (None, Vec::new());
    for (lookup, weights) in reference.lookups(precedence) {
        let mut found = Box::pin(look_up(client, lookup, among)).await;
        if taken.is_some() {
            found = for_note(found, "other meanings of the name", tell);
        }
        let Some((selected, meaning)) = found? else { continue };
        taken = taken.or(Some((selected, weights)));
        meanings.extend(meaning);
        // Any other form says whether it is a job or a sweep.
        if reference.plain_name().is_none() {
            break;
        }
    }
    Ok(taken.map(|(selected, weights)| Resolved { selected, weights, meanings }))
}

/// Asks the coordinator for the sweep or pipeline of a name. Fails if `last` means nothing. Any
/// other unknown name gives `None`.
pub(super) async fn find_group(
    client: &Client,
    kind: GroupKind,
    name: &str,
) -> Result<Option<FoundName>, Failure> {
    let query = NameQuery { kind, name: name.to_owned(), user: unknown_caller(client) };
    let found = client.find_name(&query).await?;
    if found.is_none() && name == JobRef::LAST {
        let kind = kind.as_str();
        return Err(Failure::new("not_found", format!("no {kind} of yours has begun"))
            .hint(format!("`fleetune {kind} list` lists all by name")));
    }
    Ok(found)
}

/// As [`find_group`], but keeps an unknown name. The request that uses it reports it.
pub(super) async fn group_or_name(
    client: &Client,
    kind: GroupKind,
    name: &str,
) -> Result<FoundName, Failure> {
    let found = find_group(client, kind, name).await?;
    Ok(found.unwrap_or_else(|| FoundName { name: name.to_owned(), earlier: None }))
}

/// Prints a note about a choice to stderr in every output mode, since a script's user must see it
/// too. A command may resolve a name several times, so a repeated note is left out.
pub(super) fn tell(note: &str) {
    static TOLD: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if TOLD.lock().unwrap_or_else(PoisonError::into_inner).insert(note.to_owned()) {
        Output::new(Mode::Table).note(&sanitize_line(note));
    }
}

/// Reports the error of a lookup that only a note needs as a warning. Ctrl-C still ends the command.
fn for_note<T>(
    found: Result<Option<T>, Failure>,
    what: &str,
    warn: impl FnOnce(&str),
) -> Result<Option<T>, Failure> {
    match found {
        Err(Failure::Error(report)) => {
            warn(&format!("could not look up {what}: {}", report.message));
            Ok(None)
        }
        other => other,
    }
}

/// Returns the user's name for a request without a token, whose sender has no name.
fn unknown_caller(client: &Client) -> Option<String> {
    (!client.is_identified()).then(own_user)
}

async fn look_up(
    client: &Client,
    lookup: JobLookup,
    among: Candidates,
) -> Result<Option<(Selected, Option<Meaning>)>, Failure> {
    Ok(match lookup {
        JobLookup::Number(id) => Some((Selected::Jobs(vec![id]), None)),
        JobLookup::Range(from, to) => {
            let filter = JobFilter {
                after: Some(JobId(to.0.saturating_add(1))),
                limit: Some((to.0 - from.0 + 1) as u32),
                ..JobFilter::default()
            };
            // The page ends at the last number. If numbers are missing, it also contains jobs
            // before the first one.
            let ids = client.jobs(filter).await?.jobs.into_iter().rev().map(|job| job.id);
            let ids: Vec<_> = ids.filter(|id| *id >= from).collect();
            (!ids.is_empty()).then_some((Selected::Jobs(ids), None))
        }
        JobLookup::Last => {
            let Some(job) = client.last_job(among).await?.map(Box::new) else {
                return Ok(None);
            };
            let best = match &job.sweep {
                Some(name) => {
                    let sweep = stored_sweep(client, name).await;
                    for_note(sweep, "the sweep of the last job", tell)?.as_deref().and_then(best_of)
                }
                None => None,
            };
            let meaning = Meaning::Last { job: job.id, best };
            Some((Selected::Last(job), Some(meaning)))
        }
        JobLookup::Named(name) => {
            let user = unknown_caller(client);
            let filter = JobFilter { name: Some(name), user, own: true, ..JobFilter::default() };
            let jobs = client.jobs(filter).await?.jobs;
            let Some(newest) = jobs.first() else { return Ok(None) };
            let earlier = jobs.get(1).map(|it| it.id);
            let meaning =
                Meaning::Named { job: newest.id, earlier, submitted_ms: newest.submitted_ms };
            Some((Selected::Named(jobs.iter().map(|it| it.id).collect()), Some(meaning)))
        }
        JobLookup::Sweep(name) => {
            let mut found = group_or_name(client, GroupKind::Sweep, &name).await?;
            let Some(sweep) = stored_sweep(client, &found.name).await? else { return Ok(None) };
            if found.name != name {
                sweep.name_in_command().clone_into(&mut found.name);
            }
            let is_of_another = sweep.is_private() || is_foreign(client, &sweep.user);
            let owner = is_of_another.then(|| sweep.user.clone());
            let (best, submitted_ms) = (best_of(&sweep), sweep.submitted_ms);
            Some((
                Selected::Sweep(sweep),
                Some(Meaning::Sweep { found, best, owner, submitted_ms }),
            ))
        }
    })
}

async fn stored_sweep(client: &Client, name: &str) -> Result<Option<Box<SweepView>>, Failure> {
    match client.sweep_with(name, Importances::Omitted).await {
        Err(error) if error.code == ErrorCode::NotFound => Ok(None),
        sweep => Ok(Some(Box::new(sweep?))),
    }
}

/// Returns the job of the best trial so far, if the caller sees all trials.
fn best_of(sweep: &SweepView) -> Option<JobId> {
    sweep.best().filter(|_| !sweep.is_private())?.job
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_for_a_note_tells_its_error_and_goes_on() {
        let mut told = String::new();
        let mut ask = |failure| for_note::<JobId>(Err(failure), "it", |note| told.push_str(note));
        assert_eq!(ask(Failure::new("io", "no reply")).unwrap(), None);
        assert!(matches!(ask(Failure::Interrupted(None)), Err(Failure::Interrupted(None))));
        assert_eq!(told, "could not look up it: no reply");
    }
}
