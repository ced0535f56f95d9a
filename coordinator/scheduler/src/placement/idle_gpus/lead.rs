//! The idle GPUs that a training can take for workers.

use std::cmp::Reverse;
use std::fmt;

use fleetune_estimate::run_plan::step_gpus_max;
use fleetune_shared::{ByteSize, format_duration};

use crate::placement::arrivals::assignment_beside;
use crate::state::workers::WorkerChange;
use crate::state::{Agent, Command, Job, State};

/// Largest size of the trained tensors of a job with workers. Its trainers and agents hold copies of them in
/// host memory, which placement does not count.
const ADAPTER_BYTES_MAX: ByteSize = ByteSize(1 << 30);

/// Reason why a job of any kind takes no further GPU.
pub(crate) const AT_GPU_LIMIT: &str = "the user is at the limit of GPUs";

/// Reason why a training takes no worker on a GPU that holds it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Obstacle<'a> {
    /// Its steps cannot be divided among more GPUs than this.
    FewRows(usize),
    OtherDevice,
    LargeAdapter,
    NoInt8,
    Unreachable,
    /// Its last worker there has ended for this reason, and it tries again after so many milliseconds.
    Rests(&'a str, u64),
}

impl fmt::Display for Obstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FewRows(1) => {
                f.write_str("a step cannot be divided; raise gradient_accumulation_steps")
            }
            Self::FewRows(gpus) => write!(f, "a step can be divided among only {gpus} GPUs"),
            Self::OtherDevice => f.write_str("it has another kind of device"),
            Self::LargeAdapter => write!(f, "the trained tensors exceed {ADAPTER_BYTES_MAX}"),
            Self::NoInt8 => f.write_str("it would not multiply in INT8, as the job's own GPU does"),
            Self::Unreachable => f.write_str("its agent needs --share"),
            Self::Rests(why, ms) => {
                let wait = format_duration(*ms);
                write!(f, "{why}; the job tries it again in {wait}")
            }
        }
    }
}

/// Returns why the training `lead` takes no worker on `agent`, apart from memory, limits and other work.
pub(crate) fn obstacle<'a>(
    state: &State,
    lead: &'a Job,
    agent: &Agent,
    now_ms: u64,
) -> Option<Obstacle<'a>> {
    let trainers = Vec::from_iter(state.trainers_of(lead).map(|it| it.agent));
    let rest = lead.ended_workers.get(&agent.name).filter(|it| it.retry_ms() > now_ms);
    obstacle_beside(lead, &trainers, |it| lead.uses_int8_on(it), agent)
        .or_else(|| rest.map(|it| Obstacle::Rests(&it.why, it.retry_ms() - now_ms)))
}

/// Returns the obstacle to a worker on `agent`, apart from earlier workers there. The training runs on the
/// agents `trainers`, of which the first has the lead.
pub(super) fn obstacle_beside(
    job: &Job,
    trainers: &[&Agent],
    uses_int8: impl Fn(&Agent) -> bool,
    agent: &Agent,
) -> Option<Obstacle<'static>> {
    let (spec, device) = (job.attempt_spec(), agent.family.device);
    let gpus_max = spec.recipe().map_or(1, |it| step_gpus_max(&spec.model, it, device));
    // Each trainer may have to open a link to a later one.
    let is_reached = agent.offer.worker_links.as_ref().is_some_and(|links| {
        trainers.iter().all(|it| links.is_reached_from(it.offer.worker_links.as_ref()))
    });
    let Some(lead) = trainers.first().filter(|it| it.family.device == device) else {
        return Some(Obstacle::OtherDevice);
    };
    if trainers.len() >= gpus_max {
        Some(Obstacle::FewRows(gpus_max))
    } else if job.estimate(device).is_some_and(|it| it.adapter > ADAPTER_BYTES_MAX) {
        Some(Obstacle::LargeAdapter)
    } else if uses_int8(lead) && !uses_int8(agent) {
        Some(Obstacle::NoInt8)
    } else {
        (!is_reached).then_some(Obstacle::Unreachable)
    }
}

/// Returns whether a worker of `lead` fits the idle GPU of `agent` and its machine.
pub(crate) fn fits(state: &State, lead: &Job, agent: &Agent, now_ms: u64) -> bool {
    assignment_beside(state, lead, agent, now_ms).is_some()
}

/// Returns whether a training may get further workers: it is not about to leave its own GPU.
pub(crate) fn may_grow(lead: &Job) -> bool {
    lead.stop.is_none() && lead.lease().is_some_and(|it| it.preempted_by.is_none())
}

/// Returns the assignment of a worker to the fastest `idle` GPU that the training can use.
pub(super) fn further_worker(
    state: &State,
    lead: &Job,
    idle: &[&Agent],
    now_ms: u64,
) -> Option<(Command, WorkerChange)> {
    let usable = idle.iter().filter(|it| obstacle(state, lead, it, now_ms).is_none());
    let (mut usable, model) = (Vec::from_iter(usable), state.speed_model());
    usable.sort_by_cached_key(|it| Reverse(model.card(it).rank()));
    let command = usable.into_iter().find_map(|it| assignment_beside(state, lead, it, now_ms))?;
    Some((command, WorkerChange::Join { job: lead.id }))
}
