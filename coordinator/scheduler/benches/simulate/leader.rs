//! State of a fleet, which is changed and planned as by its leading coordinator.

use std::collections::BTreeMap;

use fleetune_scheduler::Liveness;
use fleetune_scheduler::calibration::step_rates::StepRates;
use fleetune_scheduler::placement::moves::{Plan, plan_with_moves};
use fleetune_scheduler::placement::{Policy, plan};
use fleetune_scheduler::state::log::timing::with_timing;
use fleetune_scheduler::state::moves::Move;
use fleetune_scheduler::state::{Command, Effect, Entry, Job, Report, State};
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::{AgentName, Artifact, ArtifactKind, JobId, Offer};

use super::workload::Card;

const POLICY: Policy = Policy { lease_ms: 10_000 };
/// Tokens of every step.
const STEP_TOKENS: f64 = 1_024.0;

/// Use that the leader makes of speeds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// No timings and no moves.
    MemoryAlone,
    /// Timings, as with `coordinator --no-moves`.
    FastestFirst,
    /// Timings and moves: the coordinator's default.
    WithMoves,
}

pub(crate) struct Leader {
    pub(crate) state: State,
    pub(crate) liveness: Liveness,
    pub(crate) mode: Mode,
    /// Index of each agent's card in the fleet.
    cards: BTreeMap<AgentName, usize>,
}

pub(crate) fn agent_name(card: usize) -> AgentName {
    format!("agent-{card:05}").parse().expect("a valid name")
}

impl Leader {
    pub(crate) fn new(fleet: &[Card], jobs_max: u32, mode: Mode) -> Self {
        let (state, liveness) = (State::default(), Liveness::default());
        let mut leader = Self { state, liveness, mode, cards: BTreeMap::new() };
        for (number, card) in fleet.iter().enumerate() {
            let agent = agent_name(number);
            leader.liveness.connected.insert(agent.clone());
            leader.cards.insert(agent.clone(), number);
            leader.apply(Command::Join {
                agent,
                key_hash: [0; 32],
                instance: 0,
                offer: Offer { max_jobs_per_gpu: Some(jobs_max), ..Offer::of(card.gpu()) },
                active: Vec::new(),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                protocol: Some(PROTOCOL),
                now_ms: 0,
            });
        }
        leader
    }

    pub(crate) fn job(&self, id: JobId) -> &Job {
        self.state.job(id).expect("the job exists")
    }

    /// Returns the index of a placed job's card.
    pub(crate) fn card_of(&self, id: JobId) -> usize {
        self.cards[&self.job(id).lease().expect("it is placed").agent]
    }

    pub(crate) fn plan(&self, now_ms: u64) -> Plan {
        if self.mode == Mode::WithMoves {
            return plan_with_moves(&self.state, &self.liveness, POLICY, &|_| None, now_ms);
        }
        Plan { commands: plan(&self.state, &self.liveness, POLICY, now_ms), next_move: None }
    }

    pub(crate) fn apply(&mut self, command: Command) -> Vec<Effect> {
        let rates = self.steady_steps(&command).unwrap_or_default();
        let mut entry = self.state.decide(command);
        if self.mode != Mode::MemoryAlone {
            entry = with_timing(&self.state, entry, &rates);
        }
        self.apply_entry(entry)
    }

    /// Returns the last steps before a checkpoint or a result, at the mean pace of their attempt.
    fn steady_steps(&self, command: &Command) -> Option<StepRates> {
        let Command::Report { job, report, now_ms, .. } = command else { return None };
        let (Report::Checkpoint { artifact } | Report::Finished { artifact, .. }) = report else {
            return None;
        };
        let (first, since_ms) = self.job(*job).progress?.began;
        let steps = artifact.step.checked_sub(first)? as f64;
        let tokens_per_second = steps * STEP_TOKENS * 1e3 / (now_ms - since_ms) as f64;
        let mut rates = StepRates::default();
        for step in artifact.step.saturating_sub(8)..=artifact.step {
            rates.add(step, tokens_per_second);
        }
        Some(rates)
    }

    pub(crate) fn begin_move(&mut self, planned: Move, now_ms: u64) -> Vec<Effect> {
        let entry = self.state.decide([Command::Clock { now_ms }, Command::Move(planned)]);
        self.apply_entry(entry)
    }

    fn apply_entry(&mut self, entry: Entry) -> Vec<Effect> {
        let applied = self.state.apply_entry(entry);
        assert!(applied.reply.is_ok(), "{:?}", applied.reply);
        applied.effects
    }

    pub(crate) fn report(&mut self, id: JobId, report: Report, now_ms: u64) {
        let job = self.job(id);
        let (agent, attempt) = (job.lease().expect("it is placed").agent.clone(), job.attempt);
        self.apply(Command::Report { agent, job: id, attempt, report, now_ms });
    }

    pub(crate) fn checkpoint(&mut self, id: JobId, step: u64, now_ms: u64) {
        let artifact = Artifact { kind: ArtifactKind::Checkpoint, step, files: Vec::new() };
        self.report(id, Report::Checkpoint { artifact }, now_ms);
    }

    pub(crate) fn release(&mut self, id: JobId, now_ms: u64) {
        self.report(id, Report::Released { message: String::new(), vram_bytes_peak: None }, now_ms);
    }
}
