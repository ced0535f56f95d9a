//! The model of speed: the time that some work takes on an agent.
//!
//! ```text
//!   time = start + fetch of a missing base + steps × cost of the work ÷ speed of the card + sharing
//! ```
//!
//! A timing includes its job's validation answers. The fit takes their share out, and the cost of
//! other work gets the share of its own. The same holds for the copies of streamed blocks.
//!
//! Work with INT8 products has a cost of its own. An attempt is timed under the arithmetic that it had.
//!
//! Without timings, all cards have speed 1 and no work has a duration.

use fleetune_shared::{Device, GpuFamily, JobId};

use super::{Agent, Job, State};
pub(crate) use crate::calibration::WorkKind;
use crate::calibration::{
    CARDS_MAX, FittedCost, MARGIN_SIMILAR, SPREAD_ASSUMED, SpeedFit, SpeedSummary, ValidationWork,
    fingerprint,
};

/// Factor by which placement overrates an untried card, so that it gets a job.
const OPTIMISM: f64 = 1.5;
/// Assumed speed of a transfer: gigabit Ethernet.
const TRANSFER_BYTES_PER_MS: u64 = 100_000;

/// Basis of an answer, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Evidence {
    /// Neither the card nor its model was compared.
    Assumed,
    /// Other cards of its model were.
    GpuModel,
    /// The card itself was.
    Measured,
}

/// Speeds of a fleet's cards, and costs of its work.
#[derive(Clone, Copy)]
pub(crate) struct SpeedModel<'a> {
    state: &'a State,
    fit: &'a SpeedFit,
}

/// Speed of an agent's card.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct CardSpeed {
    /// Relative to the fastest card. Without timings: that of its model, or else 1.
    pub(crate) speed: f64,
    pub(crate) evidence: Evidence,
    /// Speed that placement counts on. It is too high for an untried card.
    placement_speed: f64,
    is_untried: bool,
    family: GpuFamily,
    /// Group of the cards with which it was compared.
    group: Option<usize>,
    /// Milliseconds for a unit of any work on text, at speed 1.
    text_unit_ms: Option<f64>,
}

/// Cost of some work.
#[derive(Clone, Copy)]
pub(crate) struct WorkCost<'a> {
    model: SpeedModel<'a>,
    kind: WorkKind,
    fitted: Option<FittedCost>,
}

/// Expected duration of an attempt, in its parts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct JobTime {
    /// From the reservation to the first step, with a cached base. It includes the base's answers.
    pub(crate) start_ms: u64,
    /// Download of the base.
    pub(crate) fetch_ms: u64,
    /// The steps with their evaluations, alone on the card.
    pub(crate) run_ms: u64,
    /// Turns of the card's other jobs, if they stay.
    pub(crate) sharing_ms: u64,
    pub(crate) evidence: Evidence,
}

/// Returns the speed of an agent relative to the fastest card, if it or its GPU model was compared
/// with the others.
#[must_use]
pub fn relative_speed(state: &State, agent: &Agent) -> Option<f64> {
    let card = state.speed_model().card(agent);
    (card.evidence != Evidence::Assumed).then_some(card.speed)
}

/// Returns a copy of the state that knows the true speeds of its agents, where the fastest has 1.
/// A simulation plans on it to learn what measuring them costs.
#[must_use]
pub fn with_known_speeds(state: &State, speed_of: &dyn Fn(&Agent) -> Option<f64>) -> State {
    let known =
        state.agents().filter_map(|it| Some((state.card_key(it), it.family, speed_of(it)?)));
    let fit = SpeedFit::of(state.timings.stored(), &|id| state.work_of(id), &Vec::from_iter(known));
    let mut copy = state.clone();
    copy.timings.set_fit(fit);
    copy
}

/// Returns the assumed milliseconds for an upload or a download.
pub(crate) const fn transfer_ms(bytes: u64) -> u64 {
    bytes / TRANSFER_BYTES_PER_MS
}

impl State {
    /// Returns the jobs that take turns on an agent's card. Servers are mostly idle, and left out.
    pub(crate) fn sharers<'a>(&'a self, agent: &'a Agent) -> impl Iterator<Item = &'a Job> {
        let here = agent.allocations.reservations.iter().filter_map(|it| self.job(it.job));
        here.filter(|it| !it.spec.kind().serves())
    }

    pub(crate) fn speed_model(&self) -> SpeedModel<'_> {
        SpeedModel { state: self, fit: self.timings.fit(&|id| self.work_of(id)) }
    }

    fn work_of(&self, id: JobId) -> Option<WorkKind> {
        Some(self.job(id)?.work_kind())
    }

    /// Gives a state without a log the speeds of a fleet, each times the `factor` of its GPU model.
    pub(crate) fn set_speed_summary(
        &mut self,
        summary: &SpeedSummary,
        factor: impl Fn(GpuFamily) -> f64,
    ) {
        self.timings.set_fit(summary.fit(factor));
    }

    /// Returns the expected duration of a job on an agent's GPU, from its last checkpoint on.
    /// `None` if the number of steps is unknown (the recipe counts epochs and no trainer has read
    /// the data), or if no comparable job has been measured yet.
    #[must_use]
    pub fn ms_expected(&self, job: &Job, agent: &Agent) -> Option<u64> {
        self.speed_model().time(job, agent).map(JobTime::total_ms)
    }

    /// Returns the key of an agent's timings. The next allocation of a temporary name has another.
    pub(in crate::state) fn card_key(&self, agent: &Agent) -> u64 {
        let place = match self.is_temporary(&agent.name) {
            true => agent.offer.host_id.unwrap_or(agent.joined_ms),
            false => 0,
        };
        let model = agent.family.name().bytes().chain([agent.family.device as u8]);
        fingerprint(agent.name.as_str().bytes().chain(place.to_le_bytes()).chain(model))
    }
}

impl Job {
    pub(crate) fn work_kind(&self) -> WorkKind {
        let mut kind = self.spec.common.work_kind();
        kind.validation = self.validation_work();
        kind
    }

    fn validation_work(&self) -> ValidationWork {
        let Some(answers) = self.spec.common.validation_answers() else {
            return ValidationWork::default();
        };
        answers.work(self.spec.steps().or(self.steps_total), self.spec.epochs())
    }

    /// Returns the most work of its steps and its validation answers on a GPU, in 10⁶ parameters ×
    /// tokens. `None` if the data decides its length.
    pub(crate) fn work_max(&self) -> Option<u64> {
        let of_steps = self.spec.common.spec.work_max()?;
        Some((of_steps as f64 * self.validation_work().factor(Device::Cuda)) as u64)
    }

    /// Returns the steps from its checkpoint to its end or its next rung.
    pub(crate) fn steps_left(&self) -> Option<u64> {
        self.steps_after(0, self.steps_total)
    }

    /// Returns the same once it has reached `step`, and its trainer has counted `steps_total`.
    pub(crate) fn steps_after(&self, step: u64, steps_total: Option<u64>) -> Option<u64> {
        let done = self.checkpoint.as_ref().map_or(step, |checkpoint| checkpoint.step.max(step));
        Some(self.steps_to_run(self.spec.steps().or(steps_total))?.saturating_sub(done))
    }
}

impl<'a> SpeedModel<'a> {
    /// Returns whether no card has timings of its own.
    pub(crate) fn is_empty(self) -> bool {
        self.fit.speeds.cards.is_empty()
    }

    pub(crate) fn card(self, agent: &Agent) -> CardSpeed {
        let (speeds, key) = (&self.fit.speeds, self.state.card_key(agent));
        let own = speeds.cards.get(&key);
        let group = own.map(|own| own.group);
        let fitted = own.or_else(|| speeds.families.get(&agent.family));
        let speed = fitted.map_or(1.0, |it| it.speed);
        let is_untried = if self.is_empty() || agent.health.is_on_probation() {
            false
        } else if own.is_some() {
            speeds.passed_over.contains(&key)
        } else {
            // Tries would never end where timings are soon forgotten, so the GPU model must do there.
            let is_forgotten =
                speeds.cards.len() >= CARDS_MAX || self.state.is_temporary(&agent.name);
            fitted.is_none() || !is_forgotten
        };
        // The speed of a card that was passed over is in doubt, so it counts like an unknown model.
        let assumed_speed = if own.is_some() { 1.0 } else { speed };
        CardSpeed {
            speed,
            evidence: self.evidence(0, group, agent.family),
            placement_speed: if is_untried { assumed_speed * OPTIMISM } else { speed },
            is_untried,
            family: agent.family,
            group,
            text_unit_ms: fitted.and(self.fit.costs.any_text).map(|cost| cost.unit_ms),
        }
    }

    /// Returns a card with its speed for a job, which is less by its [`Self::slowdown`].
    pub(crate) fn card_for(self, job: &Job, agent: &Agent) -> CardSpeed {
        self.card(agent).slowed(self.slowdown(job, agent))
    }

    /// Returns the factor on the cost of a job's work where it streams blocks, or lacks its INT8 products.
    pub(crate) fn slowdown(self, job: &Job, agent: &Agent) -> f64 {
        let kind = job.spec.common.work_kind();
        let unit_ms = |kind| Some(self.cost(kind).fitted?.unit_ms);
        let of_floats = (kind.is_int8() && !job.may_use_int8_on(agent))
            .then(|| Some(unit_ms(kind.with_int8(false))? / unit_ms(kind)?));
        self.state.slowdown_on(job, agent) * of_floats.flatten().unwrap_or(1.0)
    }

    pub(crate) fn cost(self, kind: WorkKind) -> WorkCost<'a> {
        let fitted = kind.key.and_then(|key| self.fit.costs.cost(key));
        WorkCost { model: self, kind, fitted }
    }

    /// Returns the time of a job's next attempt on an agent, beside the jobs that it has now.
    /// Servers count as idle.
    pub(crate) fn time(self, job: &Job, agent: &Agent) -> Option<JobTime> {
        self.time_of_steps(job.steps_left()?, job, agent)
    }

    /// Returns the same for a given number of steps.
    pub(crate) fn time_of_steps(self, steps: u64, job: &Job, agent: &Agent) -> Option<JobTime> {
        let cost = self.cost(job.work_kind());
        let others = self.state.sharers(agent).filter(|it| it.id != job.id).count();
        cost.time(steps, self.card_for(job, agent), cost.fetch_ms_on(agent) == 0, others as u32)
    }

    /// See [`CardSpeed::ms_at_most`].
    pub(crate) fn ms_at_most(self, work: Option<u64>, agent: &Agent) -> Option<u64> {
        self.card(agent).ms_at_most(work)
    }

    pub(crate) fn summary(self) -> SpeedSummary {
        SpeedSummary::of(self.fit)
    }

    /// Returns how well a card is known relative to the cards of `group`.
    fn evidence(self, group: usize, own: Option<usize>, family: GpuFamily) -> Evidence {
        if own == Some(group) {
            Evidence::Measured
        } else if self.fit.speeds.members.contains(&(group, family)) {
            Evidence::GpuModel
        } else {
            Evidence::Assumed
        }
    }
}

impl CardSpeed {
    /// Returns whether the card should get a job in order to be timed, for the first time or again.
    pub(crate) fn is_untried(self) -> bool {
        self.is_untried
    }

    /// Returns whether it is untried although it has timings, because it was passed over.
    pub(crate) fn is_passed_over(self) -> bool {
        self.is_untried && self.group.is_some()
    }

    /// Returns the card with the speed that placement counts on.
    pub(crate) fn for_placement(self) -> Self {
        Self { speed: self.placement_speed, ..self }
    }

    /// Returns the card for work that takes `factor` times as long on it.
    pub(crate) fn slowed(self, factor: f64) -> Self {
        Self { speed: self.speed / factor, placement_speed: self.placement_speed / factor, ..self }
    }

    /// Returns the speed in thousandths, at least 1.
    pub(crate) fn rank(self) -> u32 {
        ((self.speed * 1000.0).round() as u32).max(1)
    }

    /// Returns the duration of any job on text with at most `work` × 10⁶ parameters × tokens.
    pub(crate) fn ms_at_most(self, work: Option<u64>) -> Option<u64> {
        Some((work? as f64 * self.text_unit_ms? / self.speed) as u64)
    }
}

impl WorkCost<'_> {
    /// Returns the milliseconds for a step with its share of validation answers, alone on a card;
    /// `None` if nothing comparable has run.
    pub(crate) fn step_ms(self, card: CardSpeed) -> Option<f64> {
        Some(self.known_step_ms(card)? * self.added_validation().factor(card.family.device))
    }

    /// Returns the validation answers that [`Self::known_step_ms`] lacks.
    fn added_validation(self) -> ValidationWork {
        let is_lacking = self.fitted.is_some_and(|cost| cost.lacks_validation);
        if is_lacking { self.kind.validation } else { ValidationWork::default() }
    }

    /// Returns the milliseconds for a step by the work that has run.
    fn known_step_ms(self, card: CardSpeed) -> Option<f64> {
        Some(self.fitted?.unit_ms / card.speed * self.kind.step_units())
    }

    /// Returns the mean steps of an attempt of the same work, for a job whose own are unknown.
    pub(crate) fn typical_steps(self) -> Option<u64> {
        let units = self.model.fit.costs.typical_units(self.kind.key?)?;
        Some(((units / self.kind.step_units()).round() as u64).max(1))
    }

    /// Returns [`JobTime::start_ms`], or 0 if it is unknown.
    pub(crate) fn start_ms(self) -> u64 {
        self.timed_start_ms().unwrap_or(0)
    }

    /// Returns the same; `None` if it is unknown.
    pub(crate) fn timed_start_ms(self) -> Option<u64> {
        self.fitted.map(|cost| cost.start_ms).filter(|ms| *ms > 0)
    }

    /// Returns the time of a start on an agent that has the base, or 0 if it is unknown.
    pub(crate) fn restart_ms(self) -> u64 {
        self.fitted.map_or(0, |cost| cost.restart_ms)
    }

    /// Returns the time of a download of the whole base. A client's durations leave it out.
    pub(crate) fn fetch_ms(self) -> u64 {
        if self.model.state.is_from_views { 0 } else { transfer_ms(self.kind.base_bytes) }
    }

    /// Returns the same, or 0 if the agent caches the base.
    pub(crate) fn fetch_ms_on(self, agent: &Agent) -> u64 {
        let has_base = self.kind.base.is_some_and(|base| agent.offer.blobs_cached.contains(&base));
        if has_base { 0 } else { self.fetch_ms() }
    }

    /// Returns how well a card is known relative to those that have run such work.
    pub(crate) fn evidence(self, card: CardSpeed) -> Evidence {
        let group = self.fitted.and_then(|cost| cost.group);
        group.map_or(Evidence::Assumed, |group| self.model.evidence(group, card.group, card.family))
    }

    /// Returns the standard deviation of the logarithm of a step's time between attempts.
    pub(crate) fn spread(self) -> f64 {
        self.fitted.map_or(SPREAD_ASSUMED, |cost| cost.spread)
    }

    /// Returns the uncertainty of the mean time, as the logarithm of a factor.
    pub(crate) fn margin(self) -> f64 {
        self.fitted.map_or(MARGIN_SIMILAR, |cost| cost.margin)
    }

    /// Returns the time of an attempt on a card that has `others` further jobs.
    pub(crate) fn time(
        self,
        steps: u64,
        card: CardSpeed,
        has_base: bool,
        others: u32,
    ) -> Option<JobTime> {
        let evidence = self.evidence(card);
        let (validation, device) = (self.added_validation(), card.family.device);
        // An attempt answers once more: before its first step, or at the pause that ends it.
        let answers_ms = (self.known_step_ms(card)? * validation.evaluation_steps(device)) as u64;
        let run_ms = (self.step_ms(card)? * steps as f64).round() as u64;
        Some(JobTime {
            // A timed start may include such answers.
            start_ms: self.start_ms().max(answers_ms),
            fetch_ms: if has_base { 0 } else { self.fetch_ms() },
            run_ms,
            sharing_ms: run_ms.saturating_mul(u64::from(others)),
            evidence,
        })
    }
}

impl JobTime {
    pub(crate) fn total_ms(self) -> u64 {
        let parts = [self.start_ms, self.fetch_ms, self.run_ms, self.sharing_ms];
        parts.into_iter().fold(0, u64::saturating_add)
    }
}
