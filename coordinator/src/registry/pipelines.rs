//! Registration of the results of pipelines. The leader makes it with the rights of their users.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_scheduler::pipeline::registration::{
    DueRegistration, due_registrations, registered_version,
};
use fleetune_scheduler::state::Command;
use fleetune_scheduler::state::pipeline_control::PipelineChange;
use fleetune_scheduler::state::register_stage::StageVersion;
use fleetune_shared::registry::VersionSource;
use tokio::task::JoinHandle;

use super::promotion::{by_stored_tests, gated};
use super::register::{commit, drafted};
use crate::audit::AuditLine;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::model_owners::{caller_of, editor};
use crate::tasks::spawn;

/// Time before the next attempt after a passing fault, such as an unreachable member.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// The leader's registrations. They have a task of their own, because copies of a model can take longer
/// than a planning round may. It ends with the term.
#[derive(Default)]
pub(crate) struct Registrar(Option<JoinHandle<()>>);

impl Registrar {
    /// Begins the registrations that are due, unless earlier ones are under way.
    pub(crate) fn advance(&mut self, coordinator: &Arc<Coordinator>) {
        if self.0.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let due = coordinator.state(due_registrations);
        self.0 = (!due.is_empty()).then(|| spawn(end_stages(Arc::clone(coordinator), due)));
    }
}

impl Drop for Registrar {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

async fn end_stages(coordinator: Arc<Coordinator>, all: Vec<DueRegistration>) {
    let mut is_postponed = false;
    for due in all {
        match end_stage(&coordinator, &due).await {
            Ok(()) => audit(&coordinator, &due),
            // The pipeline was stopped meanwhile, or an earlier leader has ended the stage.
            Err(Error::Refused(refusal)) => tracing::debug!(%refusal, "a registration is obsolete"),
            Err(error) => {
                tracing::warn!(%error, pipeline = due.pipeline, "a registration is postponed");
                is_postponed = true;
            }
        }
    }
    if is_postponed {
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

/// Registers a result, or fails the stage if no later attempt would do better.
async fn end_stage(coordinator: &Arc<Coordinator>, due: &DueRegistration) -> Result<(), Error> {
    match Box::pin(register_result(coordinator, due)).await {
        Err(error) if !error.is_retryable() => {
            let refusal = ending(due, StageVersion::Refused(error.to_string()));
            coordinator.propose(&refusal).await.map(drop)
        }
        outcome => outcome,
    }
}

async fn register_result(
    coordinator: &Arc<Coordinator>,
    due: &DueRegistration,
) -> Result<(), Error> {
    let DueRegistration { user, stage, job, tests, .. } = due;
    coordinator.node.read_barrier().await?;
    let caller = coordinator.state(|state| caller_of(coordinator, state, user))?;
    let editor = editor(&caller, user.clone())?;
    let (source, note) = (VersionSource::Stored(format!("job:{job}")), stage.note.clone());
    let mut draft = drafted(coordinator, &caller, (&stage.model, &editor), source, note).await?;
    if stage.disclose_tools {
        draft.disclose_tools(&caller)?;
    }
    let (candidate, mut decisions) = ((&stage.model, &draft.version), Vec::new());
    for alias in stage.aliases.clone() {
        decisions.push(match &stage.gate {
            Some(gate) => {
                let tests = (tests.clone(), stage.goal.clone());
                gated(coordinator, &caller, candidate, (alias, gate.from), tests).await?
            }
            None => {
                by_stored_tests(coordinator, &caller, candidate, alias, stage.goal.clone()).await?
            }
        });
    }
    let result =
        StageVersion::Ready { version: Box::new(draft.version.clone()), editor, decisions };
    commit(coordinator, &caller, draft, ending(due, result)).await
}

fn ending(due: &DueRegistration, result: StageVersion) -> Command {
    let pipeline = due.pipeline.clone();
    Command::PipelineControl(PipelineChange::EndRegisterStage { pipeline, result })
}

/// Writes an ended stage to the audit log. No request has passed the gate for it.
fn audit(coordinator: &Coordinator, due: &DueRegistration) {
    let DueRegistration { pipeline, user, stage, job, .. } = due;
    let version = coordinator.state(|state| registered_version(state.pipeline(pipeline)?));
    let number = version.as_ref().map(|it| format!("@{}", it.number)).unwrap_or_default();
    let promotions =
        coordinator.state(|state| Some(state.pipeline(pipeline)?.promotions().to_vec()));
    let given = promotions.iter().flatten().filter(|it| it.has_alias());
    let aliases = String::from_iter(given.map(|it| format!(" as {}", it.alias)));
    let who = format!("user {user}");
    let line = AuditLine {
        at_ms: coordinator.clock.now_ms(),
        who: who.clone(),
        action: "register model",
        subject: format!("{}{number}{aliases} from job:{job} by pipeline {pipeline}", stage.model),
        error: version.is_none().then(|| "refused; `fleetune pipeline show` says why".into()),
        from: None,
    };
    coordinator.security.record(&who, line, Instant::now());
}
