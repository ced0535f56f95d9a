//! Jobs that sweeps and stages have and will have, in a copy of the state that a forecast can read.

use std::collections::{BTreeSet, HashMap, HashSet};

use fleetune_shared::recipe::SweepStrategy;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{JobId, JobSpec, RungResult, StageSpec, StageWork, SweepSpec};

use super::length::EpochRows;
use super::live::{renew_end, with_live_steps};
use super::outcomes::{Goal, MARGIN_GUESS, Outcomes, TOO_LARGE};
use super::simulated_work::{Rules, Status, Trial, Work};
use crate::Liveness;
use crate::placement::Forecast;
use crate::placement::forecast::offered_gpus;
use crate::state::speed::{CardSpeed, Evidence, WorkKind};
use crate::state::{Job, Stage, State, Sweep};
use crate::sweep::Search;
use crate::sweep::growth::grown;
use crate::sweep::progress::trials_to_create;
use crate::sweep::upcoming::{UpcomingTrial, upcoming};
use crate::time_left::{slowness, step_ms};

/// Jobs that are built for the later trials of one sweep, and of all sweeps beyond their first.
pub(super) const BUILDS_MAX: usize = 12;
const BUILDS_SHARED: usize = 48;
/// Maximum number of sweeps that count in stages that have not begun.
const PLANNED_SWEEPS_MAX: usize = 32;
/// Maximum number of trials that have not begun, in all sweeps.
const LATER_TRIALS_MAX: u64 = 10_000;
/// Margin of work whose jobs all run to their end at a pace of their own.
const MARGIN_RUNNING: f64 = 0.1;

const NO_GPU: &str = "no GPU is available";
const ON_IDLE_GPUS: &str = "a job with `use_idle_gpus` has an unknown number of GPUs";
const UNMEASURED: &str = "no comparable job has been measured yet";
const UNCOUNTED: &str = "the number of steps is unknown until a job has read the data";
const NO_TRAINING: &str = "only the duration of training is forecast";

pub(super) struct WorkloadBuilder<'a> {
    state: &'a State,
    /// Copy of `state` with the latest steps of running jobs. It gives the starts that jobs show.
    live: State,
    /// The same with the jobs to come.
    future: State,
    liveness: &'a Liveness,
    step_of: &'a dyn Fn(JobId) -> Option<u64>,
    now_ms: u64,
    /// Speeds of the GPUs that take jobs now or from a known time.
    cards: Vec<CardSpeed>,
    pub(super) rows: EpochRows,
    works: Vec<Work>,
    /// Work of each sweep, or why its end is unknown.
    sweeps: HashMap<&'a str, Result<usize, String>>,
    /// The same for the job of each stage, which several pipelines may share.
    jobs: HashMap<JobId, Result<usize, String>>,
    /// Durations of the whole runs that have one.
    runs_ms: Vec<f64>,
    builds: usize,
    planned_sweeps: usize,
    /// Whether work may use GPUs whose speed is only assumed.
    pub(super) guesses_speeds: bool,
}

impl<'a> WorkloadBuilder<'a> {
    pub(super) fn new(
        state: &'a State,
        liveness: &'a Liveness,
        step_of: &'a dyn Fn(JobId) -> Option<u64>,
        now_ms: u64,
    ) -> Self {
        let live = with_live_steps(state, step_of, now_ms);
        let future = live.clone();
        let gpus = offered_gpus(state, liveness, now_ms);
        let cards = gpus.iter().map(|(agent, _)| future.speed_model().card(agent)).collect();
        Self {
            state,
            live,
            future,
            liveness,
            step_of,
            now_ms,
            cards,
            rows: EpochRows::default(),
            works: Vec::new(),
            sweeps: HashMap::new(),
            jobs: HashMap::new(),
            runs_ms: Vec::new(),
            builds: 0,
            planned_sweeps: 0,
            guesses_speeds: true,
        }
    }

    /// Adds a running sweep.
    pub(super) fn add_sweep(&mut self, sweep: &'a Sweep) -> Result<Goal, String> {
        let work = self.sweep_work(&sweep.spec.user, &sweep.spec, Some(sweep));
        let work = work.and_then(|work| self.add(work));
        self.sweeps.insert(&sweep.spec.name, work.clone());
        Ok(Goal { works: vec![work?], left_out: Vec::new() })
    }

    /// Adds the stages of a pipeline, after all sweeps. Those beyond `stages` have not begun.
    pub(super) fn add_stages(
        &mut self,
        user: &'a str,
        specs: &'a [StageSpec],
        stages: &'a [Stage],
    ) -> Result<Goal, String> {
        let state = self.state;
        let mut goal = Goal { works: Vec::new(), left_out: Vec::new() };
        // The works whose ends a stage's result waits for.
        let mut awaited: Vec<Vec<usize>> = Vec::new();
        let mut first_obstacle = None;
        for (index, spec) in specs.iter().enumerate() {
            let of_stage = |why: String| match specs.len() {
                1 => why,
                _ => format!("stage `{}`: {why}", spec.name),
            };
            let needs = spec.needs.iter().filter_map(|need| awaited.get(need.stage as usize));
            let after = Vec::from_iter(BTreeSet::from_iter(needs.flatten().copied()));
            let work = match stages.get(index) {
                None | Some(Stage::Waiting) => match self.add_planned(user, &spec.work, &after) {
                    Ok(work) => Some(work),
                    Err(why) => {
                        first_obstacle.get_or_insert(of_stage(why));
                        goal.left_out.push(spec.name.clone());
                        None
                    }
                },
                Some(Stage::Job { job, .. }) => match state.job(*job) {
                    Some(job) if !job.is_final() => Some(self.add_job(job).map_err(of_stage)?),
                    Some(job) => {
                        self.count_rows(job);
                        None
                    }
                    None => None,
                },
                Some(Stage::Sweep { sweep, .. }) => match self.sweeps.get(sweep.as_str()) {
                    Some(work) => Some(work.clone().map_err(of_stage)?),
                    None if state.sweep(sweep).is_none_or(|it| it.phase.is_final()) => None,
                    None => return Err(of_stage("its sweep has no expected end".into())),
                },
                Some(Stage::Registration { .. } | Stage::Skipped { .. }) => None,
            };
            goal.works.extend(work);
            awaited.push(work.map_or(after, |work| vec![work]));
        }
        // The templates of `trials: all` share one name.
        goal.left_out.dedup();
        match first_obstacle {
            Some(why) if goal.works.is_empty() => Err(why),
            _ => Ok(goal),
        }
    }

    /// Simulates the works among all other jobs and bookings of the fleet.
    pub(super) fn simulate(self) -> Outcomes {
        let Self { state, live, mut future, liveness, step_of, now_ms, mut works, .. } = self;
        if !works.iter().any(|work| work.is_wanted) {
            return Outcomes::default();
        }
        let trials = works.iter().flat_map(|work| &work.trials);
        for trial in trials.filter(|trial| trial.status == Status::Running) {
            let factor = trial.factor.unwrap_or(1.0);
            renew_end(&mut future, trial.job, step_of(trial.job), factor, now_ms);
        }
        let mut starts = Forecast::new(&live, liveness, now_ms);
        for work in &mut works {
            let waiting = work.trials.iter().filter(|trial| trial.status == Status::Queued);
            work.last_start_ms =
                waiting.filter_map(|it| starts.expected_ms(it.job)).fold(0, u64::max);
        }
        let guess_ms = mean(self.runs_ms.iter().copied()).unwrap_or(0.0) as u64;
        let start = || {
            let mut forecast = Forecast::before_rounds(&future, liveness, now_ms);
            forecast.guess_durations(guess_ms);
            forecast
        };
        let stuck = if self.guesses_speeds {
            "a job has no expected start, because the GPUs that fit are away or busy for an \
             unknown time, or the user is at the GPU limit; `fleetune job explain JOB` says which"
        } else {
            "some of the jobs would get no GPU"
        };
        Outcomes::of(works, start, state.last_job(), now_ms, stuck)
    }

    fn add_job(&mut self, job: &Job) -> Result<usize, String> {
        if let Some(work) = self.jobs.get(&job.id) {
            return work.clone();
        }
        if let Some(work) =
            job.trial.and(job.spec.sweep.as_deref()).and_then(|it| self.sweeps.get(it))
        {
            return work.clone();
        }
        if job.uses_workers() && !job.is_final() {
            return Err(ON_IDLE_GPUS.into());
        }
        self.count_rows(job);
        let trials = vec![self.begun_trial(job)];
        let work = self.add(Work { trials, ..Work::default() });
        self.jobs.insert(job.id, work.clone());
        work
    }

    /// Adds work that has not begun, unless its duration is unknown.
    fn add_planned(
        &mut self,
        user: &'a str,
        work: &'a StageWork,
        after: &[usize],
    ) -> Result<usize, String> {
        let work = match work {
            StageWork::Job { spec } => {
                let job = self.later_job(user, (**spec).clone());
                Work { trials: vec![self.later_trial(job, State::foresee)], ..Work::default() }
            }
            StageWork::Sweep { .. } if self.planned_sweeps == PLANNED_SWEEPS_MAX => {
                return Err(TOO_LARGE.into());
            }
            StageWork::Sweep { spec } => {
                self.planned_sweeps += 1;
                self.sweep_work(user, spec, None)?
            }
            StageWork::Register { .. } => return Err("it runs no job".into()),
        };
        let count = self.works.len();
        let added = self.add(Work { after: after.to_vec(), ..work });
        if added.is_err() {
            self.works.truncate(count);
        }
        added
    }

    /// Lists the trials of a sweep. `sweep` is `None` if it has not begun.
    fn sweep_work(
        &mut self,
        user: &str,
        spec: &SweepSpec,
        sweep: Option<&Sweep>,
    ) -> Result<Work, String> {
        let state = self.state;
        let keys = &spec.recipe;
        // The message of an invalid search would show its values to other users.
        let search = Search::of_keys(keys).map_err(|_| "its search is invalid")?;
        let search = match sweep {
            Some(sweep) => grown(state, sweep, search),
            None => search,
        };
        let count = sweep.map_or(search.trials_max, |it| trials_to_create(state, it, self.now_ms));
        let builds_max = BUILDS_SHARED.saturating_sub(self.builds).clamp(1, BUILDS_MAX);
        let next = upcoming(state, spec, sweep, &search, count, builds_max);
        self.builds += next.jobs.len();
        let foreseen = self.future.last_job().0 - state.last_job().0;
        if foreseen + next.trials.len() as u64 > LATER_TRIALS_MAX {
            return Err(TOO_LARGE.into());
        }
        let mut trials = sweep.map_or_else(Vec::new, |sweep| self.begun_trials(sweep, &search));
        // The sweep leaves out a trial that fits no GPU. In a plan, that is an obstacle.
        let staying = |spec: JobSpec| {
            (!self.guesses_speeds || state.fits_any_gpu(&spec)).then(|| self.later_job(user, spec))
        };
        let jobs: Vec<Option<Job>> = next.jobs.into_iter().map(staying).collect();
        let mut foreseen = HashSet::new();
        for UpcomingTrial { job: kind, first, rung, ignores_budget } in next.trials {
            if let Some(job) = jobs[kind].clone() {
                let add = if foreseen.insert(kind) { State::foresee } else { State::foresee_again };
                trials.push(Trial { first, rung, ignores_budget, ..self.later_trial(job, add) });
            }
        }
        Ok(Work { rules: self.rules(&search, sweep), trials, ..Work::default() })
    }

    /// Returns the trials of a sweep that have a job, with the ranks and paces that they have shown.
    fn begun_trials(&mut self, sweep: &Sweep, search: &Search) -> Vec<Trial> {
        let state = self.state;
        let counted = (0u64..).zip(&sweep.trials).filter(|(_, trial)| trial.excluded.is_none());
        let begun: Vec<_> =
            counted.filter_map(|(number, it)| Some((number, it, state.job(it.job?)?))).collect();
        let started = begun.iter().map(|it| it.2).filter(|job| job.steps_total.is_some());
        started.take(BUILDS_MAX).for_each(|job| self.count_rows(job));
        let last_rung = search.rungs.len() - 1;
        let mut trials: Vec<Trial> = Vec::new();
        let mut ranked: Vec<(usize, RungResult)> = Vec::new();
        for (number, trial, job) in begun {
            let last = trial.results.last();
            ranked.extend(last.map(|last| (trials.len(), *last)));
            trials.push(Trial {
                first: search.first_rung(number),
                rung: last_rung.min(trial.rung as usize),
                reached: last.map_or(0, |last| last_rung.min(last.rung as usize) + 1),
                factor: slowness(&self.future, job, &trial.results, self.step(job), self.now_ms),
                ..self.begun_trial(job)
            });
        }
        ranked.sort_by(|a, b| b.1.rung.cmp(&a.1.rung).then(a.1.compare(&b.1, search.goal)));
        for (place, (trial, _)) in ranked.iter().enumerate() {
            trials[*trial].rank = Some((place + 1) as f64 / (ranked.len() + 1) as f64);
        }
        // The forecast already counts whatever slows all trials, such as shared GPUs.
        let usual = mean(trials.iter().filter_map(|trial| trial.factor)).unwrap_or(1.0);
        trials.iter_mut().filter_map(|it| it.factor.as_mut()).for_each(|factor| *factor /= usual);
        trials
    }

    fn begun_trial(&mut self, job: &Job) -> Trial {
        let status = status(job);
        if status == Status::Over {
            return Trial { status, ..Trial::new(job.id, None) };
        }
        let steps = job.steps_total.or(job.spec.steps());
        let steps = steps.or_else(|| self.rows.steps(&job.spec.to_recipe()?));
        // At its present rung, the planner would take a paused trial to have no step left.
        let trial = job.trial.filter(|_| status != Status::Paused);
        self.future.foresee(Job { steps_total: steps, trial, ..job.clone() });
        let stored = job.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.step);
        let done = self.step(job).unwrap_or(stored);
        Trial { status, arrival: (job.id, job.submitted_ms), done, ..Trial::new(job.id, steps) }
    }

    fn later_job(&self, user: &str, spec: JobSpec) -> Job {
        let steps_total = spec.recipe().and_then(|recipe| self.rows.steps(recipe));
        let spec = JobSpec { user: user.to_owned(), ..spec };
        Job { steps_total, ..self.state.unsubmitted_job(spec, self.now_ms) }
    }

    fn later_trial(&mut self, job: Job, foresee: fn(&mut State, Job)) -> Trial {
        let trial = Trial::new(JobId(self.future.last_job().0 + 1), job.steps_total);
        foresee(&mut self.future, Job { id: trial.job, ..job });
        trial
    }

    fn rules(&self, search: &Search, sweep: Option<&Sweep>) -> Rules {
        let is_population = search.strategy == SweepStrategy::Pbt;
        let results = sweep.iter().flat_map(|it| &it.trials).filter_map(|it| it.results.last());
        let steps: u64 = results.map(|result| result.step).sum();
        let gpu_ms = sweep.map_or(0, |sweep| self.state.gpu_ms(sweep, self.now_ms));
        let hours_max = search.budget.and_then(|budget| budget.gpu_hours);
        let steps_max = search.budget.and_then(|budget| budget.steps);
        Rules {
            rungs: search.rungs.clone(),
            reduction: if is_population { 1 } else { search.reduction },
            is_population,
            queued_max: if search.is_adaptive() { 1 } else { self.cards.len().max(1) },
            concurrent_max: search.concurrent_max.map_or(usize::MAX, |most| most as usize),
            gpu_ms_left: hours_max.map_or(f64::INFINITY, |hours| hours * 3.6e6 - gpu_ms as f64),
            steps_left: steps_max.map_or(f64::INFINITY, |most| most as f64 - steps as f64),
        }
    }

    /// Adds a work, and returns its number. If its duration is unknown, it stays as a competitor.
    fn add(&mut self, mut work: Work) -> Result<usize, String> {
        let mut obstacle = self.cards.is_empty().then_some(NO_GPU);
        let mut kinds: HashMap<WorkKind, (Option<f64>, f64)> = HashMap::new();
        let mut margin: Option<f64> = None;
        for trial in work.trials.iter().filter(|trial| trial.status != Status::Over) {
            let Some(job) = self.future.job(trial.job) else { continue };
            let kind = job.work_kind();
            let (expected_ms, own_margin) =
                *kinds.entry(kind).or_insert_with(|| self.step_ms_and_margin(kind));
            let run_ms = expected_ms.zip(trial.steps).map(|(ms, steps)| ms * steps as f64);
            self.runs_ms.extend(run_ms);
            let has_pace = step_ms(job, self.step(job), self.now_ms).is_some();
            if has_pace && trial.rung + 1 == work.rules.rungs.len() {
                continue;
            }
            margin = Some(own_margin.max(margin.unwrap_or(0.0)));
            obstacle = obstacle.or(match (run_ms, trial.steps) {
                (Some(_), _) => None,
                _ if !kind.has_steps() => Some(NO_TRAINING),
                (None, None) => Some(UNCOUNTED),
                (None, Some(_)) => Some(UNMEASURED),
            });
        }
        // Draws of a single run would only repeat the margin.
        if work.trials.len() > 1 {
            let model = self.future.speed_model();
            work.spread = kinds.keys().map(|kind| model.cost(*kind).spread()).fold(0.0, f64::max);
        }
        work.margin = margin.unwrap_or(MARGIN_RUNNING);
        work.is_wanted = obstacle.is_none();
        self.works.push(work);
        obstacle.map_or(Ok(self.works.len() - 1), |why| Err(why.to_owned()))
    }

    /// Returns the mean time of a step on the GPUs for which it is known, and its margin.
    fn step_ms_and_margin(&self, kind: WorkKind) -> (Option<f64>, f64) {
        let model = self.future.speed_model();
        let cost = model.cost(kind);
        let is_assumed = |card: &CardSpeed| cost.evidence(*card) == Evidence::Assumed;
        let cards = self.cards.iter().filter(|card| self.guesses_speeds || !is_assumed(card));
        let guessed = if self.cards.iter().any(is_assumed) { MARGIN_GUESS } else { 0.0 };
        (mean(cards.filter_map(|card| cost.step_ms(*card))), cost.margin() + guessed)
    }

    /// Returns the latest step of a running job.
    fn step(&self, job: &Job) -> Option<u64> {
        if job.is_running() { (self.step_of)(job.id) } else { None }
    }

    /// Learns the rows of a job's data from its steps.
    fn count_rows(&mut self, job: &Job) {
        if job.spec.steps().is_none()
            && let Some(steps) = job.steps_total
            && let Some(recipe) = job.spec.to_recipe()
        {
            self.rows.record(&recipe, steps);
        }
    }
}

fn status(job: &Job) -> Status {
    match job.phase.kind() {
        JobPhase::Assigned | JobPhase::Running => Status::Running,
        JobPhase::Queued if job.is_waiting() => Status::Queued,
        JobPhase::Paused => Status::Paused,
        _ => Status::Over,
    }
}

/// Returns the mean, unless there is no value.
fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (sum, count) = values.fold((0.0, 0u32), |(sum, count), value| (sum + value, count + 1));
    (count > 0).then(|| sum / f64::from(count))
}
