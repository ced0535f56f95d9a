//! Moves of aliases, transfers of names, and removal of versions.

use std::sync::Arc;

use fleetune_proto::routes::messages::TransferModelRequest;
use fleetune_scheduler::registry::removal::{removal, selected};
use fleetune_scheduler::serving::model::ModelOrigin;
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::registry::change::{Editor, RegistryChange};
use fleetune_scheduler::state::{Command, Refusal, State};
use fleetune_shared::registry::{
    Alias, AliasRequest, ModelName, ModelRef, ModelView, RemoveModelReply, RemoveModelRequest,
};
use fleetune_shared::{Removal, Role};

use super::views::model;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::replication::Removed;
use crate::requests::model_owners::editor;
use crate::requests::{Caller, once};

/// Returns an error unless a model exists, and the editor may change it.
pub(super) fn require_own(state: &State, name: &ModelName, editor: &Editor) -> Result<(), Error> {
    let model = Registry::of(state).model(name).map_err(Error::Unready)?;
    editor.require_own(name, model).map_err(Error::Denied)
}

/// Moves or removes an alias, and returns its model.
pub(crate) async fn set_alias(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    AliasRequest { version, alias, remove, user }: AliasRequest,
) -> Result<ModelView, Error> {
    let (name, editor) = (version.name.clone(), editor(caller, user)?);
    caller.set_subject(format!("{name}@{alias}"));
    // On a full disk, a removal deletes the files of a version before the log has that removal.
    let _turn = coordinator.removal_turn.read().await;
    coordinator.node.read_barrier().await?;
    if once::receipt(coordinator, caller).is_none() {
        let number = coordinator.state(|state| {
            require_own(state, &name, &editor)?;
            target_of(Registry::of(state), &version, (&alias, remove)).map_err(Error::Unready)
        })?;
        let target = number.map_or_else(|| "removed".into(), |it| format!("to version {it}"));
        caller.set_subject(format!("{name}@{alias} {target}"));
        let change = RegistryChange::SetAlias { name: name.clone(), alias, number, editor };
        once::propose(coordinator, caller, Command::Registry(change)).await?;
    }
    model(coordinator, caller, name).await
}

/// Returns the number to which an alias moves, or `None` to remove it. A removal that names a version,
/// as in `qtype@2`, must name that of the alias.
fn target_of(
    registry: &Registry,
    version: &ModelRef,
    (alias, remove): (&Alias, bool),
) -> Result<Option<u64>, String> {
    let (id, _) = registry.find(version)?;
    match registry.model(&id.name)?.aliases.get(alias) {
        Some(&number) if remove && version.choice.is_some() && number != id.number => Err(format!(
            "the alias `{alias}` stands for version {number}, not {}; name the model alone to remove it",
            id.number
        )),
        _ => Ok((!remove).then_some(id.number)),
    }
}

/// Gives a name to a user who can register versions. The gate admits only admins.
pub(crate) async fn transfer(
    coordinator: &Coordinator,
    caller: &Caller,
    TransferModelRequest { name, owner }: TransferModelRequest,
) -> Result<(), Error> {
    caller.set_subject(format!("{name} to {owner}"));
    coordinator.node.read_barrier().await?;
    let user = coordinator.state(|state| Caller::of_user(state, owner.as_str()));
    if user.is_none_or(|user| user.require(Role::Submitter, "register models").is_err()) {
        return Err(Error::Invalid(format!(
            "`{owner}` has no token of a submitter or an admin, and so cannot own a model"
        )));
    }
    let change = RegistryChange::Transfer { name, owner: owner.to_string() };
    once::propose(coordinator, caller, Command::Registry(change)).await
}

/// Removes all versions that a request selects, or none.
pub(crate) async fn remove(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    RemoveModelRequest { versions: references, dry_run }: RemoveModelRequest,
) -> Result<RemoveModelReply, Error> {
    let names = Vec::from_iter(references.iter().map(ToString::to_string)).join(", ");
    caller.set_subject(names + if dry_run { " (dry run)" } else { "" });
    let editor = editor(caller, String::new())?;
    coordinator.fetch_judge_lists().await?;
    let _turn = coordinator.removal_turn.write().await;
    coordinator.node.read_barrier().await?;
    if let Some(earlier) = once::receipt(coordinator, caller).and_then(|it| it.removal()) {
        let versions = references.iter().filter_map(ModelRef::fixed).collect();
        let bytes_freed = earlier.bytes_freed;
        return Ok(RemoveModelReply { versions, bytes_freed, served: Vec::new() });
    }
    let sender = editor.clone();
    let planned = coordinator.read_local(move |it| plan(it, &references, &sender)).await??;
    if !dry_run && !planned.versions.is_empty() {
        let change = RegistryChange::Remove { versions: planned.versions.clone(), editor };
        let receipt = Removal { bytes_freed: planned.bytes_freed, ..Removal::default() };
        let entry = || coordinator.entry(Command::Registry(change.clone()));
        let removed = Removed::Versions(planned.versions.clone());
        once::propose_removal(coordinator, caller, entry, (removed, &receipt)).await?;
    }
    Ok(planned)
}

fn plan(
    coordinator: &Coordinator,
    references: &[ModelRef],
    editor: &Editor,
) -> Result<RemoveModelReply, Error> {
    let state = coordinator.state(State::clone);
    references.iter().try_for_each(|it| require_own(&state, &it.name, editor))?;
    let versions = selected(Registry::of(&state), references).map_err(Error::Unready)?;
    let judges = coordinator.judges_in_use(&state);
    let (in_use, mut served) = (coordinator.servers.models_in_use(), versions.clone());
    served.retain(|id| in_use.is_served(&state, &ModelOrigin::Version(id.clone())));
    let planned = removal(&state, &judges, versions, editor).map_err(Refusal::Limit)?;
    Ok(RemoveModelReply { served, ..planned })
}
