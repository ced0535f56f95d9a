//! Changes of a sweep that exists, and its removal.

use fleetune_proto::Client;
use fleetune_proto::client::sweep_control::adjust_sweep;
use fleetune_shared::sweep_control::SweepAdjustment;
use fleetune_shared::view_query::{GroupKind, Importances};
use fleetune_shared::{JobSelection, SweepChange, SweepPhase, SweepView};

use crate::Failure;
use crate::commands::remove::{RemovalArgs, RemovalRequest};
use crate::commands::training::group::Group;
use crate::commands::training::group_logs::Members;
use crate::commands::training::group_stop::name_if_open;
use crate::commands::training::stored_sweep::stored;
use crate::fleet::{TypedName, rename_awaited, show_sweeps, stored_sweep_jobs, sweep_name};
use crate::output::{Output, quantity, sanitize_line};

/// Makes a [`SweepChange`], and says what follows from that.
pub(super) async fn change(
    client: &Client,
    name: &str,
    change: SweepChange,
    output: &Output,
) -> Result<SweepView, Failure> {
    let before = client.sweep_with(name, Importances::Omitted).await?.phase;
    let changed = client.change_sweep(name, change).await?;
    match (change, before) {
        (SweepChange::Extend { .. }, _) if changed.phase == SweepPhase::Paused => {
            output.note(&pause_note(&changed, "stays"));
        }
        (SweepChange::Pause, SweepPhase::Paused) | (SweepChange::Resume, SweepPhase::Running) => {
            output.note(&format!("the sweep was already {}", before.as_str()));
        }
        (SweepChange::Pause, _) if changed.phase == SweepPhase::Running => {
            output.note("the sweep was stopped, so it begins no trials and needs no pause");
        }
        (SweepChange::Pause, _) => output.note("trials that are queued or running continue"),
        _ => {}
    }
    Ok(changed)
}

/// Makes any other change of a sweep, and says what follows from that.
pub(super) async fn adjust(
    client: &Client,
    name: &str,
    adjustment: SweepAdjustment,
    output: &Output,
) -> Result<(), Failure> {
    let reply = adjust_sweep(client, name, adjustment.clone()).await?;
    for warning in &reply.warnings {
        output.warn(&sanitize_line(warning));
    }
    output.note(&match (adjustment, reply.repeated) {
        (SweepAdjustment::Priority { priority }, _) => {
            format!("trials that have not ended, and all later ones, have priority {priority}")
        }
        (SweepAdjustment::Concurrency { trials }, _) => {
            format!("`max_concurrent` is {trials}; trials that are queued or running continue")
        }
        // The reply to a request that was sent twice has no number.
        (SweepAdjustment::Retry, 0) => "the trials begin again".into(),
        (SweepAdjustment::Retry, 1) => "1 trial begins again".into(),
        (SweepAdjustment::Retry, count) => format!("{count} trials begin again"),
        (SweepAdjustment::AddValues { .. }, 0) => "the sweep trains its new combinations".into(),
        (SweepAdjustment::AddValues { .. }, count) => {
            format!(
                "the sweep gains {}; the earlier ones keep their results",
                quantity(count, "trial")
            )
        }
    });
    Ok(())
}

/// Changes a sweep, and shows it.
pub(super) async fn adjust_and_show(
    client: &Client,
    name: &str,
    adjustment: SweepAdjustment,
    output: &Output,
) -> Result<(), Failure> {
    adjust(client, name, adjustment, output).await?;
    let sweep = client.sweep(name).await?;
    if sweep.phase == SweepPhase::Paused {
        output.note(&pause_note(&sweep, "stays"));
    }
    show_sweeps(vec![sweep], output)
}

/// Returns the jobs of a sweep.
pub(super) async fn members(client: &Client, name: &str) -> Result<Members, Failure> {
    let (end, obstacle) = match stored(client, name).await? {
        Some(sweep) => {
            let group = Group::sweep(sweep.name_in_command());
            rename_awaited(group.awaited());
            let end = sweep.phase.is_final().then(|| group.ended(Some(&sweep.status())));
            (end, (sweep.phase == SweepPhase::Paused).then(|| pause_note(&sweep, "is")))
        }
        None => (Some(Group::sweep(name).ended(None)), None),
    };
    Ok(Members { end, obstacle, jobs: stored_sweep_jobs(client, name).await? })
}

/// Returns the note that a sweep "is" or "stays" paused.
pub(crate) fn pause_note(sweep: &SweepView, verb: &str) -> String {
    let name = sweep.name_in_command();
    sanitize_line(&format!("the sweep {verb} paused; `fleetune sweep resume {name}` resumes it"))
}

/// Removes all jobs of a sweep, which goes with the last of them. Refuses one that has not ended.
pub(super) async fn remove_ended(
    client: &Client,
    typed: &str,
    args: RemovalArgs,
    output: &Output,
) -> Result<(), Failure> {
    let name = sweep_name(client, typed).await?;
    if let Some(open) = name_if_open(client, GroupKind::Sweep, &name).await? {
        return Err(Group::sweep(&open).not_ended());
    }
    let selection = JobSelection { sweep: Some(name), ..JobSelection::default() };
    let names = vec![TypedName::Sweep(typed)];
    let request = RemovalRequest { selection, names, is_single: false, jobs_stay: false, args };
    Box::pin(request.run(client, output)).await
}
