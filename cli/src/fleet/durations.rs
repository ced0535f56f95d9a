//! Durations of new work on the fleet's own GPUs.

use std::collections::BTreeMap;

use fleetune_proto::internal::{ReadsJobs, speeds};
use fleetune_proto::{Client, ClientError};
use fleetune_scheduler::calibration::ThroughputStats;
use fleetune_scheduler::internal::ends::{EpochRows, durations};
use fleetune_scheduler::internal::sweep::with_values;
use fleetune_scheduler::sweep::Values;
use fleetune_shared::internal::{HasKind, Open, recipe_of_sweep};
use fleetune_shared::view::AgentView;
use fleetune_shared::{AgentName, StageSpec, StageWork, Submission};

use crate::output::Durations;

/// Rows for which a duration is given if the recipe counts epochs and its data was not counted.
const ROWS_ASSUMED: u64 = 1_000;

/// Connected agents, and the speeds of their GPUs.
pub(crate) struct MeasuredFleet {
    pub(crate) agents: Vec<AgentView>,
    /// Speeds of those that were compared, as shares of the fastest.
    pub(crate) relative_speeds: BTreeMap<AgentName, f64>,
    /// The error says why the coordinator tells none.
    pub(crate) speeds: Result<ThroughputStats, String>,
}

impl MeasuredFleet {
    pub(crate) async fn ask(client: &Client) -> Result<Self, ClientError> {
        let mut agents = client.views().agents().await?;
        agents.retain(|agent| agent.connected);
        let relative_speeds = agents
            .iter()
            .filter_map(|it| Some((it.name.clone(), it.extras.relative_speed?)))
            .collect();
        let agents = agents.into_iter().map(Open::into_released).collect();
        Ok(Self {
            agents,
            relative_speeds,
            speeds: speeds(client).await.map_err(|error| error.message),
        })
    }

    /// Returns the durations of one training job, a sweep or a pipeline.
    pub(crate) fn durations(&self, submission: &Submission, rows: &EpochRows) -> Durations {
        let alone = |work| vec![StageSpec { name: String::new(), needs: Vec::new(), work }];
        let (stages, is_counted) = match submission {
            Submission::Jobs(jobs) => {
                let [job] = jobs.as_slice() else { return Durations::Absent };
                let Some(recipe) = job.recipe() else { return Durations::Absent };
                if recipe.kind().is_scripted() {
                    return Durations::Absent;
                }
                (
                    alone(StageWork::Job { spec: Box::new(job.clone()) }),
                    rows.steps(recipe).is_some(),
                )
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
        if self.agents.is_empty() {
            return Durations::Unknown("the fleet has no GPU".into());
        }
        let measured = match &self.speeds {
            Ok(measured) => measured,
            Err(why) => return Durations::Unknown(why.clone()),
        };
        let mut rows = rows.clone();
        rows.assumed = if is_counted { None } else { Some(ROWS_ASSUMED) };
        let kinds = durations(&self.agents, measured, &self.relative_speeds, &stages, &rows);
        if kinds.is_empty() {
            return Durations::Unknown("no connected GPU meets the recipe's requirements".into());
        }
        Durations::ByGpu { kinds, rows_assumed: rows.assumed }
    }
}
