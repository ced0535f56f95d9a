//! Pipelines as tables and JSON.

use std::collections::BTreeMap;

use fleetune_card::figures::kept;
use fleetune_proto::{Client, ClientError};
use fleetune_shared::ending::Ending;
use fleetune_shared::tool_use::ToolUse;
use fleetune_shared::view::{JobSummary, JobView};
use fleetune_shared::view_query::Importances;
use fleetune_shared::{JobId, Notice, PipelinePhase, PipelineView, StagePhase, StageView};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use crate::Failure;
use crate::failure::NOT_PROMOTED;
use crate::fleet::{logged_warnings, warn_of_incomparable_stages};
use crate::output::time::{end_line, expected_end, now_ms};
use crate::output::{
    Colour, Field, Output, Show, Style, Table, describe_stopped, ending_colour, placement,
    promotion_lines, sanitize_line, scores, to_json,
};

/// Advice for a pipeline that was stopped or cancelled.
pub(super) const RERUN: &str = "if you submit its file again, finished stages are reused, and each stopped \
    job or trial continues from its checkpoint";

/// Advice for a pipeline whose sweeps have lost trials.
const RETRY_TRIALS: &str = "`fleetune sweep show` says why; if you submit the file again, only the \
    trials that did not finish are trained";

fn colour(phase: StagePhase) -> Colour {
    match phase {
        StagePhase::Waiting => Colour::Waiting,
        StagePhase::Running => Colour::Active,
        StagePhase::Succeeded | StagePhase::Reused => Colour::Good,
        StagePhase::Failed => Colour::Bad,
        StagePhase::Skipped => Colour::Quiet,
    }
}

/// Returns the numbers of the stages that are done, running and waiting. After the pipeline's end,
/// none waits, though a stage that never began keeps that phase.
fn stage_counts(pipeline: &PipelineView) -> [usize; 3] {
    let count = |phase| pipeline.stages.iter().filter(|stage| stage.phase == phase).count();
    let done = count(StagePhase::Succeeded) + count(StagePhase::Reused);
    let is_running = pipeline.phase == PipelinePhase::Running;
    [done, count(StagePhase::Running), if is_running { count(StagePhase::Waiting) } else { 0 }]
}

/// Stages of a pipeline.
pub(super) struct PipelineCard {
    pipeline: PipelineView,
    /// Jobs of the stages that the user may read.
    pub(super) jobs: BTreeMap<JobId, JobSummary>,
    details: Vec<JobView>,
}

impl PipelineCard {
    pub(super) async fn fetch(client: &Client, pipeline: PipelineView) -> Result<Self, Failure> {
        let ids: Vec<JobId> = pipeline.stages.iter().filter_map(|stage| stage.job).collect();
        let details = client.readable_jobs(&ids).await?;
        let jobs = details.iter().map(|job| (job.id, job.into())).collect();
        Ok(Self { pipeline, jobs, details })
    }

    /// Prints the stages, and then their warnings, such as of leaked test rows or a result that
    /// is worse than its start.
    pub(super) async fn show(&self, client: &Client, output: &Output) -> Result<(), Failure> {
        output.show(self)?;
        for stage in &self.pipeline.stages {
            let Some(job) = self.details(stage) else { continue };
            if job.was_stopped() || job.is_stopping() {
                output.note(&describe_stopped(job, None));
            }
            let warnings = warnings_of(client, stage, job).await;
            let unread = |why: ClientError| vec![format!("its warnings are unread: {why}")];
            for text in warnings.unwrap_or_else(unread) {
                output.notice(&Notice::warning(format!("stage `{}`: {text}", stage.name)));
            }
        }
        // A stage that needs no other measures a base, which is asked in its own way on purpose.
        let of_results = self.pipeline.stages.iter().filter(|stage| !stage.needs.is_empty());
        let jobs = of_results.filter_map(|stage| self.details(stage));
        let evaluations = jobs.filter(|job| job.kind().makes_scores());
        let evaluations = evaluations.map(|job| (job.id, job.clone())).collect();
        Box::pin(warn_of_incomparable_stages(client, evaluations, output)).await;
        Ok(())
    }

    /// Returns an error unless the ending of the pipeline [is a success](Ending::is_success).
    pub(super) fn require_success(&self) -> Result<(), Failure> {
        let failure = |message: String| Failure::new("job_failed", message);
        if let Some(withheld) = self.pipeline.promotions.iter().find(|it| !it.has_alias()) {
            return Err(Failure::new("not_promoted", withheld.summary()).status(NOT_PROMOTED));
        }
        let lost = self.pipeline.lost_trials;
        match self.pipeline.ending {
            Some(ending) if ending.is_success() => Ok(()),
            Some(Ending::Cancelled) => {
                Err(failure("the pipeline was cancelled".into()).hint(RERUN))
            }
            _ if self.pipeline.phase == PipelinePhase::Succeeded && lost > 0 => Err(failure(
                format!("all stages have results, but {lost} of their trials did not finish"),
            )
            .hint(RETRY_TRIALS)),
            Some(ending @ Ending::Stopped(_)) => Err(self.cut_short(ending)),
            _ => Err(failure(format!("the pipeline {}", self.pipeline.status().clause()))),
        }
    }

    /// Returns the error of a pipeline that has its `ending` from a stopped stage.
    fn cut_short(&self, ending: Ending) -> Failure {
        let stage = self.first_stage(|it| it == ending);
        let name = stage.map_or_else(String::new, |stage| sanitize_line(&stage.name));
        let stop = ending.unwanted_stop().unwrap_or_default();
        Failure::new("job_failed", format!("stage `{name}` {stop}")).hint(RERUN)
    }

    fn first_stage(&self, has_ended_so: impl Fn(Ending) -> bool) -> Option<&StageView> {
        let mut stages = self.pipeline.stages.iter().zip(&self.pipeline.stage_statuses);
        stages.find(|(_, status)| status.ending.is_some_and(&has_ended_so)).map(|it| it.0)
    }

    fn job(&self, stage: &StageView) -> Option<&JobSummary> {
        self.jobs.get(&stage.job?)
    }

    fn details(&self, stage: &StageView) -> Option<&JobView> {
        self.details.iter().find(|job| Some(job.id) == stage.job)
    }
}

/// Returns what a job has kept and measured.
fn outcome(job: &JobView) -> String {
    let generated = if job.kind().makes_rows() { job.summary.as_ref() } else { None };
    let mut parts = Vec::from_iter(generated.map(|it| kept(it.rows, it.results.keys())));
    parts.push(scores(&JobSummary::from(job)));
    parts.extend(job.summary.iter().filter_map(|it| Some(ToolUse::of(&it.results)?.to_string())));
    parts.retain(|part| !part.is_empty());
    parts.join(", ")
}

async fn warnings_of(
    client: &Client,
    stage: &StageView,
    job: &JobView,
) -> Result<Vec<String>, ClientError> {
    let mut warnings = Vec::new();
    if job.kind().makes_scores() {
        warnings.extend(logged_warnings(client, job.id).await?);
    }
    warnings.extend(job.check.iter().flat_map(|it| it.warnings.clone()));
    if let Some(name) = &stage.sweep {
        let sweep = client.sweep_with(name, Importances::Omitted).await?;
        warnings.extend(sweep.incomparable);
        warnings.extend(sweep.edges.into_iter().map(|it| it.message));
    }
    Ok(warnings)
}

impl Show for PipelineCard {
    fn table(&self, style: Style) -> String {
        let mut table = Table::new(style, &["stage", "phase", "job", "??agent", "?needs", ""]);
        for (index, stage) in self.pipeline.stages.iter().enumerate() {
            let job = match (stage.job, &stage.sweep) {
                (Some(job), Some(sweep)) => format!("{job}, best of {}", sanitize_line(sweep)),
                (Some(job), None) => job.to_string(),
                (None, Some(sweep)) => format!("sweep {}", sanitize_line(sweep)),
                (None, None) => "–".into(),
            };
            let scores = self
                .details(stage)
                .filter(|_| stage.message.is_none() || stage.phase != StagePhase::Failed);
            let remarks = scores.map(outcome).into_iter().chain(stage.message.clone());
            let remark = Vec::from_iter(remarks.filter(|it| !it.is_empty())).join("; ");
            let never_starts =
                stage.phase == StagePhase::Waiting && self.pipeline.phase != PipelinePhase::Running;
            let phase = if never_starts { StagePhase::Skipped } else { stage.phase };
            let word = sanitize_line(self.pipeline.stage_status(index));
            table.row([
                sanitize_line(&stage.name).into(),
                Field::new(word, colour(phase)),
                job.into(),
                self.job(stage).and_then(placement).unwrap_or_else(|| "–".into()).into(),
                sanitize_line(&stage.needs.join(", ")).into(),
                sanitize_line(&remark).into(),
            ]);
        }
        let (name, status) = (sanitize_line(&self.pipeline.name), status_text(&self.pipeline));
        let mut lines = vec![format!("{}\n\npipeline {name}: {status}", table.text("no stages"))];
        if self.pipeline.phase == PipelinePhase::Running {
            let [done, running, waiting] = stage_counts(&self.pipeline);
            let pipeline = &self.pipeline;
            lines.push(format!("{done} done, {running} running, {waiting} waiting"));
            lines.extend(end_line(pipeline.expected_end, pipeline.end_note.as_deref(), now_ms()));
        }
        let tested = self.pipeline.promotions.iter().filter(|it| !it.tests.is_empty());
        lines.extend(tested.flat_map(promotion_lines));
        lines.join("\n")
    }

    fn json(&self) -> Value {
        let stages = self.pipeline.stages.iter().map(|stage| {
            let job = self.job(stage);
            let results = job.map(|job| job.results.clone()).unwrap_or_default();
            StageJson { stage, eval_loss: job.and_then(|job| job.eval_loss), results }
        });
        to_json(&PipelineJson { pipeline: &self.pipeline, stages: stages.collect() })
    }

    fn quiet(&self) -> String {
        sanitize_line(self.pipeline.name_in_command())
    }
}

/// `pipeline show` prints one pipeline.
///
/// `name`, `user`, `submitted_ms`, `ended_ms`: The pipeline, its owner and its times.
///
/// `lasting_name`: Its name for commands, as `p:first`; only if a later pipeline was submitted under `name`.
///
/// `phase`: `running`, `succeeded`, `failed` or `cancelled`.
///
/// `ending`: How it has ended, as for [a job](#jobs). It is that of its worst stage, so a pipeline
/// whose phase is `succeeded` has the kind `failed` if a failure has cost it trials.
///
/// `status`: The word in tables: the phase, or `stopping`, `stopped` or `failed`.
///
/// `stopping`: Only `true`, while a stopped pipeline waits for its last jobs.
///
/// `stage_statuses`: For each stage, an object with `ending`, `status` and `stopping` as for a job.
/// A stage that never began has no ending.
///
/// `lost_trials`: The trials that its sweeps have lost. It can succeed with the others.
///
/// `expected_end`: When it should end, or `null`. `at_ms` is the best guess, and `earliest_ms` and
/// `latest_ms` are the likely range.
///
/// `end_note`: Why a running pipeline has no expected end, or the stages that it leaves out.
///
/// `registered`: Only after a stage with `register`: its version, as `model:NAME@2`. That stage is
/// the last, has no job, and is `reused` if the version existed.
///
/// `promotions`: Only after such a stage: [what became of each alias](#a-promotion). If one stays where
/// it was, the stage and the pipeline have failed.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PipelineJson<'a> {
    #[serde(flatten)]
    #[schemars(with = "Value")]
    pipeline: &'a PipelineView,
    // `to_json` keeps the last value of a key, so these replace the stages of the view.
    stages: Vec<StageJson<'a>>,
}

/// `name`, `needs`: Each stage, and the stages that it waits for.
///
/// `phase`, `message`: `waiting`, `running`, `succeeded`, `reused`, `failed` or `skipped`, and why
/// it failed, was skipped or lacks trials.
///
/// `job`, `sweep`: Its job, or its sweep with the best trial as `job`.
#[derive(Serialize, JsonSchema)]
struct StageJson<'a> {
    #[serde(flatten)]
    #[schemars(with = "Value")]
    stage: &'a StageView,
    /// `eval_loss`, `results`: That job's loss on the validation set, and the scores of an
    /// evaluation.
    eval_loss: Option<f64>,
    results: BTreeMap<String, f64>,
}

/// Returns the word for a pipeline, with the number of its lost trials or else of its stopped stages.
fn status_text(pipeline: &PipelineView) -> String {
    let word = pipeline.status().word;
    let endings = pipeline.stage_statuses.iter().filter_map(|status| status.ending);
    match (pipeline.lost_trials, endings.filter(|ending| ending.is_stop()).count()) {
        (0, stopped) if stopped == 0 || pipeline.ending.is_some_and(Ending::is_stop) => word,
        (0, stopped) => format!("{word}, {stopped} stopped"),
        (lost, _) => format!("{word}, {lost} lost"),
    }
}

/// List of pipelines.
pub(super) struct PipelineList<'a>(pub(super) &'a [PipelineView]);

impl Show for PipelineList<'_> {
    fn table(&self, style: Style) -> String {
        let columns =
            ["name", "?user", "phase", ">stages", "?>running", "?>waiting", "expected end", "?now"];
        let mut table = Table::new(style, &columns);
        for pipeline in self.0 {
            let [done, begun, waiting] = stage_counts(pipeline);
            let end = match (pipeline.expected_end, &pipeline.end_note) {
                (Some(end), None) => expected_end(&end, now_ms()),
                (Some(end), Some(_)) => {
                    format!("{}, without some stages", expected_end(&end, now_ms()))
                }
                (None, _) => "–".into(),
            };
            let running = pipeline.stages.iter().filter(|it| it.phase == StagePhase::Running);
            let running: Vec<_> = running.map(|stage| sanitize_line(&stage.name)).collect();
            table.row([
                sanitize_line(&pipeline.name).into(),
                sanitize_line(&pipeline.user).into(),
                Field::new(status_text(pipeline), ending_colour(pipeline.ending)),
                format!("{done}/{}", pipeline.stages.len()).into(),
                begun.to_string().into(),
                waiting.to_string().into(),
                end.into(),
                running.join(", ").into(),
            ]);
        }
        table.text("no pipelines; `fleetune pipeline FILE` starts one")
    }

    fn json(&self) -> Value {
        json!(self.0)
    }

    fn quiet(&self) -> String {
        Vec::from_iter(self.0.iter().map(|it| sanitize_line(it.name_in_command()))).join("\n")
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::overview::stored::Recorded;

    use super::*;

    #[test]
    fn the_card_and_the_list_name_the_ending_of_a_pipeline() {
        let limit = json!({"kind": "stopped", "cause": "time_limit"});
        for (phase, ending, lost, expected) in [
            ("running", Value::Null, 0, "stopping, 1 stopped"),
            ("failed", limit.clone(), 0, "stopped"),
            ("succeeded", json!({"kind": "failed"}), 2, "failed, 2 lost"),
        ] {
            let pipeline = json!({
                "name": "p", "user": "", "phase": phase, "submitted_ms": 0, "ending": ending,
                "stopping": ending.is_null(), "lost_trials": lost,
                "stages": [{"name": "sft", "needs": [], "phase": "failed"}],
                "stage_statuses": [{"ending": limit, "status": "stopped"}],
            });
            let pipeline = serde_json::from_value::<PipelineView>(pipeline).unwrap().completed();
            let list = PipelineList(std::slice::from_ref(&pipeline)).table(Style::PLAIN);
            assert!(list.contains(&format!("  {expected}  ")), "{list}");
            let card = PipelineCard { pipeline, jobs: BTreeMap::new(), details: Vec::new() };
            let text = card.table(Style::PLAIN);
            assert!(text.lines().any(|line| line == format!("pipeline p: {expected}")), "{text}");
            assert_eq!(card.json()["phase"], phase);
        }
    }

    #[test]
    fn no_stage_waits_in_a_cancelled_pipeline() {
        for (phase, waiting) in [("running", 1), ("cancelled", 0)] {
            let stages = json!([{"name": "sft", "needs": [], "phase": "waiting"}]);
            let pipeline = json!({
                "name": "p", "user": "", "phase": phase, "submitted_ms": 0, "stages": stages,
            });
            let pipeline = serde_json::from_value::<PipelineView>(pipeline).unwrap().completed();
            assert_eq!(stage_counts(&pipeline), [0, 0, waiting]);
            let card = PipelineCard { pipeline, jobs: BTreeMap::new(), details: Vec::new() };
            assert_eq!(card.table(Style::PLAIN).contains("waiting"), waiting > 0);
            assert_eq!(card.json()["stages"][0]["phase"], "waiting");
        }
    }
}
