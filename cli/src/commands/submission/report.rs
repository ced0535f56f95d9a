//! Output after a submission or a dry run.

use std::collections::HashMap;

use fleetune_proto::Client;
use fleetune_shared::ending::Ending;
use fleetune_shared::view::{JobPhase, JobSummary, JobView};
use fleetune_shared::{JobId, JobPlan, Prospect};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::args::SendArgs;
use crate::Failure;
use crate::fleet::{FollowMode, FollowedEvent, Submitted, follow, sandbox_warnings};
use crate::output::{
    Colour, ExplanationReport, JobCard, Mode, Output, Prediction, Show, Style, plan_summary,
    sanitize, sanitize_line, to_json,
};

impl SendArgs {
    pub(crate) fn follow_mode(&self) -> FollowMode {
        if self.follow { FollowMode::Everything } else { FollowMode::Progress }
    }

    /// Prints queued jobs, or follows one after the other to its end.
    pub(crate) async fn report(
        &self,
        client: &Client,
        submitted: &Submitted,
        output: &Output,
    ) -> Result<(), Failure> {
        if !self.waits() {
            return output.show(submitted);
        }
        self.timeout.limit(client, Box::pin(self.follow_each(client, submitted, output))).await
    }

    /// Does the waiting of [`Self::report`], without its time limit.
    pub(crate) async fn follow_each(
        &self,
        client: &Client,
        submitted: &Submitted,
        output: &Output,
    ) -> Result<(), Failure> {
        let mut outcome = Ok(());
        for id in submitted.ids() {
            let (job, history) = follow(client, id, self.follow_mode(), output).await?;
            let mut shown = job.clone();
            // The command's error has the whole message of the first failure.
            if output.mode == Mode::Table
                && outcome.is_ok()
                && job.phase == JobPhase::Failed
                && let Some(failure) = &mut shown.failure
            {
                failure.message = headline(&failure.message).to_owned();
            }
            let mut card = JobCard::of(&shown, &history);
            card.sandbox_warnings = sandbox_warnings(client, &job, output).await;
            match (output.mode, self.follow) {
                (Mode::Json, true) => {
                    output.event("", &to_json(&FollowedEvent::Job { job: card.json() }))?;
                }
                _ => output.show(&card)?,
            }
            outcome = outcome.and(require_success(&job));
        }
        outcome
    }
}

/// Returns the first line of a message, without a clause that announces the others.
fn headline(message: &str) -> &str {
    let first = message.lines().next().unwrap_or_default();
    first.strip_suffix(':').map_or(first, |it| it.rsplit_once("; ").map_or(it, |(head, _)| head))
}

/// Returns an error unless the ending of the job [is a success](Ending::is_success). One that a limit
/// or its script has cut short is none, even if it has a result.
pub(crate) fn require_success(job: &JobView) -> Result<(), Failure> {
    let id = job.id;
    match job.ending() {
        Some(Ending::Complete) => Ok(()),
        Some(ending @ Ending::Stopped(_)) => match ending.unwanted_stop() {
            Some(stop) => Err(cut_short(job, format!("job {id} {stop}"))),
            None => Ok(()),
        },
        Some(Ending::Cancelled) => {
            Err(Failure::new("cancelled", format!("job {id} was cancelled")))
        }
        Some(Ending::Pruned) => Err(Failure::new(
            "cancelled",
            format!(
                "job {id} was pruned: its sweep stopped it early, because other trials scored better"
            ),
        )),
        Some(Ending::Failed) | None => {
            let why = job.failure.as_ref().map_or("it did not succeed", |f| f.message.as_str());
            Err(Failure::new("job_failed", format!("job {id} failed: {}", sanitize(why)))
                .hint(format!("`fleetune job logs {id}` prints its log")))
        }
    }
}

/// Returns the error of a job that was cut short, with the way to use what it has kept.
fn cut_short(job: &JobView, message: String) -> Failure {
    let id = job.id;
    if job.phase == JobPhase::Cancelled {
        return Failure::new("cancelled", message);
    }
    Failure::new("job_failed", message).hint(if job.kind().resumes() {
        format!("the job keeps its progress, and `fleetune job resume {id}` continues it")
    } else {
        format!("`fleetune adapters pull {id} --out DIR` fetches the weights so far")
    })
}

/// Latest printed step of each job of a sweep or a pipeline, for `--follow`.
#[derive(Default)]
pub(crate) struct StepLines(HashMap<JobId, u64>);

impl StepLines {
    /// Prints the job's latest step as a note, if it is new.
    pub(crate) fn note(&mut self, job: &JobSummary, output: &Output) {
        let Some((step, loss)) = job.steps.zip(job.loss) else { return };
        if self.0.insert(job.id, step) != Some(step) {
            let of = job.steps_total.map_or_else(String::new, |total| format!("/{total}"));
            let (name, value) =
                job.rewards.as_ref().map_or(("loss", loss), |it| ("reward", it.reward));
            output.note(&format!("job {} step {step}{of}  {name} {value:.4}", job.id));
        }
    }
}

/// Result of a dry run; empty if no coordinator has answered.
#[derive(Default)]
pub(crate) struct Plans(pub(crate) Vec<JobPlan>, pub(crate) Prediction);

impl Plans {
    /// Returns the placement of the first job.
    pub(crate) fn first(&self) -> Option<ExplanationReport<'_>> {
        self.0.first().map(|job| ExplanationReport::new(&job.plan, None))
    }
}

/// With `--dry-run`, `pipeline`, `job retry`, `job resume`, `sweep best --submit`, `merge --fleet`
/// and `eval --fleet` print a list with an object for each job.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PlannedJob<'a> {
    /// The job's name.
    name: &'a str,
    /// `queued` means that the job would be accepted, and `awaits_permission` that it would wait
    /// until an owner allows its rewards. A stage can also have `fits_no_gpu`, for which a job is
    /// refused and a trial or stage is excluded or skipped, or `above_priority_limit`, for which it
    /// is refused.
    #[schemars(with = "Value")]
    prospect: &'a Prospect,
    /// [Where it would run](#why-a-job-waits).
    fleet: Value,
}

impl Show for Plans {
    fn table(&self, style: Style) -> String {
        if self.0.len() > 1 {
            return format!(
                "{}\n\n{}nothing was sent; `--json` has each job's memory and expected start, and the \
                 verdict of each GPU",
                plan_summary(&self.0, style),
                self.1.paragraph()
            );
        }
        let one = |job: &JobPlan| {
            let name = style.paint(Colour::Strong, &sanitize_line(&job.name));
            format!("{name}: {}\n\n", ExplanationReport::new(&job.plan, None).table(style))
        };
        self.0.iter().map(one).collect::<String>() + &self.1.paragraph() + "nothing was sent"
    }

    fn brief(&self, style: Style) -> String {
        let [job] = &self.0[..] else { return self.table(style) };
        let plan =
            ExplanationReport::new(&job.plan, None).of_plan(&sanitize_line(&job.name), style);
        let prediction = self.1.text().map(|text| text + "\n").unwrap_or_default();
        format!("{plan}\n{prediction}nothing was sent")
    }

    fn json(&self) -> Value {
        let one = |job: &JobPlan| {
            let fleet = ExplanationReport::new(&job.plan, None).json();
            to_json(&PlannedJob { name: &job.name, prospect: &job.prospect, fleet })
        };
        self.0.iter().map(one).collect()
    }

    fn quiet(&self) -> String {
        self.0.iter().map(|job| sanitize_line(&job.name)).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_headline_has_no_traceback() {
        assert_eq!(headline("KeyError: 'a'; its stderr ends with:\nTraceback"), "KeyError: 'a'");
        assert_eq!(headline("no memory; lower `r`"), "no memory; lower `r`");
    }
}
