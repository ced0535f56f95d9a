//! Simulated fleet for tests: agents join, jobs are submitted, and plans are executed.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use fleetune_scheduler::calibration::step_rates::StepRates;
use fleetune_scheduler::placement::moves::{Plan, plan_with_moves};
use fleetune_scheduler::placement::{Policy, plan};
use fleetune_scheduler::state::log::timing::with_timing;
use fleetune_scheduler::state::moves::Move;
use fleetune_scheduler::state::speed::with_known_speeds;
use fleetune_scheduler::state::transitions::temporary::{after_join, on_machine};
use fleetune_scheduler::state::{
    ActiveAttempt, Applied, ClockReading, Command, Effect, Entry, Job, Phase, Refusal, Reply,
    Report, State, Submitted,
};
use fleetune_scheduler::{Liveness, explain, pipeline, sweep};
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::view::Explanation;
use fleetune_shared::{
    AgentName, Artifact, ArtifactFile, ArtifactKind, Attempt, BlobHash, ByteSize, Device, Estimate,
    FailureKind, Gpu, JobId, JobSpec, LimitKind, Limits, LimitsChange, ModelSpec, Offer, Recipe,
    RequestId, TrainSummary, Weights, Work,
};

pub(crate) const GIB: u64 = 1 << 30;
pub(crate) const LEASE_MS: u64 = 10_000;

pub(crate) struct Fleet {
    pub(crate) state: State,
    pub(crate) liveness: Liveness,
    pub(crate) now_ms: u64,
    /// Id and elapsed time of the leader's stopwatch; `None` for entries without a reading.
    pub(crate) stopwatch: Option<(u64, u64)>,
    /// Run times that agents report when they join.
    pub(crate) ran_ms: BTreeMap<JobId, u64>,
    /// Version of the agents that join. With the current one, the leader also logs timings.
    pub(crate) version: &'static str,
    /// Protocol number of the agents that join.
    pub(crate) protocol: Option<u32>,
    /// Applied entries, if a test collects them.
    pub(crate) log: Option<Vec<Entry>>,
    /// Moves that have begun; `None` if the leader makes none.
    pub(crate) moves: Option<Vec<Move>>,
    /// Machine that temporary agents name when they join.
    pub(crate) machine: Option<String>,
    /// True speeds of the cards, if the leader plans with them in place of measured ones.
    pub(crate) known_speeds: Option<BTreeMap<AgentName, f64>>,
    step_rates: BTreeMap<JobId, StepRates>,
    requests: u64,
}

pub(crate) fn name(text: &str) -> AgentName {
    text.parse().expect("a valid name")
}

pub(crate) fn model() -> ModelSpec {
    let config = r#"{"model_type":"llama","hidden_size":2048,"intermediate_size":8192,"num_hidden_layers":16,
        "num_attention_heads":32,"num_key_value_heads":8,"vocab_size":128256,"max_position_embeddings":8192,
        "rms_norm_eps":1e-5,"tie_word_embeddings":true}"#;
    ModelSpec::from_hf_config(config).expect("a valid config")
}

pub(crate) fn recipe(extra: &str) -> Recipe {
    Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{extra}"))
        .expect("a valid recipe")
}

/// Returns a job that needs exactly this memory.
pub(crate) fn needs(gib: f64) -> JobSpec {
    let estimate = Estimate { weights: ByteSize((gib * GIB as f64) as u64), ..Estimate::default() };
    JobSpec {
        name: format!("needs-{gib}"),
        priority: 0,
        user: String::new(),
        sweep: None,
        sweep_keys: BTreeMap::new(),
        work: Work::Train { recipe: Box::new(recipe("gradient_checkpointing: none")) },
        inputs: Vec::new(),
        model: model(),
        estimates: [(Device::Cpu, estimate), (Device::Cuda, estimate)].into(),
    }
}

pub(crate) fn urgent(gib: f64, priority: i32) -> JobSpec {
    JobSpec { priority, ..needs(gib) }
}

pub(crate) fn of(user: &str, spec: JobSpec) -> JobSpec {
    JobSpec { user: user.into(), ..spec }
}

/// Returns a job with additional recipe keys.
pub(crate) fn asks(gib: f64, keys: &str) -> JobSpec {
    JobSpec {
        work: Work::Train {
            recipe: Box::new(recipe(&format!("gradient_checkpointing: none\n{keys}"))),
        },
        ..needs(gib)
    }
}

pub(crate) fn artifact(kind: ArtifactKind, step: u64) -> Artifact {
    Artifact { kind, step, files: Vec::new() }
}

/// Returns a checkpoint with the files in `names`. The blob of each is its place, from 100.
pub(crate) fn checkpoint_with(step: u64, names: &str) -> Artifact {
    let file = |(name, place): (&str, u8)| ArtifactFile {
        name: name.to_owned().try_into().expect("a valid name"),
        blob: BlobHash([place; 32]),
        bytes: ByteSize(1),
    };
    let files = names.split(' ').zip(100..).map(file).collect();
    Artifact { files, ..artifact(ArtifactKind::Checkpoint, step) }
}

pub(crate) fn offer(gib: f64) -> Offer {
    Offer::of(Gpu {
        name: format!("{gib} GiB GPU"),
        vram_bytes_total: ByteSize((gib * GIB as f64) as u64),
        compute_capability: None,
        device: Device::Cpu,
    })
}

/// Returns the same offer for a real GPU.
pub(crate) fn gpu(gib: f64) -> Offer {
    let mut offer = offer(gib);
    offer.gpu.device = Device::Cuda;
    offer
}

impl Fleet {
    pub(crate) fn new() -> Self {
        Self {
            state: State::default(),
            liveness: Liveness::default(),
            now_ms: 1_000,
            stopwatch: None,
            ran_ms: BTreeMap::new(),
            version: "0.0.9",
            protocol: Some(PROTOCOL),
            log: None,
            moves: None,
            machine: None,
            known_speeds: None,
            step_rates: BTreeMap::new(),
            requests: 0,
        }
    }

    pub(crate) fn with(gpus: &[(&str, f64)]) -> Self {
        let mut fleet = Self::new();
        for (agent, gib) in gpus {
            fleet.join(agent, *gib, &[]);
        }
        fleet
    }

    pub(crate) fn reading(&self) -> Option<ClockReading> {
        self.stopwatch.map(|(id, elapsed_ms)| ClockReading::new(id, elapsed_ms, self.now_ms))
    }

    /// Applies a command. Checks that every changed job is reported to its watchers.
    pub(crate) fn apply(&mut self, command: Command) -> Applied {
        self.apply_all(vec![command])
    }

    /// Applies the leader's next steps for pipelines.
    pub(crate) fn advance_pipelines(&mut self) {
        for step in pipeline::steps(&self.state, self.now_ms) {
            self.apply_now(step).reply.unwrap();
        }
    }

    /// Applies one command or several at the fleet's time, which a `Clock` brings if they have none.
    pub(crate) fn apply_now(&mut self, changes: impl Into<Vec<Command>>) -> Applied {
        let mut changes: Vec<Command> = changes.into();
        if changes.iter().all(|change| change.now_ms().is_none()) {
            changes.insert(0, Command::Clock { now_ms: self.now_ms });
        }
        self.apply_all(changes)
    }

    fn apply_all(&mut self, changes: Vec<Command>) -> Applied {
        let before = self.state.clone();
        let silent_ms = changes[0].may_lose().map(|it| self.liveness.silence_ms(it, self.now_ms));
        let reading = self.reading().map(|it| it.of_agent(silent_ms, self.ran_ms.clone()));
        let mut entry = self.state.decide(changes).timed(reading);
        if let Command::Report { job, .. } = entry.changes[0]
            && self.version == env!("CARGO_PKG_VERSION")
        {
            entry = with_timing(&self.state, entry, self.step_rates.entry(job).or_default());
        }
        if let Some(log) = &mut self.log {
            log.push(entry.clone());
        }
        let applied = self.state.apply_entry(entry);
        // Unchanged jobs are the same ones in both.
        let same = |job: &Job, before: &Job| std::ptr::eq(job, before) || job == before;
        let changed = |job: &&Job| before.job(job.id).is_none_or(|before| !same(job, before));
        for job in self.state.jobs().filter(changed) {
            let told = applied.effects.contains(&Effect::JobChanged(job.id));
            assert!(told, "job {} changed, but its watchers are not notified: {applied:?}", job.id);
        }
        applied
    }

    pub(crate) fn join(&mut self, agent: &str, gib: f64, active: &[(JobId, Attempt)]) -> Applied {
        self.join_with(agent, offer(gib), active)
    }

    pub(crate) fn join_with(
        &mut self,
        agent: &str,
        offer: Offer,
        active: &[(JobId, Attempt)],
    ) -> Applied {
        self.join_in(None, agent, offer, active)
    }

    /// Lets an agent join, which is temporary if it has an allocation.
    pub(crate) fn join_in(
        &mut self,
        allocation: Option<u64>,
        agent: &str,
        offer: Offer,
        active: &[(JobId, Attempt)],
    ) -> Applied {
        let active = active
            .iter()
            .map(|(job, attempt)| ActiveAttempt { job: *job, attempt: *attempt })
            .collect();
        self.liveness.connected.insert(name(agent));
        self.liveness.last_contact_ms.insert(name(agent), self.now_ms);
        let command = Command::Join {
            agent: name(agent),
            key_hash: [agent.len() as u8; 32],
            instance: 1,
            offer,
            active,
            version: self.version.into(),
            protocol: self.protocol,
            now_ms: self.now_ms,
        };
        let operation = after_join(&self.state, &name(agent), allocation);
        let operation = match self.machine.clone() {
            Some(machine) => operation.map(|it| on_machine(it, machine)),
            None => operation,
        };
        self.apply_all(command.followed_by(operation))
    }

    pub(crate) fn disconnect(&mut self, agent: &str) {
        self.liveness.connected.remove(&name(agent));
    }

    pub(crate) fn submit(&mut self, spec: JobSpec) -> JobId {
        match self.try_submit(spec) {
            Submitted::Accepted(id) => id,
            Submitted::Refused(why) => panic!("refused: {}", why.summary),
        }
    }

    pub(crate) fn try_submit(&mut self, spec: JobSpec) -> Submitted {
        self.requests += 1;
        let request = RequestId(format!("request-{}", self.requests));
        let applied =
            self.apply(Command::Submit { request, specs: vec![spec], now_ms: self.now_ms });
        match applied.reply {
            Ok(Reply::Submitted(mut outcomes)) => outcomes.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// Runs the scheduler until it has no more commands. Returns all effects.
    pub(crate) fn settle(&mut self) -> Vec<Effect> {
        if self.reading().is_some_and(|it| self.state.needs_reading(&it)) {
            self.apply(Command::Clock { now_ms: self.now_ms });
        }
        let mut effects = Vec::new();
        loop {
            let Plan { commands, next_move } = self.next_plan();
            if commands.is_empty() && next_move.is_none() {
                return effects;
            }
            for command in commands {
                let applied = self.apply(command);
                assert!(applied.reply.is_ok(), "a plan is always possible: {applied:?}");
                effects.extend(applied.effects);
            }
            if let Some(planned) = next_move {
                let applied = self.apply_now(Command::Move(planned.clone()));
                assert!(applied.reply.is_ok(), "{planned:?} is impossible: {applied:?}");
                effects.extend(applied.effects);
                self.moves.get_or_insert_default().push(planned);
            }
        }
    }

    fn next_plan(&self) -> Plan {
        let Self { state, liveness, now_ms, .. } = self;
        let (commands, policy) = (sweep::decide(state, *now_ms), Policy { lease_ms: LEASE_MS });
        let known = self.known_speeds.as_ref();
        let informed = known.map(|all| with_known_speeds(state, &|it| all.get(&it.name).copied()));
        let state = informed.as_ref().unwrap_or(state);
        if !commands.is_empty() {
            Plan { commands, next_move: None }
        } else if self.moves.is_some() {
            plan_with_moves(state, liveness, policy, &|_| None, *now_ms)
        } else {
            Plan { commands: plan(state, liveness, policy, *now_ms), next_move: None }
        }
    }

    pub(crate) fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        self.stopwatch = self.stopwatch.map(|(id, elapsed_ms)| (id, elapsed_ms + ms));
        for agent in &self.liveness.connected {
            self.liveness.last_contact_ms.insert(agent.clone(), self.now_ms);
        }
    }

    pub(crate) fn job(&self, id: JobId) -> &Job {
        self.state.job(id).expect("the job exists")
    }

    /// Returns the agent on which memory is reserved for a job.
    pub(crate) fn place(&self, id: JobId) -> Option<&str> {
        self.job(id).lease().map(|lease| lease.agent.as_str())
    }

    pub(crate) fn report(
        &mut self,
        id: JobId,
        attempt: u32,
        agent: &str,
        report: Report,
    ) -> Applied {
        let now_ms = self.now_ms;
        self.apply(Command::Report {
            agent: name(agent),
            job: id,
            attempt: Attempt(attempt),
            report,
            now_ms,
        })
    }

    pub(crate) fn start(&mut self, id: JobId) {
        let (agent, attempt) = (self.place(id).expect("placed").to_owned(), self.job(id).attempt.0);
        let applied = self.report(id, attempt, &agent, Report::Started { steps_total: 10 });
        assert!(applied.reply.is_ok());
    }

    /// Returns the steps that the leader has heard of.
    pub(crate) fn step_rates(&mut self, id: JobId) -> &mut StepRates {
        self.step_rates.entry(id).or_default()
    }

    /// Reports steps of one speed. It takes no time.
    pub(crate) fn steps(&mut self, id: JobId, steps: RangeInclusive<u64>, tokens_per_second: f64) {
        steps.for_each(|step| self.step_rates(id).add(step, tokens_per_second));
    }

    pub(crate) fn checkpoint(&mut self, id: JobId, step: u64) {
        let (agent, attempt) = (self.place(id).expect("placed").to_owned(), self.job(id).attempt.0);
        let artifact = artifact(ArtifactKind::Checkpoint, step);
        let applied = self.report(id, attempt, &agent, Report::Checkpoint { artifact });
        assert!(applied.reply.is_ok());
    }

    pub(crate) fn release(&mut self, id: JobId) {
        let (agent, attempt) = (self.place(id).expect("placed").to_owned(), self.job(id).attempt.0);
        let message = "wanted elsewhere".into();
        let applied =
            self.report(id, attempt, &agent, Report::Released { message, vram_bytes_peak: None });
        assert!(applied.reply.is_ok());
    }

    /// Reports that the current attempt failed because of its machine.
    pub(crate) fn fault(&mut self, id: JobId, message: &str) {
        let (agent, attempt) = (self.place(id).expect("placed").to_owned(), self.job(id).attempt.0);
        let (kind, message) = (FailureKind::Machine, message.into());
        let report = Report::Failed { kind, message, vram_bytes_peak: None };
        assert!(self.report(id, attempt, &agent, report).reply.is_ok());
    }

    pub(crate) fn finish(&mut self, id: JobId) {
        let (agent, attempt) = (self.place(id).expect("placed").to_owned(), self.job(id).attempt.0);
        assert!(self.report(id, attempt, &agent, finished()).reply.is_ok());
    }

    pub(crate) fn stop(&mut self, job: JobId, keep: Option<Weights>) -> Applied {
        self.apply(Command::Stop { job, keep, reason: "stopped".into(), now_ms: self.now_ms })
    }

    /// Ends the stopped jobs as the leader does. `kept` is the summary of their kept weights.
    pub(crate) fn end_stops(&mut self, kept: &TrainSummary) {
        let end = |job: &Job| {
            let result = job.stop_result(TrainSummary::default(), kept).map(Box::new);
            Command::EndStop { job: job.id, result, now_ms: self.now_ms }
        };
        for command in self.state.awaiting_stop_result().map(end).collect::<Vec<_>>() {
            assert!(self.apply(command).reply.is_ok());
        }
    }

    /// Replaces all limits of a user, or the default.
    pub(crate) fn limit(&mut self, user: Option<&str>, set: Limits) {
        let user = user.map(|name| name.parse().expect("a valid name"));
        let clear = [LimitKind::Priority, LimitKind::Gpus, LimitKind::Time].into();
        let change = LimitsChange { user, set, clear };
        assert!(self.apply(Command::Limit { change }).reply.is_ok());
    }

    pub(crate) fn explain(&self, id: JobId) -> Explanation {
        explain::job(&self.state, &self.liveness, self.job(id))
    }
}

pub(crate) fn finished() -> Report {
    Report::Finished {
        artifact: artifact(ArtifactKind::Adapter, 10),
        summary: Box::new(TrainSummary::default()),
    }
}

pub(crate) fn is_stale(applied: &Applied) -> bool {
    matches!(applied.reply, Err(Refusal::Stale { .. }))
}

pub(crate) fn phase(job: &Job) -> &'static str {
    job.phase.as_str()
}

pub(crate) fn is_queued(job: &Job) -> bool {
    job.phase == Phase::Queued
}

/// Returns a snapshot as the releases wrote it, with a map of whole jobs.
pub(crate) fn with_whole_jobs(state: &State) -> serde_json::Value {
    let mut snapshot = serde_json::json!(state);
    let jobs = state.jobs().map(|job| (job.id.to_string(), serde_json::json!(job)));
    snapshot["jobs"] = jobs.collect();
    snapshot
}
