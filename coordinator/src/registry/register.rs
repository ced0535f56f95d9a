//! Registration of a version.

use std::collections::HashSet;
use std::sync::Arc;

use fleetune_scheduler::registry::evaluations::Evaluations;
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::registry::change::{Editor, RegistryChange};
use fleetune_scheduler::state::{Command, Refusal};
use fleetune_shared::registry::{
    ModelName, ModelVersion, RegisterReply, RegisterRequest, VersionLine, VersionSource,
};
use fleetune_shared::{Annotation, BlobHash, RequestId};

use super::draft::Draft;
use super::scores::due_tests;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::model_owners::{editor, owner_after};
use crate::requests::{Caller, Views, once, views};

/// Adds the next version of a model, unless an earlier attempt of the request has done so.
pub(crate) async fn register(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: RegisterRequest,
) -> Result<RegisterReply, Error> {
    let RegisterRequest { name, source, aliases, note, disclose_tools, user, dry_run } = request;
    caller.set_subject(&name);
    Annotation::new([], note.clone()).check().map_err(|why| Error::Invalid(why.to_string()))?;
    let (editor, request) = (editor(caller, user)?, caller.request_id());
    coordinator.node.read_barrier().await?;
    let registered = || coordinator.state(|state| reply(Registry::of(state), &name, &request));
    if let Some(earlier) = registered() {
        return Ok(earlier);
    }
    let mut draft = drafted(coordinator, caller, (&name, &editor), source, note).await?;
    if disclose_tools {
        draft.disclose_tools(caller)?;
    } else if let Some(tools) = &mut draft.version.tools {
        // A copy would keep the code open after its owner has removed the original.
        tools.is_disclosed = false;
    }
    let (request_id, version) = (request.clone(), Box::new(draft.version.clone()));
    let change = RegistryChange::Register {
        request: request_id,
        name: name.clone(),
        version,
        aliases,
        editor,
    };
    let now_ms = coordinator.clock.now_ms();
    let planned = coordinator.state(|state| Registry::of(state).changed(change.clone(), now_ms));
    let planned = planned.map_err(Refusal::Limit)?;
    let done = if dry_run {
        reply(&planned, &name, &request)
    } else {
        commit(coordinator, caller, draft, Command::Registry(change)).await?;
        registered()
    };
    let done =
        done.ok_or_else(|| Error::Unready("this request's version was removed since".into()))?;
    let (number, origin) = (done.version.number, &done.version.origin.name);
    let aliases = String::from_iter(done.version.aliases.iter().map(|it| format!(" as {it}")));
    let kind = if dry_run { " (dry run)" } else { "" };
    caller.set_subject(format!("{name}@{number}{aliases} from {origin}{kind}"));
    Ok(done)
}

/// Returns the version that `editor` would add to a model, with its author, note and test scores.
pub(super) async fn drafted(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    (name, editor): (&ModelName, &Editor),
    source: VersionSource,
    note: String,
) -> Result<Draft, Error> {
    let owner = coordinator.state(|state| owner_after(state, name, editor))?;
    let Draft { version, new_blobs } = Draft::of(coordinator, caller, source).await?;
    let version = ModelVersion { author: editor.user.clone(), note, ..version };
    let version =
        views::read_again(coordinator, caller, move |it| with_tests(it, version, &owner)).await??;
    Ok(Draft { version, new_blobs })
}

/// Brings the files of a version to a majority, and then replicates the command that registers it.
pub(super) async fn commit(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    Draft { version, new_blobs }: Draft,
    command: Command,
) -> Result<(), Error> {
    coordinator.read_local(|it| store(it, new_blobs)).await??;
    let files = Vec::from_iter(version.files().cloned());
    let blobs = HashSet::from_iter(files.iter().map(|file| file.blob));
    let _pinned = coordinator.require_copies(files).await?;
    once::propose(coordinator, caller, command).await?;
    coordinator.blobs.mark_referenced(&blobs);
    Ok(())
}

/// Adds the scores of the evaluations that have measured the weights so far.
fn with_tests(
    views: &Views<'_>,
    version: ModelVersion,
    owner: &str,
) -> Result<ModelVersion, Error> {
    let evaluations = Evaluations::all(views.state());
    let due = due_tests(views, &evaluations, (&version, owner));
    if let Some(job) = due.postponed.first() {
        return Err(Error::Unavailable(format!(
            "the leader still lacks files of job {job}, which has evaluated these weights; try again, \
             or remove that job if `fleetune coordinator scrub` cannot repair them"
        )));
    }
    Ok(ModelVersion { tests: due.changed.unwrap_or(version.tests), ..version })
}

fn store(coordinator: &Coordinator, blobs: Vec<(BlobHash, Vec<u8>)>) -> Result<(), Error> {
    coordinator.require_disk_space(0)?;
    blobs.into_iter().try_for_each(|(hash, content)| Ok(coordinator.blobs.put(hash, &content)?))
}

/// Describes the version that a request has registered, if `registry` has it.
fn reply(registry: &Registry, name: &ModelName, request: &RequestId) -> Option<RegisterReply> {
    let model = registry.model(name).ok()?;
    let number = model.registered_by(request)?;
    let version = model.version(number)?;
    Some(RegisterReply {
        name: name.clone(),
        version: VersionLine::new(number, version, model.aliases_of(number)),
        equal_to: model.equal_version(&version.weights, number),
    })
}
