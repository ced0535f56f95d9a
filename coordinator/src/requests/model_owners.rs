//! Editors of registered models, and their rights.

use fleetune_scheduler::state::State;
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::registry::change::Editor;
use fleetune_shared::registry::ModelName;
use fleetune_shared::{PipelineSpec, Role};

use super::admission::owner_of;
use super::caller::Caller;
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Returns the caller as an editor. `user` is the name that the request gives, if any.
pub(crate) fn editor(caller: &Caller, user: String) -> Result<Editor, Error> {
    Ok(Editor { user: owner_of(caller, user)?, is_admin: caller.is_admin() })
}

/// Returns the owner that a name has after `editor` has registered a version, if the editor may do so.
pub(crate) fn owner_after(
    state: &State,
    name: &ModelName,
    editor: &Editor,
) -> Result<String, Error> {
    let Ok(model) = Registry::of(state).model(name) else { return Ok(editor.user.clone()) };
    editor.require_own_to_register(name, model).map_err(Error::Denied)?;
    Ok(model.owner.clone())
}

/// Returns an error if a new pipeline is to register a result, and its user could not do so now.
pub(super) fn require_registrable(
    coordinator: &Coordinator,
    state: &State,
    pipeline: &PipelineSpec,
) -> Result<(), Error> {
    let Some((stage, spec)) = pipeline.register_stage() else { return Ok(()) };
    let owner = caller_of(coordinator, state, &pipeline.user).and_then(|caller| {
        owner_after(state, &spec.model, &editor(&caller, pipeline.user.clone())?)
    });
    owner.map(drop).map_err(|why| Error::Denied(format!("stage `{}`: {why}", stage.name)))
}

/// Returns the user of a pipeline with the rights that they have now.
pub(crate) fn caller_of(
    coordinator: &Coordinator,
    state: &State,
    user: &str,
) -> Result<Caller, Error> {
    let caller = Caller::of_owner(state, user, coordinator.security.admits_own_account);
    let caller = caller.ok_or_else(|| {
        Error::Denied(format!(
            "a result is registered with the rights of the pipeline's user, and `{user}` has no \
             token, or it was revoked"
        ))
    })?;
    caller.require(Role::Submitter, "register models")?;
    Ok(caller)
}
