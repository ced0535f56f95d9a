//! Durations of new work on the fleet's own GPUs.

use fleetune_proto::Client;
use fleetune_proto::internal::speeds;
use fleetune_scheduler::calibration::ThroughputStats;
use fleetune_scheduler::internal::ends::{EpochRows, durations};
use fleetune_scheduler::internal::sweep::with_values;
use fleetune_scheduler::sweep::Values;
use fleetune_shared::internal::{HasKind, recipe_of_sweep};
use fleetune_shared::view::AgentView;
use fleetune_shared::{StageSpec, StageWork, Submission};

use crate::output::Durations;

/// Rows for which a duration is given if the recipe counts epochs and its data was not counted.
const ROWS_ASSUMED: u64 = 1_000;

/// Returns the durations of one training job, a sweep or a pipeline on the GPUs of `agents`.
pub(crate) async fn durations_of(
    client: &Client,
    agents: &[AgentView],
    submission: &Submission,
    rows: &EpochRows,
) -> Durations {
    let alone = |work| vec![StageSpec { name: String::new(), needs: Vec::new(), work }];
    let (stages, is_counted) = match submission {
        Submission::Jobs(jobs) => {
            let [job] = jobs.as_slice() else { return Durations::Absent };
            let Some(recipe) = job.recipe() else { return Durations::Absent };
            if recipe.kind().is_scripted() {
                return Durations::Absent;
            }
            (alone(StageWork::Job { spec: Box::new(job.clone()) }), rows.steps(recipe).is_some())
        }
        Submission::Sweep(spec) => {
            let first = with_values(&recipe_of_sweep(spec), &Values::new());
            let is_counted = first.is_ok_and(|recipe| rows.steps(&recipe).is_some());
            (alone(StageWork::Sweep { spec: spec.clone() }), is_counted)
        }
        // Stages have different data, so one that was not counted is left out.
        Submission::Pipeline(pipeline) => (pipeline.stages.clone(), true),
        Submission::Resume { .. } | Submission::ResumeSaved { .. } => return Durations::Absent,
    };
    if agents.is_empty() {
        return Durations::Unknown("the fleet has no GPU".into());
    }
    let measured: ThroughputStats = match speeds(client).await {
        Ok(measured) => measured,
        Err(error) => return Durations::Unknown(error.message),
    };
    let mut rows = rows.clone();
    rows.assumed = if is_counted { None } else { Some(ROWS_ASSUMED) };
    let kinds = durations(agents, &measured, &stages, &rows);
    Durations::ByGpu { kinds, rows_assumed: rows.assumed }
}
