//! Application of entries, and the transitions that create and end jobs.

use std::mem::take;

use fleetune_shared::view::Explanation;
use fleetune_shared::{
    Annotation, AnnotationChange, Artifact, AttemptEnd, JobId, JobSpec, RequestId, UserName,
};

use crate::state::accounting::usage::reservation_usage;
use crate::state::effect::{Outcome, done};
use crate::state::log::record::Measured;
use crate::state::log::uptime::MeasuredSpan;
use crate::state::sweep::TrialUpdate;
use crate::state::{
    Applied, Command, Effect, Entry, Job, Phase, Refusal, Reply, State, StopReason, StopRequest,
    Submitted, TrialOf,
};

impl State {
    /// Decides and applies a command in one step, as a fleet without a log would. A refused command
    /// changes nothing.
    pub fn apply(&mut self, command: Command) -> Applied {
        self.apply_entry(self.decide(command))
    }

    /// Applies an entry of the log. A refused entry changes nothing but the time.
    pub fn apply_entry(&mut self, entry: Entry) -> Applied {
        self.with_records(entry, Self::apply_timed)
    }

    fn apply_timed(&mut self, mut entry: Entry) -> Applied {
        let Some(reading) = entry.clocks.take() else { return self.apply_untimed(entry) };
        let mut moved = self.read_clock(&reading);
        entry.changes.iter_mut().for_each(|change| change.set_now_ms(self.clock_ms));
        let unheard = self.uptime.unheard.clone();
        let (last_job, backup_ms) = (self.last_job(), entry.backup_ms);
        let earliest_ms = self.earliest_ms();
        let silent = entry
            .changes
            .first()
            .map(|first| self.note_silence(first, &reading))
            .unwrap_or_default();
        let (reply, mut effects) = match self.transition_once(entry) {
            Ok((reply, effects)) => {
                self.timeline.record(reading.stopwatch, last_job, backup_ms);
                self.timeline.earliest_ms = earliest_ms;
                moved.extend(silent.into_iter().filter(|job| self.end_silence(*job, &reading)));
                (Ok(reply), effects)
            }
            Err(refusal) => {
                self.uptime.unheard = unheard;
                (Err(refusal), Vec::new())
            }
        };
        effects.extend(moved.into_iter().map(Effect::JobChanged));
        Applied { reply, effects }
    }

    fn apply_untimed(&mut self, entry: Entry) -> Applied {
        let before_ms = self.clock_ms;
        let moved = self.advance_clock(entry.changes.iter().find_map(Command::now_ms).unwrap_or(0));
        let (reply, mut effects) = match self.transition_once(entry) {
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

    /// Applies an entry after the clock was advanced.
    pub(in crate::state) fn transition(&mut self, mut entry: Entry) -> Outcome {
        let (mut reply, mut effects) = (None, Vec::new());
        for change in take(&mut entry.changes) {
            let (own_reply, own_effects) = self.execute(change, &mut entry)?;
            reply.get_or_insert(own_reply);
            effects.extend(own_effects);
        }
        self.settle_workers(&mut effects);
        if !entry.keeps_checkpoints {
            self.discard_checkpoints(&effects);
        }
        Ok((reply.unwrap_or(Reply::Done), effects))
    }

    /// Applies a change. It takes the decisions out of its entry, so later changes get none.
    fn execute(&mut self, command: Command, entry: &mut Entry) -> Outcome {
        let (refusals, annotations) = (take(&mut entry.refusals), take(&mut entry.annotations));
        let (placement, consequences) = (entry.placement.take(), entry.consequences.take());
        let annotation =
            |at: usize| annotations.get(at).or(annotations.first()).cloned().unwrap_or_default();
        let refusal = refusals.first().map(|(_, why)| why.summary.clone());
        match command {
            Command::Submit { request, specs, now_ms } => {
                let jobs = specs.into_iter().zip((0..).map(annotation)).collect();
                Ok(self.submit(request, jobs, None, refusals, now_ms))
            }
            Command::Resume { request, spec, checkpoint, from, now_ms } => {
                let jobs = vec![(*spec, annotation(0))];
                Ok(self.submit(request, jobs, Some((&checkpoint, from)), refusals, now_ms))
            }
            Command::Cancel { job, now_ms } => self.cancel(job, now_ms),
            Command::Stop { job, keep, reason, now_ms } => {
                self.stop(job, StopRequest { keep, reason }, now_ms)
            }
            Command::EndStop { job, result, now_ms } => self.end_stop(job, result, now_ms),
            Command::SetPriority { job, priority } => self.set_priority(job, priority),
            Command::Annotate { job, change } => self.annotate(job, &change),
            Command::Loop { job, change, now_ms } => self.change_loop(job, change, now_ms),
            Command::ShareJob { job, user, shared } => self.share_job(job, user, shared),
            Command::Join {
                agent,
                key_hash,
                instance,
                offer,
                active,
                version,
                protocol,
                now_ms,
            } => {
                let joined = self.join(agent.clone(), key_hash, instance, offer, &active, now_ms);
                if let (Ok(_), Some(agent)) = (&joined, self.agents.get_mut(&agent)) {
                    (agent.version, agent.protocol, agent.joined_ms) = (version, protocol, now_ms);
                }
                joined
            }
            Command::Offer { agent, offer } => self.offer(&agent, offer),
            Command::AgentLost { agent, now_ms } => self.leave(&agent, now_ms),
            Command::Drain { agent, draining } => self.drain(&agent, draining),
            Command::Pause { agent, paused } => self.pause(&agent, paused),
            Command::Assign { job, agent, vram_bytes, .. } => {
                self.assign(job, agent, vram_bytes, placement)
            }
            Command::Preempt { job, waiting, .. } => self.preempt(job, waiting),
            Command::RemoveJobs { jobs } => self.remove_jobs(&jobs),
            Command::RemoveFiles { jobs, now_ms } => self.remove_files(&jobs, now_ms),
            Command::Forget { agent, now_ms } => self.forget_agent(&agent, now_ms),
            Command::Recover { jobs, last_job } => self.recover(jobs, last_job),
            Command::Access { change, now_ms } => {
                self.access.apply(change, now_ms).and_then(|()| done(Vec::new()))
            }
            Command::StartSweep { request, spec, now_ms } => {
                self.start_sweep(request, *spec, annotation(0), now_ms)
            }
            Command::BeginTrial { sweep, number, values, start, now_ms } => {
                self.begin_trial(&sweep, number, values, start, refusal, now_ms)
            }
            Command::PromoteTrial { sweep, number, until, copy, .. } => {
                self.promote_trial(&sweep, number, until, copy)
            }
            Command::EndSweep { sweep, note, now_ms } => self.end_sweep(&sweep, note, now_ms),
            Command::ChangeSweep { sweep, change, now_ms } => {
                self.change_sweep(&sweep, change, entry.keeps_pause, now_ms)
            }
            Command::StartPipeline { request, spec, now_ms } => {
                self.start_pipeline(request, *spec, annotation(0), now_ms)
            }
            Command::BeginStage { pipeline, stage, start, now_ms } => {
                self.begin_stage(&pipeline, stage, start, refusal, now_ms)
            }
            Command::EndPipeline { pipeline, phase, succeeded, now_ms } => {
                self.end_pipeline(&pipeline, phase, succeeded, now_ms)
            }
            Command::Limit { change } => self.change_limits(&change),
            Command::Clock { .. } => done(vec![Effect::Replan]),
            Command::Report { agent, job, attempt, report, now_ms } => {
                self.report(&agent, job, attempt, report, consequences, now_ms)
            }
            Command::Temporary(change) => self.change_temporary(change).map(with_replan),
            Command::KeepTags(tags) => self.keep_tags(tags).map(with_replan),
            Command::SweepControl(change) => self.control_sweep(change).map(with_replan),
            Command::AgentRecords(change) => self.change_records(change).map(with_replan),
            Command::Booking(change) => self.change_bookings(change).map(with_replan),
            Command::Move(planned) => self.begin_move(planned).map(with_replan),
            Command::Announce(autoscaler) => self.announce(*autoscaler).map(with_replan),
            Command::LentHours { agent, hours } => {
                self.set_lent_hours(agent, hours).map(with_replan)
            }
            Command::StopGroup(stop) => self.stop_group(&stop).map(with_replan),
            Command::Workers(change) => self.change_workers(change).map(with_replan),
            Command::HostLink { agent, link } => self.set_host_link(agent, link).map(with_replan),
            Command::PipelineControl(change) => self.control_pipeline(change).map(with_replan),
            Command::Registry(change) => self.change_registry(change).map(with_replan),
        }
    }

    fn submit(
        &mut self,
        request: RequestId,
        jobs: Vec<(JobSpec, Annotation)>,
        resumed: Option<(&Artifact, Option<JobId>)>,
        refusals: Vec<(usize, Explanation)>,
        now_ms: u64,
    ) -> (Reply, Vec<Effect>) {
        if let Some(outcomes) = self.requests.get(&request) {
            return (Reply::Submitted(outcomes.to_vec()), Vec::new());
        }
        let mut effects = vec![Effect::Replan];
        let mut refusals = refusals.into_iter().peekable();
        let outcomes: Vec<_> = jobs
            .into_iter()
            .enumerate()
            .map(|(position, (spec, annotation))| {
                if let Some((_, why)) = refusals.next_if(|(refused, _)| *refused == position) {
                    return Submitted::Refused(Box::new(why));
                }
                let id = self.accept(spec, None, annotation, now_ms);
                if let Some((checkpoint, from)) = resumed {
                    self.change(id, |job| {
                        (job.checkpoint, job.resumed_from) = (Some(checkpoint.clone()), from);
                    });
                }
                effects.push(Effect::JobChanged(id));
                Submitted::Accepted(id)
            })
            .collect();
        self.cache_reply(request, outcomes.clone());
        (Reply::Submitted(outcomes), effects)
    }

    /// Creates a job.
    pub(in crate::state) fn accept(
        &mut self,
        spec: JobSpec,
        trial: Option<TrialOf>,
        annotation: Annotation,
        now_ms: u64,
    ) -> JobId {
        self.next_job += 1;
        self.insert_job(Job {
            trial,
            annotation,
            ..Job::accepted(JobId(self.next_job), spec, now_ms)
        })
    }

    /// Adds a new job or worker.
    pub(in crate::state) fn insert_job(&mut self, mut job: Job) -> JobId {
        let id = job.id;
        job.caps = self.limits.caps(&job);
        self.index.add(&mut job);
        self.jobs.insert(id, job.into());
        self.index_sweep_of(id);
        id
    }

    fn cache_reply(&mut self, request: RequestId, outcomes: Vec<Submitted>) {
        // Refusals are not stored: a retry is refused again, and they are large (a verdict for
        // every GPU).
        if !outcomes.iter().any(|outcome| matches!(outcome, Submitted::Accepted(_))) {
            return;
        }
        self.next_answer += 1;
        self.requests.push(request, self.next_answer, outcomes);
    }

    fn share_job(&mut self, id: JobId, user: UserName, shared: bool) -> Outcome {
        self.jobs.get(&id).ok_or(Refusal::UnknownJob(id))?;
        self.change(id, |job| match shared {
            true => _ = job.readers.insert(user),
            false => _ = job.readers.remove(&user),
        });
        done(vec![Effect::JobChanged(id)])
    }

    fn annotate(&mut self, id: JobId, change: &AnnotationChange) -> Outcome {
        let changed = self.job(id).ok_or(Refusal::UnknownJob(id))?.annotation.changed(change);
        let changed =
            changed.map_err(|why| Refusal::Limit(format!("job {id} would have {why}")))?;
        self.change(id, |job| job.annotation = changed);
        done(vec![Effect::JobChanged(id)])
    }

    fn set_priority(&mut self, id: JobId, priority: i32) -> Outcome {
        self.unended_job(id)?;
        self.change(id, |job| job.spec.priority = priority);
        done(vec![Effect::JobChanged(id), Effect::Replan])
    }

    /// Returns a job that exists and has not ended.
    pub(in crate::state) fn unended_job(&self, id: JobId) -> Result<&Job, Refusal> {
        let job = self.jobs.get(&id).ok_or(Refusal::UnknownJob(id))?;
        if job.is_final() {
            return Err(Refusal::Ended { job: id, phase: job.phase.as_str() });
        }
        Ok(job)
    }

    pub(in crate::state) fn cancel(&mut self, id: JobId, now_ms: u64) -> Outcome {
        let mut effects = self.unended_job(id)?.stop(StopReason::Cancelled);
        self.change(id, |job| {
            job.record(AttemptEnd::Released, Measured::default(), now_ms);
            job.end(Phase::Cancelled, now_ms);
        });
        effects.extend([Effect::JobChanged(id), Effect::BlobsReleased(id), Effect::Replan]);
        done(effects)
    }

    fn recover(&mut self, jobs: Vec<Job>, last_job: JobId) -> Outcome {
        self.next_job = self.next_job.max(last_job.0);
        let mut effects = Vec::new();
        for mut job in jobs.into_iter().filter(Job::is_final) {
            let id = job.id;
            match self.job(id).map(Job::is_final) {
                Some(true) => continue,
                // The job ended after this database was copied.
                Some(false) => {
                    self.uptime.unheard.remove(&id);
                    self.change(id, |known| *known = job);
                }
                None => {
                    self.next_job = self.next_job.max(id.0);
                    self.ledger.add(&job, None);
                    self.index.add(&mut job);
                    self.jobs.insert(id, job.into());
                    self.index_sweep_of(id);
                }
            }
            effects.push(Effect::JobChanged(id));
        }
        done(effects)
    }

    /// Changes a job. All changes use this function: it updates derived data and the usage of the
    /// user.
    pub(in crate::state) fn change(&mut self, id: JobId, change: impl FnOnce(&mut Job)) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        self.index.remove(job);
        let former_sweep = job.spec.sweep.clone();
        let before = job.lease().cloned();
        if let Some(agent) = before.as_ref().and_then(|lease| self.agents.get_mut(&lease.agent)) {
            agent.allocations.remove(job);
        }
        let recorded = job.attempts.last().map(|record| record.attempt);
        change(job);
        let has_left_gpu = before.is_some() && job.lease().is_none();
        let unheard = has_left_gpu.then(|| self.uptime.unheard.remove(&id)).flatten();
        if let Some((ran, record)) = unheard.zip(job.attempts.last_mut()) {
            (record.started_ms, record.ended_ms) = (ran.from_ms, ran.to_ms);
        }
        job.caps = self.limits.caps(job);
        self.ledger.add(job, recorded);
        self.index.add(job);
        let update = TrialUpdate::of(job);
        match (job.lease(), before) {
            (Some(lease), _) => {
                if let Some(agent) = self.agents.get_mut(&lease.agent) {
                    agent.allocations.add(job, lease);
                }
            }
            (None, Some(lease)) => {
                let ran = unheard
                    .unwrap_or(MeasuredSpan { from_ms: lease.since_ms, to_ms: self.clock_ms });
                if let Some(sweep) =
                    job.spec.sweep.as_ref().and_then(|sweep| self.sweeps.get_mut(sweep))
                {
                    sweep.gpu_ms += ran.ms();
                }
                let had = reservation_usage(lease.vram_bytes.0, ran.from_ms, ran.to_ms);
                let usage = self.usages.entry(job.spec.user.clone()).or_default();
                *usage = usage.plus(had, self.clock_ms);
            }
            (None, None) => {}
        }
        if let Some(update) = update {
            self.update_trial(update);
        }
        // An import replaces the whole job.
        if let Some(name) = former_sweep {
            self.index_sweep(&name);
        }
        self.index_sweep_of(id);
    }
}

/// Asks for a planning round after a change, unless its effects do.
fn with_replan((reply, mut effects): (Reply, Vec<Effect>)) -> (Reply, Vec<Effect>) {
    if !effects.contains(&Effect::Replan) {
        effects.push(Effect::Replan);
    }
    (reply, effects)
}
