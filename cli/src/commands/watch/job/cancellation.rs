//! Work that `fleetune job cancel` ends: jobs, and the sweeps and pipelines that would replace them.

use std::collections::BTreeSet;

use fleetune_proto::{Client, ClientError, ErrorCode};
use fleetune_shared::view::{JobFilter, JobPhase, JobSummary};
use fleetune_shared::view_query::GroupFilter;
use fleetune_shared::{JobId, PipelineView, SweepChange, job_ranges};

use crate::Failure;
use crate::output::{Output, numbered_jobs, sanitize_line};

/// Phases of the jobs that have not ended.
const UNENDED: [JobPhase; 4] =
    [JobPhase::Queued, JobPhase::Assigned, JobPhase::Running, JobPhase::Paused];

/// Conditions that a job must all meet.
#[derive(Debug, Default)]
pub(super) struct Filter {
    pub(super) user: Option<String>,
    /// Empty for all phases.
    pub(super) phases: Vec<JobPhase>,
    pub(super) sweep: Option<String>,
    /// Jobs that the user has named.
    pub(super) named: Option<Vec<JobId>>,
}

/// Unfinished sweep.
struct OpenSweep {
    name: String,
    /// Name that means it in a command.
    typed: String,
    user: String,
}

/// Work that a filter selects.
#[derive(Default)]
pub(super) struct Cancellation {
    /// Oldest first.
    pub(super) jobs: Vec<JobSummary>,
    sweeps: BTreeSet<String>,
    pipelines: BTreeSet<String>,
    /// Sentences on the sweeps and pipelines that lose jobs, but are not cancelled.
    pub(super) consequences: Vec<String>,
}

impl Cancellation {
    pub(super) async fn read(client: &Client, filter: &Filter) -> Result<Self, Failure> {
        let Filter { user, phases, sweep, .. } = filter;
        let phases = if phases.is_empty() { UNENDED.into() } else { phases.clone() };
        let asked =
            JobFilter { phases, user: user.clone(), sweep: sweep.clone(), ..JobFilter::default() };
        let jobs = client.jobs(asked).await?.jobs;
        let unfinished = GroupFilter { unfinished: true, ..GroupFilter::default() };
        let mut sweeps = Vec::new();
        for sweep in client.sweep_page(&unfinished).await?.groups {
            let typed = sweep.name_in_command().to_owned();
            sweeps.push(OpenSweep { name: sweep.name, typed, user: sweep.user });
        }
        let pipelines = client.pipeline_page(&unfinished).await?;
        Ok(Self::of(filter, jobs, &sweeps, &pipelines.groups))
    }

    /// Decides from the `jobs` that the coordinator has filtered, and from all unfinished groups.
    fn of(
        filter: &Filter,
        mut jobs: Vec<JobSummary>,
        sweeps: &[OpenSweep],
        pipelines: &[PipelineView],
    ) -> Self {
        jobs.retain(|job| filter.named.as_ref().is_none_or(|named| named.contains(&job.id)));
        jobs.sort_by_key(|job| job.id);
        // A filter that may spare some jobs of a group must spare the group.
        let takes_groups = filter.phases.is_empty() && filter.named.is_none();
        let takes = |owner: &str| takes_groups && filter.user.as_ref().is_none_or(|it| it == owner);
        let mut plan = Self { jobs, ..Self::default() };
        for OpenSweep { name, typed, user } in sweeps {
            if takes(user) && filter.sweep.as_ref().is_none_or(|it| it == name) {
                plan.sweeps.insert(name.clone());
            } else if plan.jobs.iter().any(|job| job.sweep.as_ref() == Some(name)) {
                plan.consequences.push(sanitize_line(&format!(
                    "sweep `{name}` may begin further trials; `fleetune sweep cancel {typed}` ends the sweep"
                )));
            }
        }
        for PipelineView { name, user, stages, .. } in pipelines {
            if takes(user) && filter.sweep.is_none() {
                plan.pipelines.insert(name.clone());
                continue;
            }
            let lost = stages.iter().find(|stage| {
                plan.jobs.iter().any(|job| stage.job == Some(job.id))
                    || stage.sweep.as_ref().is_some_and(|it| plan.sweeps.contains(it))
            });
            let fails =
                |stage: &str| format!("pipeline `{name}` fails without its stage `{stage}`");
            plan.consequences.extend(lost.map(|stage| sanitize_line(&fails(&stage.name))));
        }
        plan
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.sweeps.is_empty() && self.pipelines.is_empty()
    }

    pub(super) fn ids(&self) -> Vec<JobId> {
        self.jobs.iter().map(|job| job.id).collect()
    }

    /// Leaves out the jobs that no longer pass the filter in a `later` reading.
    pub(super) fn keep_those_in(&mut self, later: &Self, output: &Output) {
        let still = BTreeSet::from_iter(later.ids());
        let moved = job_ranges(self.ids().iter().filter(|id| !still.contains(id)));
        if !moved.is_empty() {
            output.note(&format!("skipped {moved}: no longer in a selected phase"));
        }
        self.jobs.retain(|job| still.contains(&job.id));
    }

    /// Names the work, as in "jobs 1-3 and sweep `lr`".
    pub(super) fn summary(&self) -> String {
        let jobs = numbered_jobs(self.jobs.len(), &job_ranges(&self.ids()));
        let mut parts = Vec::from_iter((!self.jobs.is_empty()).then_some(jobs));
        parts.extend(self.sweeps.iter().map(|name| format!("sweep `{name}`")));
        parts.extend(self.pipelines.iter().map(|name| format!("pipeline `{name}`")));
        sanitize_line(&match parts.split_last() {
            Some((last, others @ [_, ..])) => format!("{} and {last}", others.join(", ")),
            _ => parts.concat(),
        })
    }

    /// Cancels the pipelines and the sweeps, so that they begin no job in place of a cancelled one.
    pub(super) async fn cancel_groups(
        &self,
        client: &Client,
        output: &Output,
    ) -> Result<(), Failure> {
        for name in &self.pipelines {
            if has_effect(client.cancel_pipeline(name).await)? {
                output.note(&sanitize_line(&format!("pipeline `{name}` is cancelled")));
            }
        }
        for name in &self.sweeps {
            cancel_sweep(client, name, output).await?;
        }
        Ok(())
    }
}

/// Cancels a sweep, unless the sweep has ended.
pub(super) async fn cancel_sweep(
    client: &Client,
    name: &str,
    output: &Output,
) -> Result<(), Failure> {
    if has_effect(client.change_sweep(name, SweepChange::Cancel).await)? {
        let note = format!("sweep `{name}` is cancelled, and begins no further trials");
        output.note(&sanitize_line(&note));
    }
    Ok(())
}

/// Returns whether the `reply` to the cancellation of a group is a success. A refusal is no error: the
/// group has just ended, or a client submitted the sweep as a list of jobs.
fn has_effect<T>(reply: Result<T, ClientError>) -> Result<bool, Failure> {
    match reply {
        Ok(_) => Ok(true),
        Err(error) if error.code == ErrorCode::Refused => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::tests::views;

    /// Returns what a filter selects of Ann's trial 1 and stage 2, beside Bob's sweep.
    fn selected(filter: &Filter) -> (String, Vec<String>) {
        let job = |(id, sweep): (u64, Option<&str>)| {
            let mut job = JobSummary::from(&views::jobs()[0]);
            (job.id, job.sweep) = (JobId(id), sweep.map(Into::into));
            job
        };
        let mut jobs = Vec::from([(2, None), (1, Some("lr"))].map(job));
        jobs.retain(|job| filter.sweep.is_none() || filter.sweep == job.sweep);
        let sweeps = [("lr", "ann"), ("other", "bob")].map(|(name, user)| OpenSweep {
            name: name.into(),
            typed: name.into(),
            user: user.into(),
        });
        let stages = json!([
            {"name": "sft", "needs": [], "phase": "running", "job": 2},
            {"name": "grid", "needs": [], "phase": "running", "sweep": "lr"},
        ]);
        let pipeline = json!({
            "name": "p", "user": "ann", "phase": "running", "submitted_ms": 0, "stages": stages,
        });
        let pipelines = [serde_json::from_value(pipeline).unwrap()];
        let plan = Cancellation::of(filter, jobs, &sweeps, &pipelines);
        (plan.summary(), plan.consequences)
    }

    #[test]
    fn only_a_filter_that_takes_all_jobs_of_a_group_takes_the_group() {
        let ann = || Filter { user: Some("ann".into()), ..Filter::default() };
        assert_eq!(selected(&ann()), ("jobs 1-2, sweep `lr` and pipeline `p`".into(), Vec::new()));

        let (summary, notes) = selected(&Filter { phases: vec![JobPhase::Queued], ..ann() });
        assert_eq!(summary, "jobs 1-2");
        assert!(notes[0].starts_with("sweep `lr` may begin further trials"), "{notes:?}");
        assert_eq!(notes[1..], ["pipeline `p` fails without its stage `sft`"]);

        assert_eq!(selected(&Filter { named: Some(vec![JobId(2)]), ..ann() }).0, "job 2");

        let (summary, notes) = selected(&Filter { sweep: Some("lr".into()), ..ann() });
        assert_eq!(summary, "job 1 and sweep `lr`");
        assert_eq!(notes, ["pipeline `p` fails without its stage `grid`"]);
    }
}
