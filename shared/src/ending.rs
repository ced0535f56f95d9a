//! How a job, trial, stage, sweep or pipeline has ended, and what follows from that.
//!
//! ```text
//!   stored job ──▶ Ending of the job ──▶ of its trial ──▶ of its sweep ──┐
//!                          └──▶ of its stage ◀───────────────────────────┘
//!                                    └──▶ of its pipeline
//! ```
//!
//! An ending is derived and never stored. The released phases cannot express it: a job that was
//! stopped with a result has the phase `succeeded`. Each rule about a cause is a method of
//! [`StopCause`], so that other code need not name one.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::job_phase::JobPhase;
use crate::{PipelinePhase, StagePhase, SweepPhase, TrialView};

/// Way in which work has ended. In JSON: `{"kind": "stopped", "cause": "time_limit"}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "cause", rename_all = "snake_case")]
pub enum Ending {
    /// It did all its work.
    Complete,
    /// It, or a job on which its result rests, was ended before its last step.
    Stopped(StopCause),
    /// Its sweep ended it, because other trials were better.
    Pruned,
    /// It failed, or lacks a part that did.
    Failed,
    /// A user cancelled it, or stopped it before it had anything to keep.
    Cancelled,
}

/// Cause of a stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopCause {
    /// A user asked for it.
    User,
    /// The job has used the hours that its user's limits allow.
    TimeLimit,
    /// An error or a signal has ended the script of a loop.
    FailedScript,
    /// The gateway of a loop has stayed away, as after `kill -9`.
    LostGateway,
    /// A recording of `top` does not say, or names a later cause.
    #[serde(other)]
    Unknown,
}

impl StopCause {
    /// Returns why the kept weights are less than the user wanted, as a clause about the job;
    /// `None` if the user chose them, as far as is known.
    #[must_use]
    pub fn shortfall(self) -> Option<&'static str> {
        match self {
            Self::User | Self::Unknown => None,
            Self::TimeLimit => Some("it reached its time limit"),
            Self::FailedScript => Some("its script crashed or was interrupted"),
            Self::LostGateway => Some("its gateway did not come back"),
        }
    }

    /// Returns the word for a job with this cause.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::User | Self::TimeLimit | Self::LostGateway | Self::Unknown => "stopped",
            Self::FailedScript => "aborted",
        }
    }
}

impl Ending {
    /// Returns the ending of a job; `None` until it has ended.
    ///
    /// A stop that leaves no result cancels the job. Only a failed script is still worth naming then.
    #[must_use]
    pub fn of_job(phase: JobPhase, stop: Option<StopCause>) -> Option<Self> {
        Some(match (phase, stop) {
            (JobPhase::Queued | JobPhase::Assigned | JobPhase::Running | JobPhase::Paused, _) => {
                return None;
            }
            (JobPhase::Succeeded, None) => Self::Complete,
            (JobPhase::Succeeded, Some(cause))
            | (JobPhase::Cancelled, Some(cause @ StopCause::FailedScript)) => Self::Stopped(cause),
            (JobPhase::Cancelled, _) => Self::Cancelled,
            (JobPhase::Failed, _) => Self::Failed,
            (JobPhase::Pruned, _) => Self::Pruned,
        })
    }

    /// Returns the ending of a sweep; `None` until it has ended.
    ///
    /// A sweep `lacks_results` if it has lost trials or has no winner. `trials` are then the endings
    /// of the trials that failed or were cut short, and otherwise those of the ranked ones.
    #[must_use]
    pub fn of_sweep(
        phase: SweepPhase,
        lacks_results: bool,
        trials: impl IntoIterator<Item = Self>,
    ) -> Option<Self> {
        Some(match phase {
            SweepPhase::Running | SweepPhase::Paused => return None,
            SweepPhase::Cancelled => Self::Cancelled,
            SweepPhase::Ended if lacks_results => Self::worst(trials).or_failed(),
            SweepPhase::Ended => Self::worst(trials),
        })
    }

    /// Returns the ending of a pipeline; `None` until it has ended.
    #[must_use]
    pub fn of_pipeline(phase: PipelinePhase, stages: &[Status]) -> Option<Self> {
        let worst = Self::worst(stages.iter().filter_map(|stage| stage.ending));
        Some(match phase {
            PipelinePhase::Running => return None,
            PipelinePhase::Cancelled => Self::Cancelled,
            PipelinePhase::Failed => worst.or_failed(),
            PipelinePhase::Succeeded => worst,
        })
    }

    /// Returns what its parts make of a whole. A failure outweighs a limit, and that a user's stop.
    fn worst(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut worst = Self::Complete;
        for part in parts {
            match part {
                Self::Failed | Self::Cancelled => return Self::Failed,
                Self::Stopped(_) if worst.is_success() => worst = part,
                Self::Stopped(_) | Self::Complete | Self::Pruned => {}
            }
        }
        worst
    }

    /// Returns the ending of work that is known to lack a result: this one if it explains that.
    fn or_failed(self) -> Self {
        if self.is_success() { Self::Failed } else { self }
    }

    /// Returns whether the user has got what they asked for. A wait exits with 0 exactly then, and
    /// only such a result goes on to the next stage.
    #[must_use]
    pub fn is_success(self) -> bool {
        match self {
            Self::Complete => true,
            Self::Stopped(cause) => cause.shortfall().is_none(),
            Self::Pruned | Self::Failed | Self::Cancelled => false,
        }
    }

    /// Returns whether the result of a trial takes part in its sweep's ranking. A user's own stop
    /// asks for that, but a mean over seeds needs whole runs.
    #[must_use]
    pub fn is_ranked(self, is_in_mean: bool) -> bool {
        if is_in_mean { self == Self::Complete } else { self.is_success() }
    }

    /// Returns whether it is a stop, of any cause.
    #[must_use]
    pub fn is_stop(self) -> bool {
        matches!(self, Self::Stopped(_))
    }

    /// Describes a stop that the user did not want, such as "was stopped: it reached its time limit".
    #[must_use]
    pub fn unwanted_stop(self) -> Option<String> {
        let Self::Stopped(cause) = self else { return None };
        Some(format!("was {}: {}", cause.word(), cause.shortfall()?))
    }
}

/// Ending of a job, stage, sweep or pipeline, and the word that every view has for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Status {
    /// How it has ended; `null` until then, and for a stage that never began. Its `kind` is
    /// `complete`, `stopped`, `pruned`, `failed` or `cancelled`. A stop also has a `cause`: `user`,
    /// `time_limit`, `failed_script`, `lost_gateway`, or `unknown` if an old recording does not
    /// say.
    #[schemars(with = "serde_json::Value")]
    pub ending: Option<Ending>,
    /// `true` if it was asked to stop and has not ended yet; absent otherwise.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// The word in tables: its phase, unless the ending or a stop says more, as `stopping`,
    /// `stopped` and `aborted` do for a job. Empty if the coordinator states none.
    #[serde(rename = "status")]
    pub word: String,
}

impl Status {
    fn new(phase: &str, ending: Option<Ending>, stopping: bool) -> Self {
        let word = match ending {
            None if stopping => "stopping",
            Some(Ending::Stopped(cause)) => cause.word(),
            Some(Ending::Cancelled) => "cancelled",
            None | Some(Ending::Complete | Ending::Pruned | Ending::Failed) => phase,
        };
        Self { ending, stopping, word: word.into() }
    }

    /// Returns the status of a job, with the cause of its stop if it was asked to stop.
    #[must_use]
    pub fn of_job(phase: JobPhase, stop: Option<StopCause>) -> Self {
        Self::new(phase.as_str(), Ending::of_job(phase, stop), stop.is_some() && !phase.is_final())
    }

    /// Returns the status of a stage. `work` is the ending of its job or sweep, if that is known, and
    /// `is_stopping` says whether its job was asked to stop.
    #[must_use]
    pub fn of_stage(
        pipeline: PipelinePhase,
        stage: StagePhase,
        work: Option<Ending>,
        is_stopping: bool,
    ) -> Self {
        let work = work.unwrap_or(Ending::Complete);
        let (phase, ending) = match stage {
            // A stage that never began keeps its phase when its pipeline is cancelled.
            StagePhase::Waiting if pipeline != PipelinePhase::Running => {
                (StagePhase::Skipped, None)
            }
            StagePhase::Waiting | StagePhase::Running | StagePhase::Skipped => (stage, None),
            StagePhase::Succeeded | StagePhase::Reused => (stage, Some(work)),
            StagePhase::Failed => (stage, Some(work.or_failed())),
        };
        Self::new(phase.as_str(), ending, is_stopping && stage == StagePhase::Running)
    }

    /// Returns the status of a sweep or pipeline. Its phase hides a failure if it has some results.
    pub(crate) fn of_group(phase: &str, ending: Option<Ending>, stopping: bool) -> Self {
        let phase = if ending == Some(Ending::Failed) { "failed" } else { phase };
        Self::new(phase, ending, stopping)
    }

    /// Returns the word with its verb, such as "has failed" or "was stopped".
    #[must_use]
    pub fn clause(&self) -> String {
        let verb = match self.ending {
            None => "is",
            Some(Ending::Complete | Ending::Failed) => "has",
            Some(Ending::Stopped(_) | Ending::Pruned | Ending::Cancelled) => "was",
        };
        format!("{verb} {}", self.word)
    }

    /// Returns the word for a trial: that of its job, if it has one.
    #[must_use]
    pub fn word_of_trial<'a>(trial: &TrialView, job: Option<&'a Self>) -> &'a str {
        match job {
            Some(job) => &job.word,
            None if trial.excluded.is_some() => "excluded",
            None if trial.job.is_none() => "not begun",
            None => "removed",
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::Ending::{Cancelled, Complete, Failed, Pruned, Stopped};
    use super::StopCause::{FailedScript, TimeLimit, Unknown, User};
    use super::*;

    #[test]
    fn a_failure_of_a_loop_outweighs_that_of_its_script() {
        let phases =
            [JobPhase::Running, JobPhase::Succeeded, JobPhase::Cancelled, JobPhase::Failed];
        let words = phases.map(|phase| Status::of_job(phase, Some(FailedScript)).word);
        assert_eq!(words, ["stopping", "aborted", "aborted", "failed"]);
    }

    #[test]
    fn a_sweep_ends_as_the_worst_of_the_trials_that_matter() {
        for (lacks_results, trials, expected) in [
            (false, vec![Complete, Pruned], Complete),
            (false, vec![Complete, Stopped(User)], Stopped(User)),
            (true, vec![Stopped(TimeLimit), Stopped(User)], Stopped(TimeLimit)),
            (true, vec![Stopped(User), Stopped(TimeLimit)], Stopped(TimeLimit)),
            (true, vec![Stopped(TimeLimit), Failed], Failed),
            // A mean over seeds has lost the trial that a user stopped.
            (true, vec![Stopped(User)], Failed),
            (true, vec![], Failed),
        ] {
            let ending = Ending::of_sweep(SweepPhase::Ended, lacks_results, trials.clone());
            assert_eq!(ending, Some(expected), "{trials:?}");
        }
        assert_eq!(Ending::of_sweep(SweepPhase::Cancelled, true, [Failed]), Some(Cancelled));
        assert_eq!(Ending::of_sweep(SweepPhase::Paused, true, [Failed]), None);
    }

    #[test]
    fn a_pipeline_that_a_release_let_succeed_on_a_limit_is_no_success() {
        let phase = PipelinePhase::Succeeded;
        let stages = [Stopped(TimeLimit), Complete]
            .map(|job| Status::of_stage(phase, StagePhase::Succeeded, Some(job), false));
        assert_eq!([&stages[0].word, &stages[1].word], ["stopped", "succeeded"]);
        assert_eq!(Ending::of_pipeline(phase, &stages), Some(Stopped(TimeLimit)));
    }

    #[test]
    fn a_group_has_the_word_of_its_ending_or_else_its_phase() {
        for (phase, ending, stopping, expected) in [
            ("paused", None, false, "is paused"),
            ("running", None, true, "is stopping"),
            ("ended", Some(Complete), false, "has ended"),
            ("ended", Some(Stopped(TimeLimit)), false, "was stopped"),
            ("ended", Some(Failed), false, "has failed"),
            ("failed", Some(Stopped(TimeLimit)), false, "was stopped"),
            ("succeeded", Some(Failed), false, "has failed"),
            ("cancelled", Some(Cancelled), false, "was cancelled"),
        ] {
            assert_eq!(Status::of_group(phase, ending, stopping).clause(), expected);
        }
    }

    #[test]
    fn a_cause_of_a_later_version_is_read() {
        assert_eq!(json!(Stopped(TimeLimit)), json!({"kind": "stopped", "cause": "time_limit"}));
        assert_eq!(json!(Complete), json!({"kind": "complete"}));
        let later = json!({"kind": "stopped", "cause": "of_a_later_version"});
        assert_eq!(from_value::<Ending>(later).unwrap(), Stopped(Unknown));
    }
}
