//! Reads of the registry. Every user may read all of it but the hashes of prompts and undisclosed tools.

use std::sync::Arc;

use fleetune_scheduler::registry::evaluations::Evaluations;
use fleetune_scheduler::registry::views::{lines, view};
use fleetune_scheduler::state::State;
use fleetune_scheduler::state::registry::Registry;
use fleetune_shared::registry::{ModelLine, ModelName, ModelView, VersionDetails, VersionQuery};

use super::scores::add_readable_tests;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::model_owners::editor;
use crate::requests::{Caller, Views, views};

/// Returns all models, by name.
pub(crate) async fn list(coordinator: &Arc<Coordinator>) -> Result<Vec<ModelLine>, Error> {
    coordinator.read_consistent(|it| it.state(|state| lines(Registry::of(state)))).await
}

/// Returns a model with its versions.
pub(crate) async fn model(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    name: ModelName,
) -> Result<ModelView, Error> {
    views::read(coordinator, caller, move |views| model_in(views, &name)).await?
}

fn model_in(views: &Views<'_>, name: &ModelName) -> Result<ModelView, Error> {
    let model = Registry::of(views.state()).model(name).map_err(Error::Unready)?;
    let mut shown = view(name, model, &editor(views.caller, String::new())?);
    let evaluations = Evaluations::all(views.state());
    for (line, (_, version)) in shown.versions.iter_mut().zip(model.versions().rev()) {
        add_readable_tests(views, &evaluations, (version, &model.owner), line);
    }
    Ok(shown)
}

/// Returns the version that a query asks for.
pub(crate) async fn version(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    query: VersionQuery,
) -> Result<Option<VersionDetails>, Error> {
    let find = move |state: &State| {
        let registry = Registry::of(state);
        let found = match &query {
            VersionQuery::Reference(it) => Some(registry.find(it).map_err(Error::Unready)?),
            VersionQuery::WithFiles(files) => registry.with_files(files),
        };
        Ok(found.map(|(id, version)| VersionDetails { id, version: version.clone() }))
    };
    let found: Result<_, Error> = coordinator.read_consistent(|it| it.state(find)).await?;
    let mut found: Option<VersionDetails> = found?;
    if let Some(details) = &mut found {
        details.version.prompts.retain(|it| caller.owns(&it.user));
        details.version.tools.take_if(|it| !it.is_readable(|user| caller.owns(user)));
    }
    Ok(found)
}
