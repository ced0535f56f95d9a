//! Jobs that the address of a reading request names.

use fleetune_scheduler::serving::{NameError, Referent, best_job, referent};
use fleetune_scheduler::state::State;
use fleetune_shared::{JobId, JobLookup, JobRef, RefPrecedence};

use super::caller::Caller;
use super::views::Views;
use crate::coordinator::Coordinator;
use crate::error::Error;

fn parse(text: &str) -> Result<JobRef, Error> {
    text.parse::<JobRef>().map_err(|why| Error::Invalid(why.to_string()))
}

fn find<'a>(state: &'a State, caller: &Caller, job: &JobRef) -> Result<Referent<'a>, Error> {
    match referent(state, caller, job, RefPrecedence::Job, |_| true) {
        Some((found, None)) => Ok(found),
        Some(_) => Err(Error::Invalid(format!("`{job}` names weights, expected a job"))),
        None => Err(Error::Unready(job.target().not_found())),
    }
}

/// Returns the one job that a text names. The caller may lack the right to read it.
pub(crate) fn one_job(
    coordinator: &Coordinator,
    caller: &Caller,
    text: &str,
) -> Result<JobId, Error> {
    let job = parse(text)?;
    coordinator.state(|state| match job.target() {
        JobLookup::Number(id) if job.weights().is_none() => Ok(*id),
        JobLookup::Range(..) => {
            Err(Error::Invalid(format!("`{job}` is a range, expected one job")))
        }
        _ => match find(state, caller, &job)? {
            Referent::Jobs(jobs) => Ok(jobs[0].id),
            Referent::Sweep(sweep) => match best_job(state, caller, sweep) {
                Ok(best) => Ok(best.id),
                Err(NameError::Unknown) => Err(Error::Denied(format!("`{job}` is not yours"))),
                Err(why) => Err(Error::Unready(why.to_string())),
            },
        },
    })
}

/// Returns all jobs that a text names: also the older ones of a name, and all trials of a sweep.
pub(crate) fn all_jobs(views: &Views<'_>, text: &str) -> Result<Vec<JobId>, Error> {
    let state = views.state();
    Ok(match find(state, views.caller, &parse(text)?)? {
        Referent::Jobs(jobs) => jobs.iter().map(|job| job.id).collect(),
        Referent::Sweep(sweep) => state.in_sweep(&sweep.spec.name).into_iter().collect(),
    })
}
