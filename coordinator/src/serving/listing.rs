//! OpenAI's descriptions of models, for `/v1/models`.

use fleetune_scheduler::serving::model::{ModelOrigin, ServedModel, UnknownModel};
use fleetune_scheduler::serving::{self, NameError};
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::{Job, State};
use fleetune_shared::registry::{ModelRef, VersionChoice};
use serde_json::{Value, json};

use crate::requests::Caller;

/// Most names of jobs and sweeps in `/v1/models`, and most names of registered models.
pub const LISTED_MODELS_MAX: usize = 10_000;

/// Describes the results that a caller may use, and then each registered model and its aliases.
pub(super) fn all(state: &State, caller: &Caller) -> Vec<Value> {
    let of_jobs = serving::names(state, caller).map(|(id, job)| of_job(&id, job));
    let references = Registry::of(state).models().flat_map(|(name, model)| {
        let aliases = model.aliases.keys().cloned().map(VersionChoice::Alias).map(Some);
        [None].into_iter().chain(aliases).map(|choice| ModelRef { name: name.clone(), choice })
    });
    let of_versions = references.filter_map(|it| one(state, caller, &it.to_string()).ok());
    of_jobs.take(LISTED_MODELS_MAX).chain(of_versions.take(LISTED_MODELS_MAX)).collect()
}

/// Describes the model that a name stands for.
pub(super) fn one(state: &State, caller: &Caller, id: &str) -> Result<Value, UnknownModel> {
    let model = ServedModel::find(state, caller, id)?;
    match &model.origin {
        ModelOrigin::Job(job) => Ok(of_job(id, state.job(*job).ok_or(NameError::Unknown)?)),
        ModelOrigin::Version(found) => {
            let registry = Registry::of(state);
            let owner = &registry.model(&found.name).map_err(UnknownModel::OfRegistry)?.owner;
            let (_, version) =
                registry.find(&found.clone().into()).map_err(UnknownModel::OfRegistry)?;
            Ok(json!({
                "id": id, "object": "model", "created": version.created_ms / 1000, "owned_by": owner,
                "job": version.origin.job, "name": found.name, "version": model.pinned_name(id),
            }))
        }
    }
}

/// Returns the description of a job's weights, with the number and name of the job.
fn of_job(id: &str, job: &Job) -> Value {
    json!({
        "id": id, "object": "model", "created": job.ended_ms.unwrap_or(job.submitted_ms) / 1000,
        "owned_by": job.spec.user, "job": job.id, "name": job.spec.name,
    })
}
