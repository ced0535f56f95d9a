//! Rounds of the autoscaler: it asks the fleet and Slurm, lets the policy decide, and acts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fleetune_proto::Client;
use fleetune_shared::internal::{ALLOCATION_LABEL, GpuKind};

use super::folder::Folder;
use super::policy::{AgentRecord, Hold, Memory, Observation, Phase, Streak};
use super::slurm::Slurm;
use crate::Failure;
use crate::limits::AUTOSCALE_OUTAGES_MAX;
use crate::output::{Output, ScalingRound, local_time, own_clock_ms, sanitize_line};

pub(super) struct Scaler {
    pub(super) output: Output,
    pub(super) client: Client,
    pub(super) kind: GpuKind,
    pub(super) max: u32,
    pub(super) slurm: Slurm,
    pub(super) memory: Memory,
    /// Absent in a dry run, which changes nothing.
    pub(super) folder: Option<Folder>,
}

impl Scaler {
    /// Runs a round at each interval, or only one.
    pub(super) async fn run(mut self, interval: Option<Duration>) -> Result<(), Failure> {
        let mut shown: Option<ScalingRound> = None;
        if interval.is_some()
            && let Some(until_ms) = self.memory.outages.paused_until_ms(own_clock_ms())
        {
            let pause = describe(Hold::Pause { until_ms });
            self.warn(&format!("{pause}: {}", self.memory.outages.message));
        }
        loop {
            let mut refusal = None;
            if self.memory.outages.paused_until_ms(own_clock_ms()).is_none() {
                let before = self.memory.clone();
                let outcome = Box::pin(self.round()).await;
                match &outcome {
                    Ok(_) => self.memory.outages = Streak::default(),
                    Err(Failure::Error(report)) if report.code == "unavailable" => {
                        self.memory.outages.add(report.message.clone(), own_clock_ms());
                        if interval.is_some() {
                            self.warn(&format!(
                                "{}; nothing is submitted meanwhile",
                                report.message
                            ));
                        }
                    }
                    Err(_) => return outcome.map(drop),
                }
                if self.memory != before {
                    self.save()?;
                }
                if let Ok((round, failure)) = outcome {
                    refusal = failure;
                    if shown.as_ref() != Some(&round) {
                        let now_ms = own_clock_ms();
                        self.output.event(&round.line(now_ms), &round.json(now_ms))?;
                        shown = Some(round);
                    }
                }
                if self.memory.outages.count >= AUTOSCALE_OUTAGES_MAX {
                    return Err(self.outage());
                }
            }
            if self.memory.is_stopped() {
                return Err(self.stop());
            }
            match (refusal, interval) {
                (Some(why), Some(_)) => self.warn(&why),
                (Some(why), None) => {
                    return Err(Failure::new("refused", why).hint("check --sbatch and --script"));
                }
                (None, _) => {}
            }
            match interval {
                Some(interval) => tokio::time::sleep(interval).await,
                None if self.memory.outages.count > 0 => return Err(self.outage()),
                None => return Ok(()),
            }
        }
    }

    /// Returns what a round has done, and the message of a submission that has failed.
    async fn round(&mut self) -> Result<(ScalingRound, Option<String>), Failure> {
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
            });
        }
        let demand = fleetune_proto::internal::demand(&self.client, &self.kind).await?;
        let now_ms = own_clock_ms();
        let seen = Observation { now_ms, demand: demand.gpus, listings, busy_by_label, agents };
        let decision = self.memory.decide(&seen, self.max);
        for failure in &decision.failures {
            self.warn(failure);
        }

        let count = |phase| seen.listings.iter().filter(|it| it.phase == phase).count() as u32;
        let pending = seen.listings.iter().filter(|it| it.phase == Phase::Pending);
        let reasons: BTreeSet<&str> = pending.map(|it| it.reason.as_str()).collect();
        let reasons = reasons.into_iter().filter(|reason| *reason != "None");
        let mut notes: Vec<String> = reasons.map(|it| format!("Slurm's reason is {it}")).collect();
        notes.extend(decision.hold.map(describe));
        let mut round = ScalingRound {
            demand,
            running: count(Phase::Running) + count(Phase::Ending),
            pending: count(Phase::Pending),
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
            let answer = self.slurm.submit(&name).await;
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

    fn stop(&self) -> Failure {
        let Streak { count, message, .. } = &self.memory.failures;
        Failure::new("refused", format!("stopped after {count} failures in a row: {message}")).hint(
            "read the allocation's log, by default slurm-JOBID.out, and check --vram and --sbatch; \
             then run this command once with --reset",
        )
    }

    fn outage(&self) -> Failure {
        let outages = &self.memory.outages;
        let failure = Failure::new("unavailable", outages.message.clone())
            .within(&format!("failed rounds in a row: {}", outages.count));
        let next_ms = outages.paused_until_ms(own_clock_ms()).unwrap_or_else(own_clock_ms);
        failure.hint(format!(
            "nothing is submitted meanwhile; this command asks again from {} on, or at once with \
             --reset",
            local_time(next_ms)
        ))
    }
}

fn describe(hold: Hold) -> String {
    match hold {
        Hold::Stopped => "too many allocations have failed".into(),
        Hold::Pause { until_ms } => {
            format!("pausing until {} after a failure", local_time(until_ms))
        }
        Hold::Maximum => "--max is reached".into(),
        Hold::HourlyLimit => "the limit of submissions in an hour is reached".into(),
        Hold::Starting => "more follow when these have got work".into(),
    }
}
