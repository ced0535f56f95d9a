//! Removal of jobs, of their files, and of agents that are gone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_proto::client::Remarks;
use fleetune_proto::v1;
use fleetune_scheduler::state::{Command, Refusal, State};
use fleetune_shared::{JobId, JobSelection, Removal, job_ranges};
use tonic::Response;

use super::service::Call;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::raft::ProposeError;
use crate::requests::{Caller, once};

/// Time that a removal waits for space in the log after files were deleted from a full disk.
const SPACE_WITHIN: Duration = Duration::from_secs(5);

/// Proposes `command` for the jobs that `plan` selects, unless the request is a dry run. A remark
/// names the jobs that stay because of a tag, or as judges.
pub(super) async fn remove(
    coordinator: &Arc<Coordinator>,
    call: Call<v1::RemoveRequest>,
    plan: fn(&State, &JobSelection) -> Result<Removal, Refusal>,
    command: impl FnOnce(BTreeSet<JobId>) -> Command,
) -> Result<Response<v1::RemoveReply>, Error> {
    let caller = &call.caller;
    let dry_run = call.request.dry_run;
    let mut selection = JobSelection::try_from(call.request)?;
    caller.set_subject(job_ranges(&selection.jobs));
    coordinator.fetch_judge_lists().await?;
    let _turn = coordinator.removal_turn.write().await;
    coordinator.node.read_barrier().await?;
    let earlier = || once::receipt(coordinator, caller).and_then(|receipt| receipt.removal());
    if let Some(removal) = earlier() {
        return Ok(Response::new(removal.into()));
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
        // Clients up to version 0.4.0 show no remark of a removal.
        tracing::info!(%caller, dry_run, "{text}");
        remarks.warnings.push(text);
    }
    caller.set_subject(job_ranges(&removal.jobs) + if dry_run { " (dry run)" } else { "" });
    if !dry_run && !removal.jobs.is_empty() {
        let command = command(removal.jobs.clone());
        // The log needs space for the command. On a full disk, deleting the files frees it.
        if coordinator.require_disk_space(0).is_err() {
            // Other members keep their copies until the command is applied.
            if let Err(error) = coordinator.sweep_blobs(removal.jobs.clone()).await {
                tracing::warn!(%error, "cannot free the space of the files");
            }
        }
        propose_once_there_is_space(coordinator, caller, &command, &removal).await?;
    }
    // Another attempt of this request may have been first.
    Ok(remarks.reply(earlier().unwrap_or(removal).into()))
}

/// Proposes a command, with retries on a full disk, because the log detects free space only after a
/// delay.
async fn propose_once_there_is_space(
    coordinator: &Coordinator,
    caller: &Caller,
    command: &Command,
    removal: &Removal,
) -> Result<(), Error> {
    let give_up_at = Instant::now() + SPACE_WITHIN;
    loop {
        match once::propose_removal(coordinator, caller, command.clone(), Some(removal.clone()))
            .await
        {
            Err(Error::Propose(ProposeError::DiskFull)) if Instant::now() < give_up_at => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            outcome => return outcome,
        }
    }
}

/// Removes an agent. Returns an error if it is connected.
pub(super) async fn agent(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    request: v1::AgentRequest,
) -> Result<v1::ForgetAgentReply, Error> {
    let agent = super::access::agent_name(request.agent)?;
    let is_connected = coordinator.sessions.with_liveness(|it| it.is_connected(&agent));
    if is_connected && once::receipt(coordinator, caller).is_none() {
        return Err(Refusal::Connected(agent).into());
    }
    let now_ms = coordinator.clock.now_ms();
    once::propose(coordinator, caller, Command::Forget { agent, now_ms }).await?;
    Ok(v1::ForgetAgentReply {})
}
