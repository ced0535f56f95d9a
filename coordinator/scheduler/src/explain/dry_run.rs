//! Outcome of a submission, found by applying it to a copy of the state.

use fleetune_shared::view::Explanation;
use fleetune_shared::{DryRun, JobLimit, JobPlan, JobSpec, Prospect, RequestId};

use super::ExplainContext;
use crate::Liveness;
use crate::admit::Part;
use crate::state::queue::admission;
use crate::state::{Command, Reply, ResourceRequest, State, Submitted};

/// Number of jobs whose plans list the GPUs and the jobs ahead, which can be thousands.
const DETAILED_MAX: usize = 16;
/// Number of explained trials of a sweep, beside its first. Each needs a search for its hint.
const TRIALS_MAX: usize = 5;
const REUSED: &str = "reuses an earlier result; the estimates are for a new run";

/// Returns the result of submitting a job now: a refusal, or its place in the queue.
#[must_use]
pub fn plan(state: &State, liveness: &Liveness, spec: JobSpec, now_ms: u64) -> Explanation {
    plans(state, liveness, vec![spec], now_ms).swap_remove(0).plan
}

/// Returns what would become of admitted `jobs`, and of the `parts` of a sweep or a pipeline if each
/// began now.
#[must_use]
pub fn dry_run(
    state: &State,
    liveness: &Liveness,
    jobs: Vec<JobSpec>,
    parts: Vec<Part>,
    now_ms: u64,
) -> DryRun {
    let mut run = DryRun { jobs: plans(state, liveness, jobs, now_ms), ..DryRun::default() };
    for (index, part) in (0..).zip(parts) {
        if part.is_reused {
            run.reused_stages.push(index);
        }
        let blocked =
            part.jobs.iter().skip(1).filter(|job| !part.is_reused && !can_run(state, job));
        for job in part.jobs.iter().take(1).chain(blocked.take(TRIALS_MAX)) {
            let alone = vec![JobSpec { sweep: None, ..job.clone() }];
            let mut planned = plans(state, liveness, alone, now_ms).swap_remove(0);
            if part.is_reused {
                planned.prospect = Prospect::Queued;
                let plan = &mut planned.plan;
                plan.summary = REUSED.into();
                (plan.hint, plan.ahead, plan.expected_start_ms, plan.start_note) =
                    Default::default();
            }
            if let Some(continuation) = &part.continuation {
                planned.plan.summary = format!("{continuation}; {}", planned.plan.summary);
            } else if !part.is_reused && !part.has_all_inputs {
                planned.plan.summary = format!("after earlier stages: {}", planned.plan.summary);
            }
            // `Part::fit_warnings` warns of those that fit no GPU.
            if planned.prospect == Prospect::AwaitsPermission {
                run.warnings.push(format!("{}: {}", part.name_of(job), planned.plan.summary));
            }
            run.jobs.push(planned);
        }
    }
    run
}

/// Returns why a job would wait until an agent's owner allows its rewards, if it would.
#[must_use]
pub fn awaited_permission(state: &State, spec: &JobSpec) -> Option<String> {
    if spec.reward_targets().is_empty() || can_run(state, spec) {
        return None;
    }
    let gpus = admission::verdicts(state, spec).gpus;
    admission::awaiting_permission(state, &ResourceRequest::of(spec), &gpus)
        .map(admission::large_enough)
}

/// Returns one plan for each job of one submission.
fn plans(state: &State, liveness: &Liveness, specs: Vec<JobSpec>, now_ms: u64) -> Vec<JobPlan> {
    // The clone shares all jobs with the state until one of them changes.
    let mut then = state.clone();
    // Users always send a request ID, so an empty one matches no earlier reply.
    let submit =
        Command::Submit { request: RequestId(String::new()), specs: specs.clone(), now_ms };
    let Ok(Reply::Submitted(outcomes)) = then.apply(submit).reply else {
        unreachable!("a submission of jobs has an outcome for each")
    };
    let context = ExplainContext::new(&then, liveness);
    let is_priority = |limit: &JobLimit| matches!(limit, JobLimit::Priority { .. });
    let planned = |(index, (spec, outcome)): (usize, (JobSpec, Submitted))| {
        let (prospect, mut plan) = match outcome {
            Submitted::Refused(why) if why.limits.iter().any(is_priority) => {
                (Prospect::AbovePriorityLimit, *why)
            }
            Submitted::Refused(why) => (Prospect::FitsNoGpu, *why),
            Submitted::Accepted(id) => (
                if can_run(state, &spec) { Prospect::Queued } else { Prospect::AwaitsPermission },
                then.job(id)
                    .map_or_else(|| admission::check(state, &spec), |it| context.explain(it)),
            ),
        };
        // The estimate for a GPU has nothing of a merge.
        if prospect == Prospect::Queued && spec.kind().merges() {
            let needed = spec.host_bytes_needed();
            plan.summary += &format!("; the CPU merges in {needed} of host memory");
        }
        if index >= DETAILED_MAX {
            (plan.ahead, plan.gpus) = Default::default();
        }
        JobPlan::new(spec.name, prospect, plan)
    };
    specs.into_iter().zip(outcomes).enumerate().map(planned).collect()
}

/// Returns whether an agent could run a job once it is free. A fleet without agents may get any.
fn can_run(state: &State, spec: &JobSpec) -> bool {
    let request = ResourceRequest::of(spec);
    state.agents().next().is_none() || state.supply().has_gpu_for(&request)
}
