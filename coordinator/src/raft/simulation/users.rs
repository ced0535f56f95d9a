//! Users and an agent, who keep sending requests to whichever member says that it leads.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use fleetune_scheduler::Liveness;
use fleetune_scheduler::calibration::step_rates::StepRates;
use fleetune_scheduler::placement::{Policy, plan};
use fleetune_scheduler::state::bookings::booking::BookingChange;
use fleetune_scheduler::state::bookings::invariants::check_bookings;
use fleetune_scheduler::state::log::timing::with_timing;
use fleetune_scheduler::state::moves::{Move, MoveCause};
use fleetune_scheduler::state::{
    ClockReading, Command, Phase, Refusal, Reply, Report, State, Submitted,
};
use fleetune_shared::protocol::PROTOCOL;
use fleetune_shared::{
    AgentName, Artifact, ArtifactKind, Attempt, ByteSize, Device, Estimate, Gpu, JobId, JobSpec,
    ModelSpec, Offer, Recipe, RequestId, Work,
};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::history::{Jobs, Operation, Record};
use super::world::World;
use crate::fleet_state::encode;
use crate::raft::ProposeError;
use crate::raft::protocol::Input;

const USERS: usize = 4;
/// Time after which a user gives up on a member.
const TIMEOUT_MS: u64 = 3_000;
/// Wall-clock time at the start of a run.
const EPOCH_MS: u64 = 1_800_000_000_000;

static SPEC: LazyLock<JobSpec> = LazyLock::new(|| {
    let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,
        "num_hidden_layers":2,"num_attention_heads":4,"vocab_size":512,
        "max_position_embeddings":512,"rms_norm_eps":1e-5}"#;
    let recipe = Box::new(Recipe::read("model_name_or_path: m\ndataset_name: d").unwrap());
    let estimate = Estimate { weights: ByteSize(4 << 30), ..Estimate::default() };
    JobSpec {
        name: String::new(),
        priority: 0,
        user: String::new(),
        sweep: None,
        sweep_keys: BTreeMap::new(),
        work: Work::Train { recipe },
        inputs: Vec::new(),
        model: ModelSpec::from_hf_config(config).unwrap(),
        estimates: [(Device::Cpu, estimate)].into(),
    }
});

pub(super) type Answer<T> = oneshot::Receiver<Result<T, ProposeError>>;
pub(super) type Outcome = Result<Reply, Refusal>;

pub(super) fn submission(name: &str, now_ms: u64) -> Command {
    let specs = vec![JobSpec { name: name.into(), ..SPEC.clone() }];
    Command::Submit { request: RequestId(name.into()), specs, now_ms }
}

/// Has a running member decide about a command, and propose it.
pub(super) fn propose(world: &mut World, to: u64, command: Command) -> Answer<Outcome> {
    propose_followed(world, to, command, None)
}

/// Does the same, with a `next` command in the entry.
fn propose_followed(
    world: &mut World,
    to: u64,
    command: Command,
    next: Option<Command>,
) -> Answer<Outcome> {
    let (now_ms, date_ms) = (world.now_ms, date_ms(world, to));
    let (member, (answer, reply)) = (world.member(to), oneshot::channel());
    let stopwatch = member.process_id.wrapping_add(member.status().unwrap().term << 32);
    let reading = Some(ClockReading::new(stopwatch, now_ms, date_ms));
    let fleet = member.state().unwrap().1;
    let entry = fleet.state.decide(command.followed_by(next)).timed(reading);
    let entry = with_timing(&fleet.state, entry, &StepRates::default());
    member.push(Input::Propose(encode(&entry).unwrap(), answer));
    reply
}

pub(super) fn read_barrier(world: &mut World, to: u64) -> Answer<()> {
    let (answer, reply) = oneshot::channel();
    world.member(to).push(Input::Read(answer));
    reply
}

pub(super) fn jobs_of(state: &State) -> Jobs {
    state.jobs().map(|job| (job.spec.name.clone(), job.spec.priority)).collect()
}

enum Request {
    /// It is repeated with the same id until it has a reply.
    Submit(String, Option<Answer<Outcome>>),
    SetPriority(u64, i32, Answer<Outcome>),
    Read(Answer<()>),
}

/// Request that a user waits for.
struct Open {
    request: Request,
    called: u64,
    member: u64,
    sent_ms: u64,
}

#[derive(Default)]
pub(super) struct Users {
    pub(super) records: Vec<Record>,
    /// Planted bug: a leader answers reads without confirming that it still leads.
    pub(super) skips_barrier: bool,
    open: [Option<Open>; USERS],
    /// Counts calls and replies, to order them.
    clock: u64,
    last_job: u64,
    /// Reports of results that wait for their acknowledgement: job, step of the result, reply.
    reports: Vec<(JobId, u64, Answer<Outcome>)>,
    /// Step of each result that was acknowledged.
    pub(super) results: BTreeMap<JobId, u64>,
}

/// Returns the reply if there is one, or if the user gives up.
fn poll<T>(answer: &mut Answer<T>, gives_up: bool) -> Option<Result<T, ProposeError>> {
    match answer.try_recv() {
        Err(TryRecvError::Empty) if !gives_up => None,
        reply => Some(reply.unwrap_or(Err(ProposeError::Unknown))),
    }
}

/// Returns a member that says that it leads, and the time on its clock.
pub(super) fn any_leader(world: &mut World) -> Option<(u64, u64)> {
    let leading = world.leading();
    let (id, _) = leading.get(world.draw(0..leading.len().max(1) as u64) as usize)?;
    Some((*id, date_ms(world, *id)))
}

fn date_ms(world: &World, member: u64) -> u64 {
    (EPOCH_MS + world.now_ms).saturating_add_signed(world.members[&member].clock_offset_ms)
}

impl Users {
    pub(super) fn are_done(&self) -> bool {
        self.open.iter().all(Option::is_none)
    }

    fn now(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Collects replies. New requests begin only while `are_active`.
    pub(super) fn step(&mut self, world: &mut World, are_active: bool) {
        for user in 0..USERS {
            self.open[user] = match self.open[user].take() {
                Some(open) => self.follow(world, open),
                None if are_active && world.chance(0.025) => self.begin(world),
                None => None,
            };
        }
        self.collect_results();
        if are_active && world.chance(0.02) {
            self.work(world);
        }
    }

    fn begin(&mut self, world: &mut World) -> Option<Open> {
        let (member, _) = any_leader(world)?;
        let called = self.now();
        let request = match world.draw(0..10) {
            0 => Request::Submit(format!("job-{called}"), None),
            1..5 if self.last_job > 0 => {
                let job = self.last_job - world.draw(0..self.last_job.min(3));
                let command = Command::SetPriority { job: JobId(job), priority: called as i32 };
                Request::SetPriority(job, called as i32, propose(world, member, command))
            }
            _ if self.skips_barrier => {
                self.record_read(world, member, called);
                return None;
            }
            _ => Request::Read(read_barrier(world, member)),
        };
        Some(Open { request, called, member, sent_ms: world.now_ms })
    }

    fn record(&mut self, operation: Operation, called: u64) {
        let replied = self.now();
        self.records.push((operation, called, Some(replied)));
    }

    fn record_read(&mut self, world: &World, member: u64, called: u64) {
        // A process that has ended since its barrier sends no reply.
        if let Some((_, fleet)) = world.members.get(&member).and_then(|member| member.state()) {
            self.record(Operation::Read(jobs_of(&fleet.state)), called);
        }
    }

    /// Reads from the leader of a settled cluster.
    pub(super) fn read_last(&mut self, world: &World) {
        let called = self.now();
        self.record_read(world, world.leader().unwrap(), called);
    }

    /// Returns the request if it is still open.
    fn follow(&mut self, world: &mut World, mut open: Open) -> Option<Open> {
        let gives_up = world.now_ms > open.sent_ms + TIMEOUT_MS;
        match &mut open.request {
            Request::Submit(name, answer @ None) => {
                if let Some((member, now_ms)) = any_leader(world).filter(|_| world.chance(0.2)) {
                    let request_id = RequestId(name.clone());
                    let change = BookingChange::Request { request_id, asked: Box::default() };
                    let booking = Some(Command::Booking(change));
                    let command = submission(name, now_ms);
                    *answer = Some(propose_followed(world, member, command, booking));
                    open.sent_ms = world.now_ms;
                }
            }
            Request::Submit(name, answer) => {
                match answer.as_mut().and_then(|it| poll(it, gives_up)) {
                    Some(Ok(outcome)) => {
                        let Ok(Reply::Submitted(jobs)) = &outcome else { panic!("{outcome:?}") };
                        let [Submitted::Accepted(JobId(job))] = jobs[..] else {
                            panic!("{jobs:?}")
                        };
                        self.last_job = self.last_job.max(job);
                        self.record(Operation::Submit(name.clone(), job), open.called);
                        return None;
                    }
                    Some(Err(_)) => *answer = None,
                    None => {}
                }
            }
            Request::SetPriority(job, priority, answer) => {
                let Some(reply) = poll(answer, gives_up) else { return Some(open) };
                let operation = Operation::SetPriority(*job, *priority);
                match reply {
                    Ok(Ok(_)) => self.record(operation, open.called),
                    Err(ProposeError::Unknown) => self.records.push((operation, open.called, None)),
                    // A refused change is not in the history, so no read may show it.
                    Ok(Err(_)) | Err(_) => {}
                }
                return None;
            }
            Request::Read(answer) => {
                let Some(reply) = poll(answer, gives_up) else { return Some(open) };
                reply.into_iter().for_each(|()| self.record_read(world, open.member, open.called));
                return None;
            }
        }
        Some(open)
    }

    /// Lets a leader place jobs on the agent, which joins, runs attempts, and is lost.
    fn work(&mut self, world: &mut World) {
        let Some((leader, now_ms)) = any_leader(world) else { return };
        let (fleet, agent) = (world.member(leader).state().unwrap().1, "desk".parse().unwrap());
        let (state, agent): (&State, AgentName) = (&fleet.state, agent);
        let running = state.jobs_on(&agent).next().map(|job| (job.id, job.attempt));
        let commands = match (state.agent(&agent).is_some_and(|it| it.present), running) {
            (false, _) => vec![joining(agent, now_ms)],
            (true, Some(_)) if world.chance(0.3) => vec![Command::AgentLost { agent, now_ms }],
            (true, Some((job, attempt))) if world.chance(0.4) => {
                // Each attempt has a result of its own.
                let step = u64::from(attempt.0);
                let artifact = Artifact { kind: ArtifactKind::Adapter, step, files: Vec::new() };
                let report = Report::Finished { artifact, summary: Box::default() };
                let command = Command::Report { agent, job, attempt, report, now_ms };
                return self.reports.push((job, step, propose(world, leader, command)));
            }
            (true, Some(attempt)) if world.chance(0.5) => {
                return start_and_move(world, leader, agent, attempt);
            }
            _ => {
                let (connected, last_contact_ms) =
                    ([agent.clone()].into(), [(agent, now_ms)].into());
                let liveness = Liveness {
                    leader_since_ms: now_ms,
                    connected,
                    last_contact_ms,
                    ..Liveness::default()
                };
                plan(state, &liveness, Policy { lease_ms: 10_000 }, now_ms)
            }
        };
        commands.into_iter().for_each(|command| drop(propose(world, leader, command)));
    }

    fn collect_results(&mut self) {
        self.reports.retain_mut(|(job, step, answer)| {
            let reply = poll(answer, false);
            if let Some(Ok(Ok(_))) = reply {
                let first = *self.results.entry(*job).or_insert(*step);
                assert_eq!(first, *step, "job {job} has published two results");
            }
            reply.is_none()
        });
    }

    pub(super) fn assert_results_are_in(&self, state: &State) {
        // No repeated request has made a second booking.
        check_bookings(state).unwrap();
        for (job, step) in &self.results {
            let phase = state.job(*job).map(|job| &job.phase);
            let is_kept =
                matches!(phase, Some(Phase::Succeeded { artifact, .. }) if artifact.step == *step);
            assert!(is_kept, "the acknowledged result of job {job} is lost");
        }
    }
}

/// Starts an attempt, so that its result is timed. Half of them are asked to move, to an agent that
/// never connects.
fn start_and_move(
    world: &mut World,
    leader: u64,
    from: AgentName,
    (job, attempt): (JobId, Attempt),
) {
    let (now_ms, report) = (date_ms(world, leader), Report::Started { steps_total: 10 });
    let started = Command::Report { agent: from.clone(), job, attempt, report, now_ms };
    drop(propose(world, leader, started));
    if world.chance(0.5) {
        let to: AgentName = "spare".parse().unwrap();
        drop(propose(world, leader, joining(to.clone(), now_ms)));
        let planned = Move { job, attempt, from, to, cause: MoveCause::Speed { saved_ms: 60_000 } };
        let next = Some(Command::Move(planned));
        drop(propose_followed(world, leader, Command::Clock { now_ms }, next));
    }
}

fn joining(agent: AgentName, now_ms: u64) -> Command {
    let (name, vram_bytes_total) = ("Declared".into(), ByteSize(10 << 30));
    let gpu = Gpu { name, vram_bytes_total, compute_capability: None, device: Device::Cpu };
    let (offer, active, version) = (Offer::of(gpu), Vec::new(), String::new());
    Command::Join {
        agent,
        key_hash: [1; 32],
        instance: 1,
        offer,
        active,
        version,
        protocol: Some(PROTOCOL),
        now_ms,
    }
}
