//! Transitions of agents: they join, change their offers, and leave.

use std::collections::BTreeSet;

use fleetune_shared::{AgentName, GpuFamily, JobId, Offer};

use crate::state::bookings::booking::BookingEnding;
use crate::state::effect::{Outcome, done};
use crate::state::{
    ActiveAttempt, Agent, Allocations, Effect, Health, Job, Phase, Refusal, SecretHash, State,
    StopReason,
};

impl State {
    /// Returns whether an agent with this key may use the name: it is free, the agent had it
    /// before, or an admin has admitted the agent in place of an earlier one.
    #[must_use]
    pub fn may_join(&self, name: &AgentName, key_hash: &SecretHash) -> bool {
        self.agent(name).is_none_or(|agent| agent.key_hash == *key_hash)
            || self.access.key_of(name) == Some(key_hash)
    }

    /// Replaces the errors of agents in backoff, in a clone of the state that a view is made of.
    pub fn replace_agent_errors(&mut self, text: &str) {
        let failing = self.agents().filter(|agent| agent.health.is_on_probation());
        for name in failing.map(|agent| agent.name.clone()).collect::<Vec<_>>() {
            if let Some(error) = self.agents.get_mut(&name).and_then(|it| it.health.error_mut()) {
                text.clone_into(error);
            }
        }
    }

    pub(in crate::state) fn join(
        &mut self,
        name: AgentName,
        key_hash: [u8; 32],
        instance: u64,
        offer: Offer,
        active: &[ActiveAttempt],
        now_ms: u64,
    ) -> Outcome {
        if !self.may_join(&name, &key_hash) {
            return Err(Refusal::NameTaken(name));
        }
        let mut effects = vec![Effect::Replan];
        if self.agent(&name).is_some_and(|agent| agent.key_hash != key_hash) {
            effects = self.remove_agent(&name, now_ms)?.1;
        }
        let before = self.agents.get(&name);
        self.index.recache(&name, before.map(|agent| &agent.offer), &offer);
        match self.agents.get_mut(&name) {
            Some(agent) => {
                agent.set_offer(offer);
                agent.instance = instance;
                agent.present = true;
            }
            None => {
                let agent = Agent {
                    family: GpuFamily::of(&offer.gpu),
                    name: name.clone(),
                    key_hash,
                    instance,
                    offer,
                    draining: false,
                    paused: false,
                    present: true,
                    version: String::new(),
                    protocol: None,
                    joined_ms: 0,
                    health: Health::default(),
                    allocations: Allocations::default(),
                };
                self.agents.insert(name.clone(), agent.into());
            }
        }
        let here = self.agents.get(&name);
        let paused = here.is_some_and(|agent| agent.paused);
        let unavailable = here.is_some_and(|agent| agent.owner_availability().evicts_jobs());
        let mut fenced = Vec::new();
        // Fences attempts that the agent should not have, and repeats stop requests that still
        // apply.
        for active in active {
            let live = self.is_live(&name, active.job, active.attempt);
            let job = self.job(active.job);
            let (lease, stops) =
                (job.and_then(Job::lease), job.is_some_and(|it| it.stop.is_some()));
            let reason = match lease.filter(|_| live) {
                None => {
                    fenced.push(*active);
                    StopReason::Fenced
                }
                Some(_) if paused => StopReason::Owner,
                Some(lease) if stops || lease.preempted_by.is_some() => StopReason::Yield,
                Some(_) => continue,
            };
            let (job, attempt) = (active.job, active.attempt);
            effects.push(Effect::Stop { agent: name.clone(), job, attempt, reason });
        }
        match fenced.is_empty() {
            true => self.fenced.remove(&name),
            false => self.fenced.insert(name.clone(), fenced),
        };
        // Handles attempts that the agent should have but does not. A new assignment is sent again
        // if the GPU is available. A job whose trainer is gone, because the agent was restarted,
        // returns to the queue.
        let has = |job: &Job| active.iter().any(|h| h.job == job.id && h.attempt == job.attempt);
        let missing: Vec<_> = self.jobs_on(&name).filter(|job| !has(job)).map(|j| j.id).collect();
        self.record_agent_loss(&name, &missing, "was restarted while a job ran", now_ms);
        for id in missing {
            let Some(job) = self.jobs.get(&id) else { continue };
            let is_assigned = matches!(job.phase, Phase::Assigned(_));
            if is_assigned && !unavailable {
                effects.push(Effect::Start { agent: name.clone(), job: id, attempt: job.attempt });
            } else {
                let how = if is_assigned { "unavailable" } else { "restarted" };
                let why = format!("agent `{name}` was {how}");
                self.change(id, |job| job.mark_lost(why, now_ms));
                effects.push(Effect::JobChanged(id));
            }
        }
        done(effects)
    }

    pub(in crate::state) fn offer(&mut self, name: &AgentName, offer: Offer) -> Outcome {
        let agent = self.agents.get_mut(name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
        self.index.recache(name, Some(&agent.offer), &offer);
        agent.set_offer(offer);
        done(vec![Effect::Replan])
    }

    pub(in crate::state) fn leave(&mut self, name: &AgentName, now_ms: u64) -> Outcome {
        let agent = self.agents.get_mut(name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
        if std::mem::take(&mut agent.present) {
            self.end_allocation(name);
        }
        let lost: Vec<_> = self.jobs_on(name).map(|job| job.id).collect();
        self.record_agent_loss(name, &lost, "stopped responding while a job ran", now_ms);
        self.end_booking_on(name, BookingEnding::AgentLost);
        let mut effects = vec![Effect::Replan];
        for id in lost {
            self.change(id, |job| {
                job.mark_lost(format!("agent `{name}` stopped responding"), now_ms);
            });
            effects.push(Effect::JobChanged(id));
        }
        done(effects)
    }

    /// Records one machine failure for an agent that lost running jobs with its process or machine.
    fn record_agent_loss(&mut self, name: &AgentName, lost: &[JobId], how: &str, now_ms: u64) {
        let ran = |id: &&JobId| self.job(**id).is_some_and(Job::is_running);
        if let Some(job) = lost.iter().find(ran).map(|id| self.whole_job(*id))
            && let Some(agent) = self.agents.get_mut(name)
        {
            agent.health.record_failure(job, &format!("agent `{name}` {how}"), now_ms);
        }
    }

    pub(in crate::state) fn drain(&mut self, name: &AgentName, draining: bool) -> Outcome {
        let agent = self.agents.get_mut(name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
        agent.draining = draining;
        done(vec![Effect::Replan])
    }

    pub(in crate::state) fn pause(&mut self, name: &AgentName, paused: bool) -> Outcome {
        let agent = self.agents.get_mut(name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
        agent.paused = paused;
        if !paused {
            // A user who resumes an agent has checked its machine.
            agent.health = Health::default();
        }
        let mut effects = vec![Effect::Replan];
        if paused {
            self.end_booking_on(name, BookingEnding::Paused);
            for job in self.jobs_on(name) {
                effects.extend(job.stop(StopReason::Owner));
                effects.push(Effect::JobChanged(job.id));
            }
        }
        done(effects)
    }

    /// Removes an agent. Its jobs return to the queue.
    pub(in crate::state) fn remove_agent(&mut self, name: &AgentName, now_ms: u64) -> Outcome {
        let left = self.leave(name, now_ms)?;
        self.store_faults(name);
        self.lent_hours.remove(name);
        self.host_links.remove(name);
        self.fenced.remove(name);
        if let Some(agent) = self.agents.remove(name) {
            let nothing = Offer { blobs_cached: BTreeSet::new(), ..agent.offer.clone() };
            self.index.recache(name, Some(&agent.offer), &nothing);
        }
        Ok(left)
    }
}
