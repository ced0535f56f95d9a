//! Decisions of the autoscaler, without IO: how many allocations to submit, and which to cancel.
//!
//! The batch system's list says which allocations exist. An allocation's agent has the allocation's
//! name as a label, so the fleet says whether it has joined and got work. One that never does is a
//! failure, unless other agents may have taken its work.
//! After a failure, allocations are submitted one at a time and after growing pauses, until
//! one has worked. They keep off a faulty node for a while. No failure stops the autoscaler.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::announced::Announced;
use crate::limits::{
    AUTOSCALE_EXCLUSION_TIME, AUTOSCALE_FAILING_AFTER, AUTOSCALE_PAUSES, AUTOSCALE_PROOF_TIME,
    AUTOSCALE_STARTING_MAX, AUTOSCALE_SUBMISSIONS_PER_HOUR, AUTOSCALE_UNNEEDED_MAX,
};

const HOUR_MS: u64 = 3_600_000;
/// Time for which a submission without a clear answer counts as an allocation, though it is not listed.
const DOUBT_MS: u64 = 120_000;

/// Phase of an allocation. Those that are further from their end come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Running,
    Pending,
    /// It is back in the queue after a failure, and never starts by itself.
    Held,
    /// It still holds its GPU.
    Ending,
    Failed,
    Ended,
}

impl Phase {
    fn is_live(self) -> bool {
        self <= Self::Ending
    }

    pub(super) fn is_queued(self) -> bool {
        matches!(self, Self::Pending | Self::Held)
    }
}

/// Allocation in the batch system's list. The tasks of an array share a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Listing {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) phase: Phase,
    /// The batch system's word for why it is pending.
    pub(super) reason: String,
    /// Node on which it runs or ran, in the batch system's words; empty without one.
    pub(super) node: String,
}

/// Record of an agent, which outlasts its allocation and shows what happened between two rounds.
pub(super) struct AgentRecord {
    pub(super) name: String,
    /// Allocation in its labels.
    pub(super) allocation: Option<String>,
    /// Attempts that agents of this name have begun. Removing jobs lowers it.
    pub(super) attempts: u64,
    /// Fault of its machine that the fleet knows.
    pub(super) fault: Option<String>,
}

/// The fleet and the batch system at one time.
pub(super) struct Observation {
    pub(super) now_ms: u64,
    /// Further GPUs that would get work.
    pub(super) demand: u32,
    pub(super) listings: Vec<Listing>,
    /// Allocations in the labels of connected agents, and whether an agent of each has a job.
    pub(super) busy_by_label: BTreeMap<String, bool>,
    pub(super) agents: Vec<AgentRecord>,
}

/// The batch system's answer to a submission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Accepted {
        id: String,
        cluster: Option<String>,
    },
    Refused(String),
    /// The allocation may exist.
    Unclear(String),
}

/// Reason why demand leads to fewer submissions than it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    Pause {
        until_ms: u64,
    },
    Maximum,
    HourlyLimit,
    /// Earlier allocations must get work first.
    Starting,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) submit: u32,
    /// Names of pending allocations.
    pub(super) cancel: BTreeSet<String>,
    pub(super) hold: Option<Hold>,
    /// Descriptions of the allocations that have just turned out as failures.
    pub(super) failures: Vec<String>,
}

/// Failures in a row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Streak {
    pub(super) count: u32,
    last_ms: u64,
    pub(super) message: String,
}

impl Streak {
    fn add(&mut self, message: String, now_ms: u64) {
        *self = Self { count: self.count.saturating_add(1), last_ms: now_ms, message };
    }

    /// Returns the end of the pause after the last failure, if it lasts. A clock that was set back
    /// ends it.
    fn paused_until_ms(&self, now_ms: u64) -> Option<u64> {
        let pause = AUTOSCALE_PAUSES.iter().take(self.count as usize).next_back()?;
        let until_ms = self.last_ms.saturating_add(pause.as_millis() as u64);
        (self.last_ms..until_ms).contains(&now_ms).then_some(until_ms)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Allocation {
    /// Absent until the batch system names it.
    id: Option<String>,
    cluster: Option<String>,
    submitted_ms: u64,
    /// [`Memory::generation`] at its submission.
    generation: u64,
    running_since_ms: Option<u64>,
    has_joined: bool,
    /// Whether another one has joined in its time, and so may have reused the name of its agent.
    may_be_hidden: bool,
    has_worked: bool,
    /// Whether its agent was seen idle while work waited.
    has_left_work: bool,
    /// Whether an agent has begun a job in its time, or no work was left.
    has_queue_moved: bool,
    is_cancelled: bool,
    /// Whether it would be submitted with other options now.
    is_outdated: bool,
    /// Last known [`Listing::node`].
    node: Option<String>,
    /// Last known [`AgentRecord::fault`].
    fault: Option<String>,
    /// Whether it has counted as a success or a failure.
    is_judged: bool,
}

impl Allocation {
    /// Returns whether it is still open if the allocation will get work.
    fn is_starting(&self) -> bool {
        !self.has_worked && !self.is_judged && !self.is_cancelled
    }

    /// Returns whether it may have found no work, or have worked under a name that is now another's.
    fn may_be_unneeded(&self) -> bool {
        (self.has_joined || self.may_be_hidden) && self.has_queue_moved && !self.has_left_work
    }

    /// Returns whether it has succeeded, or how it has failed; `None` while neither is known. One
    /// that gets no work while there is none has not failed.
    fn verdict(&self, phase: Phase, seen: &Observation) -> Option<Result<(), String>> {
        let ran_ms = self.running_since_ms.map_or(0, |ms| seen.now_ms.saturating_sub(ms));
        let is_due = !phase.is_live() || u128::from(ran_ms) >= AUTOSCALE_PROOF_TIME.as_millis();
        let id = self.id.as_deref().unwrap_or("JOBID");
        let with_log = |how: &str| format!("{how}; its log is slurm-{id}.out by default");
        if self.is_judged || !(is_due || self.fault.is_some() || phase == Phase::Held) {
            None
        } else if let Some(fault) = &self.fault {
            Some(Err(with_log(&format!("has a faulty machine: {fault}"))))
        } else if phase == Phase::Failed {
            Some(Err(with_log("has failed")))
        } else if phase == Phase::Held {
            Some(Err("is held after a failure, and would never start".into()))
        } else if self.has_worked {
            Some(Ok(()))
        } else if seen.demand == 0 || self.is_cancelled {
            None
        } else if self.has_joined {
            Some(Err("took none of the waiting work; `fleetune job explain` says why".into()))
        } else {
            Some(Err(with_log("was never seen in the fleet")))
        }
    }
}

/// All that the autoscaler keeps between rounds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Memory {
    /// Description of the fleet and the GPUs that the allocations are for.
    pub(super) purpose: String,
    /// Allocations that have not ended, by name.
    allocations: BTreeMap<String, Allocation>,
    /// [`AgentRecord::attempts`] in the last round.
    attempts_by_agent: BTreeMap<String, u64>,
    /// Times of the submissions of the last hour.
    submissions_ms: Vec<u64>,
    /// Failed submissions and allocations.
    pub(super) failures: Streak,
    /// Allocations that were excused as unneeded since the last success or round without demand.
    unneeded: u32,
    /// Number of counted failures ever. Allocations that were submitted between two of them fail as one.
    generation: u64,
    /// Hash of all that the user asks of the batch system; absent in the state of version 0.5.0.
    request: Option<String>,
    /// Nodes that submissions exclude, with the time of their failure.
    excluded: BTreeMap<String, u64>,
    pub(super) announced: Option<Announced>,
}

impl Memory {
    /// Ends the pause and the exclusions, and lets the next round announce its GPUs.
    pub(super) fn reset(&mut self) {
        (self.failures, self.unneeded, self.announced) = (Streak::default(), 0, None);
        self.excluded.clear();
    }

    /// Records the hash of the user's options, and returns whether it is new. Allocations and
    /// failures under other options say nothing about these.
    pub(super) fn ask_for(&mut self, request: String) -> bool {
        let is_new = self.request.as_ref() != Some(&request);
        if self.request.replace(request).is_some() && is_new {
            self.reset();
            self.generation += 1;
            self.allocations.values_mut().for_each(|it| it.is_outdated = true);
        }
        is_new
    }

    /// Notes that no work waits, so that no allocation has been passing it over.
    pub(super) fn note_empty_queue(&mut self) {
        self.unneeded = 0;
    }

    /// Returns whether the fleet should not count on a further allocation: several have failed in a
    /// row, and none has got work since.
    pub(super) fn is_failing(&self) -> bool {
        let works = |it: &Allocation| it.has_worked && it.generation == self.generation;
        self.failures.count >= AUTOSCALE_FAILING_AFTER && !self.allocations.values().any(works)
    }

    pub(super) fn excluded_nodes(&self) -> Vec<&str> {
        self.excluded.keys().map(String::as_str).collect()
    }

    pub(super) fn has_allocations(&self) -> bool {
        !self.allocations.is_empty()
    }

    /// Returns the other clusters that have allocations.
    pub(super) fn clusters(&self) -> BTreeSet<&str> {
        self.allocations.values().filter_map(|it| it.cluster.as_deref()).collect()
    }

    pub(super) fn cluster_of(&self, name: &str) -> Option<&str> {
        self.allocations.get(name)?.cluster.as_deref()
    }

    /// Records a submission before it is made, so that a crash cannot hide it.
    pub(super) fn begin_submission(&mut self, name: &str, now_ms: u64) {
        self.submissions_ms.push(now_ms);
        let allocation =
            Allocation { submitted_ms: now_ms, generation: self.generation, ..Default::default() };
        self.allocations.insert(name.to_owned(), allocation);
    }

    /// Records the answer to a submission. Returns the message if it has failed.
    pub(super) fn end_submission(
        &mut self,
        name: &str,
        answer: Answer,
        now_ms: u64,
    ) -> Option<String> {
        let message = match answer {
            Answer::Accepted { id, cluster } => {
                let allocation = self.allocations.get_mut(name)?;
                (allocation.id, allocation.cluster) = (Some(id), cluster);
                return None;
            }
            Answer::Refused(message) => {
                self.allocations.remove(name);
                // The excluded nodes may be the only suitable ones, so the next round tries them.
                let is_about_nodes = message.to_ascii_lowercase().contains("node");
                if is_about_nodes && !std::mem::take(&mut self.excluded).is_empty() {
                    return Some(format!("{message}; failed nodes are no longer excluded"));
                }
                message
            }
            Answer::Unclear(message) => message,
        };
        self.fail(message.clone(), now_ms);
        Some(message)
    }

    fn fail(&mut self, message: String, now_ms: u64) {
        self.failures.add(message, now_ms);
        self.generation += 1;
    }

    /// Takes note of an observation, and decides what keeps at most `max` allocations busy.
    pub(super) fn decide(&mut self, seen: &Observation, max: u32) -> Decision {
        let now_ms = seen.now_ms;
        // The clock may have been set back.
        self.submissions_ms.iter_mut().for_each(|ms| *ms = now_ms.min(*ms));
        self.submissions_ms.retain(|ms| now_ms - ms < HOUR_MS);
        let mut decision = Decision { failures: self.observe(seen), ..Decision::default() };
        self.readmit_nodes(now_ms);
        for listing in seen.listings.iter().filter(|it| it.phase.is_queued()) {
            let allocation = self.allocations.entry(listing.name.clone()).or_default();
            if seen.demand == 0 || allocation.is_outdated || listing.phase == Phase::Held {
                allocation.is_cancelled = true;
                decision.cancel.insert(listing.name.clone());
            }
        }
        if seen.demand == 0 {
            self.note_empty_queue();
            return decision;
        }

        let unlisted = self.allocations.values().filter(|it| it.id.is_none()).count();
        let live = unlisted + seen.listings.iter().filter(|it| it.phase.is_live()).count();
        // The demand leaves out what connected agents are about to take, but knows no others.
        let is_coming = |listing: &&Listing| match self.allocations.get(&listing.name) {
            Some(it) if listing.phase == Phase::Running => {
                let is_away = !seen.busy_by_label.contains_key(&listing.name);
                it.is_starting() || (it.has_worked && is_away)
            }
            _ => listing.phase == Phase::Pending && !decision.cancel.contains(&listing.name),
        };
        let coming = unlisted + seen.listings.iter().filter(is_coming).count();
        let starting = self.allocations.values().filter(|it| it.is_starting()).count();
        let starting_max = if self.failures.count == 0 { AUTOSCALE_STARTING_MAX } else { 1 };
        let hourly_max = max.saturating_mul(AUTOSCALE_SUBMISSIONS_PER_HOUR);
        let left = |most: u32, used: usize| most.saturating_sub(used as u32);
        let mut bounds = Vec::new();
        if let Some(until_ms) = self.failures.paused_until_ms(now_ms) {
            bounds.push((0, Hold::Pause { until_ms }));
        }
        bounds.extend([
            (left(max, live), Hold::Maximum),
            (left(hourly_max, self.submissions_ms.len()), Hold::HourlyLimit),
            (left(starting_max, starting), Hold::Starting),
        ]);
        decision.submit = left(seen.demand, coming);
        for (most, hold) in bounds {
            if most < decision.submit {
                (decision.submit, decision.hold) = (most, Some(hold));
            }
        }
        decision
    }

    /// Ends the exclusions that are due. Pending allocations may be waiting for just those nodes.
    fn readmit_nodes(&mut self, now_ms: u64) {
        for (node, since_ms) in std::mem::take(&mut self.excluded) {
            if u128::from(now_ms.abs_diff(since_ms)) < AUTOSCALE_EXCLUSION_TIME.as_millis() {
                self.excluded.insert(node, since_ms);
            } else {
                for allocation in self.allocations.values_mut() {
                    allocation.is_outdated |= allocation.submitted_ms >= since_ms;
                }
            }
        }
    }

    /// Notes the allocations that have joined or worked since the last round.
    fn observe_agents(&mut self, seen: &Observation) {
        let earlier = std::mem::take(&mut self.attempts_by_agent);
        let mut has_queue_moved = seen.demand == 0;
        let mut has_any_joined = false;
        for agent in &seen.agents {
            let has_worked = agent.attempts > earlier.get(&agent.name).copied().unwrap_or(0);
            has_queue_moved |= has_worked;
            self.attempts_by_agent.insert(agent.name.clone(), agent.attempts);
            let Some(name) = &agent.allocation else { continue };
            let Some(allocation) = self.allocations.get_mut(name) else { continue };
            has_any_joined |= !allocation.has_joined;
            allocation.has_joined = true;
            allocation.has_worked |= has_worked;
            if agent.fault.is_some() {
                allocation.fault.clone_from(&agent.fault);
            }
        }
        for (name, allocation) in &mut self.allocations {
            let is_busy = seen.busy_by_label.get(name);
            allocation.has_worked |= is_busy == Some(&true);
            allocation.has_left_work |= is_busy == Some(&false) && seen.demand > 0;
            allocation.has_queue_moved |= has_queue_moved;
            allocation.may_be_hidden |= has_any_joined;
        }
    }

    /// Updates and judges the allocations, and forgets those that have ended. Returns new failures.
    fn observe(&mut self, seen: &Observation) -> Vec<String> {
        let now_ms = seen.now_ms;
        // A lost state file does not hide allocations.
        for listing in seen.listings.iter().filter(|it| it.phase.is_live()) {
            let found = Allocation { generation: self.generation, ..Allocation::default() };
            self.allocations.entry(listing.name.clone()).or_insert(found);
        }
        self.observe_agents(seen);
        let mut failures = Vec::new();
        for (name, mut allocation) in std::mem::take(&mut self.allocations) {
            let listing =
                seen.listings.iter().filter(|it| it.name == name).min_by_key(|it| it.phase);
            allocation.id = listing.map(|it| it.id.clone()).or(allocation.id.take());
            let Some(id) = allocation.id.clone() else {
                if now_ms.abs_diff(allocation.submitted_ms) < DOUBT_MS {
                    self.allocations.insert(name, allocation);
                }
                continue;
            };
            if let Some(listing) = listing.filter(|it| !it.node.is_empty()) {
                allocation.node = Some(listing.node.clone());
            }
            let phase = listing.map_or(Phase::Ended, |it| it.phase);
            match phase {
                Phase::Running => {
                    allocation.running_since_ms.get_or_insert(now_ms);
                    allocation.is_cancelled = false;
                }
                Phase::Pending | Phase::Held => allocation.running_since_ms = None,
                Phase::Ending | Phase::Failed | Phase::Ended => {}
            }
            let is_excused = matches!(phase, Phase::Ending | Phase::Ended)
                && allocation.fault.is_none()
                && allocation.may_be_unneeded()
                && self.unneeded < AUTOSCALE_UNNEEDED_MAX;
            let verdict = allocation.verdict(phase, seen);
            allocation.is_judged |= verdict.is_some();
            match verdict {
                Some(Ok(())) => (self.failures, self.unneeded) = (Streak::default(), 0),
                Some(Err(_)) if is_excused => self.unneeded += 1,
                Some(Err(how)) => {
                    let place = allocation.node.as_ref().map(|node| format!(" on {node}"));
                    let message = format!("allocation {id}{} {how}", place.unwrap_or_default());
                    // An allocation that only got no work says nothing about its node.
                    if allocation.fault.is_some() || phase == Phase::Failed {
                        self.excluded.extend(allocation.node.clone().map(|node| (node, now_ms)));
                    }
                    if allocation.generation == self.generation {
                        self.fail(message.clone(), now_ms);
                    }
                    failures.push(message);
                }
                None => {}
            }
            if phase.is_live() {
                self.allocations.insert(name, allocation);
            }
        }
        failures
    }
}

#[cfg(test)]
mod tests;
