//! Servers that judge for a job, which keeps its own GPU while it waits for them.

use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer};
use fleetune_shared::{JobId, JobSpec, SweepSpec};

use super::model::ServedModel;
use super::reference::Reader;
use super::sizing::{adapter_memory, fits_now, least_roomy, sized};
use super::target::Base;
use crate::Liveness;
use crate::state::{Agent, Job, ResourceRequest, State};
use crate::sweep::Search;

/// Reader of names that a submission has checked. What it finds decides only about GPUs.
struct Scheduler;

impl Reader for Scheduler {
    fn name(&self) -> Option<&str> {
        None
    }

    fn may_read(&self, _: &Job) -> bool {
        true
    }
}

/// Returns whether the recipe of `job` names a judge whose base is wanted.
fn has_judge(state: &State, job: &Job, is_wanted: impl Fn(&Base) -> bool) -> bool {
    let mut judges = job.spec.all_scorers().filter_map(Scorer::judge);
    judges.any(|it| {
        ServedModel::find(state, &Scheduler, &it.model).is_ok_and(|it| is_wanted(&it.base))
    })
}

/// Returns whether a job on a GPU names a judge that `server` serves.
pub(super) fn judges_running_job(state: &State, server: &Job) -> bool {
    let mut placed = state.agents().flat_map(|agent| state.jobs_on(&agent.name));
    placed.any(|job| has_judge(state, job, |base| base.is_loaded_by(&server.spec)))
}

/// Returns the warning for new `jobs` that may leave no GPU to their judge. If they are the checked
/// trials of a `sweep`, it decides how many run at a time.
#[must_use]
pub fn judge_warning(state: &State, jobs: &[JobSpec], sweep: Option<&SweepSpec>) -> Option<String> {
    if !jobs.iter().any(JobSpec::has_judge) {
        return None;
    }
    let supply = state.supply();
    let (places_now, places_ever) = (supply.places(is_usable), supply.places(|_| true));
    // Without any place, nothing starts before machines return.
    let places = if places_now == 0 { places_ever } else { places_now };
    let meanwhile = if places < places_ever { while_unusable(state) } else { String::new() };
    if places == 1 {
        // A job waits for a machine that may return, see `reason_not_to_wait`.
        let when =
            if places_ever == 1 { "when it first asks" } else { "after the judge's `timeout`" };
        return Some(format!(
            "the fleet runs one job at a time{meanwhile}, so a judge's server has no GPU and the \
             job will fail {when}; add a GPU, or raise the agent's `--max-jobs-per-gpu`"
        ));
    }
    // Admission has refused an invalid search.
    let search = Search::of_keys(&sweep?.recipe).ok()?;
    let at_once = search.trials_max.min(search.concurrent_max.unwrap_or(u64::MAX));
    (2..=at_once).contains(&places).then(|| {
        format!(
            "the fleet runs {places} jobs at a time{meanwhile}, and trials fail if they leave no \
             GPU to their judge's server; set `max_concurrent: {}` in `sweep`",
            places - 1
        )
    })
}

/// Returns whether an agent gets jobs without a person's help, at the latest when its GPU is free.
fn is_usable(agent: &Agent) -> bool {
    agent.is_schedulable() && !agent.paused && !agent.has_other_protocol()
}

/// Returns a clause that names the machines which get no jobs now, with a space before it.
fn while_unusable(state: &State) -> String {
    let unusable = Vec::from_iter(state.supply().machines().filter(|it| !is_usable(it)));
    match unusable[..] {
        [agent] if !agent.present => format!(" while `{}` is offline", agent.name),
        [agent] if agent.draining => format!(" while `{}` is drained", agent.name),
        [agent] if agent.paused => format!(" while `{}` is paused", agent.name),
        [agent] => format!(" while `{}` runs another version", agent.name),
        _ => format!(" while {} agents take no jobs", unusable.len()),
    }
}

/// Returns why the running `job` must not wait for a server of its judge `target`, and what to do.
///
/// That is so if no GPU can come, and only jobs that need this judge could free one, which none does
/// before it has its grades.
/// It is also so if the server could preempt the job: they would displace each other.
///
/// `asked` has the job and the judge of each open request. Only that shows the judge of an
/// evaluation, whose scorers are in a file.
#[must_use]
pub fn reason_not_to_wait(
    state: &State,
    liveness: &Liveness,
    job: &Job,
    target: &ServedModel,
    asked: &[(JobId, String)],
    now_ms: u64,
) -> Option<String> {
    let is_placed = |it: &ServedModel| it.server(state).is_some_and(|it| it.lease().is_some());
    if is_placed(target) {
        return None;
    }
    let own = state.agent(&job.lease()?.agent)?;
    // After an election, agents connect anew, and until then no GPU seems free.
    if !liveness.is_online(own) || !own.accepts_jobs(now_ms) {
        return None;
    }
    let server = sized(state, liveness, &target.base, adapter_memory(state, target), now_ms);
    // The request gets its own error for a server that fits no GPU.
    if fits_now(state, liveness, &server, now_ms) || !state.fits_any_gpu(&server) {
        return None;
    }
    let lacks_server =
        |name: &str| ServedModel::find(state, &Scheduler, name).is_ok_and(|it| !is_placed(&it));
    let waits = |it: &Job| {
        it.id == job.id
            || has_judge(state, it, |base| *base == target.base)
            || asked.iter().any(|(id, name)| *id == it.id && lacks_server(name))
    };
    let is_stuck = |agent: &Agent| {
        let mut jobs = state.jobs_on(&agent.name).peekable();
        jobs.peek().is_some() && jobs.all(waits)
    };
    let request = ResourceRequest::of(&server);
    let least =
        ResourceRequest::of(&least_roomy(state, &target.base, adapter_memory(state, target)));
    let supply = state.supply();
    let could_serve = |it: &&Agent| supply.can_run(&request, it) || supply.can_run(&least, it);
    if supply.autoscaler_for(&request).is_none_or(|it| it.is_failing)
        && supply.machines().filter(could_serve).all(is_stuck)
    {
        return Some(
            "its server has no GPU, because each is held by a job that needs it; add a GPU, \
             run fewer such jobs at a time (`max_concurrent` of a sweep), or raise \
             `--max-jobs-per-gpu` of an agent that has memory for both"
                .into(),
        );
    }
    (job.priority() < server.priority).then(|| {
        "its server has no GPU, and could preempt this job; give the job a priority of 0 or more"
            .into()
    })
}
