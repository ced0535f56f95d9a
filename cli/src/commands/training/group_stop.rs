//! `fleetune sweep stop` and `fleetune pipeline stop`.

use fleetune_proto::Client;
use fleetune_proto::client::group_stops::stop_group;
use fleetune_shared::PipelinePhase;
use fleetune_shared::view_query::{GroupKind, Importances};

use super::stored_sweep::stored;
use crate::Failure;
use crate::fleet::{Awaited, Pauses, rename_awaited, wait};
use crate::output::{Output, sanitize_line};

/// Stops a sweep or a pipeline, and waits until it has ended.
pub(super) async fn stop(
    client: &Client,
    kind: GroupKind,
    name: &str,
    output: &Output,
) -> Result<(), Failure> {
    let noun = kind.as_str();
    if name_if_open(client, kind, name).await?.is_none() {
        output.note(&sanitize_line(&format!(
            "{noun} `{name}` has already ended, so nothing was stopped"
        )));
        if kind == GroupKind::Pipeline {
            note_reopened_sweeps(client, name, output).await?;
        }
        return Ok(());
    }
    stop_group(client, kind, name).await?;
    output.note(&format!("the {noun} begins nothing more, and ends when its jobs have saved"));
    wait(client, Awaited::Stop { noun, name }, Box::pin(poll_until_ended(client, kind, name))).await
}

/// Names the sweeps of an ended pipeline that run again, after an extension or a retry.
async fn note_reopened_sweeps(client: &Client, name: &str, output: &Output) -> Result<(), Failure> {
    let pipeline = client.pipeline(name).await?;
    for sweep in pipeline.stages.iter().filter_map(|stage| stage.sweep.as_deref()) {
        if let Some(open) = stored(client, sweep).await?.filter(|it| !it.phase.is_final()) {
            let typed = open.name_in_command();
            output.note(&sanitize_line(&format!(
                "sweep `{sweep}` runs again on its own; `fleetune sweep stop {typed}` ends the sweep"
            )));
        }
    }
    Ok(())
}

async fn poll_until_ended(client: &Client, kind: GroupKind, name: &str) -> Result<(), Failure> {
    let mut pauses = Pauses::new();
    while let Some(typed) = name_if_open(client, kind, name).await? {
        rename_awaited(Awaited::Stop { noun: kind.as_str(), name: &typed });
        pauses.sleep().await;
    }
    Ok(())
}

/// Returns the name that means a sweep or a pipeline in a command; `None` if it has ended.
pub(super) async fn name_if_open(
    client: &Client,
    kind: GroupKind,
    name: &str,
) -> Result<Option<String>, Failure> {
    Ok(match kind {
        GroupKind::Sweep => {
            let sweep = client.sweep_with(name, Importances::Omitted).await?;
            (!sweep.phase.is_final()).then(|| sweep.name_in_command().to_owned())
        }
        GroupKind::Pipeline => {
            let pipeline = client.pipeline(name).await?;
            (pipeline.phase == PipelinePhase::Running)
                .then(|| pipeline.name_in_command().to_owned())
        }
    })
}
