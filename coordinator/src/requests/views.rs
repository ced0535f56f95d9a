//! Views of the fleet for one caller. Every list that leaves the coordinator comes from here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use fleetune_scheduler::admit::Part;
use fleetune_scheduler::ends::live::{
    has_queued_jobs, has_running_jobs, live_end_ms, with_live_steps,
};
use fleetune_scheduler::ends::outcomes::EndForecast;
use fleetune_scheduler::ends::{ExpectedEnds, ForecastSubjects, expected_ends};
use fleetune_scheduler::explain::bookings::booking_views;
use fleetune_scheduler::pipeline::registration::registered_version;
use fleetune_scheduler::retention::Retention;
use fleetune_scheduler::serving::model::ModelOrigin;
use fleetune_scheduler::stage_status::stage_statuses;
use fleetune_scheduler::state::bookings::booking::Booking;
use fleetune_scheduler::state::host_links::logged_host_link;
use fleetune_scheduler::state::speed::relative_speed;
use fleetune_scheduler::state::workers::shown_phase;
use fleetune_scheduler::state::{Job, Phase, Refusal, State};
use fleetune_scheduler::sweep::control::{losses_and_retry, lost_in_pipeline};
use fleetune_scheduler::sweep::details::ranked_sweep;
use fleetune_scheduler::sweep::effect::idle_keys;
use fleetune_scheduler::sweep::progress::{trial_counts, view_with};
use fleetune_scheduler::view::evaluated::{
    evaluated_quantization, max_new_tokens, unused_max_new_tokens,
};
use fleetune_scheduler::view::main_score::main_score;
use fleetune_scheduler::{Liveness, explain, groups, list, pipeline, view};
use fleetune_shared::booking::BookingView;
use fleetune_shared::chosen_by::ChosenBy;
use fleetune_shared::ending::{Ending, Status, StopCause};
use fleetune_shared::overview::Overview;
use fleetune_shared::recipe::eval_metric_name;
use fleetune_shared::result_check::ResultCheck;
use fleetune_shared::reward_permissions::without_keys;
use fleetune_shared::sweep_view::SweepSummary;
use fleetune_shared::view::{
    AgentView, Explanation, JobFilter, JobPage, JobPhase, JobSummary, JobView,
};
use fleetune_shared::view_query::{Candidates, GroupFilter, GroupKind, GroupPage, Importances};
use fleetune_shared::{DryRun, JobId, JobSpec, PipelinePhase, PipelineView, SweepView, TrialView};

use super::caller::{Caller, named_job};
use super::{public, secrets};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::revision::Revision;

/// Maximum number of sweeps or pipelines on a page.
const PAGE_GROUPS_MAX: usize = 200;
/// The same for sweeps with their trials.
const PAGE_WHOLE_SWEEPS_MAX: usize = 20;

/// Fills the fields that both views of a job have, and that the scheduler leaves empty.
macro_rules! complete_job {
    ($views:ident, $job:ident, $view:ident) => {
        let Coordinator { journal, scorers, blobs, .. } = $views.coordinator;
        let stop_cause = journal.stop_cause($job);
        let scorers_in = |file| scorers.get(blobs, file);
        $view.status = Status::of_job(shown_phase($job), stop_cause);
        $view.chosen_by = $views.chosen_by($job);
        $view.script_failed = stop_cause == Some(StopCause::FailedScript);
        $view.max_new_tokens = max_new_tokens($job);
        $view.unused_max_new_tokens = unused_max_new_tokens($job);
        $view.quantization = evaluated_quantization($job).map(Into::into);
        $view.main_score =
            main_score(&$views.state, $job, |it| $views.caller.can_read(it), scorers_in);
        $view.score_mark = scorers.mark_of(blobs, $job);
        $view.readers = $job.readers.iter().map(ToString::to_string).collect();
    };
}

/// Most jobs of a list whose results are checked, which reads all their steps.
const CHECKED_JOBS_MAX: usize = 200;

/// The fleet at one moment, as a caller may see it.
pub(crate) struct Views<'a> {
    pub(crate) coordinator: &'a Coordinator,
    pub(crate) caller: &'a Caller,
    state: State,
    /// Index of a log entry that `state` contains.
    applied: u64,
    liveness: Arc<Liveness>,
    retention: OnceLock<Option<Box<Retention>>>,
    ends: OnceLock<Arc<ExpectedEnds>>,
    live: OnceLock<Box<State>>,
}

/// Reads views that include all earlier acknowledged changes, on a blocking thread.
pub(crate) async fn read<T: Send + 'static>(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    read: impl FnOnce(&Views<'_>) -> T + Send + 'static,
) -> Result<T, Error> {
    let caller = caller.clone();
    coordinator.read_consistent(move |coordinator| read(&Views::new(coordinator, &caller))).await
}

/// Does the same for a request that has passed a read barrier. The state also has the changes that
/// the request has made since.
pub(crate) async fn read_again<T: Send + 'static>(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    read: impl FnOnce(&Views<'_>) -> T + Send + 'static,
) -> Result<T, Error> {
    let caller = caller.clone();
    coordinator.read_local(move |coordinator| read(&Views::new(coordinator, &caller))).await
}

impl<'a> Views<'a> {
    pub(crate) fn new(coordinator: &'a Coordinator, caller: &'a Caller) -> Self {
        let applied = coordinator.node.applied();
        let mut state = coordinator.state(State::clone);
        if !caller.is_admin() {
            // The last error of an agent in backoff is that of somebody's job.
            state.replace_agent_errors("only admins see the message");
        }
        let liveness = coordinator.sessions.liveness();
        Self {
            coordinator,
            caller,
            state,
            applied,
            liveness,
            retention: OnceLock::new(),
            ends: OnceLock::new(),
            live: OnceLock::new(),
        }
    }

    /// Returns the state for a view. If that `has_starts`, it knows the latest steps, as the ends do.
    fn state_for(&self, has_starts: bool) -> &State {
        if !has_starts {
            return &self.state;
        }
        let step_of = |id: JobId| self.coordinator.journal.latest(id).map(|it| it.step);
        let now_ms = self.coordinator.clock.now_ms();
        self.live.get_or_init(|| Box::new(with_live_steps(&self.state, &step_of, now_ms))).as_ref()
    }

    /// Returns the state for a view of these jobs. Only a queued one has a start.
    fn state_for_jobs(&self, ids: impl Iterator<Item = JobId>) -> &State {
        let mut jobs = ids.filter_map(|id| self.state.job(id));
        self.state_for(jobs.any(|job| shown_phase(job) == JobPhase::Queued))
    }

    /// Returns the ends of all sweeps and pipelines, which one forecast gives.
    fn ends(&self) -> &ExpectedEnds {
        self.ends.get_or_init(|| {
            let step_of = |id: JobId| self.coordinator.journal.latest(id).map(|it| it.step);
            let now_ms = self.coordinator.clock.now_ms();
            let forecast = || expected_ends(&self.state, &self.liveness, &step_of, now_ms);
            let subjects = ForecastSubjects::of(&self.state);
            let revision = (!has_running_jobs(&self.state)).then(|| self.revision());
            self.coordinator.ends.get(subjects, revision, now_ms, forecast)
        })
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision::of(self.applied, &self.liveness)
    }

    /// Returns the state, whose jobs the caller need not be allowed to read.
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Returns whether a job exists and the caller may read it.
    pub(crate) fn can_read(&self, id: JobId) -> bool {
        self.state.job(id).is_some_and(|job| self.caller.can_read(job))
    }

    /// Returns whether the caller gets placeholders for the secrets of this owner.
    fn hides_secrets_of(&self, owner: &str) -> bool {
        !self.caller.is_owner(&self.state, owner)
    }

    /// Returns the specification of a job that the caller may read.
    pub(crate) fn job_spec(&self, id: JobId) -> Result<JobSpec, Error> {
        let job = self.state.job(id).filter(|job| self.caller.can_read(job));
        let spec = job.ok_or(Refusal::UnknownJob(id))?.spec.to_spec();
        if self.hides_secrets_of(&spec.user) { secrets::hidden_job_spec(spec) } else { Ok(spec) }
    }

    /// Returns the score by which the result of a job was or will be chosen.
    fn chosen_by(&self, job: &Job) -> Option<ChosenBy> {
        match &job.phase {
            Phase::Succeeded { summary, .. }
            | Phase::Paused { summary, .. }
            | Phase::Pruned { summary, .. } => ChosenBy::of(summary, job.result_scores().as_ref()),
            Phase::Running(_) => self.score_so_far(job),
            _ => None,
        }
    }

    fn check_of(&self, job: &Job) -> Option<ResultCheck> {
        self.coordinator.checks.of(job, &self.coordinator.blobs, &self.coordinator.journal)
    }

    /// Returns the warnings about the results of the first jobs, of those that the caller may read.
    pub(crate) fn result_warnings(
        &self,
        ids: impl IntoIterator<Item = JobId>,
    ) -> BTreeMap<JobId, Vec<String>> {
        let jobs = ids.into_iter().take(CHECKED_JOBS_MAX).filter_map(|id| self.state.job(id));
        let readable = jobs.filter(|job| self.caller.can_read(job));
        let all = readable.filter_map(|job| Some((job.id, self.check_of(job)?.warnings)));
        all.filter(|(_, warnings)| !warnings.is_empty()).collect()
    }

    /// Completes a job's view, but for the check of its result, which reads all its steps.
    fn unchecked_view(&self, job: &Job, mut view: JobView) -> JobView {
        if self.hides_secrets_of(&job.spec.user) {
            secrets::hide_in_job(job, &mut view);
        }
        complete_job!(self, job, view);
        let in_use = self.coordinator.servers.models_in_use();
        view.served = in_use.is_served(&self.state, &ModelOrigin::Job(job.id));
        view
    }

    fn with_check(&self, job: &Job, view: JobView) -> JobView {
        JobView { check: self.check_of(job).map(Box::new), ..view }
    }

    /// Returns the last value of the metric that will choose the result of a running job.
    fn score_so_far(&self, job: &Job) -> Option<ChosenBy> {
        let evaluated = self.coordinator.journal.last_evaluation(job.id)?;
        ChosenBy::so_far(&job.spec.common().recipe()?.evaluation.best.metric, &evaluated)
    }

    /// Returns a job with all details, if the caller may read it.
    pub(crate) fn job(&self, id: JobId) -> Option<JobView> {
        Some(self.with_check(self.state.job(id)?, self.unchecked_job(id)?))
    }

    /// Does the same as [`Self::job`], without the check of the job's result.
    pub(crate) fn unchecked_job(&self, id: JobId) -> Option<JobView> {
        let job = self.state.job(id).filter(|job| self.caller.can_read(job))?;
        let mut view =
            view::job(self.state_for(shown_phase(job) == JobPhase::Queued), &self.liveness, job);
        self.coordinator.journal.add_progress(&mut view);
        if matches!(view.phase, JobPhase::Assigned | JobPhase::Running) {
            let waiting = self.coordinator.waits.of((id, view.attempt), Instant::now());
            view.waiting = waiting.or(view.waiting);
        }
        let mut view = self.unchecked_view(job, view);
        if job.is_final() {
            let rules = self.retention.get_or_init(|| self.coordinator.retention().map(Box::new));
            view.retention = rules.as_ref().and_then(|it| it.of(job)).map(Box::new);
        }
        Some(view)
    }

    /// Takes as many of `ids` as fit on a page, and returns those that the caller may read.
    pub(crate) fn whole_jobs(
        &self,
        ids: &mut (impl Iterator<Item = JobId> + Clone),
    ) -> Vec<JobView> {
        let state = self.state_for_jobs(ids.clone());
        let jobs = ids.filter_map(|id| self.state.job(id)).filter(|job| self.caller.can_read(job));
        let mut jobs = list::whole_page(state, &self.liveness, jobs);
        for job in jobs.iter_mut().filter(|job| job.attempt.0 > 0) {
            self.coordinator.journal.add_progress(job);
        }
        let complete = |view: JobView| {
            let job = self.state.job(view.id)?;
            Some(self.with_check(job, self.unchecked_view(job, view)))
        };
        jobs.into_iter().filter_map(complete).collect()
    }

    /// Returns one page of the jobs that match a filter. Only an admin, or a filter with `shared`, gets
    /// the results of other users.
    pub(crate) fn page(&self, filter: &JobFilter) -> JobPage {
        let is_own = filter.own || (filter.results && !filter.shared && !self.caller.is_admin());
        let own = self.caller.user().filter(|_| is_own).map(ToString::to_string);
        let filter = &JobFilter { user: own.or_else(|| filter.user.clone()), ..filter.clone() };
        let can_read = |job: &Job| self.caller.can_read(job);
        let queued = JobFilter { phases: vec![JobPhase::Queued], limit: Some(0), ..filter.clone() };
        let has_starts = (filter.phases.is_empty() || filter.phases.contains(&JobPhase::Queued))
            && has_queued_jobs(&self.state)
            && list::page(&self.state, &self.liveness, &queued, &can_read).total > 0;
        self.listed_page(list::page(self.state_for(has_starts), &self.liveness, filter, &can_read))
    }

    /// Returns the first jobs of the queue.
    pub(crate) fn queue(&self, limit: u32) -> JobPage {
        let state = self.state_for(has_queued_jobs(&self.state));
        self.listed_page(list::queue(state, &self.liveness, limit))
    }

    fn listed_page(&self, JobPage { jobs, total, next }: JobPage) -> JobPage {
        JobPage { jobs: self.listed(jobs), total, next }
    }

    /// Returns the summaries of the given jobs.
    pub(crate) fn summaries(&self, ids: &BTreeSet<JobId>) -> Vec<JobSummary> {
        self.listed(list::named(self.state_for_jobs(ids.iter().copied()), &self.liveness, ids))
    }

    /// Adds the progress that is not replicated, and reduces the jobs of others to their public part.
    fn listed(&self, jobs: Vec<JobSummary>) -> Vec<JobSummary> {
        let now_ms = self.coordinator.clock.now_ms();
        let visible = |mut summary: JobSummary| {
            let job = self.state.job(summary.id)?;
            if self.hides_secrets_of(&job.spec.user) {
                secrets::hide_in_summary(&mut summary);
            }
            complete_job!(self, job, summary);
            self.coordinator.journal.add_listed_progress(&mut summary);
            if let Some(scores) = job.result_scores() {
                self.coordinator.journal.add_listed_scores(
                    &mut summary,
                    scores,
                    job.spec.measures_tasks(),
                );
            }
            summary.expected_end_ms = live_end_ms(&self.state, job, summary.steps, now_ms);
            Some(if self.caller.can_read(job) { summary } else { public::summary(job, summary) })
        };
        jobs.into_iter().filter_map(visible).collect()
    }

    /// Returns the finite held-out metrics of a listed job that the caller may read. The scores of
    /// an evaluation job get the prefix `eval_` too.
    pub(crate) fn held_out(&self, listed: &JobSummary) -> BTreeMap<String, f64> {
        let Some(job) = self.state.job(listed.id).filter(|job| self.caller.can_read(job)) else {
            return BTreeMap::new();
        };
        let mut all = self.coordinator.journal.held_out(listed, job.result_scores());
        all.extend(listed.results.iter().map(|(name, value)| (eval_metric_name(name), *value)));
        all.retain(|name, value| name.starts_with("eval_") && value.is_finite());
        all
    }

    /// Returns the tags of the jobs that the caller may read.
    pub(crate) fn tags(&self) -> Vec<&str> {
        list::tags(&self.state, |id| self.can_read(id))
    }

    /// Explains the current phase of a job.
    pub(crate) fn explain(&self, id: JobId) -> Result<Explanation, Error> {
        let job = named_job(&self.state, id)?;
        let mut why =
            explain::job(self.state_for(shown_phase(job) == JobPhase::Queued), &self.liveness, job);
        if self.hides_secrets_of(&job.spec.user) {
            secrets::hide_in_explanation(&mut why);
        }
        Ok(if self.caller.can_read(job) { why } else { public::explanation(job, why) })
    }

    /// Explains where a job would be placed now.
    pub(crate) fn plan(&self, spec: JobSpec) -> Explanation {
        explain::plan(self.state_for(true), &self.liveness, spec, self.coordinator.clock.now_ms())
    }

    /// Returns what would become of admitted jobs, trials and stages now.
    pub(super) fn dry_run(&self, jobs: Vec<JobSpec>, parts: Vec<Part>) -> DryRun {
        explain::dry_run(
            self.state_for(true),
            &self.liveness,
            jobs,
            parts,
            self.coordinator.clock.now_ms(),
        )
    }

    /// Returns the newest job of the caller's last submission.
    pub(crate) fn last_job(&self, among: Candidates) -> Option<JobSummary> {
        let id = groups::last_job(&self.state, self.caller, among)?;
        self.summaries(&BTreeSet::from([id])).pop()
    }

    /// Returns what `top` shows. Its cost does not grow with the work that has ended.
    pub(crate) fn overview(&self) -> Result<Overview, Error> {
        let last = |phase: JobPhase| {
            let limit = Some(Overview::ENDED_SHOWN);
            self.page(&JobFilter { phases: vec![phase], limit, ..JobFilter::default() })
        };
        let phases = vec![JobPhase::Assigned, JobPhase::Running];
        let mut on_gpus = JobFilter { phases, ..JobFilter::default() };
        let mut placed = Vec::new();
        loop {
            let page = self.page(&on_gpus);
            placed.extend(page.jobs);
            on_gpus.after = page.next;
            if page.next.is_none() {
                break;
            }
        }
        let queue = self.queue(Overview::QUEUE_SHOWN);
        let sweeps = groups::recent_sweeps(&self.state).into_iter();
        let sweeps = sweeps.map(|name| self.sweep(name, Importances::Omitted));
        let unfinished = GroupFilter { unfinished: true, ..GroupFilter::default() };
        let pipelines = self
            .group_page(GroupKind::Pipeline, &unfinished, usize::MAX, |name| self.pipeline(name))?;
        Ok(Overview {
            agents: self.agents(),
            sweeps: sweeps.collect::<Result<_, _>>()?,
            pipelines: pipelines.groups,
            failing_autoscalers: fleetune_scheduler::state::queue::supply::failing_autoscalers(
                &self.state,
            ),
            bookings: self.bookings(self.state.open_bookings()),
            ..Overview::of_jobs(placed, queue, last(JobPhase::Succeeded), last(JobPhase::Failed))
        })
    }

    /// Returns the views of bookings. Those of other users lack their private fields.
    pub(super) fn bookings<'b>(
        &self,
        bookings: impl IntoIterator<Item = &'b Booking>,
    ) -> Vec<BookingView> {
        let for_caller = |view: BookingView| {
            if self.caller.owns(&view.user) { view } else { public::booking(view) }
        };
        let bookings = Vec::from_iter(bookings);
        let state =
            self.state_for(bookings.iter().any(|it| it.grant.is_none() && it.end.is_none()));
        booking_views(state, &self.liveness, bookings).into_iter().map(for_caller).collect()
    }

    /// Fills the fields of an agent that the scheduler leaves empty.
    fn complete_agent(&self, view: &mut AgentView) {
        let stored = self.state.agent(&view.name);
        view.temporary = self.state.is_temporary(&view.name);
        view.booking = self.bookings(self.state.booking_on(&view.name)).pop();
        view.relative_speed = stored.and_then(|it| relative_speed(&self.state, it));
        view.host_link = logged_host_link(&self.state, &view.name).unwrap_or_default();
        view.needed_upgrade = stored.and_then(fleetune_scheduler::state::Agent::needed_upgrade);
    }

    /// Returns the views of all agents.
    pub(crate) fn agents(&self) -> Vec<AgentView> {
        let mut telemetry = self.coordinator.sessions.telemetry();
        let visible = |mut agent: AgentView| {
            agent.telemetry = telemetry.remove(&agent.name);
            agent.offer.allowed_rewards = without_keys(agent.offer.allowed_rewards);
            self.complete_agent(&mut agent);
            agent.vram_bytes_available = agent.free_memory().unwrap_or_default();
            if self.caller.is_admin() {
                agent
            } else {
                public::agent(agent, self.caller.identity())
            }
        };
        view::agents(&self.state, &self.liveness).into_iter().map(visible).collect()
    }

    /// Returns one page of a list of sweeps or pipelines, with the view of each name.
    fn group_page<T>(
        &self,
        kind: GroupKind,
        filter: &GroupFilter,
        page_max: usize,
        view: impl Fn(&str) -> Result<T, Error>,
    ) -> Result<GroupPage<T>, Error> {
        let names = groups::page(&self.state, kind, filter, page_max);
        let groups = names.groups.iter().map(|name| view(name)).collect::<Result<_, _>>()?;
        Ok(GroupPage { groups, total: names.total, next: names.next })
    }

    /// Fills the fields of a sweep that the scheduler leaves empty.
    fn complete_sweep(&self, view: SweepView) -> SweepView {
        let now_ms = self.coordinator.clock.now_ms();
        let idle_keys = self.idle_keys(&view.name);
        let forecast =
            if view.phase.is_final() { None } else { self.ends().sweeps.get(&view.name) };
        let EndForecast { end, note } = forecast.cloned().unwrap_or_default();
        let (losses, can_retry) = losses_and_retry(&self.state, &view, now_ms);
        let view = SweepView {
            trial_counts: Some(trial_counts(&self.state, &view, &losses, now_ms)),
            expected_end: end,
            end_note: note,
            losses,
            can_retry: Some(can_retry),
            idle_keys,
            ..view
        };
        ranked_sweep(&self.state, view)
    }

    /// Returns the view of a sweep.
    pub(crate) fn sweep(&self, name: &str, importances: Importances) -> Result<SweepView, Error> {
        let mut sweep = self.complete_sweep(self.stored_sweep(name, importances)?);
        let best = sweep.best().and_then(|trial| self.state.job(trial.job?));
        let check = best.and_then(|job| self.check_of(job));
        sweep.best_warnings = check.unwrap_or_default().warnings;
        Ok(self.visible_sweep(sweep))
    }

    /// Returns one page of sweeps, without their trials.
    pub(crate) fn sweeps(&self, filter: &GroupFilter) -> Result<GroupPage<SweepSummary>, Error> {
        self.group_page(GroupKind::Sweep, filter, PAGE_GROUPS_MAX, |name| {
            // A line needs no check of the best result, which reads files.
            let sweep = self.complete_sweep(self.stored_sweep(name, Importances::Omitted)?);
            Ok(self.visible_sweep(sweep).into())
        })
    }

    /// Returns one page of sweeps with their trials and importances.
    pub(crate) fn whole_sweeps(&self, filter: &GroupFilter) -> Result<GroupPage<SweepView>, Error> {
        self.group_page(GroupKind::Sweep, filter, PAGE_WHOLE_SWEEPS_MAX, |name| {
            self.sweep(name, Importances::Computed)
        })
    }

    /// Returns the views of all sweeps or pipelines, newest first.
    pub(crate) fn all<T>(
        &self,
        kind: GroupKind,
        view: impl Fn(&str) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        Ok(self.group_page(kind, &GroupFilter::default(), usize::MAX, view)?.groups)
    }

    /// Returns the parameters of the caller's sweep that have no effect.
    fn idle_keys(&self, name: &str) -> Vec<String> {
        let own = self.state.sweep(name).filter(|it| self.caller.owns(&it.spec.user));
        own.into_iter().flat_map(|it| idle_keys(&it.spec.recipe)).map(Into::into).collect()
    }

    /// Returns the view of a sweep as its owner sees it.
    fn stored_sweep(&self, name: &str, importances: Importances) -> Result<SweepView, Error> {
        let found = view_with(&self.state, name, importances, self.coordinator.clock.now_ms());
        Ok(found.ok_or_else(|| Refusal::UnknownSweep(name.to_owned()))?)
    }

    fn visible_sweep(&self, mut sweep: SweepView) -> SweepView {
        if self.hides_secrets_of(&sweep.user) {
            secrets::hide_in_sweep(&mut sweep);
        }
        if self.caller.owns(&sweep.user) {
            return sweep;
        }
        public::sweep(sweep, |trial: &TrialView| trial.job.is_some_and(|id| self.can_read(id)))
    }

    /// Fills the fields of a pipeline that the scheduler leaves empty.
    fn complete_pipeline(&self, view: PipelineView) -> PipelineView {
        let stored = self.state.pipeline(&view.name);
        let lost_trials = stored.map_or(0, |it| lost_in_pipeline(&self.state, it));
        let is_running = view.phase == PipelinePhase::Running;
        let forecast = if is_running { self.ends().pipelines.get(&view.name) } else { None };
        let EndForecast { end, note } = forecast.cloned().unwrap_or_default();
        let stage_statuses = stage_statuses(&self.state, &view);
        let ending = Ending::of_pipeline(view.phase, &stage_statuses);
        let stopping = groups::is_stopping_pipeline(&self.state, &view.name);
        let registered = stored.and_then(registered_version);
        PipelineView {
            ending,
            stopping,
            stage_statuses,
            lost_trials,
            expected_end: end,
            end_note: note,
            registered: registered.map(|it| it.to_string()),
            ..view
        }
    }

    /// Returns one page of pipelines.
    pub(crate) fn pipelines(&self, filter: &GroupFilter) -> Result<GroupPage<PipelineView>, Error> {
        self.group_page(GroupKind::Pipeline, filter, PAGE_GROUPS_MAX, |name| self.pipeline(name))
    }

    /// Returns the view of a pipeline.
    pub(crate) fn pipeline(&self, name: &str) -> Result<PipelineView, Error> {
        let found =
            self.state.pipeline(name).ok_or_else(|| Refusal::UnknownPipeline(name.into()))?;
        let view = pipeline::view(&self.state, found, self.coordinator.clock.now_ms());
        let mut view = self.complete_pipeline(view);
        if self.hides_secrets_of(&view.user) {
            secrets::hide_in_pipeline(&mut view);
        }
        Ok(if self.caller.owns(&view.user) { view } else { public::pipeline(view) })
    }
}
