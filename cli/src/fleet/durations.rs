//! Durations of new work on the fleet's own GPUs.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_proto::client::corrections::corrections;
use fleetune_proto::client::speeds::speeds;
use fleetune_proto::{Client, ClientError};
use fleetune_scheduler::calibration::{EstimateCalibration, SpeedSummary};
use fleetune_scheduler::ends::length::EpochRows;
use fleetune_scheduler::ends::planned::{durations, gains};
use fleetune_scheduler::state::idle_fleet::IdleFleet;
use fleetune_scheduler::sweep::Values;
use fleetune_scheduler::sweep::trials::with_values;
use fleetune_shared::host_link::HostLink;
use fleetune_shared::view::AgentView;
use fleetune_shared::{
    AgentName, Device, Requirements, StageNeed, StageSpec, StageWork, Submission,
};

use super::user::limits_of;
use crate::output::{Durations, Prediction, sanitize_line};

/// Rows for which a duration is given if the recipe counts epochs and its data was not counted.
const ROWS_ASSUMED: u64 = 1_000;

/// Connected agents, and the speeds of their GPUs.
pub(crate) struct MeasuredFleet {
    pub(crate) agents: Vec<AgentView>,
    /// Agents that are not connected.
    pub(crate) away: Vec<AgentView>,
    /// Speeds of those that were compared, as shares of the fastest.
    pub(crate) relative_speeds: BTreeMap<AgentName, f64>,
    /// The error says why the coordinator tells none.
    pub(crate) speeds: Result<SpeedSummary, String>,
    /// The error says why they cannot be read.
    corrections: Result<EstimateCalibration, String>,
    pub(crate) host_links: BTreeMap<AgentName, HostLink>,
    /// The user's limit of GPUs.
    pub(crate) gpus_max: Option<u32>,
}

impl MeasuredFleet {
    /// Asks for the fleet as a `user` has it; by default, the caller.
    pub(crate) async fn ask(client: &Client, user: Option<&str>) -> Result<Self, ClientError> {
        let (agents, speeds, corrections, limits) = tokio::join!(
            client.agents(),
            speeds(client),
            corrections(client),
            limits_of(client, user)
        );
        let (corrections, gpus_max) = (corrections.map_err(|it| it.message), limits?.gpus_max);
        Ok(Self { corrections, gpus_max, ..Self::of(agents?, speeds.map_err(|it| it.message)) })
    }

    pub(crate) fn of(mut agents: Vec<AgentView>, speeds: Result<SpeedSummary, String>) -> Self {
        let away = agents.extract_if(.., |agent| !agent.connected).collect();
        let relative_speeds =
            agents.iter().filter_map(|it| Some((it.name.clone(), it.relative_speed?))).collect();
        let host_links = agents.iter().map(|it| (it.name.clone(), it.host_link)).collect();
        Self {
            agents,
            away,
            relative_speeds,
            speeds,
            host_links,
            gpus_max: None,
            corrections: Ok(EstimateCalibration::default()),
        }
    }

    /// Returns the agents as placement sees them without jobs.
    pub(crate) fn idle(&self) -> IdleFleet {
        let fleet = IdleFleet::of_agents(&[&self.agents[..], &self.away].concat());
        let corrections = self.corrections.clone().unwrap_or_default();
        fleet
            .with_host_links(&self.host_links)
            .corrected_by(corrections)
            .with_gpus_max(self.gpus_max)
            .with_speeds(self.speeds.clone().ok())
    }

    /// Returns a note if [`Self::idle`] lacks the corrections that placement applies.
    pub(crate) fn missing_corrections(&self) -> Option<String> {
        let why = sanitize_line(self.corrections.as_ref().err()?);
        Some(format!("the memory estimate is not corrected by what the fleet has measured: {why}"))
    }

    /// Keeps the agents with a device, and returns it. The default is the one that the fleet gives a job with
    /// these requirements; if no agent meets them, they do not count.
    pub(crate) fn keep_device(&mut self, device: Option<Device>, asked: &Requirements) -> Device {
        let (offers, any) = (self.agents.iter().map(|it| &it.offer), Requirements::default());
        let is_met = offers.clone().any(|offer| asked.unmet(offer).is_none());
        let device =
            device.unwrap_or_else(|| if is_met { asked } else { &any }.device_among(offers));
        self.agents.retain(|agent| agent.offer.gpu.device == device);
        device
    }

    /// Predicts one training job, a sweep or a pipeline.
    pub(crate) fn prediction(&self, submission: &Submission, rows: &EpochRows) -> Prediction {
        let Some((stages, is_counted)) = timed_stages(submission, rows) else {
            return Prediction::default();
        };
        let idle = self.idle();
        let mut rows = rows.clone();
        rows.assumed = if is_counted { None } else { Some(ROWS_ASSUMED) };
        Prediction {
            durations: self.durations(&idle, &stages, &rows),
            gains: gains(&idle, &stages, &rows),
        }
    }

    fn durations(&self, idle: &IdleFleet, stages: &[StageSpec], rows: &EpochRows) -> Durations {
        if self.agents.is_empty() {
            return Durations::Unknown("the fleet has no GPU".into());
        }
        if self.gpus_max == Some(0) {
            return Durations::Unknown("the user's limit of GPUs is 0".into());
        }
        let measured = match &self.speeds {
            Ok(measured) => measured,
            Err(why) => return Durations::Unknown(why.clone()),
        };
        let kinds = durations(idle, measured, &self.relative_speeds, stages, rows);
        if kinds.is_empty() {
            return Durations::Unknown("no connected GPU can run the recipe".into());
        }
        Durations::ByGpu { kinds, rows_assumed: rows.assumed }
    }
}

/// Returns a submission as stages, and whether the steps of its training are known; `None` if it has no duration.
fn timed_stages(submission: &Submission, rows: &EpochRows) -> Option<(Vec<StageSpec>, bool)> {
    let alone = |work| vec![StageSpec { name: String::new(), needs: Vec::new(), work }];
    match submission {
        Submission::Jobs(jobs) => {
            let [job] = jobs.as_slice() else { return None };
            let recipe = job.recipe().filter(|it| !it.kind().is_scripted())?;
            let is_counted = rows.steps(recipe).is_some();
            Some((alone(StageWork::Job { spec: Box::new(job.clone()) }), is_counted))
        }
        Submission::Sweep(spec) => {
            let first = with_values(&spec.recipe, &Values::new());
            let is_counted = first.is_ok_and(|recipe| rows.steps(&recipe).is_some());
            Some((alone(StageWork::Sweep { spec: spec.clone() }), is_counted))
        }
        // Stages have different data, so one that was not counted is left out.
        Submission::Pipeline(pipeline) => {
            (!pipeline.stages.is_empty()).then(|| (pipeline.working_stages().to_vec(), true))
        }
        Submission::Resume { .. } | Submission::ResumeSaved { .. } => None,
    }
}

/// Returns the stages that take time, which are those that are not `reused`. Their needs give only their order.
pub(crate) fn stages_to_run(stages: &[StageSpec], reused: &[u32]) -> Vec<StageSpec> {
    let mut kept = Vec::new();
    // The kept stages that the result of each stage waits for.
    let mut awaited: Vec<BTreeSet<u32>> = Vec::new();
    for (index, stage) in (0..).zip(stages) {
        let needs = stage.needs.iter().flat_map(|need| &awaited[need.stage as usize]);
        let after: BTreeSet<u32> = needs.copied().collect();
        if reused.contains(&index) {
            awaited.push(after);
        } else {
            awaited.push(BTreeSet::from([kept.len() as u32]));
            let needs = after.into_iter().map(|stage| StageNeed { stage, role: None }).collect();
            kept.push(StageSpec { needs, ..stage.clone() });
        }
    }
    kept
}

#[cfg(test)]
pub(crate) mod tests {
    use fleetune_scheduler::state::{Command, State};
    use fleetune_scheduler::{Liveness, view};
    use fleetune_shared::Offer;

    use super::*;

    /// Returns a coordinator's state with these agents of the present version.
    pub(crate) fn state_of(offers: impl IntoIterator<Item = Offer>) -> (State, Liveness) {
        let (mut state, mut liveness) = (State::default(), Liveness::default());
        for (number, offer) in offers.into_iter().enumerate() {
            let agent: AgentName = format!("agent-{number}").parse().unwrap();
            liveness.connected.insert(agent.clone());
            let (key_hash, version) = ([0; 32], env!("CARGO_PKG_VERSION").into());
            let (active, protocol) = (Vec::new(), Some(fleetune_shared::protocol::PROTOCOL));
            let join = Command::Join {
                agent,
                key_hash,
                instance: 0,
                offer,
                active,
                version,
                protocol,
                now_ms: 0,
            };
            state.apply(join).reply.unwrap();
        }
        (state, liveness)
    }

    /// Returns what a client learns of such a fleet.
    pub(crate) fn fleet_of(offers: impl IntoIterator<Item = Offer>) -> MeasuredFleet {
        let (state, liveness) = state_of(offers);
        MeasuredFleet::of(view::agents(&state, &liveness), Err(String::new()))
    }
}
