//! `fleetune sweep`: the trials of a sweep, best first.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use fleetune_scheduler::sweep::idle_warning;
use fleetune_shared::ending::Status;
use fleetune_shared::recipe::SweepGoal;
use fleetune_shared::seed_mean::TrialGroup;
use fleetune_shared::sweep_control::TrialGap;
use fleetune_shared::sweep_view::{SweepSummary, TrialCounts};
use fleetune_shared::view::{JobPhase, JobSummary, JobView};
use fleetune_shared::{Device, JobId, Notice, SweepPhase, SweepView, TrialView, job_ranges};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::job::json::sweep_values;
use super::phase::{ending_colour, phase_field};
use super::table::{Field, Rendered};
use super::text::wrapped_around_commands;
use super::time::{end_line, expected_end, now_ms};
use super::{
    Colour, Section, Show, Style, Table, Verbosity, job_json, jobs, placement, quantity,
    sanitize_line, seconds, shown_recipe, to_json, typed_value,
};

/// Most trials of an ended sweep that a terminal lists without `--verbose`.
const BRIEF_TRIALS_MAX: usize = 10;

/// Sweep with the jobs of its trials.
pub(crate) struct SweepTable {
    pub(crate) sweep: SweepView,
    /// `false` if the result of the best trial is known to be out of the user's reach.
    pub(crate) can_pull_best: bool,
    jobs: BTreeMap<JobId, JobSummary>,
}

impl SweepTable {
    pub(crate) fn new(sweep: SweepView, jobs: Vec<JobSummary>) -> Self {
        Self {
            sweep,
            can_pull_best: true,
            jobs: jobs.into_iter().map(|job| (job.id, job)).collect(),
        }
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = Notice> {
        let idle = self.sweep.idle_keys.iter().map(|key| idle_warning(key));
        let all = idle.chain(self.sweep.warnings());
        all.map(|text| Notice::warning(sanitize_line(&text)))
    }

    /// Returns the jobs of the trials.
    pub(crate) fn jobs(&self) -> impl Iterator<Item = &JobSummary> {
        self.jobs.values()
    }

    pub(crate) fn job(&self, trial: &TrialView) -> Option<&JobSummary> {
        self.jobs.get(&trial.job?)
    }

    /// Returns whether the trials learn from rewards, which then take the place of their losses.
    fn has_rewards(&self) -> bool {
        self.jobs.values().any(|job| job.rewards.is_some())
    }

    /// Returns whether the held-out loss decides between equal values.
    fn loss_decides(&self) -> bool {
        let mut results = self.sweep.trials.iter().flat_map(|trial| &trial.results);
        results.any(|result| result.eval_loss.is_some())
    }

    /// Returns the columns of a trial that are the same for all sweeps.
    fn row(&self, trial: &TrialView, has_rewards: bool) -> Vec<Field> {
        let job = self.job(trial);
        let word = Status::word_of_trial(trial, job.map(|job| &job.status));
        let phase = match job {
            Some(job) => phase_field(job),
            None if trial.excluded.is_some() => Field::new(word, Colour::Bad),
            None => word.into(),
        };
        let time = job.and_then(|job| job.started_ms.zip(job.ended_ms));
        let time = time.map(|(from, to)| seconds(to.saturating_sub(from) as f64 / 1e3));
        let peak = job.and_then(|job| job.vram_bytes_peak).map(|peak| peak.to_string());
        let agent = job.and_then(placement);
        let why = trial.excluded.clone().or_else(|| job.and_then(failure_remark));
        let or_dash = |text: Option<String>| Field::from(text.unwrap_or_else(|| "–".into()));
        let why = why.map_or_else(String::new, |why| sanitize_line(&why));
        let score =
            |job: &JobSummary| if has_rewards { Some(job.rewards?.reward) } else { job.loss };
        vec![
            jobs::number(job.and_then(score), 4).into(),
            phase,
            or_dash(peak),
            or_dash(time),
            or_dash(agent),
            why.into(),
        ]
    }

    /// Returns the table of the groups of seeds, and an empty line; nothing if there are none.
    fn seed_groups(&self, style: Style, keys: &BTreeSet<&String>) -> String {
        let Some(seeds) = self.sweep.mean_over_seeds else { return String::new() };
        if self.sweep.trials.is_empty() {
            return String::new();
        }
        let keys = Vec::from_iter(keys.iter().copied().filter(|key| *key != "seed"));
        let loss_decides = self.loss_decides();
        let mut columns = vec!["jobs".to_owned()];
        columns.extend(keys.iter().map(|key| format!("={}", sanitize_line(key))));
        columns.extend([">mean", ">sd", ">n"].map(String::from));
        if loss_decides {
            columns.push(">val loss".into());
        }
        let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
        let mut table = Table::new(style, &columns);
        for TrialGroup { trials, is_complete, value, eval_loss } in self.sweep.seed_groups() {
            let trials = &self.sweep.trials[trials];
            let ids = trials.iter().filter_map(|trial| trial.job).map(|job| job.to_string());
            let mut row: Vec<Field> = vec![Vec::from_iter(ids).join(",").into()];
            for key in &keys {
                let text = trials[0].values.get(*key).map(|text| sanitize_line(text));
                row.push(text.unwrap_or_default().into());
            }
            row.push(jobs::number(value.map(|it| it.mean), 4).into());
            row.push(jobs::number(value.and_then(|it| it.std), 4).into());
            let n = value.map_or(0, |it| it.n);
            row.push(match is_complete {
                true => n.to_string().into(),
                false => Field::new(format!("{n} of {seeds}"), Colour::Waiting),
            });
            if loss_decides {
                row.push(jobs::number(eval_loss, 4).into());
            }
            table.row_of(row);
        }
        format!("{}\n\n", table.text(""))
    }

    /// Returns the counts of the trials and the expected end, while the sweep has not ended.
    pub(crate) fn progress(&self) -> Vec<String> {
        let sweep = &self.sweep;
        if sweep.phase.is_final() {
            return Vec::new();
        }
        let counts = sweep.trial_counts.map(|TrialCounts { done, running, waiting, .. }| {
            format!("{done} done, {running} running, {waiting} waiting")
        });
        let end = end_line(sweep.expected_end, sweep.end_note.as_deref(), now_ms());
        counts.into_iter().chain(end).collect()
    }

    /// Returns the number of trials that have a result and are ranked.
    pub(crate) fn count_with_results(&self) -> usize {
        let has_result = |trial: &&TrialView| trial.excluded.is_none() && !trial.results.is_empty();
        self.sweep.trials.iter().filter(has_result).count()
    }

    /// Returns the gap that each trial leaves among the results.
    fn gaps(&self) -> Vec<Option<TrialGap>> {
        let gap = |trial: &TrialView| TrialGap::of(trial, self.job(trial).map(|job| job.phase));
        self.sweep.trials.iter().map(gap).collect()
    }

    /// Returns the remedy if the sweep has run to its end, and nothing replaced cancelled trials.
    fn cancelled_line(&self) -> Option<String> {
        if self.sweep.phase != SweepPhase::Ended || self.sweep.note.is_some() {
            return None;
        }
        let gaps = self.gaps();
        let failed = gaps.iter().filter(|gap| **gap == Some(TrialGap::Failed)).count();
        let retry =
            format!("`fleetune sweep retry {}`", sanitize_line(self.sweep.name_in_command()));
        match TrialGap::count_open(&self.sweep, &gaps).saturating_sub(failed) {
            0 => None,
            1 => Some(format!("1 cancelled trial has no result; {retry} repeats it")),
            count => Some(format!("{count} cancelled trials have no result; {retry} repeats them")),
        }
    }

    /// Returns how to score and download the trials that were stopped without an evaluation.
    pub(crate) fn unranked_line(&self) -> Option<String> {
        let excluded = self.sweep.trials.iter().filter(|trial| trial.excluded.is_some());
        let jobs = excluded.filter_map(|trial| self.job(trial));
        // A trial whose stop allows a rank is excluded only for want of a value. Any other was cut
        // short, and its row says how to continue it.
        let is_in_mean = self.sweep.mean_over_seeds.is_some();
        let stopped = jobs
            .filter(|job| job.ending().is_some_and(|it| it.is_stop() && it.is_ranked(is_in_mean)));
        let ids: BTreeSet<JobId> = stopped.map(|job| job.id).collect();
        let first = ids.first()?;
        let eval = |range: &str| format!("`fleetune eval job:{range} --data FILE --fleet --wait`");
        let ranges = job_ranges(&ids);
        let commands = Vec::from_iter(ranges.split(' ').map(eval)).join(" and ");
        Some(format!(
            "trials that were stopped without an evaluation have weights but no rank; `fleetune job \
             resume {ranges}` completes and ranks them; or score them with {commands}, and download \
             one with `fleetune adapters pull {first} --out DIR`"
        ))
    }

    /// Returns the line that names the rungs at which the loss prunes, if there are any.
    fn pruning_line(&self) -> Option<String> {
        let rungs = self.sweep.rungs_by_loss.iter();
        let parts = rungs.filter_map(|rung| self.sweep.rungs.get(*rung as usize));
        let parts = parts.map(|part| format!("{:.0} %", part * 100.0));
        Some(format!(
            "pruned by validation loss at {} of the run, where {} did not yet improve with the loss",
            parts.reduce(|a, b| format!("{a} and {b}"))?,
            sanitize_line(&self.sweep.metric)
        ))
    }

    /// Says what the reader of another user's sweep may do.
    fn access_line(&self) -> String {
        if self
            .sweep
            .trials
            .iter()
            .any(|trial| !trial.values.is_empty() || !trial.results.is_empty())
        {
            return "all trials are shared with you; `fleetune adapters pull JOB --out DIR` downloads one".into();
        }
        format!(
            "only the sweep's owner and admins see its values and results; the owner can share them with \
             `fleetune job share --sweep {} --with NAME`",
            sanitize_line(self.sweep.name_in_command())
        )
    }

    /// Returns what is known of the whole sweep, in a few lines. A brief one leaves out how it searched.
    fn summary(&self, verbosity: Verbosity) -> Vec<String> {
        let is_full = verbosity == Verbosity::Full;
        let SweepView { name, user, trials, trials_max, metric, goal, .. } = &self.sweep;
        let word = self.sweep.status().word;
        let count = self.count_with_results();
        let better = match goal {
            SweepGoal::Minimize => "lower",
            SweepGoal::Maximize => "higher",
        };
        let by =
            if user.is_empty() { String::new() } else { format!(" by {}", sanitize_line(user)) };
        let hours = self.sweep.gpu_ms as f64 / 3.6e6;
        let mut lines = vec![format!(
            "{}{by}: {word}, {count} of {trials_max} trials have results, {hours:.2} GPU-hours",
            sanitize_line(name)
        )];
        if self.sweep.is_private() {
            let (name, begun) = (sanitize_line(name), trials.len());
            let first = format!("{name}{by}: {word}, {begun} of {trials_max} trials have begun");
            return [vec![first], self.progress(), vec![self.access_line()]].concat();
        }
        if self.jobs.values().any(|job| job.device == Some(Device::Cpu)) {
            lines[0] += "; a CPU stands in for a GPU";
        }
        lines.extend(self.progress());
        if let Some(note) = &self.sweep.note {
            let label = if self.sweep.is_comparable() { "ended early" } else { "no winner" };
            lines.push(format!("{label}: {}", sanitize_line(note)));
        }
        let metric = match self.sweep.mean_over_seeds {
            Some(seeds) => format!("the mean of {} over all {seeds} seeds", sanitize_line(metric)),
            None => sanitize_line(metric),
        };
        let mut ranking = format!("ranked by {metric}, {better} is better");
        if self.loss_decides() {
            ranking += "; equal values go by validation loss";
        }
        if self.sweep.rungs.len() > 1 {
            ranking += "; trials that saw more of the run come first";
            if !self.sweep.stopped_trials.is_empty() {
                ranking += ", but stopped ones count as complete";
            }
        }
        if self.sweep.seed_groups().iter().any(|group| !group.is_complete) {
            ranking += "; groups that lack a seed come last";
        }
        lines.extend(self.sweep.is_comparable().then_some(ranking));
        lines.extend(self.pruning_line().filter(|_| is_full));
        if is_full && !self.sweep.importance.is_empty() {
            let one = |(key, part): &(String, f64)| {
                format!("{} {:.0} %", sanitize_line(key), part * 100.0)
            };
            let parts: Vec<String> = self.sweep.importance.iter().map(one).collect();
            lines.push(format!(
                "importance of keys (for the best tenth of trials): {}",
                parts.join(", ")
            ));
        }
        if let Some(job) = self.sweep.best().and_then(|best| best.job) {
            let values = self.sweep.best_values.iter();
            let mut values: Vec<_> =
                values.map(|(k, v)| sanitize_line(&format!("{k} {v}"))).collect();
            if values.is_empty() {
                values.push(format!("job {job}"));
            }
            let result = match self.can_pull_best {
                true => format!("`fleetune adapters pull {job} --out DIR` downloads it"),
                false => "its result was removed, or belongs to another user".into(),
            };
            let remark = sanitize_line(self.sweep.best_remark().trim_start());
            let best = format!("{} {remark}", values.join(", "));
            lines.push(format!("best: {}; {result}", best.trim_end()));
            if is_full && self.sweep.mean_over_seeds.is_some() {
                let name = sanitize_line(self.sweep.name_in_command());
                lines.push(format!("`sweep:{name}` is job {job}, which has the first listed seed"));
            }
        }
        lines.extend(self.unranked_line());
        lines.extend(self.cancelled_line());
        lines.extend(self.warnings().map(|it| it.to_string()));
        lines
    }
}

/// Returns why a job has failed, or why it is queued again.
fn failure_remark(job: &JobSummary) -> Option<String> {
    let failure = job.failure.as_ref()?;
    match job.phase {
        JobPhase::Failed => Some(failure.message.clone()),
        JobPhase::Queued if failure.attempt == job.attempt => {
            Some(format!("waits for a retry: {}", failure.message))
        }
        _ => None,
    }
}

impl SweepTable {
    /// Returns the JSON with the `details` of those jobs that the user may read.
    pub(crate) fn detailed_json(&self, details: &BTreeMap<JobId, JobView>) -> Value {
        let sweep = &self.sweep;
        let trials = sweep.trials.iter().map(|trial| {
            let typed_values = match trial.job.and_then(|id| details.get(&id)) {
                Some(job) => sweep_values(job, &shown_recipe(job)),
                None => trial
                    .values
                    .iter()
                    .map(|(key, text)| (key, typed_value(text, &Value::Null)))
                    .collect(),
            };
            TrialJson { trial, typed_values }
        });
        let mut jobs = Vec::from_iter(self.jobs());
        crate::stored::sort_listed_jobs(sweep, &mut jobs);
        to_json(&SweepJson {
            sweep,
            status: sweep.status().word,
            trials: trials.collect(),
            best: sweep.best().and_then(|best| best.job),
            seed_groups: sweep.mean_over_seeds.map(|_| sweep.seed_groups_json()),
            jobs: jobs.into_iter().map(|job| job_json(job, details.get(&job.id))).collect(),
        })
    }

    fn wrapped_summary(&self, verbosity: Verbosity, style: Style) -> String {
        let width = style.columns();
        let summary = self.summary(verbosity);
        Vec::from_iter(summary.iter().flat_map(|it| wrapped_around_commands(it, width))).join("\n")
    }

    fn keys(&self) -> BTreeSet<&String> {
        self.sweep.trials.iter().flat_map(|it| it.values.keys()).collect()
    }

    /// Returns the lines that the trial of `job` has in [`Show::table`].
    pub(crate) fn lines_of(&self, job: JobId, style: Style) -> Option<Range<usize>> {
        let is_it = |index: usize| self.sweep.trials[index].job == Some(job);
        let rank = self.sweep.ranked().into_iter().position(is_it)?;
        self.trials(style, usize::MAX).rows.into_iter().nth(rank)
    }

    /// Returns the table of the best trials, of which it has at most `most`.
    fn trials(&self, style: Style, most: usize) -> Rendered {
        let (trials, keys) = (&self.sweep.trials, self.keys());
        let has_rungs = self.sweep.rungs.len() > 1;
        let mut columns = vec!["job".to_owned()];
        columns.extend(keys.iter().map(|key| format!("={}", sanitize_line(key))));
        if has_rungs {
            columns.push("?>seen".into());
        }
        columns.push(format!(">{}", sanitize_line(&self.sweep.metric)));
        let loss_decides = self.loss_decides();
        if loss_decides {
            columns.push(">val loss".into());
        }
        let has_rewards = self.has_rewards();
        let score = if has_rewards { "?>reward" } else { "?>loss" };
        columns
            .extend([score, "phase", "??>peak memory", "?>time", "?agent", "?"].map(String::from));
        let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
        let mut table = Table::new(style, &columns);
        let best = self.sweep.best().and_then(|best| best.job);
        for trial in self.sweep.ranked().into_iter().take(most).map(|index| &trials[index]) {
            let job = trial.job.map_or_else(|| "–".to_owned(), |job| job.to_string());
            let mut row: Vec<Field> = vec![job.into()];
            row.extend(keys.iter().map(|key| {
                Field::from(trial.values.get(*key).map_or_else(String::new, |v| sanitize_line(v)))
            }));
            let last = trial.results.last().filter(|_| trial.excluded.is_none());
            if has_rungs {
                let part = last.and_then(|_| self.sweep.seen(trial));
                row.push(
                    part.map_or_else(|| "–".into(), |it| format!("{:.0} %", it * 100.0)).into(),
                );
            }
            let value = match last.map(|last| last.value) {
                Some(None) => "diverged".into(),
                value => jobs::number(value.flatten(), 4),
            };
            row.push(match best.is_some() && best == trial.job {
                true => Field::new(value, Colour::Good),
                false => value.into(),
            });
            if loss_decides {
                row.push(jobs::number(last.and_then(|last| last.eval_loss), 4).into());
            }
            row.extend(self.row(trial, has_rewards));
            table.row_of(row);
        }
        table.rendered("no trial has begun")
    }
}

impl Show for SweepTable {
    fn table(&self, style: Style) -> String {
        let groups = self.seed_groups(style, &self.keys());
        let summary = self.wrapped_summary(Verbosity::Full, style);
        format!("{}\n\n{groups}{summary}", self.trials(style, usize::MAX).text)
    }

    fn brief(&self, style: Style) -> String {
        let groups = self.seed_groups(style, &self.keys());
        let summary = self.wrapped_summary(Verbosity::Brief, style);
        let has_ended = self.sweep.phase.is_final();
        let is_complete = self.sweep.seed_groups().iter().all(|group| group.is_complete);
        if has_ended && !groups.is_empty() && is_complete {
            return groups + &summary;
        }
        let has_top = has_ended && self.sweep.is_comparable();
        let most = if has_top { BRIEF_TRIALS_MAX } else { usize::MAX };
        let more = match self.sweep.trials.len().saturating_sub(most) {
            0 => String::new(),
            count => format!("\n{}; --verbose lists all", quantity(count as u64, "more trial")),
        };
        format!("{}{more}\n\n{groups}{summary}", self.trials(style, most).text)
    }

    fn json(&self) -> Value {
        self.detailed_json(&BTreeMap::new())
    }

    fn quiet(&self) -> String {
        let ranked = self.sweep.ranked().into_iter();
        let jobs = ranked.filter_map(|index| self.sweep.trials[index].job);
        jobs.map(|job| job.to_string()).collect::<Vec<_>>().join("\n")
    }
}

/// Returns the best value, with the standard deviation of a mean.
fn best_value(sweep: &SweepSummary) -> String {
    let value = jobs::number(sweep.best_value, 4);
    match sweep.best_std {
        Some(std) => format!("{value} ± {std:.4}"),
        None => value,
    }
}

/// List of sweeps.
pub(crate) struct SweepList<'a>(pub(crate) &'a [SweepSummary]);

impl Show for SweepList<'_> {
    fn table(&self, style: Style) -> String {
        let columns = [
            "name",
            "?user",
            "phase",
            "?strategy",
            "?>trials",
            ">done",
            ">running",
            ">waiting",
            "??>pruned",
            "?>lost",
            "expected end",
            ">best",
            "?>GPU-hours",
            "?best values",
        ];
        let mut table = Table::new(style, &columns);
        for sweep in self.0 {
            let count = |of: fn(TrialCounts) -> u64| {
                let count = sweep.trial_counts.map(of);
                Field::from(count.map_or_else(|| "–".to_owned(), |count| count.to_string()))
            };
            let keys = sweep.best_values.iter();
            let keys: Vec<String> = keys.map(|(k, v)| format!("{k}={v}")).collect();
            let end = sweep.expected_end.map(|end| expected_end(&end, now_ms()));
            let Status { ending, word, .. } = sweep.status();
            let is_paused = sweep.phase == SweepPhase::Paused;
            let colour = if is_paused { Colour::Waiting } else { ending_colour(ending) };
            table.row([
                sanitize_line(&sweep.name).into(),
                sanitize_line(&sweep.user).into(),
                Field::new(word, colour),
                format!("{:?}", sweep.strategy).to_lowercase().into(),
                format!("{}/{}", sweep.trials_begun, sweep.trials_max).into(),
                count(|it| it.done),
                count(|it| it.running),
                count(|it| it.waiting),
                count(|it| it.pruned),
                count(|it| it.lost),
                end.unwrap_or_else(|| "–".into()).into(),
                best_value(sweep).into(),
                format!("{:.2}", sweep.gpu_ms as f64 / 3.6e6).into(),
                sanitize_line(&(keys.join(" ") + &sweep.best_remark())).into(),
            ]);
        }
        table.text("no sweeps; `fleetune sweep RECIPE` starts one")
    }

    fn json(&self) -> Value {
        to_json(&self.0)
    }

    fn quiet(&self) -> String {
        Vec::from_iter(self.0.iter().map(|it| sanitize_line(it.name_in_command()))).join("\n")
    }
}

pub(crate) const SWEEPS: Section = Section::of::<SweepJson<'_>>("## Sweeps and pipelines");

/// `sweep show` prints one sweep. A list of sweeps has no `best`, `typed_values`, `jobs` or
/// `seed_groups`.
#[derive(Serialize, JsonSchema)]
struct SweepJson<'a> {
    #[serde(flatten)]
    sweep: &'a SweepView,
    /// The word in tables: the phase, or `stopping`, `stopped` or `failed`.
    status: String,
    /// Trials, in the order in which they began.
    trials: Vec<TrialJson<'a>>,
    /// The job of the best complete trial, or the one with the first seed of the best group.
    best: Option<JobId>,
    /// `seed_groups.jobs`, `seed_groups.complete`: The jobs of each group of seeds, best group
    /// first, and whether each seed has a value.
    ///
    /// `seed_groups.n`, `seed_groups.mean`, `seed_groups.std`, `seed_groups.eval_loss`: The
    /// statistics of its values, and the mean loss that decides between equal means.
    #[serde(skip_serializing_if = "Option::is_none")]
    seed_groups: Option<Value>,
    /// [The jobs](#jobs) of the trials.
    jobs: Vec<Value>,
}

#[derive(Serialize, JsonSchema)]
struct TrialJson<'a> {
    #[serde(flatten)]
    trial: &'a TrialView,
    /// Its values with their types.
    typed_values: BTreeMap<&'a String, Value>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::views;

    #[test]
    fn a_study_of_many_keys_keeps_its_values_and_its_words_at_80_columns() {
        let mut table = views::sweep();
        for (trial, rate) in table.sweep.trials.iter_mut().zip(1..) {
            trial.values.extend([
                ("learning_rate".into(), format!("0.000{rate}")),
                ("model_name_or_path".into(), "EleutherAI/pythia-70m".into()),
                ("per_device_train_batch_size".into(), "16".into()),
            ]);
        }
        let style = Style { width: Some(80), ..Style::PLAIN };
        let text = table.table(style);
        let row = text.lines().nth(table.lines_of(JobId(3), style).unwrap().start).unwrap();
        let words = Vec::from_iter(row.split_whitespace());
        assert_eq!(words[..5], ["3", "0.0003", "EleutherAI/pythia-70m", "16", "32"], "{text}");
        assert!(words.contains(&"succeeded"), "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        assert!(text.contains("LR=learning_rate"), "{text}");
    }

    #[test]
    fn the_recipe_of_a_readable_job_gives_its_trial_the_types() {
        let (mut table, mut job) = (views::sweep(), views::jobs().remove(0));
        job.sweep_keys = [("system_prompt".into(), "7".into())].into();
        job.recipe_json = r#"{"system_prompt": "7"}"#.into();
        table.sweep.trials[2].values.clone_from(&job.sweep_keys);
        let details = BTreeMap::from([(table.sweep.trials[2].job.unwrap(), job)]);
        let typed = |json: Value| json["trials"][2]["typed_values"]["system_prompt"].clone();
        assert_eq!(typed(table.json()), 7);
        assert_eq!(typed(table.detailed_json(&details)), "7");
    }

    #[test]
    fn a_sweep_without_a_winner_claims_no_ranking() {
        let mut table = views::sweep();
        table.sweep.note = Some(fleetune_shared::sweep_ranking::UNLIKE_ROWS.into());
        let text = table.table(Style::PLAIN);
        assert!(text.contains("no winner: ") && !text.contains("ranked by"), "{text}");
    }

    #[test]
    fn another_users_sweep_says_whether_it_is_shared() {
        let mut table = views::sweep();
        table.sweep.note = Some(SweepView::PRIVATE_NOTE.into());
        assert!(table.table(Style::PLAIN).contains("all trials are shared with you"));
        for trial in &mut table.sweep.trials {
            (trial.values, trial.results) = (BTreeMap::new(), Vec::new());
        }
        assert!(
            table.table(Style::PLAIN).contains("`fleetune job share --sweep tone --with NAME`")
        );
        table.sweep.lasting_name = Some("tone:first".into());
        assert!(table.access_line().contains("--sweep tone:first --with"));
    }

    #[test]
    fn a_terminal_gets_the_best_trials_of_an_ended_sweep_or_its_means() {
        let style = Style { width: Some(120), ..Style::PLAIN };
        let mut table = views::sweep();
        table.sweep.trials = vec![table.sweep.trials[2].clone(); 12];
        let rows = |table: &SweepTable| table.brief(style).matches("succeeded").count();
        assert_eq!(rows(&table), 12);
        table.sweep.phase = SweepPhase::Ended;
        assert_eq!(rows(&table), 10);
        assert!(table.brief(style).contains("\n2 more trials; --verbose lists all\n"));

        table.sweep.trials.truncate(4);
        let text = table.brief(style);
        assert!(text.lines().count() <= 10 && !text.contains("importance"), "{text}");
        table.sweep.mean_over_seeds = Some(2);
        assert!(table.brief(style).starts_with("JOBS ") && rows(&table) == 0);
    }

    #[test]
    fn a_trial_that_waits_for_a_retry_shows_its_failure() {
        let mut sweep = views::sweep();
        sweep.jobs.get_mut(&JobId(4)).unwrap().phase = JobPhase::Queued;
        let table = sweep.table(Style::PLAIN);
        assert_eq!(table.matches("waits for a retry").count(), 1, "{table}");
        assert!(table.contains("waits for a retry: rows.jsonl: line 3"), "{table}");
    }

    #[test]
    fn a_sweep_that_was_cut_short_does_not_read_like_a_complete_one() {
        use fleetune_shared::ending::{Ending, StopCause};

        for (ending, word) in [
            (Ending::Complete, "ended"),
            (Ending::Stopped(StopCause::TimeLimit), "stopped"),
            (Ending::Failed, "failed"),
        ] {
            let mut table = views::sweep();
            table.sweep.phase = SweepPhase::Ended;
            table.sweep.ending = Some(ending);
            let lines = [SweepSummary::from(table.sweep.clone())];
            let list = SweepList(&lines);
            let row = list.table(Style::PLAIN).lines().nth(1).unwrap().to_owned();
            assert_eq!(row.split_whitespace().nth(2), Some(word), "{row}");
            for json in [&table.json(), &list.json()[0]] {
                assert_eq!([&json["phase"], &json["status"]], ["ended", word]);
            }
            for note in [None, Some(SweepView::PRIVATE_NOTE.to_owned())] {
                table.sweep.note = note;
                let first = table.summary(Verbosity::Full).remove(0);
                assert!(first.starts_with(&format!("tone by ann: {word},")), "{first}");
            }
        }
    }

    #[test]
    fn a_trial_that_was_cut_short_is_not_said_to_lack_an_evaluation() {
        use fleetune_shared::ending::StopCause::{TimeLimit, User};

        for (cause, seeds, lacks_value) in
            [(User, None, true), (User, Some(2), false), (TimeLimit, None, false)]
        {
            let mut table = views::sweep();
            table.sweep.trials[2].excluded = Some("it does not count".into());
            table.sweep.mean_over_seeds = seeds;
            let status = Status::of_job(JobPhase::Succeeded, Some(cause));
            table.jobs.get_mut(&JobId(3)).unwrap().status = status;
            assert_eq!(table.unranked_line().is_some(), lacks_value, "{cause:?} {seeds:?}");
        }
    }
}
