//! Service for jobs of `task: loop` and their named checkpoints.

use std::sync::Arc;

use fleetune_proto::v1::{self, loop_jobs_server};
use fleetune_scheduler::state::{Command, Job, LoopChange, Refusal, State};
use fleetune_shared::recipe::Method;
use fleetune_shared::{JobId, LoopView, SavedPath, ScriptEnd};

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::control::unless_ended;
use crate::requests::{Caller, once};

pub(super) struct LoopJobs(pub(super) Arc<Coordinator>);

service!(loop_jobs_server::LoopJobs for LoopJobs {
    get(v1::LoopJobRequest) -> v1::LoopJob;
    finish(v1::FinishLoopRequest) -> v1::LoopJob;
    name_checkpoint(v1::NameCheckpointRequest) -> v1::LoopJob;
    expire_checkpoint(v1::ExpireCheckpointRequest) -> v1::LoopJob;
    delete_checkpoint(v1::DeleteCheckpointRequest) -> v1::LoopJob;
});

impl LoopJobs {
    async fn get(&self, call: Call<v1::LoopJobRequest>) -> Reply<v1::LoopJob> {
        self.0.node.read_barrier().await?;
        let view = self.0.state(|state| {
            call.caller.require_read(state, JobId(call.request.job), "read it")?;
            let (job, view) = find(state, JobId(call.request.job))?;
            Ok::<_, Error>(LoopView { saves: job.saves.clone(), ..view })
        })?;
        Ok(view.into())
    }

    async fn finish(&self, call: Call<v1::FinishLoopRequest>) -> Reply<v1::LoopJob> {
        let job = JobId(call.request.job);
        let end = if call.request.script_failed { ScriptEnd::Failure } else { ScriptEnd::Success };
        self.propose(&call.caller, job, Command::finish_loop(job, end, self.0.clock.now_ms())).await
    }

    async fn name_checkpoint(&self, call: Call<v1::NameCheckpointRequest>) -> Reply<v1::LoopJob> {
        let v1::NameCheckpointRequest { path, sequence, ttl_seconds, overwrite } = call.request;
        let ttl_ms = to_ms(ttl_seconds);
        let save = |path| LoopChange::Save { path, sequence, ttl_ms, overwrite };
        self.change(&call.caller, &path, save).await
    }

    async fn expire_checkpoint(
        &self,
        call: Call<v1::ExpireCheckpointRequest>,
    ) -> Reply<v1::LoopJob> {
        let ttl_ms = to_ms(call.request.ttl_seconds);
        self.change(&call.caller, &call.request.path, |path| LoopChange::SetExpiry { path, ttl_ms })
            .await
    }

    async fn delete_checkpoint(
        &self,
        call: Call<v1::DeleteCheckpointRequest>,
    ) -> Reply<v1::LoopJob> {
        self.change(&call.caller, &call.request.path, |path| LoopChange::Delete { path }).await
    }
}

impl LoopJobs {
    /// Changes the named checkpoint at `path`.
    async fn change(
        &self,
        caller: &Caller,
        path: &str,
        change: impl FnOnce(SavedPath) -> LoopChange,
    ) -> Reply<v1::LoopJob> {
        let path = path.parse::<SavedPath>().map_err(|why| Error::Invalid(why.to_string()))?;
        let (job, now_ms) = (path.job, self.0.clock.now_ms());
        self.propose(caller, job, Command::Loop { job, change: change(path), now_ms }).await
    }

    /// Applies a command to a loop of the caller, and returns the loop.
    async fn propose(&self, caller: &Caller, id: JobId, command: Command) -> Reply<v1::LoopJob> {
        let own_loop = |state: &State| {
            caller.require_job(state, id, "change it")?;
            find(state, id).map(|(_, view)| view)
        };
        self.0.node.read_barrier().await?;
        self.0.state(own_loop)?;
        unless_ended(once::propose(&self.0, caller, command).await)?;
        Ok(self.0.state(own_loop)?.into())
    }
}

fn to_ms(seconds: Option<u64>) -> Option<u64> {
    seconds.map(|seconds| seconds.saturating_mul(1000))
}

/// Returns a loop, and its view without the named checkpoints.
fn find(state: &State, id: JobId) -> Result<(&Job, LoopView), Error> {
    let job = state.job(id).ok_or(Refusal::UnknownJob(id))?;
    let no_loop = || Error::Invalid(format!("job {id} is no loop, and has no named checkpoints"));
    let recipe = job.spec.to_recipe().filter(|it| it.kind().is_scripted()).ok_or_else(no_loop)?;
    let recipe = recipe.as_run_on(&job.spec.common().model);
    let Method::Lora(lora) = &recipe.method else { return Err(no_loop()) };
    let view = LoopView {
        phase: job.phase.kind(),
        attempt: job.attempt,
        sequence: job.stored_sequence(),
        ending: job.loop_ending(),
        base_model: recipe.model.clone(),
        user: job.spec.user.clone(),
        rank: lora.r as u64,
        max_length: recipe.data.max_length as u64,
        user_metadata: recipe.keys().user_metadata.clone().into_iter().flatten().collect(),
        saves: Vec::new(),
    };
    Ok((job, view))
}
