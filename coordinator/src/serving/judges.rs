//! Requests of a running job to its judges. They take the way of the job's user to `/v1`.

use axum::Extension;
use axum::extract::{Path, State};
use axum::response::IntoResponse;
use fleetune_proto::v1::{GradeReply, GradeRequest};
use fleetune_scheduler::serving::judges::reason_not_to_wait;
use fleetune_scheduler::serving::model::ServedModel;
use fleetune_scheduler::state::{self, Job};
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer};
use fleetune_shared::{ArtifactFile, Attempt, Endpoint, JobId};

use super::asked::OpenRequest;
use super::routes::{Api, complete};
use crate::error::Error;
use crate::requests::{Caller, Identity};

/// Maximum size of a server's answer.
const ANSWER_BYTES_MAX: usize = 1 << 20;

impl Api {
    /// Passes the request of an `agent` on, if its live attempt names the model as a judge.
    pub(crate) async fn grade(
        &self,
        agent: &Caller,
        GradeRequest { job, attempt, model, body }: GradeRequest,
    ) -> Result<GradeReply, Error> {
        let coordinator = &self.coordinator;
        let id = (JobId(job), Attempt(attempt));
        agent.set_subject(job);
        let (mut judges, files) =
            coordinator.state(|state| live_job(state, agent, id).map(sources_of_judges))?;
        for file in files {
            judges.extend(coordinator.judges_in(&file).await?);
        }
        if !judges.contains(&model) {
            return Err(Error::Denied(format!("job {job} names no such judge")));
        }
        let (user, _open) = self.open_request(agent, id, &model)?;
        let name = Ok(Some(Path(model)));
        let answer = complete(
            State(self.clone()),
            Extension(user.clone()),
            Endpoint::Chat,
            name,
            body.into(),
        );
        let (head, body) = Box::pin(answer).await.into_response().into_parts();
        let notes = user.notes();
        if notes.action.is_some() {
            agent.set_sender(user.to_string(), notes.action);
            agent.set_subject(format!("{}, the judge of job {job}", notes.subject));
        }
        let body = axum::body::to_bytes(body, ANSWER_BYTES_MAX).await;
        let body =
            body.map_err(|why| Error::Unavailable(format!("its answer broke off: {why}")))?;
        // A server may take long to start, and the gate watches only the agent's own rights.
        coordinator.state(|state| {
            let job = live_job(state, agent, id)?;
            agent.for_owner(state, &job.spec.user)?;
            user.require_again(state)
        })?;
        Ok(GradeReply { status: head.status.as_u16().into(), body: body.into() })
    }

    /// Returns the job's user and notes the request, unless it would wait in vain.
    fn open_request(
        &self,
        agent: &Caller,
        id: (JobId, Attempt),
        model: &str,
    ) -> Result<(Caller, OpenRequest<'_>), Error> {
        let liveness = self.coordinator.sessions.liveness();
        let now_ms = self.coordinator.clock.now_ms();
        // The lock lasts until the entry is made, so one of two jobs sees that the other waits.
        let mut asked = self.asked.lock();
        let user = self.coordinator.state(|state| -> Result<Caller, Error> {
            let job = live_job(state, agent, id)?;
            let user = agent.for_owner(state, &job.spec.user)?;
            // `complete` refuses a name that has no target.
            let target = ServedModel::find(state, &user, model).ok();
            let why = target
                .and_then(|it| reason_not_to_wait(state, &liveness, job, &it, &asked, now_ms));
            why.map_or(Ok(user), |why| Err(Error::Invalid(why)))
        })?;
        let own = (id.0, model.to_owned());
        asked.push(own.clone());
        drop(asked);
        Ok((user, OpenRequest { all: &self.asked, own }))
    }
}

/// Returns the job if `agent` runs this attempt of it.
fn live_job<'a>(
    state: &'a state::State,
    agent: &Caller,
    (id, attempt): (JobId, Attempt),
) -> Result<&'a Job, Error> {
    let is_own = |job: &&Job| match (job.lease(), agent.identity()) {
        (Some(lease), Identity::Agent(own)) => lease.agent == *own,
        (lease, identity) => lease.is_some() && *identity == Identity::Local,
    };
    state.job(id).filter(|job| job.attempt == attempt).filter(is_own).ok_or_else(|| {
        Error::Superseded(format!("job {id}: attempt {attempt} does not run on this agent"))
    })
}

/// Returns the judges in the recipe of a job, and the files in which an evaluation has its own.
fn sources_of_judges(job: &Job) -> (Vec<String>, Vec<ArtifactFile>) {
    let judges = job.spec.all_scorers().filter_map(Scorer::judge).map(|it| it.model.clone());
    let mut files = Vec::new();
    if job.spec.kind().has_rewards_in_file()
        && let Some(evaluation) = JobEvaluation::of_spec(&job.spec.to_spec())
    {
        files.extend(evaluation.setting_files().map(|it| it.file.clone()));
    }
    (judges.collect(), files)
}
