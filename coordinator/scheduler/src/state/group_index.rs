//! Indexes that avoid a scan of all sweeps or pipelines, which are both *groups* of jobs.
//!
//! Call [`State::index_sweep`] or [`State::index_pipeline`] after adding or removing a group, and
//! after changing its phase.

use std::ops::Bound;

use fleetune_shared::view_query::{GroupKind, GroupPosition};
use fleetune_shared::{JobId, PipelinePhase, RequestId};
use imbl::{OrdMap, OrdSet};

use super::{Job, Pipeline, Stage, State, Sweep};

/// Fields of a group by which it is found.
#[derive(Clone, Debug, PartialEq)]
struct Group {
    user: String,
    submitted_ms: u64,
    is_final: bool,
    /// `None` for a sweep that is only a name on jobs, as is `ended_ms`.
    request: Option<RequestId>,
    ended_ms: Option<u64>,
}

/// Names of all sweeps, or of all pipelines.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct GroupIndex {
    groups: OrdMap<String, Group>,
    /// All groups, oldest first.
    pub(crate) all: OrdSet<GroupPosition>,
    /// Groups that have not ended, oldest first.
    pub(crate) unfinished: OrdSet<GroupPosition>,
    by_user: OrdSet<(String, GroupPosition)>,
    by_request: OrdSet<(RequestId, String)>,
    by_end: OrdSet<(u64, String)>,
}

/// Job or sweep of a stage of a pipeline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StagePart {
    Job(JobId),
    ReusedJob(JobId),
    Sweep(String),
}

impl StagePart {
    fn of(stage: &Stage) -> Option<Self> {
        match stage {
            Stage::Job { job, reused: false } => Some(Self::Job(*job)),
            Stage::Job { job, reused: true } => Some(Self::ReusedJob(*job)),
            Stage::Sweep { sweep, .. } => Some(Self::Sweep(sweep.clone())),
            Stage::Waiting | Stage::Registration { .. } | Stage::Skipped { .. } => None,
        }
    }
}

fn toggle<T: Ord + Clone>(set: &mut OrdSet<T>, value: T, is_member: bool) {
    if is_member {
        set.insert(value);
    } else {
        set.remove(&value);
    }
}

/// Iterates over the names that a set has for a key, in order.
fn names_of<K: Ord + Clone>(set: &OrdSet<(K, String)>, key: K) -> impl Iterator<Item = &str> {
    let from_key = set.range((key.clone(), String::new())..);
    from_key.take_while(move |(other, _)| *other == key).map(|(_, name)| name.as_str())
}

impl GroupIndex {
    /// Replaces what is known of a name; `None` removes it.
    fn set(&mut self, name: &str, group: Option<Group>) {
        if self.groups.get(name) == group.as_ref() {
            return;
        }
        if let Some(before) = self.groups.remove(name) {
            self.list(name, &before, false);
        }
        if let Some(group) = group {
            self.list(name, &group, true);
            self.groups.insert(name.to_owned(), group);
        }
    }

    /// Adds a group to its sets, or removes it from them.
    fn list(&mut self, name: &str, group: &Group, is_member: bool) {
        let position = || (group.submitted_ms, name.to_owned());
        toggle(&mut self.all, position(), is_member);
        toggle(&mut self.by_user, (group.user.clone(), position()), is_member);
        if !group.is_final {
            toggle(&mut self.unfinished, position(), is_member);
        }
        if let Some(request) = &group.request {
            toggle(&mut self.by_request, (request.clone(), name.to_owned()), is_member);
        }
        if let Some(ended_ms) = group.ended_ms {
            toggle(&mut self.by_end, (ended_ms, name.to_owned()), is_member);
        }
    }

    /// Returns the user who has submitted a group, and the time.
    pub(super) fn origin(&self, name: &str) -> Option<(&str, u64)> {
        self.groups.get(name).map(|group| (group.user.as_str(), group.submitted_ms))
    }

    /// Iterates over the groups of a user, or over all, newest first.
    pub(crate) fn newest_of(&self, user: Option<&str>) -> Box<dyn Iterator<Item = &str> + '_> {
        let Some(user) = user else {
            return Box::new(self.all.iter().rev().map(|(_, name)| name.as_str()));
        };
        let at = |submitted_ms: u64| (user.to_owned(), (submitted_ms, String::new()));
        let own = self.by_user.range(at(0)..at(u64::MAX));
        Box::new(own.rev().map(|(_, (_, name))| name.as_str()))
    }

    /// Iterates over the names that have this start.
    pub(super) fn starting_with(&self, start: String) -> impl Iterator<Item = &str> {
        let from_start = (Bound::Included(start.clone()), Bound::Unbounded);
        let later = self.groups.range::<_, String>(from_start);
        let found = later.take_while(move |(name, _)| name.starts_with(start.as_str()));
        found.map(|(name, _)| name.as_str())
    }

    /// Returns the newest group that has ended.
    pub(crate) fn last_ended(&self) -> Option<&GroupPosition> {
        self.all.iter().rev().find(|position| !self.unfinished.contains(*position))
    }

    /// Iterates over the groups that have ended at this time or later.
    pub(crate) fn ended_since(&self, since_ms: u64) -> impl Iterator<Item = &str> {
        self.by_end.range((since_ms, String::new())..).map(|(_, name)| name.as_str())
    }

    /// Returns the group that a request has submitted.
    pub(super) fn submitted_by(&self, request: &RequestId) -> Option<String> {
        names_of(&self.by_request, request.clone()).next().map(str::to_owned)
    }

    /// Iterates over the names of the groups that have not ended, in order.
    fn unfinished_names(&self) -> impl Iterator<Item = &str> {
        let mut names: Vec<&str> = self.unfinished.iter().map(|(_, name)| name.as_str()).collect();
        names.sort_unstable();
        names.into_iter()
    }
}

impl Pipeline {
    /// Returns whether one of its stages has submitted a sweep.
    fn has_started(&self, sweep: &Sweep) -> bool {
        sweep.request.0.rsplit_once('/').is_some_and(|(request, _)| request == self.request.0)
    }
}

impl State {
    /// Returns the index of all sweeps, also of those that are only a name on jobs, or of all
    /// pipelines.
    pub(crate) fn groups(&self, kind: GroupKind) -> &GroupIndex {
        match kind {
            GroupKind::Sweep => &self.index.sweep_groups,
            GroupKind::Pipeline => &self.index.pipeline_groups,
        }
    }

    /// Iterates over the sweeps that run or are paused, sorted by name.
    pub(crate) fn unfinished_sweeps(&self) -> impl Iterator<Item = &Sweep> {
        self.index.sweep_groups.unfinished_names().filter_map(|name| self.sweep(name))
    }

    /// Iterates over the pipelines that run, sorted by name.
    pub(crate) fn running_pipelines(&self) -> impl Iterator<Item = &Pipeline> {
        self.index.pipeline_groups.unfinished_names().filter_map(|name| self.pipeline(name))
    }

    /// Iterates over the pipelines that have started or reused a job.
    pub(crate) fn pipelines_with_job(&self, job: JobId) -> impl Iterator<Item = &Pipeline> {
        let parts = [StagePart::Job(job), StagePart::ReusedJob(job)].into_iter();
        let names = parts.flat_map(move |part| names_of(&self.index.stage_parts, part));
        names.filter_map(move |name| self.pipeline(name))
    }

    /// Iterates over the pipelines that have started or reused a sweep of this name.
    pub(crate) fn pipelines_with_sweep<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = &'a Pipeline> + use<'a> {
        let names = names_of(&self.index.stage_parts, StagePart::Sweep(name.to_owned()));
        names.filter_map(move |name| self.pipeline(name))
    }

    /// Returns the sweep of a stage. After its removal, another sweep may have taken its name.
    pub(crate) fn sweep_of_stage(&self, pipeline: &Pipeline, stage: &Stage) -> Option<&Sweep> {
        let Stage::Sweep { sweep, reused } = stage else { return None };
        let sweep = self.sweep(sweep)?;
        let is_earlier = pipeline.ended_ms.is_none_or(|end_ms| sweep.submitted_ms <= end_ms);
        let was_reused = *reused && is_earlier && sweep.spec.user == pipeline.spec.user;
        let was_continued = self.is_continued_by(&sweep.spec.name, &pipeline.spec.name);
        (was_reused || was_continued || pipeline.has_started(sweep)).then_some(sweep)
    }

    /// Returns a running pipeline that uses the best trial of a sweep that has ended.
    pub(crate) fn pipeline_that_uses(&self, sweep: &Sweep) -> Option<&Pipeline> {
        self.running_pipeline_with(sweep).filter(|_| sweep.phase.is_final())
    }

    /// Returns a running pipeline that has a sweep as a stage.
    pub(crate) fn running_pipeline_with(&self, sweep: &Sweep) -> Option<&Pipeline> {
        self.pipelines_with_sweep(&sweep.spec.name).find(|it| it.phase == PipelinePhase::Running)
    }

    /// Returns the pipeline that has started a job, or the sweep of a trial.
    pub(crate) fn pipeline_of(&self, job: &Job) -> Option<&Pipeline> {
        if let Some(name) = names_of(&self.index.stage_parts, StagePart::Job(job.id)).next() {
            return self.pipeline(name);
        }
        let name = job.spec.sweep.as_ref()?;
        let sweep = self.sweep(name);
        // The later trials of a continued sweep belong to the pipeline that has continued it.
        let owners = self.pipelines_with_sweep(name).filter(|pipeline| {
            sweep.is_some_and(|sweep| pipeline.has_started(sweep))
                || (self.is_continued_by(name, &pipeline.spec.name)
                    && pipeline.submitted_ms <= job.submitted_ms)
        });
        owners.max_by_key(|pipeline| pipeline.submitted_ms)
    }

    /// Returns the time at which the pipeline of a job was submitted, or else its sweep.
    pub(crate) fn group_submitted_ms(&self, job: &Job) -> Option<u64> {
        match self.pipeline_of(job) {
            Some(pipeline) => Some(pipeline.submitted_ms),
            None => Some(self.index.sweep_groups.origin(job.spec.sweep.as_ref()?)?.1),
        }
    }

    /// Brings the index up to date with the sweep of this name, which need not exist.
    pub(super) fn index_sweep(&mut self, name: &str) {
        let group = self.sweep(name).map(|sweep| Group {
            user: sweep.spec.user.clone(),
            submitted_ms: sweep.submitted_ms,
            is_final: sweep.phase.is_final(),
            request: Some(sweep.request.clone()),
            ended_ms: sweep.ended_ms,
        });
        let group = group.or_else(|| self.listed_group(name));
        self.index.sweep_groups.set(name, group);
    }

    /// Does the same for the sweep of a job, which may be only a name on its jobs.
    pub(super) fn index_sweep_of(&mut self, id: JobId) {
        if let Some(name) = self.job(id).and_then(|job| job.spec.sweep.clone()) {
            self.index_sweep(&name);
        }
    }

    /// Returns the fields that `stored::listed_sweep` gives the jobs with this sweep name.
    fn listed_group(&self, name: &str) -> Option<Group> {
        let first = self.job(*self.index.sweeps.get(name)?.get_min()?)?;
        Some(Group {
            user: first.spec.user.clone(),
            submitted_ms: first.submitted_ms,
            is_final: !self.index.unfinished_trials.contains_key(name),
            request: None,
            ended_ms: None,
        })
    }

    /// Adds the job or sweep of one stage of a pipeline to the index.
    pub(super) fn index_stage(&mut self, pipeline: &str, stage: &Stage) {
        self.index.stage_parts.extend(StagePart::of(stage).map(|part| (part, pipeline.to_owned())));
    }

    /// Brings the index up to date with a pipeline. Pipelines are never removed.
    pub(super) fn index_pipeline(&mut self, name: &str) {
        let Some(pipeline) = self.pipelines.get(name) else { return };
        let parts = pipeline.stages.iter().filter_map(StagePart::of);
        self.index.stage_parts.extend(parts.map(|part| (part, name.to_owned())));
        let group = Group {
            user: pipeline.spec.user.clone(),
            submitted_ms: pipeline.submitted_ms,
            is_final: pipeline.phase != PipelinePhase::Running,
            request: Some(pipeline.request.clone()),
            ended_ms: pipeline.ended_ms,
        };
        self.index.pipeline_groups.set(name, Some(group));
    }

    /// Adds all groups to the index of a state that was read from a snapshot.
    pub(super) fn with_indexed_groups(mut self) -> Self {
        let sweeps = Vec::from_iter(self.sweeps.keys().chain(self.index.sweeps.keys()).cloned());
        for name in sweeps {
            self.index_sweep(&name);
        }
        let pipelines = Vec::from_iter(self.pipelines.keys().cloned());
        for name in pipelines {
            self.index_pipeline(&name);
        }
        self
    }
}
