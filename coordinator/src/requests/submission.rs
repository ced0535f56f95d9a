//! Validation of submitted jobs.

use std::collections::HashSet;

use fleetune_shared::{ArtifactFile, JobSpec, RequestId, Role, Work};

use super::caller::Caller;
use crate::error::Error;

const INPUTS_PER_JOB_MAX: usize = 1000;
const REQUEST_ID_BYTES_MAX: usize = 128;

/// Returns the input files of jobs.
pub(crate) fn input_files(specs: &[JobSpec]) -> Vec<ArtifactFile> {
    specs.iter().flat_map(|spec| &spec.inputs).map(|input| input.file.clone()).collect()
}

/// Returns the id of a submission.
pub(crate) fn request_id_of(id: String) -> Result<RequestId, Error> {
    if id.is_empty() || id.len() > REQUEST_ID_BYTES_MAX {
        return Err(Error::Invalid(format!(
            "a request id of {} bytes, expected 1 to {REQUEST_ID_BYTES_MAX}",
            id.len()
        )));
    }
    Ok(RequestId(id))
}

/// Returns the owner of a submission for `user`, which is empty for the caller. Only admins can
/// submit for another user.
pub(crate) fn owner_of(caller: &Caller, user: String) -> Result<String, Error> {
    let Some(name) = caller.user() else { return Ok(user) };
    if user.is_empty() {
        return Ok(name.to_string());
    }
    if user != name.as_str() {
        caller.require(Role::Admin, "submit jobs for another user")?;
    }
    Ok(user)
}

/// Validates a job again and computes its estimates, because those of the client are not trusted.
pub(crate) fn check(spec: JobSpec) -> Result<JobSpec, Error> {
    check_inputs(&spec)?;
    let JobSpec { work, model, .. } = spec;
    let work = match work {
        Work::Train { recipe } => {
            let fitted = recipe.fit_model(&model);
            let recipe = fitted.map_err(|e| Error::Invalid(format!("job `{}`: {e}", spec.name)))?;
            Work::Train { recipe: Box::new(recipe) }
        }
        work @ (Work::Merge(_) | Work::Eval(_)) => work,
    };
    let estimates = fleetune_estimate::estimate_work(&work, &model);
    Ok(JobSpec { work, model, estimates, ..spec })
}

/// Returns an error if there are too many input files, or two with the same path.
fn check_inputs(spec: &JobSpec) -> Result<(), Error> {
    if spec.inputs.len() > INPUTS_PER_JOB_MAX {
        let found = spec.inputs.len();
        let message = format!("{found} input files, expected at most {INPUTS_PER_JOB_MAX}");
        return Err(Error::LimitExceeded(message));
    }
    let mut seen = HashSet::new();
    match spec.inputs.iter().find(|input| !seen.insert((input.role, &input.file.name))) {
        None => Ok(()),
        Some(twice) => Err(Error::Invalid(format!(
            "job `{}` has two input files named `{}`",
            spec.name, twice.file.name
        ))),
    }
}
