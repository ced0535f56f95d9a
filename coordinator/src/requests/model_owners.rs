//! Editors of registered models, and their rights.

use fleetune_scheduler::registry::disclosure::{private_base_of_stage, refusal};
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
    Ok(Editor { user: owner_of(caller, user)?, is_admin: caller.is_admin(), keeps_owner: true })
}

/// Returns the owner that a name has after `editor` has registered a version, if the editor may do so.
pub(crate) fn owner_after(
    state: &State,
    name: &ModelName,
    editor: &Editor,
) -> Result<String, Error> {
    let Some(model) = Registry::of(state).named(name) else { return Ok(editor.user.clone()) };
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
    let of_stage = |why: String| format!("stage `{}`: {why}", stage.name);
    let denied = |why: Error| Error::Denied(of_stage(why.to_string()));
    let caller = caller_of(coordinator, state, &pipeline.user).map_err(denied)?;
    let editor = editor(&caller, pipeline.user.clone()).map_err(denied)?;
    owner_after(state, &spec.model, &editor).map_err(denied)?;
    let room = Registry::of(state).require_registrable(&spec.model, &spec.aliases, &editor);
    room.map_err(|why| Error::LimitExceeded(of_stage(why)))?;
    let source = stage.needs.first().and_then(|need| pipeline.stages.get(need.stage as usize));
    if let Some(source) = source.filter(|_| !editor.is_admin)
        && let Some(base) = private_base_of_stage(state, &pipeline.user, source)
    {
        return Err(Error::Denied(of_stage(refusal(&format!("`{}`", source.name), base))));
    }
    Ok(())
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
