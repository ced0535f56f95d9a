//! Duration of work that is not submitted yet, on a fleet's own GPUs while they are idle.

use std::collections::BTreeMap;

use fleetune_shared::{AgentName, Gpu, GpuFamily, JobId, JobSpec, StageSpec, StageWork};

use super::length::EpochRows;
use super::outcomes::EndForecast;
use super::workload::{BUILDS_MAX, WorkloadBuilder};
use crate::Liveness;
use crate::calibration::SpeedSummary;
use crate::placement::idle_gpus::{ExpectedGain, expected_gain};
use crate::state::idle_fleet::IdleFleet;
use crate::state::queue::fit::is_accepted;
use crate::state::{Agent, ResourceRequest, Room, State, Values};
use crate::sweep::Search;
use crate::sweep::trials::with_values;
use crate::sweep::upcoming::upcoming;

/// Duration on some GPUs.
#[derive(Clone, Debug, PartialEq)]
pub struct GpuDuration {
    /// Their kind; `None` for all GPUs whose kind has a duration.
    pub gpu: Option<Gpu>,
    /// Their number, as far as the user may have them at a time.
    pub count: usize,
    /// End for a start at time 0.
    pub forecast: EndForecast,
}

/// Returns the duration of stages on each kind of GPU, with one job on a GPU at a time. It uses only
/// speeds that similar jobs had on that kind. A job or a sweep is a single stage. It counts only
/// the agents that could run some stage, with their `relative_speeds`, so the list
/// is empty if none could.
#[must_use]
pub fn durations(
    fleet: &IdleFleet,
    speeds: &SpeedSummary,
    relative_speeds: &BTreeMap<AgentName, f64>,
    stages: &[StageSpec],
    rows: &EpochRows,
) -> Vec<GpuDuration> {
    let state = fleet.state();
    let stages: Vec<StageSpec> = stages.iter().map(|stage| with_defaults(state, stage)).collect();
    let mut kinds: BTreeMap<_, Vec<&Agent>> = BTreeMap::new();
    let all = fleet.agents();
    for agent in takers(state, &all, &stages) {
        kinds.entry((agent.offer.gpu.vram_bytes_total, agent.family)).or_default().push(agent);
    }
    let median = |agents: &[&Agent], family: GpuFamily| {
        let alike = agents.iter().filter(|it| it.family == family);
        let mut known: Vec<f64> =
            alike.filter_map(|it| relative_speeds.get(&it.name).copied()).collect();
        known.sort_by(f64::total_cmp);
        known.get(known.len() / 2).copied()
    };
    let on = |agents: &[&Agent], gpu: Option<Gpu>| {
        let mut state = state.clone();
        // The given speeds are those of the median card of each GPU model.
        state.set_speed_summary(speeds, |family| {
            median(agents, family).zip(median(&all, family)).map_or(1.0, |(own, usual)| own / usual)
        });
        let mut liveness = Liveness::default();
        liveness.connected.extend(agents.iter().map(|agent| agent.name.clone()));
        let mut builder = WorkloadBuilder::new(&state, &liveness, &no_step, 0);
        builder.rows = rows.clone();
        builder.guesses_speeds = false;
        let goal = builder.add_stages("", &stages, &[]);
        let count = fleet.within_limit(agents.len());
        GpuDuration { gpu, count, forecast: builder.simulate().forecast(goal) }
    };
    let mut found = Vec::new();
    let mut measured: Vec<&Agent> = Vec::new();
    for agents in kinds.into_values() {
        let duration = on(&agents, Some(agents[0].offer.gpu.clone()));
        if duration.forecast.end.is_some() {
            measured.extend(agents);
        }
        found.push(duration);
    }
    let is_one_job = matches!(&stages[..], [StageSpec { work: StageWork::Job { .. }, .. }]);
    if !is_one_job && found.iter().filter(|it| it.forecast.end.is_some()).count() > 1 {
        found.push(on(&measured, None));
    }
    found
}

/// Returns the gain of `use_idle_gpus` for each stage that can have one, with its name. A sweep has the gain
/// of its first trial.
#[must_use]
pub fn gains(
    fleet: &IdleFleet,
    stages: &[StageSpec],
    rows: &EpochRows,
) -> Vec<(String, ExpectedGain)> {
    let state = fleet.state();
    let of_stage = |stage: &StageSpec| {
        let job = first_jobs(state, &with_defaults(state, stage).work, 1).into_iter().next()?;
        let recipe = job.recipe()?;
        Some((stage.name.clone(), expected_gain(fleet, &job.model, recipe, rows.tokens(recipe))?))
    };
    stages.iter().filter_map(of_stage).collect()
}

/// Returns the agents whose GPU would take some training. Other stages have no duration, so without a training
/// all agents count.
fn takers<'a>(state: &State, agents: &[&'a Agent], stages: &[StageSpec]) -> Vec<&'a Agent> {
    let jobs = stages.iter().flat_map(|stage| first_jobs(state, &stage.work, BUILDS_MAX));
    let trainings = jobs.filter(|spec| spec.recipe().is_some());
    let requests = Vec::from_iter(trainings.map(|spec| ResourceRequest::of(&spec)));
    let takes = |agent: &&Agent| {
        let room = Room::empty(agent);
        requests.is_empty() || requests.iter().any(|it| is_accepted(&state.fit(it, &room)))
    };
    agents.iter().copied().filter(takes).collect()
}

/// Returns the job of a stage, or those of the first `count` trials of its sweep; none if its search is invalid.
fn first_jobs(state: &State, work: &StageWork, count: usize) -> Vec<JobSpec> {
    match work {
        StageWork::Job { spec } => vec![(**spec).clone()],
        StageWork::Sweep { spec } => Search::of_keys(&spec.recipe)
            .map(|search| upcoming(state, spec, None, &search, search.trials_max, count).jobs)
            .unwrap_or_default(),
        StageWork::Register { .. } => Vec::new(),
    }
}

fn no_step(_: JobId) -> Option<u64> {
    None
}

/// Gives a stage the data type that the coordinator would choose. Admission reports invalid ones.
fn with_defaults(state: &State, stage: &StageSpec) -> StageSpec {
    let mut stage = stage.clone();
    match &mut stage.work {
        StageWork::Job { spec } => {
            if let Ok(completed) = state.with_defaults((**spec).clone()) {
                **spec = completed;
            }
        }
        StageWork::Sweep { spec } => {
            let first = with_values(&spec.recipe, &Values::new());
            spec.dtype_for = first.ok().map(|first| state.default_device(&first.requirements));
        }
        StageWork::Register { .. } => {}
    }
    stage
}
