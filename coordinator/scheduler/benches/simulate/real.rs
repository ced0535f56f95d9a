//! The real scheduler, driven by the clock of the simulator.

use std::collections::BTreeMap;

use fleetune_scheduler::placement::moves::Plan;
use fleetune_scheduler::state::{Command, Effect, Report, StopReason};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{
    Artifact, ArtifactKind, ByteSize, Device, Estimate, JobId, JobSpec, ModelSpec, Recipe,
    RequestId, TrainSummary, Work,
};

use super::leader::{Leader, Mode, agent_name};
use super::replay::{Change, DoneMs, Scheduler};
use super::workload::{Card, Task};

pub(crate) struct Real<'a> {
    tasks: &'a [Task],
    pub(crate) leader: Leader,
    numbers: BTreeMap<JobId, usize>,
    ids: Vec<JobId>,
    specs: Specs,
    /// `true` if recipes contain the number of steps.
    timed: bool,
}

/// Creates job specs with a given memory use.
pub(crate) struct Specs {
    model: ModelSpec,
    recipe: Recipe,
}

impl Specs {
    pub(crate) fn new() -> Self {
        let recipe = "model_name_or_path: m\ndataset_name: d\ngradient_checkpointing: none";
        Self { model: model(), recipe: Recipe::read(recipe).expect("a valid recipe") }
    }

    pub(crate) fn of(&self, task: &Task) -> JobSpec {
        let weights = ByteSize(task.vram_bytes);
        let estimate = Estimate { weights, ..Estimate::default() };
        JobSpec {
            name: "job".into(),
            priority: task.priority,
            user: task.user.clone(),
            sweep: None,
            sweep_keys: BTreeMap::new(),
            work: Work::Train { recipe: Box::new(self.recipe.clone()) },
            inputs: Vec::new(),
            model: self.model.clone(),
            estimates: [(Device::Cuda, estimate)].into(),
        }
    }
}

pub(crate) fn model() -> ModelSpec {
    let config = r#"{"model_type":"llama","hidden_size":2048,"intermediate_size":8192,"num_hidden_layers":16,
        "num_attention_heads":32,"num_key_value_heads":8,"vocab_size":128256,
        "max_position_embeddings":8192,"rms_norm_eps":1e-5,"tie_word_embeddings":true}"#;
    ModelSpec::from_hf_config(config).expect("a valid config")
}

pub(crate) fn finished(steps: u64) -> Report {
    Report::Finished {
        artifact: Artifact { kind: ArtifactKind::Adapter, step: steps, files: Vec::new() },
        summary: Box::new(TrainSummary { steps, ..TrainSummary::default() }),
    }
}

impl<'a> Real<'a> {
    pub(crate) fn new(tasks: &'a [Task], fleet: &[Card], jobs_max: u32, mode: Mode) -> Self {
        Self {
            tasks,
            leader: Leader::new(fleet, jobs_max, mode),
            numbers: BTreeMap::new(),
            ids: vec![JobId(0); tasks.len()],
            specs: Specs::new(),
            timed: false,
        }
    }

    pub(crate) fn submit_all(&mut self, tasks: std::ops::Range<usize>, now_ms: u64) {
        let specs = tasks.clone().map(|task| self.spec(&self.tasks[task])).collect();
        let request = RequestId(tasks.start.to_string());
        let before = self.leader.state.last_job().0;
        self.leader.apply(Command::Submit { request, specs, now_ms });
        for (at, task) in tasks.enumerate() {
            let id = JobId(before + 1 + at as u64);
            let steps = self.leader.job(id).spec.steps();
            assert_eq!(steps, self.timed.then(|| Self::steps(&self.tasks[task])));
            self.ids[task] = id;
            self.numbers.insert(id, task);
        }
    }

    fn spec(&self, task: &Task) -> JobSpec {
        let mut spec = self.specs.of(task);
        if let (true, Work::Train { recipe }) = (self.timed, &mut spec.work) {
            // The state stores a recipe's keys, so a change of `recipe.duration` would be lost.
            let max_steps = Some(Self::steps(task) as i64);
            let file = RecipeKeys { max_steps, ..recipe.keys().clone() };
            **recipe = file.try_into().expect("a valid recipe");
        }
        spec
    }

    /// Duration of a step at speed 1.
    pub(crate) const STEP_MS: u64 = 1_000;

    /// Returns the work of a task in steps.
    pub(crate) fn steps(task: &Task) -> u64 {
        task.work_ms.div_ceil(Self::STEP_MS)
    }

    /// Adds the number of steps to all later recipes. Without it, only the trainers count them.
    pub(crate) fn with_steps(self) -> Self {
        Self { timed: true, ..self }
    }

    /// Runs one job on each of the fleet's first cards. Returns the time at which the last ended.
    pub(crate) fn measure(&mut self, cards: &[Card]) -> u64 {
        let (steps, user) = (1_000, "nobody".to_owned());
        let (work_ms, vram_bytes) = (steps * Self::STEP_MS, 1 << 30);
        let task = Task { arrives_ms: 0, work_ms, vram_bytes, user, priority: 0 };
        let (request, specs) = (RequestId("measured".into()), vec![self.spec(&task); cards.len()]);
        let first = self.leader.state.last_job().0 + 1;
        self.leader.apply(Command::Submit { request, specs, now_ms: 0 });
        let mut ends = Vec::new();
        for (number, card) in cards.iter().enumerate() {
            let (job, agent) = (JobId(first + number as u64), agent_name(number));
            let vram_bytes = ByteSize(vram_bytes);
            self.leader.apply(Command::Assign { job, agent, vram_bytes, now_ms: 0 });
            self.leader.report(job, Report::Started { steps_total: steps }, 0);
            ends.push(((work_ms as f64 / card.speed) as u64, job));
        }
        ends.sort_unstable();
        for (end_ms, job) in ends {
            self.leader.report(job, finished(steps), end_ms);
        }
        self.leader.state.clock_ms()
    }

    pub(crate) fn id(&self, task: usize) -> JobId {
        self.ids[task]
    }

    /// Returns the steps that a task's trainer reports: none if the leader is to know no duration.
    fn reported_steps(&self, task: usize) -> u64 {
        let is_counted = self.timed || self.leader.mode != Mode::MemoryAlone;
        if is_counted { Self::steps(&self.tasks[task]) } else { 0 }
    }

    /// Applies a plan. Jobs start immediately, and those that yield leave immediately.
    pub(crate) fn apply_plan(
        &mut self,
        plan: Plan,
        now_ms: u64,
        done_ms: DoneMs<'_>,
    ) -> Vec<Change> {
        let mut changes = Vec::new();
        for command in plan.commands {
            let effects = self.leader.apply(command);
            changes.extend(effects.into_iter().filter_map(|it| self.obey(it, now_ms, done_ms)));
        }
        if let Some(planned) = plan.next_move {
            let effects = self.leader.begin_move(planned, now_ms);
            changes.extend(effects.into_iter().filter_map(|it| self.obey(it, now_ms, done_ms)));
        }
        changes
    }

    /// Answers an effect as an agent does.
    fn obey(&mut self, effect: Effect, now_ms: u64, done_ms: DoneMs<'_>) -> Option<Change> {
        match effect {
            Effect::Start { job, .. } => {
                let task = self.numbers[&job];
                let steps_total = self.reported_steps(task);
                self.leader.report(job, Report::Started { steps_total }, now_ms);
                Some(Change::Starts { task, gpu: self.leader.card_of(job) })
            }
            Effect::Stop { job, reason: StopReason::Yield, .. } => {
                let task = self.numbers[&job];
                let step = (done_ms(task) / Self::STEP_MS).min(self.reported_steps(task));
                if step > 0 {
                    self.leader.checkpoint(job, step, now_ms);
                }
                self.leader.release(job, now_ms);
                Some(Change::Leaves { task })
            }
            _ => None,
        }
    }
}

impl Scheduler for Real<'_> {
    fn submit(&mut self, task: usize, now_ms: u64) {
        self.submit_all(task..task + 1, now_ms);
    }

    fn end(&mut self, task: usize, now_ms: u64) {
        let report = finished(self.reported_steps(task));
        self.leader.report(self.ids[task], report, now_ms);
    }

    fn place(&mut self, now_ms: u64, done_ms: DoneMs<'_>) -> Vec<Change> {
        let mut changes = Vec::new();
        loop {
            let plan = self.leader.plan(now_ms);
            if plan.commands.is_empty() && plan.next_move.is_none() {
                return changes;
            }
            changes.extend(self.apply_plan(plan, now_ms, done_ms));
        }
    }
}
