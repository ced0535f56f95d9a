//! Evaluations of several jobs in one submission: the trials of a sweep, or a range.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use fleetune_proto::Client;
use fleetune_proto::internal::ReadsJobs;
use fleetune_shared::internal::{Importances, JobDetails, SweepDetails};
use fleetune_shared::{JobId, Submission, SweepView};
use serde_json::{Value, json};

use super::stored::scratch;
use super::{Eval, Plan};
use crate::Failure;
use crate::commands::submission::{Submitter, require_all_succeeded, until_ended};
use crate::context::Context;
use crate::fleet::{JobWeights, Selector, sweep_name};
use crate::output::{Output, Show, Style, Table, sanitize_line};

impl Eval {
    /// Evaluates the complete trials of a sweep, best first.
    pub(super) async fn run_on_sweep(
        &self,
        context: &Context,
        name: &str,
        plan: Plan,
    ) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let name = sweep_name(&client, name, output).await?;
        let sweep = client.views().sweep(&name, Importances::Omitted).await?;
        for warning in sweep.extras.losses.warnings(&name) {
            output.warn(&sanitize_line(&warning));
        }
        let ids = chosen_trials(&sweep, self.best, output)?;
        Box::pin(self.run_on_jobs(context, &client, &ids, plan)).await
    }

    /// Evaluates the jobs of a range.
    pub(super) async fn run_on_range(
        &self,
        context: &Context,
        range: Selector,
        plan: Plan,
    ) -> Result<(), Failure> {
        let client = context.client()?;
        let ids = Selector::resolve_all(std::slice::from_ref(&range), &client).await?;
        if ids.len() == 1 {
            return Box::pin(self.run_in_fleet(context, range, plan)).await;
        }
        Box::pin(self.run_on_jobs(context, &client, &ids, plan)).await
    }

    async fn run_on_jobs(
        &self,
        context: &Context,
        client: &Client,
        ids: &[JobId],
        plan: Plan,
    ) -> Result<(), Failure> {
        let output = &context.output;
        if plan.answers.is_some() {
            return Err(Failure::usage("--answers takes the answers of one job")
                .hint("`fleetune answers JOB` shows the answers of each evaluation"));
        }
        let mut submitter = Submitter::new(&self.send, output);
        let mut evaluated: Vec<JobWeights> = Vec::new();
        let (mut specs, mut folders) = (Vec::new(), Vec::new());
        for id in ids {
            let selector: Selector = id.to_string().parse()?;
            let weights = selector.weights(client, self.weights).await?;
            weights.announce(output);
            // The trials of a sweep would repeat the notes of the first.
            let sweep = &weights.job.sweep;
            let is_told = sweep.is_some() && evaluated.iter().any(|it| it.job.sweep == *sweep);
            let notes = if is_told { output.silent() } else { *output };
            let folder = scratch()?;
            let mut plan = plan.without_answers();
            let job = self.evaluation(
                context,
                &weights,
                &mut plan,
                &mut submitter,
                folder.path(),
                &notes,
            );
            specs.push(Box::pin(job).await?.0);
            evaluated.push(weights);
            folders.push(folder);
        }
        let submission = Submission::Jobs(specs);
        if !self.send.waits() && !self.send.dry_run {
            output.note("with --wait, the command prints a table of the scores");
        }
        if !self.send.waits() || self.send.dry_run {
            return submitter.finish(client, submission).await;
        }
        let submitted = submitter.send(client, submission).await?;
        drop(folders);
        let ended = until_ended(client, &submitted.ids(), output).await?;
        let mut rows = Vec::new();
        for (weights, job) in evaluated.iter().zip(&ended) {
            rows.push(JobScores::new(weights, &client.views().job(job.id).await?));
        }
        output.show(&ScoreTable(rows))?;
        require_all_succeeded(client, &ended).await
    }
}

/// Returns the jobs of the trials that have run to their end, best first: at most `best`, or
/// those of that many complete groups of seeds.
fn chosen_trials(
    sweep: &SweepDetails,
    best: Option<NonZeroUsize>,
    output: &Output,
) -> Result<Vec<JobId>, Failure> {
    let name = &sweep.name;
    if sweep.is_private() {
        let message = format!("sweep `{name}`: {}", SweepView::PRIVATE_NOTE);
        return Err(Failure::new("denied", message));
    }
    let mut ranked = sweep.ranked();
    let mut noun = "trial";
    if best.is_some() {
        for group in sweep.seed_groups().into_iter().filter(|group| !group.is_complete) {
            ranked.retain(|index| !group.trials.contains(index));
        }
        noun = sweep.ranked_noun();
    }
    let ranked = ranked.into_iter().map(|index| &sweep.trials[index]);
    let complete = ranked.filter(|trial| sweep.final_result(trial).is_some());
    let mut ids: Vec<JobId> = complete.filter_map(|trial| trial.job).collect();
    if ids.is_empty() {
        return Err(Failure::new("not_found", format!("no {noun} of `{name}` is complete"))
            .hint(format!("`fleetune sweep show {name}` shows its trials")));
    }
    if !sweep.phase.is_final() {
        output.note("the sweep has not ended; these are its complete trials so far");
    }
    let seeds = sweep.extras.mean_over_seeds.unwrap_or(1);
    let wanted = best.map_or(sweep.trials.len(), |best| best.get().saturating_mul(seeds));
    if ids.len() < wanted {
        let (count, all) = (ids.len(), sweep.trials.len());
        output.note(&format!("only complete trials are evaluated: {count} of {all}"));
    }
    ids.truncate(wanted);
    Ok(ids)
}

/// Outcome of the evaluation of one job.
struct JobScores {
    job: JobId,
    /// Reference to the evaluated weights.
    adapter: String,
    /// Values that a sweep or `--set` gave the job.
    values: BTreeMap<String, String>,
    evaluation: JobId,
    phase: &'static str,
    rows: Option<u64>,
    scores: BTreeMap<String, f64>,
}

impl JobScores {
    fn new(weights: &JobWeights, evaluation: &JobDetails) -> Self {
        let summary = evaluation.summary.as_ref();
        Self {
            job: weights.job.id,
            adapter: weights.reference(),
            values: weights.job.sweep_keys.clone(),
            evaluation: evaluation.id,
            phase: evaluation.phase.as_str(),
            rows: summary.map(|it| it.rows),
            scores: summary.map(|it| it.results.clone()).unwrap_or_default(),
        }
    }
}

struct ScoreTable(Vec<JobScores>);

impl Show for ScoreTable {
    fn table(&self, style: Style) -> String {
        let keys: BTreeSet<&String> = self.0.iter().flat_map(|it| it.values.keys()).collect();
        let metrics: BTreeSet<&String> = self.0.iter().flat_map(|it| it.scores.keys()).collect();
        let mut columns = vec!["job".to_owned()];
        columns.extend(keys.iter().map(|key| sanitize_line(key)));
        columns.extend(metrics.iter().map(|name| format!(">{}", sanitize_line(name))));
        columns.push("evaluation".into());
        let mut table = Table::new(style, &Vec::from_iter(columns.iter().map(String::as_str)));
        for row in &self.0 {
            let mut cells = vec![row.job.to_string()];
            for key in &keys {
                cells.push(row.values.get(*key).map_or_else(String::new, |it| sanitize_line(it)));
            }
            for name in &metrics {
                cells.push(
                    row.scores.get(*name).map_or_else(|| "–".into(), |it| format!("{it:.4}")),
                );
            }
            cells.push(format!("job {} {}", row.evaluation, row.phase));
            table.row_of(cells.into_iter().map(Into::into).collect());
        }
        table.text("nothing measured")
    }

    fn json(&self) -> Value {
        let one = |row: &JobScores| {
            let mut value = json!({
                "adapter": row.adapter, "rows": row.rows, "job": row.job, "sweep_keys": row.values,
                "evaluation": row.evaluation, "phase": row.phase,
            });
            for (name, score) in &row.scores {
                value[name] = json!(score);
            }
            value
        };
        self.0.iter().map(one).collect()
    }

    fn quiet(&self) -> String {
        self.0.iter().map(|row| row.evaluation.to_string()).collect::<Vec<_>>().join("\n")
    }
}
