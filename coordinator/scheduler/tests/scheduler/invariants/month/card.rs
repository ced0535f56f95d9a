//! A GPU and its trainer as they really are. The scheduler learns of them by offers and reports.

use fleetune_scheduler::calibration::step_rates::StepRates;
use fleetune_scheduler::state::{Job, Report};
use fleetune_shared::booking::BOOKABLE_LABEL;
use fleetune_shared::{
    ArtifactKind, Attempt, Availability, FailureKind, JobId, Offer, OwnerActivity,
};

use super::agenda::{DrawnJob, Scorer};
use crate::invariants::events::HOUR;
use crate::scenario::{artifact, finished, gpu};

/// Time from an assignment to the first step.
pub(super) const START_MS: u64 = 20_000;
/// Time between regular checkpoints.
const SAVE_MS: u64 = 2 * HOUR;
/// Time from a request to yield to the checkpoint.
pub(super) const YIELD_MS: u64 = 5_000;
/// Tokens of every step.
const STEP_TOKENS: f64 = 1_000.0;

#[derive(Default)]
pub(super) struct Card {
    pub(super) gib: f64,
    pub(super) step_ms: u64,
    /// Whether every attempt fails before its first step.
    pub(super) is_bad: bool,
    pub(super) has_owner: bool,
    pub(super) trainer: Option<Trainer>,
}

#[derive(Clone, Copy)]
pub(super) struct Trainer {
    pub(super) job: JobId,
    pub(super) attempt: Attempt,
    /// Step of the checkpoint from which it resumes.
    first: u64,
    /// Time of its next report, which waits while the agent has no leader.
    pub(super) due_ms: u64,
    drawn: DrawnJob,
    /// Time that the card computes for a step.
    step_ms: u64,
    began_ms: Option<u64>,
    yields: bool,
}

pub(super) fn saved_step(job: &Job) -> u64 {
    job.checkpoint.as_ref().map_or(0, |it| it.step)
}

impl Trainer {
    /// Returns the time from the attempt's start to the end of a step.
    fn ms_until(&self, step: u64) -> u64 {
        let scorer_ms = match self.drawn.scorer {
            Scorer::None => 0,
            Scorer::Validation { ms } | Scorer::Reward { ms } => ms,
        };
        let stall = self.drawn.stall.filter(|(at, _)| (self.first + 1..=step).contains(at));
        (step - self.first) * (self.step_ms + scorer_ms) + stall.map_or(0, |(_, ms)| ms)
    }

    pub(super) fn step(&self, now_ms: u64) -> u64 {
        let ran_ms = self.began_ms.map_or(0, |ms| now_ms - ms);
        let (mut done, mut undone) = (self.first, self.drawn.steps + 1);
        while done + 1 < undone {
            let middle = done.midpoint(undone);
            if self.ms_until(middle) <= ran_ms { done = middle } else { undone = middle }
        }
        done
    }

    /// Reports its last fifty steps, whose speeds scatter by a tenth.
    pub(super) fn report_steps(&self, rates: &mut StepRates, now_ms: u64) {
        let last = self.step(now_ms);
        for step in self.first.max(last.saturating_sub(50)) + 1..=last {
            let mut ms = self.ms_until(step) - self.ms_until(step - 1);
            if let Scorer::Validation { ms: between_ms } = self.drawn.scorer {
                ms -= between_ms;
            }
            let scatter = 0.9 + (step * 37 % 21) as f64 / 100.0;
            rates.add(step, scatter * STEP_TOKENS * 1e3 / ms as f64);
        }
    }

    pub(super) fn ask_to_yield(&mut self, now_ms: u64) {
        self.yields = true;
        self.due_ms = self.due_ms.min(now_ms + YIELD_MS);
    }
}

impl Card {
    pub(super) fn offer(&self) -> Offer {
        let availability = match self.has_owner {
            true => Availability::Owner { activity: OwnerActivity::Input, available_at_ms: None },
            false => Availability::Available,
        };
        Offer { availability, labels: [BOOKABLE_LABEL.to_owned()].into(), ..gpu(self.gib) }
    }

    pub(super) fn start(&mut self, job: &Job, drawn: DrawnJob, now_ms: u64) {
        assert!(self.trainer.is_none() && !self.has_owner, "job {} gets a GPU in use", job.id);
        self.trainer = Some(Trainer {
            job: job.id,
            attempt: job.attempt,
            first: saved_step(job),
            due_ms: now_ms + START_MS,
            drawn,
            step_ms: self.step_ms,
            began_ms: None,
            yields: false,
        });
    }

    /// Returns the reports of a trainer that is due. It is gone after its last one.
    pub(super) fn reports(&mut self, now_ms: u64) -> Vec<Report> {
        let mut trainer = self.trainer.take().unwrap();
        let (step, steps_total) = (trainer.step(now_ms), trainer.drawn.steps);
        if self.is_bad {
            let (kind, message) = (FailureKind::Machine, "disk full".into());
            return vec![Report::Failed { kind, message, vram_bytes_peak: None }];
        }
        if step == steps_total {
            return vec![finished()];
        }
        let report = match trainer.began_ms {
            None => Report::Started { steps_total },
            Some(_) => Report::Checkpoint { artifact: artifact(ArtifactKind::Checkpoint, step) },
        };
        if trainer.yields {
            return vec![
                report,
                Report::Released { message: String::new(), vram_bytes_peak: None },
            ];
        }
        let began_ms = *trainer.began_ms.get_or_insert(now_ms);
        trainer.due_ms = (now_ms + SAVE_MS).min(began_ms + trainer.ms_until(steps_total));
        self.trainer = Some(trainer);
        vec![report]
    }
}
