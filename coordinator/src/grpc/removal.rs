//! Removal of jobs, or of their files.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleetune_proto::client::Remarks;
use fleetune_proto::routes::messages::RemoveRequest;
use fleetune_proto::routes::{self, checks};
use fleetune_scheduler::state::{Command, Refusal, State};
use fleetune_shared::{JobId, JobSelection, Removal, job_ranges};
use tonic::Response;

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::replication::Removed;
use crate::requests::once;

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server.unary(routes::REMOVE_JOBS, remove_jobs).unary(routes::REMOVE_FILES, remove_files)
}

/// Removes jobs and all files that only they need.
async fn remove_jobs(
    coordinator: Arc<Coordinator>,
    call: Call<RemoveRequest>,
) -> Reply<Response<Removal>> {
    let command = |jobs| Command::RemoveJobs { jobs };
    remove(&coordinator, call, State::removal, command).await
}

/// Removes the files that only these jobs need.
async fn remove_files(
    coordinator: Arc<Coordinator>,
    call: Call<RemoveRequest>,
) -> Reply<Response<Removal>> {
    let now_ms = coordinator.clock.now_ms();
    let command = |jobs| Command::RemoveFiles { jobs, now_ms };
    remove(&coordinator, call, State::removal_of_files, command).await
}

/// Proposes `command` for the jobs that `plan` selects, unless the request is a dry run. A remark
/// names the jobs that stay because of a tag, or as judges.
async fn remove(
    coordinator: &Arc<Coordinator>,
    call: Call<RemoveRequest>,
    plan: fn(&State, &JobSelection) -> Result<Removal, Refusal>,
    command: impl FnOnce(BTreeSet<JobId>) -> Command,
) -> Reply<Response<Removal>> {
    let caller = &call.caller;
    let dry_run = call.request.dry_run;
    let mut selection = checks::selection(call.request.selection)?;
    caller.set_subject(job_ranges(&selection.jobs));
    coordinator.fetch_judge_lists().await?;
    let _turn = coordinator.removal_turn.write().await;
    coordinator.node.read_barrier().await?;
    let earlier = || once::receipt(coordinator, caller).and_then(|receipt| receipt.removal());
    if let Some(removal) = earlier() {
        return Ok(Response::new(removal));
    }
    if !caller.is_admin() {
        coordinator.state(|state| {
            let known = selection.jobs.iter().filter(|id| state.job(**id).is_some());
            known.copied().try_for_each(|id| caller.require_job(state, id, "remove it"))
        })?;
        // Criteria select only the caller's own jobs.
        selection.user = caller.user().map(ToString::to_string);
    }
    let tags = coordinator.named_tags();
    let planned = coordinator.read_local(move |it| {
        let state = it.state(State::clone);
        let (removal, tagged) = tags.spare(&state, &selection, plan(&state, &selection)?)?;
        let in_use = it.judges_in_use(&state);
        let (removal, judges) = in_use.spare(&state, &selection, removal)?;
        Ok::<_, Refusal>((removal, tagged, judges, in_use))
    });
    let (removal, tagged, judges, in_use) = planned.await??;
    let mut remarks = Remarks::default();
    if let Some(work) = in_use.unread_work() {
        let text = format!("the list of judges of {work} cannot be read, so those are not spared");
        remarks.warnings.push(text);
    }
    let kept = [("jobs with a tag of --keep-tag", tagged), ("judges of unfinished work", judges)];
    for (which, jobs) in kept.iter().filter(|(_, jobs)| !jobs.is_empty()) {
        let text = format!("{which} stay: {}", job_ranges(jobs));
        tracing::info!(%caller, dry_run, "{text}");
        remarks.warnings.push(text);
    }
    caller.set_subject(job_ranges(&removal.jobs) + if dry_run { " (dry run)" } else { "" });
    if !dry_run && !removal.jobs.is_empty() {
        let command = command(removal.jobs.clone());
        let entry = || coordinator.entry(command.clone());
        let removed = Removed::Jobs(removal.jobs.clone());
        once::propose_removal(coordinator, caller, entry, (removed, &removal)).await?;
    }
    // Another attempt of this request may have been first.
    Ok(remarks.reply(earlier().unwrap_or(removal)))
}
