//! State transitions, one function for each command.

use fleetune_shared::{
    AgentName, Attempt, AttemptEnd, ByteSize, Estimate, FailureKind, GpuFamily, JobId, JobSpec,
    Offer, RequestId, UserName,
};

use super::admission;
use super::effect::{Outcome, done};
use super::record::{Measured, end_of};
use super::sweep::TrialUpdate;
use super::usage::reservation_usage;
use super::{
    ActiveAttempt, Agent, Allocations, Applied, Avoid, CachedReply, Command, Effect, Health, Job,
    Lease, Phase, Refusal, Reply, Report, ReservationBasis, ResourceRequest, State, StopReason,
    Submitted, TrialOf, anti_affinity,
};
use crate::oom_retry::{self, OomAttempt, RetryDecision};

/// Maximum number of stored replies to submissions.
const REQUESTS_MAX: usize = 1_000;
/// Maximum number of jobs in these replies. One reply can have a thousand.
const ANSWERED_JOBS_MAX: usize = 10_000;

impl State {
    /// Applies a command. A refused command changes nothing.
    pub fn apply(&mut self, command: Command) -> Applied {
        let before_ms = self.clock_ms;
        let moved = self.advance_clock(command.now_ms().unwrap_or(0));
        let outcome = match command {
            Command::Submit { request, specs, now_ms } => Ok(self.submit(request, specs, now_ms)),
            Command::Cancel { job, now_ms } => self.cancel(job, now_ms),
            Command::ShareJob { job, user, shared } => self.share_job(job, user, shared),
            Command::Join { agent, key_hash, instance, offer, active, version, now_ms } => {
                let joined = self.join(agent.clone(), key_hash, instance, offer, &active, now_ms);
                if let (Ok(_), Some(agent)) = (&joined, self.agents.get_mut(&agent)) {
                    (agent.version, agent.joined_ms) = (version, now_ms);
                }
                joined
            }
            Command::Offer { agent, offer } => self.offer(&agent, offer),
            Command::AgentLost { agent, now_ms } => self.leave(&agent, now_ms),
            Command::Drain { agent, draining } => self.drain(&agent, draining),
            Command::Pause { agent, paused } => self.pause(&agent, paused),
            Command::Assign { job, agent, vram_bytes, .. } => self.assign(job, agent, vram_bytes),
            Command::Preempt { job, waiting, .. } => self.preempt(job, waiting),
            Command::RemoveJobs { jobs } => self.remove_jobs(&jobs),
            Command::RemoveFiles { jobs, now_ms } => self.remove_files(&jobs, now_ms),
            Command::Forget { agent, now_ms } => self.forget_agent(&agent, now_ms),
            Command::Recover { jobs, last_job } => self.recover(jobs, last_job),
            Command::Access { change, now_ms } => {
                self.access.apply(change, now_ms).and_then(|()| done(Vec::new()))
            }
            Command::StartSweep { request, spec, now_ms } => {
                self.start_sweep(request, *spec, now_ms)
            }
            Command::BeginTrial { sweep, number, values, start, now_ms } => {
                self.begin_trial(&sweep, number, values, start, now_ms)
            }
            Command::PromoteTrial { sweep, number, until, copy, .. } => {
                self.promote_trial(&sweep, number, until, copy)
            }
            Command::EndSweep { sweep, note, now_ms } => self.end_sweep(&sweep, note, now_ms),
            Command::ChangeSweep { sweep, change, now_ms } => {
                self.change_sweep(&sweep, change, now_ms)
            }
            Command::StartPipeline { request, spec, now_ms } => {
                self.start_pipeline(request, *spec, now_ms)
            }
            Command::BeginStage { pipeline, stage, start, now_ms } => {
                self.begin_stage(&pipeline, stage, start, now_ms)
            }
            Command::EndPipeline { pipeline, phase, now_ms } => {
                self.end_pipeline(&pipeline, phase, now_ms)
            }
            Command::Clock { .. } => done(vec![Effect::Replan]),
            Command::Report { agent, job, attempt, report, now_ms } => {
                self.report(&agent, job, attempt, report, now_ms)
            }
        };
        let (reply, mut effects) = match outcome {
            Ok((reply, effects)) => (Ok(reply), effects),
            Err(refusal) => {
                // Shifted times stay shifted: the clock was set, regardless of the command.
                if moved.is_none() {
                    self.clock_ms = before_ms;
                }
                (Err(refusal), Vec::new())
            }
        };
        effects.extend(moved.into_iter().flatten().map(Effect::JobChanged));
        Applied { reply, effects }
    }

    fn submit(
        &mut self,
        request: RequestId,
        specs: Vec<JobSpec>,
        now_ms: u64,
    ) -> (Reply, Vec<Effect>) {
        if let Some(answered) = self.requests.get(&request) {
            return (Reply::Submitted(answered.outcomes.clone()), Vec::new());
        }
        let mut effects = vec![Effect::Replan];
        let outcomes: Vec<_> = specs
            .into_iter()
            .map(|spec| {
                if !self.fits_any_gpu(&spec) && !self.agents.is_empty() {
                    return Submitted::Refused(Box::new(admission::check(self, &spec)));
                }
                let id = self.accept(spec, None, now_ms);
                effects.push(Effect::JobChanged(id));
                Submitted::Accepted(id)
            })
            .collect();
        self.cache_reply(request, outcomes.clone());
        (Reply::Submitted(outcomes), effects)
    }

    /// Creates a job.
    pub(super) fn accept(&mut self, spec: JobSpec, trial: Option<TrialOf>, now_ms: u64) -> JobId {
        self.next_job += 1;
        let id = JobId(self.next_job);
        let job = Job { trial, ..Job::accepted(id, spec, now_ms) };
        self.index.add(&job);
        self.jobs.insert(id, job.into());
        id
    }

    fn cache_reply(&mut self, request: RequestId, outcomes: Vec<Submitted>) {
        // Refusals are not stored: a retry is refused again, and they are large (a verdict for
        // every GPU).
        if !outcomes.iter().any(|outcome| matches!(outcome, Submitted::Accepted(_))) {
            return;
        }
        let answered = self.requests.values().map(|answered| answered.outcomes.len());
        let mut jobs = outcomes.len() + answered.sum::<usize>();
        while self.requests.len() >= REQUESTS_MAX || jobs > ANSWERED_JOBS_MAX {
            let oldest = self.requests.iter().min_by_key(|(_, a)| a.order).map(|(r, _)| r.clone());
            let Some(oldest) = oldest.and_then(|oldest| self.requests.remove(&oldest)) else {
                break;
            };
            jobs -= oldest.outcomes.len();
        }
        self.next_answer += 1;
        let answered = CachedReply { order: self.next_answer, outcomes };
        self.requests.insert(request, answered.into());
    }

    fn share_job(&mut self, id: JobId, user: UserName, shared: bool) -> Outcome {
        self.jobs.get(&id).ok_or(Refusal::UnknownJob(id))?;
        self.change(id, |job| match shared {
            true => _ = job.readers.insert(user),
            false => _ = job.readers.remove(&user),
        });
        done(vec![Effect::JobChanged(id)])
    }

    pub(super) fn cancel(&mut self, id: JobId, now_ms: u64) -> Outcome {
        let job = self.jobs.get(&id).ok_or(Refusal::UnknownJob(id))?;
        if job.is_final() {
            return Err(Refusal::Ended { job: id, phase: job.phase.as_str() });
        }
        let mut effects = job.stop(StopReason::Cancelled);
        self.change(id, |job| {
            job.record(AttemptEnd::Released, Measured::default(), now_ms);
            job.end(Phase::Cancelled, now_ms);
        });
        effects.extend([Effect::JobChanged(id), Effect::BlobsReleased(id), Effect::Replan]);
        done(effects)
    }

    fn join(
        &mut self,
        name: AgentName,
        key_hash: [u8; 32],
        instance: u64,
        offer: Offer,
        active: &[ActiveAttempt],
        now_ms: u64,
    ) -> Outcome {
        let before = self.agents.get(&name);
        if before.is_some_and(|agent| agent.key_hash != key_hash) {
            return Err(Refusal::NameTaken(name));
        }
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
                    speed: 0,
                    version: String::new(),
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
        let mut effects = vec![Effect::Replan];
        // Fences attempts that the agent should not have, and repeats stop requests that still
        // apply.
        for active in active {
            let live = self.is_live(&name, active.job, active.attempt);
            let lease = self.job(active.job).and_then(Job::lease);
            let reason = match lease.filter(|_| live) {
                None => StopReason::Fenced,
                Some(_) if paused => StopReason::Owner,
                Some(lease) if lease.preempted_by.is_some() => StopReason::Yield,
                Some(_) => continue,
            };
            let (job, attempt) = (active.job, active.attempt);
            effects.push(Effect::Stop { agent: name.clone(), job, attempt, reason });
        }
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

    fn offer(&mut self, name: &AgentName, offer: Offer) -> Outcome {
        let agent = self.agents.get_mut(name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
        self.index.recache(name, Some(&agent.offer), &offer);
        agent.set_offer(offer);
        done(vec![Effect::Replan])
    }

    pub(super) fn leave(&mut self, name: &AgentName, now_ms: u64) -> Outcome {
        let agent = self.agents.get_mut(name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
        agent.present = false;
        let lost: Vec<_> = self.jobs_on(name).map(|job| job.id).collect();
        self.record_agent_loss(name, &lost, "stopped responding while a job ran", now_ms);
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
        if let Some(job) = lost.iter().find(ran)
            && let Some(agent) = self.agents.get_mut(name)
        {
            agent.health.record_failure(*job, &format!("agent `{name}` {how}"), now_ms);
        }
    }

    fn drain(&mut self, name: &AgentName, draining: bool) -> Outcome {
        let agent = self.agents.get_mut(name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
        agent.draining = draining;
        done(vec![Effect::Replan])
    }

    fn pause(&mut self, name: &AgentName, paused: bool) -> Outcome {
        let agent = self.agents.get_mut(name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
        agent.paused = paused;
        if !paused {
            // A user who resumes an agent has checked its machine.
            agent.health = Health::default();
        }
        let mut effects = vec![Effect::Replan];
        if paused {
            for job in self.jobs_on(name) {
                effects.extend(job.stop(StopReason::Owner));
                effects.push(Effect::JobChanged(job.id));
            }
        }
        done(effects)
    }

    fn assign(&mut self, id: JobId, name: AgentName, vram_bytes: ByteSize) -> Outcome {
        let refuse = |why: String| Refusal::Unplaceable { job: id, agent: name.clone(), why };
        let agent = self.agents.get(&name).ok_or_else(|| Refusal::UnknownAgent(name.clone()))?;
        if !agent.is_schedulable() || !agent.owner_availability().is_available() {
            return Err(refuse("the agent takes no new jobs".into()));
        }
        let open = agent.vram_bytes_available();
        if vram_bytes > open {
            return Err(refuse(format!("{vram_bytes} needed, {open} available")));
        }
        if !agent.has_slot() {
            return Err(refuse(format!(
                "it has {} jobs and takes no more",
                agent.allocations.jobs()
            )));
        }
        let job = self.jobs.get(&id).ok_or(Refusal::UnknownJob(id))?;
        if job.phase != Phase::Queued {
            return Err(refuse(format!("it is {}", job.phase.as_str())));
        }
        if let Some(unmet) =
            job.spec.requirements().and_then(|requirements| requirements.unmet(&agent.offer))
        {
            return Err(refuse(format!("the GPU {unmet}")));
        }
        if let Some(label) =
            anti_affinity(&job.spec).filter(|label| agent.allocations.has_label(label))
        {
            return Err(refuse(format!("it runs another job of `{label}`")));
        }
        let request = ResourceRequest::for_job(job);
        let family = agent.family;
        let basis = ReservationBasis {
            family,
            vram_bytes_estimated: job
                .estimate(family.device)
                .map(Estimate::total)
                .unwrap_or_default(),
            correction: self.correction(request.estimate_key, family),
        };
        let attempt = job.attempt.next();
        let since_ms = self.clock_ms;
        let lease = Lease {
            agent: name.clone(),
            vram_bytes,
            since_ms,
            ends_ms: self.ms_expected(job, agent).map(|ms| since_ms.saturating_add(ms)),
            preempted_by: None,
            basis,
        };
        self.change(id, |job| {
            job.attempt = attempt;
            job.progress = None;
            job.phase = Phase::Assigned(lease);
        });
        done(vec![Effect::Start { agent: name, job: id, attempt }, Effect::JobChanged(id)])
    }

    fn preempt(&mut self, id: JobId, waiting: JobId) -> Outcome {
        let refuse = |why: String| Err(Refusal::Unmovable { job: id, why });
        let job = self.jobs.get(&id).ok_or(Refusal::UnknownJob(id))?;
        let urgent = self.jobs.get(&waiting).ok_or(Refusal::UnknownJob(waiting))?;
        let Phase::Running(lease) = &job.phase else {
            return refuse(format!("it is {}", job.phase.as_str()));
        };
        if urgent.phase != Phase::Queued {
            return refuse(format!("job {waiting} is {}", urgent.phase.as_str()));
        }
        if urgent.spec.priority <= job.spec.priority {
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

    fn recover(&mut self, jobs: Vec<Job>, last_job: JobId) -> Outcome {
        self.next_job = self.next_job.max(last_job.0);
        let mut effects = Vec::new();
        for job in jobs.into_iter().filter(Job::is_final) {
            let id = job.id;
            match self.job(id).map(Job::is_final) {
                Some(true) => continue,
                // The job ended after this database was copied.
                Some(false) => self.change(id, |known| *known = job),
                None => {
                    self.next_job = self.next_job.max(id.0);
                    self.index.add(&job);
                    self.jobs.insert(id, job.into());
                }
            }
            effects.push(Effect::JobChanged(id));
        }
        done(effects)
    }

    /// Changes a job. All changes use this function: it updates derived data and the usage of the
    /// user.
    pub(super) fn change(&mut self, id: JobId, change: impl FnOnce(&mut Job)) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        self.index.remove(job);
        let before = job.lease().cloned();
        if let Some(agent) = before.as_ref().and_then(|lease| self.agents.get_mut(&lease.agent)) {
            agent.allocations.remove(job);
        }
        change(job);
        self.index.add(job);
        let update = TrialUpdate::of(job);
        match (job.lease(), before) {
            (Some(lease), _) => {
                if let Some(agent) = self.agents.get_mut(&lease.agent) {
                    agent.allocations.add(job, lease);
                }
            }
            (None, Some(lease)) => {
                if let Some(sweep) =
                    job.spec.sweep.as_ref().and_then(|sweep| self.sweeps.get_mut(sweep))
                {
                    sweep.gpu_ms += self.clock_ms.saturating_sub(lease.since_ms);
                }
                let had = reservation_usage(lease.vram_bytes.0, lease.since_ms, self.clock_ms);
                let usage = self.usages.entry(job.spec.user.clone()).or_default();
                *usage = usage.plus(had, self.clock_ms);
            }
            (None, None) => {}
        }
        if let Some(update) = update {
            self.update_trial(update);
        }
    }

    fn report(
        &mut self,
        agent: &AgentName,
        id: JobId,
        attempt: Attempt,
        report: Report,
        now_ms: u64,
    ) -> Outcome {
        let live = self.is_live(agent, id, attempt);
        let job = self.jobs.get(&id).ok_or(Refusal::UnknownJob(id))?;
        if !live {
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
        }
        if let Some((key, sample)) =
            end_of(&report).and_then(|end| job.sample(end, Measured::of(&report)))
        {
            self.corrections.record(key, sample);
        }
        if let Report::Finished { .. } = &report
            && let Some((family, estimate_key, speed)) = job.speed(now_ms)
        {
            self.speeds.record(family, estimate_key, speed);
        }
        let mut effects = vec![Effect::JobChanged(id)];
        let here = self.agents.get_mut(agent);
        let mut unreadable = None;
        match &report {
            Report::Started { .. } => {}
            Report::Checkpoint { artifact } => {
                if let Some(here) = here.filter(|_| job.is_progress(artifact)) {
                    here.health = Health::default();
                }
                effects.push(Effect::BlobsReleased(id));
            }
            Report::Finished { summary, .. } => {
                if let Some(here) = here {
                    here.health = Health::default();
                    here.record_speed(&job.spec, summary);
                }
                effects.extend([Effect::BlobsReleased(id), Effect::Replan]);
            }
            Report::Failed { kind: FailureKind::Machine | FailureKind::Hung, message, .. } => {
                if let Some(here) = here {
                    here.health.record_failure(id, message, now_ms);
                }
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
        let next = self.after_out_of_memory(job, &report);
        if matches!(next, Some(RetryDecision::Refuse(_))) {
            effects.push(Effect::BlobsReleased(id));
        }
        self.change(id, |job| {
            job.apply_report(agent, report, next, now_ms);
            job.avoids.extend(unreadable.map(|avoid| (agent.clone(), avoid)));
        });
        self.predict_end(id, now_ms);
        self.clear_agents_of(id);
        done(effects)
    }

    /// Removes the failures of a job that failed on several machines: the job itself is the likely
    /// cause.
    fn clear_agents_of(&mut self, id: JobId) {
        let given_up = self.jobs.get(&id).filter(|job| job.phase == Phase::Failed);
        let failed_on = given_up.map(|job| job.avoids.keys()).filter(|agents| agents.len() > 1);
        for name in failed_on.into_iter().flatten() {
            if let Some(agent) = self.agents.get_mut(name) {
                agent.health.clear_failures_of(id);
            }
        }
    }

    /// Predicts the end of a job once its trainer has reported the number of steps.
    fn predict_end(&mut self, id: JobId, now_ms: u64) {
        let remaining_ms = self.jobs.get(&id).and_then(|job| {
            let Phase::Running(Lease { agent, ends_ms: None, .. }) = &job.phase else {
                return None;
            };
            self.ms_expected(job, self.agents.get(agent)?)
        });
        let Some(ms) = remaining_ms else { return };
        self.change(id, |job| {
            if let Phase::Running(lease) = &mut job.phase {
                lease.ends_ms = Some(now_ms.saturating_add(ms));
            }
        });
    }

    /// Returns the decision for a job that ran out of memory; `None` for other reports.
    fn after_out_of_memory(&self, job: &Job, report: &Report) -> Option<RetryDecision> {
        let Report::OutOfMemory { vram_bytes_peak: peak, .. } = report else { return None };
        let lease = job.lease()?;
        let tried = OomAttempt {
            device: lease.basis.family.device,
            reserved: lease.vram_bytes,
            estimated: job.sized_at(lease),
            peak: peak.map(|peak| peak.bytes),
        };
        Some(oom_retry::next(&job.spec, &job.oom_retry, tried, self.largest_gpu(&job.spec)))
    }

    fn is_live(&self, agent: &AgentName, id: JobId, attempt: Attempt) -> bool {
        self.jobs.get(&id).is_some_and(|job| {
            job.attempt == attempt && job.lease().is_some_and(|lease| lease.agent == *agent)
        })
    }
}
