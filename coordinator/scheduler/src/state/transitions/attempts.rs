//! Transitions of attempts: assignment, preemption and reports.

use fleetune_shared::{AgentName, Attempt, ByteSize, FailureKind, JobId};

use crate::oom_retry::RetryDecision;
use crate::state::effect::{Outcome, done};
use crate::state::log::entry::{Consequences, Placement};
use crate::state::{Avoid, Effect, Health, Lease, Phase, Refusal, Report, State, StopReason};

impl State {
    pub(in crate::state) fn assign(
        &mut self,
        id: JobId,
        name: AgentName,
        vram_bytes: ByteSize,
        placement: Option<Placement>,
    ) -> Outcome {
        let refuse = |why: String| Refusal::Unplaceable { job: id, agent: name.clone(), why };
        let agent = self.agents.get(&name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
        if !agent.is_schedulable() || !agent.owner_availability().is_available() {
            return Err(refuse("the agent takes no new jobs".into()));
        }
        if self.booking_on(&name).is_some() {
            return Err(refuse("the GPU is booked".into()));
        }
        let job = self.jobs.get(&id).ok_or(Refusal::UnknownJob(id))?;
        let Some(placement) = placement.filter(|it| it.joined_ms == agent.joined_ms) else {
            let unmet = job.spec.requirements().and_then(|asked| asked.unmet(&agent.offer));
            return Err(refuse(format!("the GPU {}", unmet.as_deref().unwrap_or("has changed"))));
        };
        let taken = [
            placement.vram_bytes_margin.0,
            agent.offer.vram_bytes_foreign.0,
            agent.allocations.vram_bytes,
        ];
        let open = ByteSize(
            taken.into_iter().fold(agent.offer.gpu.vram_bytes_total.0, u64::saturating_sub),
        );
        if vram_bytes > open {
            return Err(refuse(format!("{vram_bytes} needed, {open} available")));
        }
        if !agent.has_slot() {
            return Err(refuse(format!(
                "it has {} jobs and takes no more",
                agent.allocations.jobs()
            )));
        }
        let is_open = match placement.joins {
            Some(attempt) => job.is_lead() && job.attempt == attempt,
            None => job.phase == Phase::Queued,
        };
        if !is_open {
            return Err(refuse(format!("it is {}", job.phase.as_str())));
        }
        if job.stop.is_some() {
            return Err(refuse("it stops".into()));
        }
        if self.is_at_gpu_limit(&job.spec) {
            return Err(refuse("its user is at the limit of GPUs".into()));
        }
        if let Some(label) =
            job.spec.anti_affinity().filter(|label| agent.allocations.has_label(label))
        {
            return Err(refuse(format!("it runs another job of `{label}`")));
        }
        let attempt = placement.joins.unwrap_or_else(|| job.attempt.max(placement.fenced).next());
        let since_ms = self.clock_ms;
        let lease = Lease {
            agent: name.clone(),
            vram_bytes,
            since_ms,
            ends_ms: placement.duration_ms.map(|ms| since_ms.saturating_add(ms)),
            preempted_by: None,
            basis: placement.basis,
        };
        let id = self.assignee(id, &placement);
        self.change(id, |job| {
            job.attempt = attempt;
            job.progress = None;
            job.phase = Phase::Assigned(lease);
        });
        let mut effects =
            vec![Effect::Start { agent: name, job: id, attempt }, Effect::JobChanged(id)];
        // The plan that completes a move places no other job.
        effects.extend(self.moves.contains_key(&id).then_some(Effect::Replan));
        done(effects)
    }

    pub(in crate::state) fn preempt(&mut self, id: JobId, waiting: JobId) -> Outcome {
        let refuse = |why: String| Err(Refusal::Unmovable { job: id, why });
        let job = self.jobs.get(&id).ok_or(Refusal::UnknownJob(id))?;
        let urgent = self.jobs.get(&waiting).ok_or(Refusal::UnknownJob(waiting))?;
        let Phase::Running(lease) = &job.phase else {
            return refuse(format!("it is {}", job.phase.as_str()));
        };
        if !urgent.is_waiting() {
            return refuse(format!("job {waiting} is {}", urgent.phase.as_str()));
        }
        if urgent.priority() <= job.priority() {
            return refuse(format!("job {waiting} is no more urgent"));
        }
        if let Some(other) = lease.preempted_by {
            return refuse(format!("it was already preempted for job {other}"));
        }
        let effects = job.stop(StopReason::Yield);
        self.change(id, |job| {
            if let Phase::Running(lease) = &mut job.phase {
                lease.preempted_by = Some(waiting);
            }
        });
        done(
            effects
                .into_iter()
                .chain([Effect::JobChanged(id), Effect::JobChanged(waiting), Effect::Replan])
                .collect(),
        )
    }

    pub(in crate::state) fn report(
        &mut self,
        agent: &AgentName,
        id: JobId,
        attempt: Attempt,
        report: Report,
        consequences: Option<Consequences>,
        now_ms: u64,
    ) -> Outcome {
        let live = self.is_live(agent, id, attempt);
        let job = self.jobs.get(&id).ok_or(Refusal::UnknownJob(id))?;
        let Some(decided) = consequences.filter(|_| live) else {
            // Acknowledges a published result again, as the first acknowledgement may be lost.
            if job.published(agent, attempt, &report) {
                return done(Vec::new());
            }
            return Err(Refusal::Stale {
                job: id,
                agent: agent.clone(),
                attempt,
                live: job.attempt,
            });
        };
        let (report, whole) = (self.note_worker_start(id, report), self.whole_job(id));
        let job = self.jobs.get(&id).ok_or(Refusal::UnknownJob(id))?;
        // An agent that stayed connected through a gap sends no `Join` that would end it.
        self.uptime.unheard.remove(&id);
        if let Some((key, sample)) = decided.sample {
            self.corrections.record_job(key, decided.images, sample);
        }
        if let Some((card, family, change)) = decided.timing.as_deref() {
            self.timings.apply(*card, *family, change.clone(), decided.keeps_kinds);
        }
        let mut effects = vec![Effect::JobChanged(id)];
        let here = self.agents.get_mut(agent);
        let mut unreadable = None;
        match &report {
            // A server has no checkpoint or result that would show the machine's health.
            Report::Started { .. } => {
                if let Some(here) = here
                    && job.spec.kind().serves()
                {
                    here.health = Health::default();
                }
            }
            Report::Checkpoint { artifact } => {
                if let Some(here) = here.filter(|_| job.is_progress(artifact)) {
                    here.health = Health::default();
                }
                effects.push(Effect::BlobsReleased(id));
            }
            Report::Finished { .. } => {
                if let Some(here) = here {
                    here.health = Health::default();
                }
                effects.extend([Effect::BlobsReleased(id), Effect::Replan]);
            }
            Report::Failed { kind: FailureKind::Machine | FailureKind::Hung, message, .. } => {
                if let Some(here) = here {
                    here.health.record_failure(whole, message, now_ms);
                }
                let machines = &mut self.temporary_agents.machines;
                machines.record_failure(agent, whole, job.machine_failures, self.clock_ms);
                effects.push(Effect::Replan);
            }
            Report::Unreadable { .. } => {
                unreadable = here.map(|here| Avoid::Unreadable { joined_ms: here.joined_ms });
                effects.push(Effect::Replan);
            }
            Report::OutOfMemory { .. } | Report::Released { .. } => effects.push(Effect::Replan),
            Report::Failed { .. } => {
                effects.extend([Effect::BlobsReleased(id), Effect::Replan]);
            }
        }
        if matches!(decided.oom_retry, Some(RetryDecision::Refuse(_))) {
            effects.push(Effect::BlobsReleased(id));
        }
        self.change(id, |job| {
            job.apply_report(agent, report, decided, now_ms);
            job.avoids.extend(unreadable.map(|avoid| (agent.clone(), avoid)));
        });
        self.clear_machines_of(id);
        done(effects)
    }

    pub(in crate::state) fn is_live(&self, agent: &AgentName, id: JobId, attempt: Attempt) -> bool {
        self.jobs.get(&id).is_some_and(|job| {
            job.attempt == attempt && job.lease().is_some_and(|lease| lease.agent == *agent)
        })
    }
}
