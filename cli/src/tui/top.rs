//! State of the live view, independent of the terminal.

use std::collections::{HashMap, VecDeque};

use fleetune_scheduler::view::Evaluated;
use fleetune_shared::agent_status::ShownStatus;
use fleetune_shared::booking::{BookingId, BookingView};
use fleetune_shared::overview::Overview;
use fleetune_shared::phase::LINE_PREFIX;
use fleetune_shared::view::{AgentView, Explanation, JobPhase, JobSummary, JobView};
use fleetune_shared::{AgentName, JobId, PipelineView, Samples, StepMetrics, SweepView};
use ratatui::crossterm::event::KeyCode;

use super::members::MemberNote;
use super::messages::{Action, Subscriptions, Update};

/// Time without an answer after which the coordinator counts as lost.
const LOST_MS: u64 = 3_000;
/// Number of log lines that are kept.
const LOG_MAX: usize = 2_000;
/// Maximum number of running jobs, or of a sweep's trials, whose curves are shown.
const CURVES_MAX: usize = 16;
/// Time for which a note is shown.
const NOTE_MS: u64 = 5_000;

/// Thing on the screen that can be selected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Item {
    Gpu(AgentName),
    Job(JobId),
    Sweep(String),
    Pipeline(String),
    Booking(BookingId),
}

/// Order of running jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Sort {
    /// Own jobs first, then by remaining time.
    #[default]
    Own,
    Loss,
    Name,
}

impl Sort {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Own => "own jobs first",
            Self::Loss => "by reward or loss",
            Self::Name => "by name",
        }
    }

    fn next(self) -> Self {
        match self {
            Self::Own => Self::Loss,
            Self::Loss => Self::Name,
            Self::Name => Self::Own,
        }
    }
}

/// Content of the screen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Page {
    Overview,
    Details,
    Log,
    /// Sample answers of a job.
    Answers,
}

/// Waiting jobs in one row: several trials of a sweep, or a single job.
pub(super) struct Waiting<'a> {
    pub(super) first: &'a JobSummary,
    pub(super) count: usize,
}

/// Rows of each table, after filtering and sorting.
pub(super) struct Rows<'a> {
    pub(super) gpus: Vec<&'a AgentView>,
    /// Number of temporary agents that have gone, which `gpus` lacks.
    pub(super) gone: usize,
    pub(super) running: Vec<&'a JobSummary>,
    pub(super) queued: Vec<Waiting<'a>>,
    pub(super) sweeps: Vec<&'a SweepView>,
    pub(super) pipelines: Vec<&'a PipelineView>,
    pub(super) bookings: Vec<&'a BookingView>,
    pub(super) failed: Vec<&'a JobSummary>,
    pub(super) done: Vec<&'a JobSummary>,
}

impl Rows<'_> {
    /// Returns all rows in the order of the screen.
    pub(super) fn items(&self) -> Vec<Item> {
        let gpus = self.gpus.iter().map(|agent| Item::Gpu(agent.name.clone()));
        let queued = self.queued.iter().map(|row| Item::Job(row.first.id));
        let sweeps = self.sweeps.iter().map(|sweep| Item::Sweep(sweep.name.clone()));
        let job = |job: &&JobSummary| Item::Job(job.id);
        gpus.chain(self.running.iter().map(job))
            .chain(queued)
            .chain(sweeps)
            .chain(self.pipelines.iter().map(|it| Item::Pipeline(it.name.clone())))
            .chain(self.bookings.iter().map(|it| Item::Booking(it.id)))
            .chain(self.failed.iter().map(job))
            .chain(self.done.iter().map(job))
            .collect()
    }
}

pub(super) struct Top {
    pub(super) address: String,
    /// Name of the user, whose jobs stand out.
    pub(super) user: String,
    pub(super) now_ms: u64,
    pub(super) fleet: Overview,
    /// `false` until the first view of the fleet has arrived.
    pub(super) has_fleet: bool,
    pub(super) members: Vec<MemberNote>,
    /// Time of the last answer of the coordinator.
    pub(super) last_update_ms: u64,
    pub(super) page: Page,
    cursor: Option<Item>,
    pub(super) filter: String,
    pub(super) edits_filter: bool,
    pub(super) own_only: bool,
    pub(super) sort: Sort,
    pub(super) help: bool,
    /// Stop or cancellation that waits for a confirmation.
    pub(super) asked: Option<Action>,
    note: Option<(String, u64)>,
    /// Sweep from which the shown trial was opened, with the rank of that trial.
    opened_from: Option<(Item, usize)>,
    /// Number of lines that a page was scrolled back. In a sweep, the rank of the selected trial.
    pub(super) scroll: usize,
    pub(super) steps: HashMap<JobId, Vec<StepMetrics>>,
    pub(super) details: HashMap<JobId, JobView>,
    pub(super) explained: HashMap<JobId, Explanation>,
    pub(super) log: HashMap<JobId, VecDeque<String>>,
    pub(super) samples: HashMap<JobId, Samples>,
    pub(super) evaluates: HashMap<JobId, Evaluated>,
    /// Selected sweep with its importances, which the overview lacks.
    pub(super) sweep: Option<Box<SweepView>>,
    /// Parameters without an effect by sweep, from a recording that has them beside its overviews.
    idle_keys: HashMap<String, Vec<String>>,
    pub(super) trials: Option<(String, Vec<JobSummary>)>,
    /// Whether a preview is on the screen. Set while drawing.
    pub(super) has_preview: bool,
    /// Whether running jobs have space for their curves. Set while drawing.
    pub(super) is_wide: bool,
}

impl Top {
    pub(super) fn new(address: String, user: String, now_ms: u64) -> Self {
        Self {
            address,
            user,
            now_ms,
            fleet: Overview::default(),
            has_fleet: false,
            members: Vec::new(),
            last_update_ms: now_ms,
            page: Page::Overview,
            cursor: None,
            filter: String::new(),
            edits_filter: false,
            own_only: false,
            sort: Sort::default(),
            help: false,
            asked: None,
            note: None,
            opened_from: None,
            scroll: 0,
            steps: HashMap::new(),
            details: HashMap::new(),
            explained: HashMap::new(),
            log: HashMap::new(),
            samples: HashMap::new(),
            evaluates: HashMap::new(),
            sweep: None,
            idle_keys: HashMap::new(),
            trials: None,
            has_preview: false,
            is_wide: false,
        }
    }

    /// Returns the seconds without an answer, if the coordinator counts as lost.
    pub(super) fn lost(&self) -> Option<u64> {
        let silent = self.now_ms.saturating_sub(self.last_update_ms);
        (silent >= LOST_MS).then_some(silent / 1000)
    }

    /// Returns the last note while it is new.
    pub(super) fn note(&self) -> Option<&str> {
        let (note, at_ms) = self.note.as_ref()?;
        (self.now_ms.saturating_sub(*at_ms) < NOTE_MS).then_some(note)
    }

    /// Whether a job belongs to the user.
    pub(super) fn is_own(&self, job: &JobSummary) -> bool {
        !self.user.is_empty() && job.user == self.user
    }

    /// Whether a job passes the filter: `user:ann`, `gpu:3090`, `tag:best`, a phase, a number, or a
    /// part of the name.
    fn passes(&self, job: &JobSummary) -> bool {
        if self.own_only && !self.is_own(job) {
            return false;
        }
        let filter = self.filter.to_lowercase();
        let has = |text: &str, part: &str| text.to_lowercase().contains(part);
        let on = |part: &str| job.agent.as_ref().is_some_and(|agent| has(agent.as_str(), part));
        match filter.split_once(':') {
            _ if filter.is_empty() => true,
            Some(("user", user)) => has(&job.user, user),
            Some(("tag", tag)) => job.annotation.tags.iter().any(|it| has(it, tag)),
            Some(("gpu", gpu)) => on(gpu) || self.gpu_of(job).is_some_and(|it| has(it, gpu)),
            _ => {
                let sweep = job.sweep.as_ref().is_some_and(|sweep| has(sweep, &filter));
                sweep
                    || has(&job.name, &filter)
                    || has(&job.user, &filter)
                    || on(&filter)
                    || job.id.to_string() == filter
                    || job.phase.as_str() == filter
            }
        }
    }

    fn gpu_of(&self, job: &JobSummary) -> Option<&str> {
        let agent = self.fleet.agents.iter().find(|agent| Some(&agent.name) == job.agent.as_ref());
        agent.map(|agent| agent.offer.gpu.name.as_str())
    }

    pub(super) fn rows(&self) -> Rows<'_> {
        let jobs = || self.fleet.jobs.iter().filter(|job| self.passes(job));
        let is_placed =
            |job: &&JobSummary| matches!(job.phase, JobPhase::Assigned | JobPhase::Running);
        let mut running: Vec<_> = jobs().filter(is_placed).collect();
        running.sort_by(|a, b| match self.sort {
            Sort::Own => {
                let left = |job: &JobSummary| job.expected_end_ms.unwrap_or(u64::MAX);
                self.is_own(b).cmp(&self.is_own(a)).then(left(a).cmp(&left(b)))
            }
            Sort::Loss => {
                let loss = |job: &JobSummary| job.eval_loss.or(job.loss).unwrap_or(f64::MAX);
                let reward = |job: &JobSummary| {
                    job.rewards.map_or(f64::MIN, |it| it.eval_reward.unwrap_or(it.reward))
                };
                reward(b).total_cmp(&reward(a)).then(loss(a).total_cmp(&loss(b)))
            }
            Sort::Name => a.name.cmp(&b.name),
        });
        let mut queued: Vec<Waiting<'_>> = Vec::new();
        for job in jobs().filter(|job| job.phase == JobPhase::Queued) {
            let same = |row: &&mut Waiting<'_>| job.sweep.is_some() && row.first.sweep == job.sweep;
            match queued.iter_mut().find(same) {
                Some(row) => row.count += 1,
                None => queued.push(Waiting { first: job, count: 1 }),
            }
        }
        let ended = |phase| {
            let ended = self.fleet.ended.iter().filter(|job| self.passes(job));
            ended.filter(|job| job.phase == phase).collect()
        };
        let is_filtered = self.own_only || !self.filter.is_empty();
        let uses = |agent: &&AgentView| {
            let part = self.filter.to_lowercase();
            let part = part.strip_prefix("gpu:").unwrap_or(&part).to_owned();
            let named = [agent.name.as_str(), agent.offer.gpu.name.as_str()];
            !is_filtered
                || running.iter().any(|job| job.agent.as_ref() == Some(&agent.name))
                || (!part.is_empty() && named.iter().any(|it| it.to_lowercase().contains(&part)))
        };
        let part = self.filter.to_lowercase();
        let part = part.strip_prefix("user:").unwrap_or(&part);
        let is_kept = |name: &str, user: &str| {
            (!self.own_only || user == self.user)
                && [name, user].iter().any(|it| it.to_lowercase().contains(part))
        };
        let booking = |it: &&BookingView| {
            is_kept(it.agent.as_ref().map_or("", |agent| agent.as_str()), &it.user)
        };
        let (gone, gpus): (Vec<&AgentView>, Vec<&AgentView>) = self
            .fleet
            .agents
            .iter()
            .filter(uses)
            .partition(|agent| agent.status() == ShownStatus::Ended);
        let pipelines = self.fleet.pipelines.iter();
        Rows {
            gpus,
            gone: gone.len(),
            queued,
            sweeps: self.fleet.sweeps.iter().filter(|it| is_kept(&it.name, &it.user)).collect(),
            pipelines: pipelines.filter(|it| is_kept(&it.name, &it.user)).collect(),
            bookings: self.fleet.bookings.iter().filter(booking).collect(),
            failed: ended(JobPhase::Failed),
            done: ended(JobPhase::Succeeded),
            running,
        }
    }

    /// Returns the selected row: the one that the user chose, else the first running job.
    pub(super) fn chosen(&self, items: &[Item]) -> usize {
        let chosen = self.cursor.as_ref().and_then(|item| items.iter().position(|it| it == item));
        let first_job = || items.iter().position(|item| matches!(item, Item::Job(_)));
        chosen.or_else(first_job).unwrap_or(0)
    }

    /// Returns the selected thing.
    pub(super) fn item(&self) -> Option<Item> {
        // The details stay when their row leaves the overview.
        if self.page != Page::Overview && self.cursor.is_some() {
            return self.cursor.clone();
        }
        let mut items = self.rows().items();
        let at = self.chosen(&items);
        (at < items.len()).then(|| items.swap_remove(at))
    }

    /// Returns the parameters of a sweep that have no effect.
    pub(super) fn idle_keys<'a>(&'a self, sweep: &'a SweepView) -> &'a [String] {
        self.idle_keys.get(&sweep.name).unwrap_or(&sweep.idle_keys)
    }

    /// Returns a sweep, with its importances if they have arrived.
    pub(super) fn sweep_named(&self, name: &str) -> Option<&SweepView> {
        self.sweep.as_deref().into_iter().chain(&self.fleet.sweeps).find(|it| it.name == name)
    }

    /// Returns the jobs of the opened sweep, best first.
    pub(super) fn ranked_trials(&self) -> Vec<JobId> {
        let (Page::Details, Some(Item::Sweep(name))) = (self.page, &self.cursor) else {
            return Vec::new();
        };
        let jobs = |sweep: &SweepView| {
            sweep.ranked().into_iter().filter_map(|index| sweep.trials[index].job).collect()
        };
        self.sweep_named(name).map_or_else(Vec::new, jobs)
    }

    /// Returns the selected trial of the opened sweep.
    pub(super) fn selected_trial(&self) -> Option<JobId> {
        let trials = self.ranked_trials();
        trials.get(self.scroll).or(trials.last()).copied()
    }

    pub(super) fn agent(&self, name: &AgentName) -> Option<&AgentView> {
        self.fleet.agents.iter().find(|agent| agent.name == *name)
    }

    pub(super) fn pipeline(&self, name: &str) -> Option<&PipelineView> {
        self.fleet.pipelines.iter().find(|pipeline| pipeline.name == name)
    }

    pub(super) fn booking(&self, id: BookingId) -> Option<&BookingView> {
        self.fleet.bookings.iter().find(|booking| booking.id == id)
    }

    /// Returns a job from the lists.
    pub(super) fn summary(&self, id: JobId) -> Option<&JobSummary> {
        let trials = self.trials.iter().flat_map(|(_, jobs)| jobs);
        self.fleet.jobs.iter().chain(&self.fleet.ended).chain(trials).find(|job| job.id == id)
    }

    /// Returns what has to be followed for the current screen.
    pub(super) fn subscriptions(&self) -> Subscriptions {
        let mut wants = Subscriptions::default();
        let item = self.item();
        if self.is_wide && self.page == Page::Overview {
            let running = self.fleet.jobs.iter().filter(|job| job.phase == JobPhase::Running);
            wants.jobs.extend(running.take(CURVES_MAX).map(|job| (job.id, false)));
        }
        if self.has_preview || self.page != Page::Overview {
            match item {
                Some(Item::Job(id)) => _ = wants.jobs.insert(id, true),
                Some(Item::Sweep(name)) => wants.sweep = Some(name),
                _ => {}
            }
        }
        if let Some((Item::Sweep(name), _)) = &self.opened_from {
            wants.sweep = Some(name.clone());
        }
        let trials = self.ranked_trials().into_iter().take(CURVES_MAX).chain(self.selected_trial());
        wants.jobs.extend(trials.map(|job| (job, false)));
        wants
    }

    pub(super) fn key(&mut self, key: KeyCode) -> Action {
        if key == KeyCode::F(10) {
            return Action::Quit;
        }
        if self.help {
            self.help = false;
            return Action::None;
        }
        if let Some(action) = self.asked.take() {
            return if key == KeyCode::Char('y') { action } else { Action::None };
        }
        if self.edits_filter {
            match key {
                KeyCode::Enter => self.edits_filter = false,
                KeyCode::Esc => (self.edits_filter, self.filter) = (false, String::new()),
                KeyCode::Backspace => _ = self.filter.pop(),
                KeyCode::Char(letter) => self.filter.push(letter),
                _ => {}
            }
            return Action::None;
        }
        match key {
            KeyCode::Char('q') => return Action::Quit,
            KeyCode::Char('?') => self.help = true,
            KeyCode::Esc if self.page == Page::Overview => {
                (self.filter, self.own_only) = (String::new(), false);
            }
            KeyCode::Esc => match self.opened_from.take() {
                Some((sweep, rank)) => {
                    (self.page, self.cursor, self.scroll) = (Page::Details, Some(sweep), rank);
                }
                None => self.open(Page::Overview),
            },
            KeyCode::Enter if self.page == Page::Overview => self.open(Page::Details),
            KeyCode::Enter => {
                if let Some(trial) = self.selected_trial() {
                    let rank = std::mem::take(&mut self.scroll);
                    self.opened_from = self.cursor.replace(Item::Job(trial)).map(|it| (it, rank));
                }
            }
            KeyCode::Char('l') => match self.page {
                Page::Log => self.open(Page::Details),
                _ => self.open(Page::Log),
            },
            KeyCode::Char('a') => match self.page {
                Page::Answers => self.open(Page::Details),
                _ => self.open(Page::Answers),
            },
            KeyCode::Char('/') => self.edits_filter = true,
            KeyCode::Char('s') => {
                self.sort = self.sort.next();
                let note = format!("running jobs are sorted: {}", self.sort.label());
                self.note = Some((note, self.now_ms));
            }
            KeyCode::Char('u') => self.own_only = !self.own_only,
            KeyCode::Up | KeyCode::Char('k') => self.step(-1),
            KeyCode::Down | KeyCode::Char('j') => self.step(1),
            KeyCode::PageUp => self.step(-10),
            KeyCode::PageDown => self.step(10),
            KeyCode::Char(letter) => return self.command(letter),
            _ => {}
        }
        Action::None
    }

    fn open(&mut self, page: Page) {
        self.cursor = self.item();
        if matches!(self.cursor, Some(Item::Job(_))) || !matches!(page, Page::Log | Page::Answers) {
            (self.page, self.scroll) = (page, 0);
        }
    }

    /// Moves the selection, or scrolls a page.
    fn step(&mut self, rows: isize) {
        if self.page != Page::Overview {
            // The scroll position of a log counts from its end.
            let rows = if self.page == Page::Log { -rows } else { rows };
            self.scroll = self.scroll.saturating_add_signed(rows);
            return;
        }
        let items = self.rows().items();
        let last = items.len().saturating_sub(1);
        let next = self.chosen(&items).saturating_add_signed(rows).min(last);
        self.cursor = items.into_iter().nth(next);
    }

    /// Performs a command on the selected thing.
    fn command(&mut self, letter: char) -> Action {
        match (letter, self.item()) {
            ('c' | 'x', Some(Item::Job(id))) => {
                let is_final = self.summary(id).is_none_or(|job| job.phase.is_final());
                let action = if letter == 'c' { Action::Cancel(id) } else { Action::Stop(id) };
                self.asked = (!is_final).then_some(action);
                Action::None
            }
            ('d', Some(Item::Gpu(agent))) => Action::Drain(agent),
            ('p', Some(Item::Gpu(agent))) => Action::Pause(agent),
            ('w', Some(Item::Job(id))) => {
                let main = self.summary(id).and_then(|job| job.main_score.clone());
                Action::Plot(id, self.steps.get(&id).cloned().unwrap_or_default(), main)
            }
            _ => Action::None,
        }
    }

    pub(super) fn apply_update(&mut self, update: Update) {
        match update {
            Update::Note(note) => {
                self.note = Some((note, self.now_ms));
                return;
            }
            // A member without a leader sends these too.
            Update::Members(notes) => return self.members = notes,
            Update::Fleet(fleet) => (self.fleet, self.has_fleet) = (*fleet, true),
            Update::Job(job) => _ = self.details.insert(job.id, *job),
            Update::Explained(id, why) => _ = self.explained.insert(id, *why),
            Update::Evaluates(id, what) => _ = self.evaluates.insert(id, what),
            Update::IdleKeys(name, keys) => _ = self.idle_keys.insert(name, keys),
            Update::Sweep(sweep) => self.sweep = Some(sweep),
            Update::Trials(name, jobs) => self.trials = Some((name, jobs)),
            Update::Samples(id, samples) => _ = self.samples.insert(id, samples),
            Update::LogBegins(id) => _ = self.log.remove(&id),
            Update::Log(id, line) => {
                let log = self.log.entry(id).or_default();
                // Only the latest line of progress is still true.
                if log.back().is_some_and(|last| last.starts_with(LINE_PREFIX)) {
                    log.pop_back();
                }
                log.push_back(line);
                if log.len() > LOG_MAX {
                    log.pop_front();
                }
            }
            Update::Step(id, metrics) => {
                let steps = self.steps.entry(id).or_default();
                // Steps come again after a resume, and from a new subscription.
                let at = steps.partition_point(|known| known.step < metrics.step);
                steps.truncate(at);
                steps.push(metrics);
            }
        }
        self.last_update_ms = self.now_ms;
    }
}
