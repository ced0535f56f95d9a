//! Evaluations of several jobs in one submission: the trials of a sweep, or a range.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use fleetune_proto::Client;
use fleetune_proto::routes::messages::CompareRequest;
use fleetune_scheduler::compare::study::{Baseline, Configuration, Study, TestSet, with_marks};
use fleetune_shared::main_score::MainScore;
use fleetune_shared::sweep_view::final_result;
use fleetune_shared::tool_use::{ToolUse, is_tool_metric};
use fleetune_shared::trial_label::configuration;
use fleetune_shared::view::{JobFilter, JobSummary, JobView};
use fleetune_shared::view_query::Importances;
use fleetune_shared::{JobId, JobSpec, Submission, SweepView, job_ranges};
use serde_json::{Map, Value, json};

use super::earlier::{Wanted, equal_evaluations};
use super::results::{ModelJson, OfJob};
use super::subject::Subject;
use super::{Eval, Plan};
use crate::Failure;
use crate::commands::submission::{Plans, Submitter, require_all_succeeded, until_ended};
use crate::context::Context;
use crate::fleet::{
    Compared, JobWeights, Selector, Submitted, no_complete_trial, repeat_warnings,
    require_comparable, scratch_folder, sweep_name, warn_of_incomparable,
};
use crate::output::{Mode, Output, Show, Style, Table, sanitize_line, short_table, to_json};
use crate::recipe::TrainedBase;

impl Eval {
    /// Evaluates the complete trials of a sweep, best first.
    pub(super) async fn run_on_sweep(
        &self,
        context: &Context,
        name: &str,
        plan: Plan,
    ) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let name = sweep_name(&client, name).await?;
        let sweep = client.sweep_with(&name, Importances::Omitted).await?;
        for warning in sweep.warnings() {
            output.warn(&sanitize_line(&warning));
        }
        let ids = chosen_trials(&client, &sweep, self.best, output).await?;
        require_stored(&client, &name, &ids).await?;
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
            return Box::pin(self.run_on_result(context, range, plan)).await;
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
            let folder = scratch_folder()?;
            let mut request = plan.request.clone();
            let subject = Subject::Stored(Box::new(weights.clone()));
            let job = self.evaluation(
                context,
                &subject,
                &mut request,
                &mut submitter,
                folder.path(),
                &notes,
            );
            specs.push(Box::pin(job).await?.0);
            evaluated.push(weights);
            folders.push(folder);
        }
        let equal =
            Box::pin(self.find_equal(client, &submitter, &evaluated, &specs, output)).await?;
        let names = Vec::from_iter(specs.iter().map(|spec| spec.name.clone()));
        let new = specs.into_iter().zip(&equal).filter(|(_, equal)| equal.is_none());
        let new = Vec::from_iter(new.map(|(spec, _)| spec));
        if self.send.dry_run && new.is_empty() {
            return output.show(&Plans::default());
        } else if self.send.dry_run {
            return submitter.finish(client, Submission::Jobs(new)).await;
        }
        let mut queued = Vec::new();
        if !new.is_empty() {
            queued = submitter.send(client, Submission::Jobs(new)).await?.ids();
        }
        drop(folders);
        let mut new_ids = queued.iter().copied();
        let ids = equal.iter().filter_map(|equal| equal.or_else(|| new_ids.next()));
        let mut submitted =
            Submitted { accepted: ids.zip(names).collect(), ..Submitted::default() };
        if !self.send.waits() {
            output.note("with --wait, the command prints a table of the scores");
            // The table calls each of its jobs queued.
            submitted.accepted.retain(|(id, _)| output.mode != Mode::Table || queued.contains(id));
            return output.show(&submitted);
        }
        if !queued.is_empty() {
            output.note(&format!("queued evaluation jobs: {}", job_ranges(&queued)));
        }
        let waiting = Box::pin(async {
            let ended = until_ended(client, &submitted.ids(), output).await?;
            let mut rows = Vec::new();
            let mut evaluations = Vec::new();
            for (weights, job) in evaluated.iter().zip(&ended) {
                let evaluation = client.job(job.id).await?;
                Box::pin(repeat_warnings(client, job.id, output)).await;
                rows.push(JobScores::new(weights, &evaluation));
                evaluations.push((weights.job.id, evaluation));
            }
            let main = evaluations.iter().find_map(|(_, job)| job.main_score.clone());
            let baselines = match output.mode {
                Mode::Table => Box::pin(baselines_of(client, &evaluated, &ended, output)).await,
                Mode::Json | Mode::Quiet => Vec::new(),
            };
            output.show(&ScoreTable { rows, baselines, main })?;
            Box::pin(warn_of_incomparable(client, evaluations, output)).await;
            require_all_succeeded(client, &ended).await
        });
        self.send.timeout.limit(client, waiting).await
    }

    /// Returns an earlier evaluation for each of the `specs` that has an equal one, and says how many have.
    async fn find_equal(
        &self,
        client: &Client,
        submitter: &Submitter,
        evaluated: &[JobWeights],
        specs: &[JobSpec],
        output: &Output,
    ) -> Result<Vec<Option<JobId>>, Failure> {
        if self.rerun || evaluated.iter().all(|it| it.job.evaluations.is_empty()) {
            return Ok(vec![None; specs.len()]);
        }
        let draft = Submission::Jobs(specs.to_vec());
        let Submission::Jobs(hashed) = submitter.uploads.hashed(draft, output).await? else {
            unreachable!("hashing keeps the kind of a submission")
        };
        let (owner, mut wanted) = (submitter.owner(client).await?, Vec::new());
        for (spec, JobWeights { job, .. }) in hashed.into_iter().zip(evaluated) {
            let mut earlier = client.readable_jobs(&job.evaluations).await?;
            // The command would wait for the place of another user's job in the queue.
            earlier.retain(|it| it.phase.is_final() || it.user == owner);
            let storage = TrainedBase::of_job(client, job).await?.storage;
            wanted.push(Wanted::new(client, spec, storage, earlier).await?);
        }
        let equal = equal_evaluations(&wanted);
        let reused = BTreeSet::from_iter(equal.iter().flatten());
        if !reused.is_empty() {
            let (count, all, ids) = (reused.len(), specs.len(), job_ranges(reused));
            output.note(&format!(
                "{count} of {all} jobs have an equal evaluation already ({ids}), and are not \
                 evaluated again; --rerun repeats all"
            ));
        }
        Ok(equal)
    }
}

/// Returns the scores of the bases and of trivial answers on the rows of some `evaluations`.
async fn baselines_of(
    client: &Client,
    evaluated: &[JobWeights],
    evaluations: &[JobSummary],
    output: &Output,
) -> Vec<Baseline> {
    let trainings = evaluated.iter().map(|it| &it.job).filter(|job| job.kind().trains());
    let jobs = Vec::from_iter(trainings.map(|job| job.id.0));
    if jobs.is_empty() {
        return Vec::new();
    }
    let is_own = |set: &TestSet| evaluations.iter().any(|job| set.evaluations.contains(&job.id));
    match client.compare::<Compared>(&CompareRequest { jobs, ..CompareRequest::default() }).await {
        Ok(found) => {
            found.test_sets.into_iter().filter(is_own).flat_map(|it| it.baselines).collect()
        }
        // The scores are complete without them.
        Err(why) => {
            output.warn(&sanitize_line(&format!("the baselines are not shown: {}", why.message)));
            Vec::new()
        }
    }
}

/// Returns the jobs of the trials that have run to their end, best first: at most `best`, or
/// those of that many complete groups of seeds.
async fn chosen_trials(
    client: &Client,
    sweep: &SweepView,
    best: Option<NonZeroUsize>,
    output: &Output,
) -> Result<Vec<JobId>, Failure> {
    let name = &sweep.name;
    if sweep.is_private() {
        let message = format!(
            "sweep `{name}` belongs to `{}`; only its owner and admins can evaluate all its trials",
            sweep.user
        );
        let hint = "name the trials that are shared with you by their job numbers";
        return Err(Failure::new("denied", message).hint(hint));
    }
    let mut ranked = sweep.ranked();
    let mut noun = "trial";
    if best.is_some() {
        require_comparable(sweep)?;
        for group in sweep.seed_groups().into_iter().filter(|group| !group.is_complete) {
            ranked.retain(|index| !group.trials.contains(index));
        }
        noun = sweep.ranked_noun();
    }
    let ranked = ranked.into_iter().map(|index| &sweep.trials[index]);
    let complete = ranked.filter(|trial| final_result(sweep, trial).is_some());
    let mut ids: Vec<JobId> = complete.filter_map(|trial| trial.job).collect();
    if ids.is_empty() {
        return Err(Box::pin(no_complete_trial(client, sweep, noun)).await);
    }
    if !sweep.phase.is_final() {
        output.note("the sweep has not ended; these are its complete trials so far");
    }
    let seeds = sweep.mean_over_seeds.unwrap_or(1);
    let wanted = best.map_or(sweep.trials.len(), |best| best.get().saturating_mul(seeds));
    if ids.len() < wanted {
        let (count, all) = (ids.len(), sweep.trials.len());
        output.note(&format!("only complete trials are evaluated: {count} of {all}"));
    }
    ids.truncate(wanted);
    Ok(ids)
}

/// Returns an error that names the `chosen` trials of a sweep whose results were removed, if there are any.
async fn require_stored(client: &Client, sweep: &str, chosen: &[JobId]) -> Result<(), Failure> {
    let filter = JobFilter { sweep: Some(sweep.into()), results: true, ..JobFilter::default() };
    let stored = BTreeSet::from_iter(client.jobs(filter).await?.jobs.iter().map(|it| it.id));
    let removed = BTreeSet::from_iter(chosen.iter().filter(|id| !stored.contains(id)));
    if removed.is_empty() {
        return Ok(());
    }
    let message = format!("the results of these trials were removed: {}", job_ranges(removed));
    let better = chosen.iter().take_while(|id| stored.contains(id)).count();
    let others = if better > 0 { "a smaller --best leaves them out; " } else { "" };
    Err(Failure::new("not_found", message)
        .hint(format!("{others}a pipeline with this sweep and `trials: all` trains them again")))
}

/// Outcome of the evaluation of one job.
struct JobScores {
    job: JobId,
    /// Reference to the evaluated weights.
    adapter: String,
    /// Values that a sweep or `--set` gave the job.
    values: BTreeMap<String, String>,
    /// Only the trials of one sweep are known to share all their other keys.
    sweep: Option<String>,
    evaluation: JobId,
    phase: &'static str,
    rows: Option<u64>,
    scores: BTreeMap<String, f64>,
    mark: Option<String>,
}

impl JobScores {
    fn new(weights: &JobWeights, evaluation: &JobView) -> Self {
        let summary = evaluation.summary.as_ref();
        Self {
            job: weights.job.id,
            adapter: weights.reference(),
            values: weights.job.sweep_keys.clone(),
            sweep: weights.job.sweep.clone(),
            evaluation: evaluation.id,
            phase: evaluation.phase.as_str(),
            rows: summary.map(|it| it.rows),
            scores: summary.map(|it| it.results.clone()).unwrap_or_default(),
            mark: evaluation.score_mark.clone(),
        }
    }
}

struct ScoreTable {
    rows: Vec<JobScores>,
    baselines: Vec<Baseline>,
    main: Option<MainScore>,
}

impl ScoreTable {
    /// Returns the names of all scores, the main one first.
    fn metrics(&self) -> Vec<&String> {
        let metrics: BTreeSet<&String> = self.rows.iter().flat_map(|it| it.scores.keys()).collect();
        let mut metrics = Vec::from_iter(metrics);
        metrics.retain(|name| !is_tool_metric(name));
        metrics.sort_by_key(|name| MainScore::place(self.main.as_ref(), name));
        metrics
    }

    /// Returns the means of the trials that differ only in their seed, with the baselines.
    fn study(&self, metrics: &[&String]) -> Study {
        let mut groups: Vec<(Map<String, Value>, Vec<&JobScores>)> = Vec::new();
        for row in self.rows.iter().filter(|row| !row.scores.is_empty()) {
            let values = configuration(&row.values);
            let values = Map::from_iter(values.map(|(key, value)| (key.clone(), json!(value))));
            let is_sibling = |other: &&JobScores| {
                row.sweep.is_some() && other.sweep == row.sweep && other.values != row.values
            };
            match groups.iter_mut().find(|it| it.0 == values && it.1.iter().all(is_sibling)) {
                Some((_, rows)) => rows.push(row),
                None => groups.push((values, vec![row])),
            }
        }
        let configurations = groups.into_iter().map(|(values, rows)| Configuration {
            marks: rows.iter().filter_map(|row| row.mark.clone()).collect(),
            ..Configuration::of(values, rows.iter().map(|row| (row.job, &row.scores)))
        });
        let columns = metrics.iter().map(|name| (*name).clone()).collect();
        Study::new(columns, configurations.collect(), self.baselines.clone())
    }
}

impl Show for ScoreTable {
    fn table(&self, style: Style) -> String {
        let keys: BTreeSet<&String> = self.rows.iter().flat_map(|it| it.values.keys()).collect();
        let metrics = self.metrics();
        let mut columns = vec!["job".to_owned()];
        columns.extend(keys.iter().map(|key| format!("={}", sanitize_line(key))));
        columns.extend(metrics.iter().map(|name| format!(">{}", sanitize_line(name))));
        let has_tools = self.rows.iter().any(|row| ToolUse::of(&row.scores).is_some());
        columns.extend(has_tools.then(|| "?tools".into()));
        columns.push("evaluation".into());
        let mut table = Table::new(style, &Vec::from_iter(columns.iter().map(String::as_str)));
        for row in &self.rows {
            let mut cells = vec![row.job.to_string()];
            for key in &keys {
                cells.push(row.values.get(*key).map_or_else(String::new, |it| sanitize_line(it)));
            }
            for name in &metrics {
                cells.push(
                    row.scores.get(*name).map_or_else(|| "–".into(), |it| format!("{it:.4}")),
                );
            }
            if has_tools {
                cells
                    .push(ToolUse::of(&row.scores).map_or_else(|| "–".into(), |it| it.to_string()));
            }
            let evaluation = format!("job {} {}", row.evaluation, row.phase);
            cells.push(with_marks(&evaluation, &row.mark.iter().cloned().collect()));
            table.row_of(cells.into_iter().map(Into::into).collect());
        }
        let mut study = self.study(&metrics);
        if !study.has_seeds() {
            // They would repeat the table.
            study.configurations.clear();
        }
        let mut parts = vec![table.text("nothing measured")];
        if !study.configurations.is_empty() || !study.baselines.is_empty() {
            parts.push(short_table(&study, style));
        }
        parts.join("\n\n")
    }

    /// Has only the means over seeds, unless they lack a job.
    fn brief(&self, style: Style) -> String {
        let study = self.study(&self.metrics());
        if study.has_seeds() && self.rows.iter().all(|row| !row.scores.is_empty()) {
            short_table(&study, style)
        } else {
            self.table(style)
        }
    }

    fn json(&self) -> Value {
        let one = |row: &JobScores| {
            let (job, evaluation) = (row.job.0, row.evaluation.0);
            to_json(&ModelJson {
                adapter: &row.adapter,
                rows: row.rows,
                of_job: Some(OfJob { job, sweep_keys: &row.values, evaluation, phase: row.phase }),
                metrics: row
                    .scores
                    .iter()
                    .map(|(name, score)| (name.clone(), json!(score)))
                    .collect(),
                ..ModelJson::default()
            })
        };
        self.rows.iter().map(one).collect()
    }

    fn quiet(&self) -> String {
        self.rows.iter().map(|row| row.evaluation.to_string()).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_seeds_get_the_means_of_their_evaluations() {
        let row = |job: u64, r: &str, loss: Option<f64>| JobScores {
            job: JobId(job),
            adapter: format!("job:{job}"),
            values: BTreeMap::from([("r".into(), r.into()), ("seed".into(), job.to_string())]),
            sweep: Some("tone".into()),
            evaluation: JobId(job + 10),
            phase: if loss.is_some() { "succeeded" } else { "failed" },
            rows: None,
            scores: loss.into_iter().map(|loss| ("loss".to_owned(), loss)).collect(),
            mark: None,
        };
        let rows = vec![
            row(1, "8", Some(1.0)),
            row(2, "8", Some(2.0)),
            row(3, "4", Some(3.0)),
            row(4, "4", None),
        ];
        let mut table = ScoreTable { rows, baselines: Vec::new(), main: None };
        let text = table.table(Style::PLAIN);
        let (_, means) = text.split_once("\n\n").unwrap();
        let cells = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
        let lines = Vec::from_iter(means.lines().skip(1).map(cells));
        assert_eq!(lines, ["fine-tuned 4 1 3.0000", "fine-tuned 8 2 1.5000 ± 0.7071"]);
        assert_eq!(table.brief(Style::PLAIN), text, "the failed evaluation stays visible");
        table.rows.pop();
        assert_eq!(table.brief(Style::PLAIN), means);
        table.rows.remove(0);
        assert!(!table.table(Style::PLAIN).contains("\n\n"));
    }
}
