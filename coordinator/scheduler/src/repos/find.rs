//! Search for the commit that a repository and a revision stand for.

use fleetune_shared::{InputRole, JobId, JobLookup, Weights};
use thiserror::Error;

use super::commit::{Commit, Sha, Source};
use super::name::{Repo, Revision, job_lookup};
use crate::serving::{
    NameError, Reader, best_job, lack_of_model, last_job, makes_model, named_jobs, named_sweep,
    weights,
};
use crate::state::{Job, Phase, Refusal, State};

/// Maximum number of jobs that are searched for an earlier commit of a name that moves.
pub const EARLIER_JOBS_MAX: usize = 2_000;

/// Reason why a repository and a revision stand for no files.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RepoError {
    /// The job or sweep does not exist, or it has no such files yet or any more.
    #[error("{0}")]
    NoRepo(String),
    /// The repository lacks the revision.
    #[error("{0}")]
    NoRevision(String),
    /// The reader may not read the job, or not all trials of the sweep.
    #[error("{0}")]
    Private(String),
}

/// Returns the repository `owner/name`. The name of a job stands for the reader's newest one, or
/// for an earlier one that has the commit of `revision`.
///
/// # Errors
/// [`RepoError::NoRepo`] if the name is malformed, or no job of the reader has it.
pub fn resolve(
    state: &State,
    reader: &dyn Reader,
    (owner, name): (&str, &str),
    revision: &Revision,
) -> Result<Repo, RepoError> {
    if let Some(repo) = Repo::parse(owner, name) {
        return Ok(repo);
    }
    let jobs = match job_lookup(name) {
        Some(JobLookup::Named(name)) => named_jobs(state, reader, &name),
        _ => Vec::new(),
    };
    let repos = || jobs.iter().filter_map(|job| Repo::parse(owner, &job.id.to_string()));
    let has_revision = |repo: &Repo| {
        !matches!(revision, Revision::Commit(_)) || find(state, reader, repo, revision).is_ok()
    };
    repos().take(EARLIER_JOBS_MAX).find(has_revision).or_else(|| repos().next()).ok_or_else(|| {
        RepoError::NoRepo(format!(
            "`{name}` names no job, expected {owner}/7, {owner}/last or the name of a job of yours"
        ))
    })
}

/// Returns the files of a repository at a revision.
///
/// # Errors
/// [`RepoError::Private`] comes first, so that the others reveal nothing about another user's job.
pub fn find(
    state: &State,
    reader: &dyn Reader,
    repo: &Repo,
    revision: &Revision,
) -> Result<Commit, RepoError> {
    let job = current_job(state, reader, repo, revision);
    let is_base = matches!(repo, Repo::Base(_) | Repo::Model(_));
    match revision {
        Revision::Commit(sha) => {
            if let Err(error @ RepoError::Private(_)) = job {
                return Err(error);
            }
            let current = job.as_ref().ok().copied();
            let earlier = std::iter::once_with(|| earlier_jobs(state, reader, repo)).flatten();
            let jobs = current.into_iter().chain(earlier).filter(|job| reader.may_read(job));
            let mut commits = jobs.flat_map(|job| commits(state, job, is_base));
            let found = commits.find(|commit| commit.sha == *sha);
            found.ok_or_else(|| no_commit(state, reader, repo, sha, job.err()))
        }
        // transformers asks for an adapter's base at the revision of the adapter.
        Revision::Main | Revision::Checkpoint(_) if is_base => base(job?),
        Revision::Other(_) if matches!(repo, Repo::Model(_)) => base(job?),
        Revision::Main => result(job?),
        Revision::Checkpoint(choice) => chosen(state, job?, *choice),
        Revision::Other(name) => job.and(Err(RepoError::NoRevision(format!(
            "`{name}` is no revision, expected main, latest, best or the 40 digits of a commit"
        )))),
    }
}

/// Returns the job that a repository stands for now, if the reader may read it and it has files.
fn current_job<'a>(
    state: &'a State,
    reader: &dyn Reader,
    repo: &Repo,
    revision: &Revision,
) -> Result<&'a Job, RepoError> {
    let job = match repo {
        Repo::Job(Some(id)) | Repo::Base(Some(id)) => {
            state.job(*id).ok_or_else(|| RepoError::NoRepo(Refusal::UnknownJob(*id).to_string()))?
        }
        Repo::Job(None) | Repo::Base(None) => last_job(state, reader, makes_model)
            .ok_or_else(|| RepoError::NoRepo("you have submitted no training or merge".into()))?,
        Repo::Sweep(name) => best_trial(state, reader, name)?,
        Repo::Model(name) => newest_with_model(state, reader, name, revision)?,
    };
    let id = job.id;
    if !reader.may_read(job) {
        return Err(RepoError::Private(format!(
            "job {id} is not yours; its owner or an admin can share it with `fleetune job share \
             {id} --with NAME`"
        )));
    }
    let Some(why) = lack_of_model(job) else { return Ok(job) };
    Err(RepoError::NoRepo(format!("job {id} has no model: {why}")))
}

fn best_trial<'a>(state: &'a State, reader: &dyn Reader, name: &str) -> Result<&'a Job, RepoError> {
    let unknown = || RepoError::NoRepo(Refusal::UnknownSweep(name.into()).to_string());
    best_job(state, reader, named_sweep(state, reader, name).ok_or_else(unknown)?).map_err(
        |error| match error {
            NameError::Unknown => RepoError::Private(format!(
                "sweep `{name}` is not yours, and not all its trials are shared with you"
            )),
            error => RepoError::NoRepo(error.to_string()),
        },
    )
}

/// Returns the reader's own newest job with a model, because anybody can give any files its name.
fn newest_with_model<'a>(
    state: &'a State,
    reader: &dyn Reader,
    name: &str,
    revision: &Revision,
) -> Result<&'a Job, RepoError> {
    let names = match revision {
        Revision::Other(tag) => vec![format!("{name}@{tag}")],
        _ => vec![name.to_owned(), format!("{name}@main")],
    };
    let newest = |name: &String| state.jobs_with_model(name, reader.name(), 1).pop();
    names.iter().filter_map(newest).max_by_key(|job| job.id).ok_or_else(|| {
        RepoError::NoRepo(format!(
            "no job of yours has the unchanged files of `{}`; this endpoint is a fleet and not the \
             public hub, and `bases/NUMBER` is the base of a job",
            names[0]
        ))
    })
}

/// Returns the jobs that a repository may have stood for, newest first.
fn earlier_jobs<'a>(state: &'a State, reader: &dyn Reader, repo: &Repo) -> Vec<&'a Job> {
    match repo {
        Repo::Job(Some(_)) | Repo::Base(Some(_)) => Vec::new(),
        Repo::Job(None) | Repo::Base(None) => {
            state.newest_jobs_of(reader.name()).take(EARLIER_JOBS_MAX).collect()
        }
        Repo::Sweep(name) => {
            let name = named_sweep(state, reader, name).map_or(name, |sweep| &sweep.spec.name);
            let ids = state.in_sweep(name).into_iter().rev().take(EARLIER_JOBS_MAX);
            ids.filter_map(|id| state.job(id)).collect()
        }
        Repo::Model(name) => state.jobs_with_model(name, reader.name(), EARLIER_JOBS_MAX),
    }
}

/// Returns the commits of a job that its next checkpoint or its result will replace.
#[must_use]
pub fn checkpoints(state: &State, job: JobId) -> Vec<Commit> {
    let job = state.job(job).filter(|job| job.stored_checkpoint().is_some());
    let commits = job.into_iter().flat_map(|job| commits(state, job, false));
    commits.filter(|commit| commit.source == Source::Checkpoint).collect()
}

/// Iterates over the commits that a job has now.
fn commits(state: &State, job: &Job, is_base: bool) -> impl Iterator<Item = Commit> + use<> {
    let is_stored = makes_model(job) && job.files_removed_ms.is_none();
    let of = |choice| chosen(state, job, choice);
    let found = match job.stored_checkpoint() {
        _ if !is_stored => Vec::new(),
        _ if is_base => vec![base(job)],
        None => vec![result(job)],
        Some(_) => vec![result(job), of(Weights::Latest), of(Weights::Best)],
    };
    found.into_iter().flatten()
}

/// Returns the error for a commit that was not found. `of_repo` is the repository's own error.
fn no_commit(
    state: &State,
    reader: &dyn Reader,
    repo: &Repo,
    sha: &Sha,
    of_repo: Option<RepoError>,
) -> RepoError {
    // A job has only some files of the public commit. Clients would cache them as all of it.
    if let Repo::Model(name) = repo
        && let [job] = state.jobs_with_model(&format!("{name}@{sha}"), reader.name(), 1)[..]
    {
        let JobId(id) = job.id;
        return RepoError::NoRevision(format!("{sha} is a commit of the hub; load `bases/{id}`"));
    }
    of_repo.unwrap_or_else(|| {
        RepoError::NoRevision(format!("no stored files of this repository have the commit {sha}"))
    })
}

fn base(job: &Job) -> Result<Commit, RepoError> {
    let model = job.spec.inputs().iter().filter(|input| input.role == InputRole::Model);
    let files: Vec<_> = model.map(|input| input.file.clone()).collect();
    if files.is_empty() {
        return Err(RepoError::NoRepo(format!("job {} has no files of a base", job.id)));
    }
    Ok(Commit::new(job.id, Source::Base, files))
}

pub(super) fn result(job: &Job) -> Result<Commit, RepoError> {
    if let Phase::Succeeded { artifact, .. } = &job.phase {
        return Ok(Commit::new(job.id, Source::Result, artifact.files.clone()));
    }
    let hint = job.stored_checkpoint().map_or("", |_| "; the revision `latest` is its checkpoint");
    let (id, phase) = (job.id, job.shown_phase().as_str());
    Err(RepoError::NoRepo(format!("job {id} has no result: its phase is {phase}{hint}")))
}

fn chosen(state: &State, job: &Job, choice: Weights) -> Result<Commit, RepoError> {
    if let Some(weights) = weights(state, job, Some(choice)) {
        let commit = Commit::new(job.id, Source::Checkpoint, weights.files);
        return Ok(result(job).ok().filter(|result| result.sha == commit.sha).unwrap_or(commit));
    }
    let why = match (job.stored_checkpoint(), choice) {
        _ if job.has_result() => "the revision `main` is its result",
        (None, _) => "it has no checkpoint",
        (Some(_), Weights::Best) => "its checkpoint has none; try the revision `latest`",
        (Some(_), Weights::Latest) => "its checkpoint is from an earlier version",
    };
    Err(RepoError::NoRevision(format!("job {} has no {choice} weights: {why}", job.id)))
}
