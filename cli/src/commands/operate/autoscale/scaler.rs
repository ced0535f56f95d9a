//! Rounds of the autoscaler: it asks the fleet and Slurm, lets the policy decide, and acts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fleetune_proto::Client;
use fleetune_shared::Availability;
use fleetune_shared::demand::{ALLOCATION_LABEL, Announcement, Demand};

use super::announced::Announced;
use super::folder::Folder;
use super::policy::{AgentRecord, Hold, Memory, Observation, Phase};
use super::slurm::{Slurm, refused};
use super::slurm_text::pending_note;
use crate::Failure;
use crate::output::{Output, ScalingRound, local_time, own_clock_ms, sanitize_line};

pub(super) struct Scaler {
    pub(super) output: Output,
    pub(super) client: Client,
    /// Kind and number of the GPUs that it brings.
    pub(super) supply: Announcement,
    pub(super) slurm: Slurm,
    pub(super) memory: Memory,
    /// Whether Slurm may have allocations that the memory lacks.
    pub(super) must_list: bool,
    /// Absent in a dry run, which changes nothing.
    pub(super) folder: Option<Folder>,
}

impl Scaler {
    /// Runs one round.
    pub(super) async fn run_once(mut self) -> Result<(), Failure> {
        let (round, refusal) = self.saved_round().await?;
        self.show(&round)?;
        refusal.map(refused).map_or(Ok(()), Err)
    }

    /// Runs a round at each interval. Only an error that does not pass by itself ends it.
    pub(super) async fn run_every(mut self, interval: Duration) -> Result<(), Failure> {
        let mut shown: Option<ScalingRound> = None;
        let mut outage: Option<String> = None;
        loop {
            match self.saved_round().await {
                Ok((round, refusal)) => {
                    if outage.take().is_some() || shown.as_ref() != Some(&round) {
                        self.show(&round)?;
                        shown = Some(round);
                    }
                    if let Some(why) = refusal {
                        self.warn(&why);
                    }
                }
                // Files and programs that one round has found come back, as after a full disk.
                Err(Failure::Error(report))
                    if report.code == "unavailable" || (report.code == "io" && shown.is_some()) =>
                {
                    if outage.as_ref() != Some(&report.message) {
                        self.warn(&format!("{}; nothing is submitted meanwhile", report.message));
                        outage = Some(report.message);
                    }
                }
                Err(failure) => return Err(failure),
            }
            tokio::time::sleep(interval).await;
        }
    }

    /// Runs a round, and stores what it has learned, also if it fails.
    async fn saved_round(&mut self) -> Result<(ScalingRound, Option<String>), Failure> {
        let before = self.memory.clone();
        let outcome = Box::pin(self.round()).await;
        if self.memory != before {
            self.save()?;
        }
        outcome
    }

    /// Tells the fleet which GPUs can come, unless it knows. Scaling also works without that.
    async fn announce(&mut self) -> Result<(), Failure> {
        self.supply.is_failing = self.memory.is_failing();
        let at_ms = own_clock_ms();
        let last = self.memory.announced.as_ref();
        if self.folder.is_none() || last.is_some_and(|it| it.covers(&self.supply, at_ms)) {
            return Ok(());
        }
        let refusal =
            match fleetune_proto::client::demand::announce(&self.client, &self.supply).await {
                Ok(()) => None,
                Err(error) if error.code.as_str() == "unavailable" => return Err(error.into()),
                Err(error) => Some(error.message),
            };
        let announced = Announced { announcement: self.supply.clone(), at_ms, refusal };
        if let Some(why) = announced.new_refusal(last) {
            self.warn(&format!("the fleet counts these GPUs only after they have joined: {why}"));
        }
        self.memory.announced = Some(announced);
        Ok(())
    }

    async fn demand(&self) -> Result<Demand, Failure> {
        Ok(fleetune_proto::client::demand::demand(&self.client, &self.supply.kind).await?)
    }

    /// Returns what a round has done, and the message of a submission that has failed.
    async fn round(&mut self) -> Result<(ScalingRound, Option<String>), Failure> {
        Box::pin(self.announce()).await?;
        // Sites ask not to poll Slurm without need.
        if !self.must_list && !self.memory.has_allocations() {
            let demand = Box::pin(self.demand()).await?;
            if demand.gpus == 0 {
                self.memory.note_empty_queue();
                return Ok((ScalingRound { demand, ..ScalingRound::default() }, None));
            }
        }
        // In this order, an agent that joins meanwhile leads to one submission too few, not too many.
        let listings = self.slurm.list(self.memory.clusters()).await?;
        let mut busy_by_label = BTreeMap::<String, bool>::new();
        let mut agents = Vec::new();
        for agent in self.client.agents().await? {
            let label = agent.offer.labels.iter().find_map(|it| it.strip_prefix(ALLOCATION_LABEL));
            if agent.connected
                && let Some(name) = label
            {
                *busy_by_label.entry(name.to_owned()).or_default() |= !agent.jobs.is_empty();
            }
            agents.push(AgentRecord {
                name: agent.name.to_string(),
                allocation: label.map(str::to_owned),
                attempts: agent.accuracy.attempts + agent.jobs.len() as u64,
                fault: fault_of(&agent.offer.availability),
            });
        }
        let demand = Box::pin(self.demand()).await?;
        let now_ms = own_clock_ms();
        let seen = Observation { now_ms, demand: demand.gpus, listings, busy_by_label, agents };
        let decision = self.memory.decide(&seen, self.supply.allocations_max);
        self.must_list = false;
        for failure in &decision.failures {
            self.warn(failure);
        }

        let count = |phase| seen.listings.iter().filter(|it| it.phase == phase).count() as u32;
        let pending = seen.listings.iter().filter(|it| it.phase.is_queued());
        let reasons: BTreeSet<&str> = pending.map(|it| it.reason.as_str()).collect();
        let reasons = reasons.into_iter().filter(|reason| *reason != "None");
        let mut notes: Vec<String> = reasons.map(pending_note).collect();
        notes.extend(decision.hold.map(|hold| describe(hold, &self.memory.failures.message)));
        let excluded = self.memory.excluded_nodes().join(",");
        if !excluded.is_empty() {
            notes.push(format!("keeping off {excluded} after a failure there"));
        }
        let mut round = ScalingRound {
            demand,
            running: count(Phase::Running) + count(Phase::Ending),
            pending: count(Phase::Pending) + count(Phase::Held),
            submitted: decision.submit,
            cancelled: decision.cancel.len() as u32,
            notes,
            dry_run: self.folder.is_none(),
        };
        let mut refusal = None;
        if !round.dry_run {
            for name in &decision.cancel {
                self.slurm.cancel(name, self.memory.cluster_of(name)).await?;
            }
            (round.submitted, refusal) = self.submit(decision.submit).await?;
        }
        Ok((round, refusal))
    }

    /// Submits allocations until one is not accepted. Returns how many were, and why that one was not.
    async fn submit(&mut self, count: u32) -> Result<(u32, Option<String>), Failure> {
        for accepted in 0..count {
            let name = self.slurm.new_name();
            self.memory.begin_submission(&name, own_clock_ms());
            self.save()?;
            let answer = self.slurm.submit(&name, &self.memory.excluded_nodes()).await;
            if let Some(failure) = self.memory.end_submission(&name, answer, own_clock_ms()) {
                return Ok((accepted, Some(failure)));
            }
        }
        Ok((count, None))
    }

    fn save(&self) -> Result<(), Failure> {
        self.folder.as_ref().map_or(Ok(()), |folder| folder.write(&self.memory))
    }

    fn warn(&self, text: &str) {
        self.output.warn(&sanitize_line(text));
    }

    fn show(&self, round: &ScalingRound) -> Result<(), Failure> {
        let now_ms = own_clock_ms();
        self.output.event(&round.line(now_ms), &round.json(now_ms))
    }
}

/// Describes the fault of an agent's machine, if the fleet knows one.
fn fault_of(availability: &Availability) -> Option<String> {
    match availability {
        Availability::Backoff { error, .. } => Some(error.clone()),
        Availability::DriverError { .. } => Some("its GPU's driver has reported an error".into()),
        Availability::GpuLost { .. } => Some("its GPU does not answer".into()),
        _ => None,
    }
}

/// Describes a hold. `failure` is the message of the last one.
fn describe(hold: Hold, failure: &str) -> String {
    match hold {
        Hold::Pause { until_ms } => {
            format!("pausing until {} after a failure: {failure}", local_time(until_ms))
        }
        Hold::Maximum => "--max is reached".into(),
        Hold::HourlyLimit => "the limit of submissions in an hour is reached".into(),
        Hold::Starting => "more follow when these have got work".into(),
    }
}
