//! Choice of a running job that moves to an idle GPU: to a smaller one if a waiting job needs its
//! own (see [`room`]), or else to a much faster one. [`candidate`] has the rules that both share.

mod candidate;
mod room;

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::HashSet;

use fleetune_shared::{AgentName, JobId};

use super::arrivals::reserved;
use super::outlook::gets_gpu_of_worker;
use super::{Decision, Policy, agents, plan_on};
use crate::Liveness;
use crate::state::moves::{Move, MoveCause};
use crate::state::{Agent, Avoidance, Command, Hosts, ResourceRequest, Room, State};
pub(crate) use candidate::move_obstacle;
use candidate::{Candidate, Target, is_unreliable};

/// A move for speed saves at least one in this many parts of the job's remaining time.
const SAVED_PARTS: u64 = 5;
/// Maximum number of busy GPUs, and of idle ones, that a plan examines. Later plans take the others.
const WINDOW: usize = 128;

/// Entries that the leader should propose next.
#[derive(Debug)]
pub struct Plan {
    /// Commands, in order.
    pub commands: Vec<Command>,
    /// Move that follows them. It causes another plan.
    pub next_move: Option<Move>,
}

/// Returns the commands of [`super::plan`] and a move. `step_of` gives the latest step of a running
/// job, if the caller knows it.
#[must_use]
pub fn plan_with_moves(
    state: &State,
    liveness: &Liveness,
    policy: Policy,
    step_of: &dyn Fn(JobId) -> Option<u64>,
    now_ms: u64,
) -> Plan {
    let agents = agents(state, liveness);
    let (mut commands, decisions) = plan_on(state, &agents, liveness, policy, now_ms);
    let next_move = decisions.and_then(|it| next_move(state, &agents, &it, step_of, now_ms));
    let next_move = next_move.filter(|it| match it.cause {
        MoveCause::Room { waiting } => !gets_gpu_of_worker(state, liveness, now_ms)(waiting),
        MoveCause::Speed { .. } => true,
    });
    if let Some(Move { to, .. }) = &next_move {
        // Room is made in the waiting job's turn, so later jobs do not get the target.
        commands.retain(|it| !matches!(it, Command::Assign { agent, .. } if agent == to));
    }
    Plan { commands, next_move }
}

/// Returns the move that follows the `decisions` of a round.
pub(super) fn next_move(
    state: &State,
    agents: &[(&Agent, bool)],
    decisions: &[Decision],
    step_of: &dyn Fn(JobId) -> Option<u64>,
    now_ms: u64,
) -> Option<Move> {
    let mut search = Search::new(state, agents, decisions, step_of, now_ms)?;
    search.for_room(decisions).or_else(|| search.for_speed())
}

/// Jobs that may move after a round of placement, and the GPUs to which they may go.
struct Search<'a> {
    state: &'a State,
    now_ms: u64,
    /// Connected agents that have jobs, and those of them that this plan examines.
    busy: Vec<&'a Agent>,
    examined: Vec<&'a Agent>,
    /// The job that ends last comes first.
    candidates: Vec<Candidate<'a>>,
    /// The fastest comes first, and of equal ones the smallest.
    targets: Vec<Target<'a>>,
    hosts: OnceCell<Hosts<'a>>,
}

/// Returns [`WINDOW`] agents from a place that wraps around, or all if there are no more.
fn window<'a>(agents: &[&'a Agent], from: u64) -> Vec<&'a Agent> {
    let first = if agents.len() > WINDOW { (from % agents.len() as u64) as usize } else { 0 };
    agents[first..].iter().chain(&agents[..first]).take(WINDOW).copied().collect()
}

impl<'a> Search<'a> {
    /// Returns `None` if all GPUs are idle, or none is.
    fn new(
        state: &'a State,
        agents: &[(&'a Agent, bool)],
        decisions: &[Decision],
        step_of: &dyn Fn(JobId) -> Option<u64>,
        now_ms: u64,
    ) -> Option<Self> {
        let connected = agents.iter().filter(|(_, connected)| *connected).map(|(agent, _)| *agent);
        let (idle, busy): (Vec<_>, Vec<_>) = connected.partition(|it| it.allocations.jobs() == 0);
        if idle.is_empty() || busy.is_empty() {
            return None;
        }
        // Agents that a move, a booking or a preemption waits for, and those that get a job now.
        let mut promised: HashSet<&AgentName> = reserved(state, now_ms).into_keys().collect();
        let mut taken: HashSet<&AgentName> = HashSet::new();
        for decision in decisions {
            match decision {
                Decision::Place { agent, .. } => _ = taken.insert(agent),
                Decision::Book { agent, .. } => _ = promised.insert(agent),
                Decision::Wait { victims, .. } => {
                    promised.extend(victims.iter().filter_map(|id| state.job(*id)?.agent()));
                }
            }
        }
        let (model, second) = (state.speed_model(), now_ms / 1000);
        let is_free = |it: &&Agent| state.is_open(it, now_ms) && !promised.contains(&it.name);
        let mut targets = Vec::new();
        for agent in window(&idle, second).into_iter().filter(is_free) {
            if !is_unreliable(state, agent) {
                let is_taken = taken.contains(&agent.name);
                targets.push(Target { agent, card: model.card(agent), is_taken });
            }
        }
        targets.sort_by_key(|it| (Reverse(it.card.rank()), it.agent.offer.usable()));
        let (examined, mut candidates) = (window(&busy, second * WINDOW as u64), Vec::new());
        for agent in examined.iter().copied().filter(is_free) {
            let reservations = &agent.allocations.reservations;
            // A GPU that is about to get or lose a job is judged afterwards.
            let loses_job = reservations.iter().any(|it| it.preempted_by.is_some());
            if !loses_job && !taken.contains(&agent.name) {
                let jobs = reservations.iter().filter_map(|it| state.job(it.job));
                candidates.extend(jobs.filter_map(|it| Candidate::of(state, it, step_of, now_ms)));
            }
        }
        candidates.sort_by_key(|it| (Reverse(it.left_ms()), it.job.id));
        Some(Self { state, now_ms, busy, examined, candidates, targets, hosts: OnceCell::new() })
    }

    /// Returns a move that saves enough time, of the job that ends last.
    fn for_speed(&self) -> Option<Move> {
        // The pace of a training with workers is not that of its card, and a faster card joins it anyway.
        let mut alone = self.candidates.iter().filter(|it| !self.state.has_had_workers(it.job));
        alone.find_map(|candidate| {
            let left_ms = candidate.left_ms()?;
            let saved_ms_min = candidate.saved_ms_min().max(left_ms / SAVED_PARTS);
            let faster = self.targets.iter().take_while(|it| it.card.speed > candidate.speed());
            let (saved_ms, target) = faster
                .filter(|it| !it.is_taken)
                .filter_map(|it| Some((left_ms.checked_sub(candidate.left_ms_on(it)?)?, it)))
                .filter(|(ms, it)| *ms >= saved_ms_min && self.can_move(candidate, it))
                .min_by_key(|(ms, _)| Reverse(*ms))?;
            Some(candidate.move_to(target, MoveCause::Speed { saved_ms }))
        })
    }

    /// Returns whether a job fits a target, and no limit of time would cut it short there.
    fn can_move(&self, candidate: &Candidate<'_>, target: &Target<'a>) -> bool {
        self.fits(candidate.request(), target.agent, candidate.job.id)
            && candidate.ends_in_time_on(target, self.now_ms)
    }

    /// Returns whether a request fits an agent once the job `leaving` has left its place.
    fn fits(&self, request: &ResourceRequest, agent: &'a Agent, leaving: JobId) -> bool {
        let no_hosts = Hosts::default();
        let hosts = if request.host.is_none() {
            &no_hosts
        } else {
            self.hosts.get_or_init(|| Hosts::for_requests(self.state, [request]))
        };
        let leaves = |id| id == leaving;
        let room = Room::now(agent, hosts).without(&leaves).avoiding(Avoidance::At(self.now_ms));
        self.state.fit(request, &room).is_ok()
    }
}
