//! `fleetune sweep`: the trials of a sweep, best first.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_scheduler::sweep::{effective_values, idle_warning};
use fleetune_shared::internal::{JobLine, SweepDetails, SweepLine, TrialCounts};
use fleetune_shared::recipe::SweepGoal;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{Device, JobId, Notice, SweepPhase, SweepView, TrialView};
use serde_json::{Value, json};

use super::phase::phase_field;
use super::table::Field;
use super::{Colour, Show, Style, Table, jobs, placement, sanitize_line, seconds, typed_value};

/// Sweep with the jobs of its trials.
pub(crate) struct SweepTable {
    pub(crate) sweep: SweepDetails,
    /// `false` if the result of the best trial is known to be out of the user's reach.
    pub(crate) can_pull_best: bool,
    jobs: BTreeMap<JobId, JobLine>,
}

impl SweepTable {
    pub(crate) fn new(sweep: SweepDetails, jobs: Vec<JobLine>) -> Self {
        Self {
            sweep,
            can_pull_best: true,
            jobs: jobs.into_iter().map(|job| (job.id, job)).collect(),
        }
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = Notice> {
        let idle = self.sweep.extras.idle_keys.iter().map(|key| idle_warning(key));
        let all = idle.chain(self.sweep.extras.losses.warnings(&self.sweep.name));
        all.map(|text| Notice::warning(sanitize_line(&text)))
    }

    /// Returns the jobs of the trials.
    pub(crate) fn jobs(&self) -> impl Iterator<Item = &JobLine> {
        self.jobs.values()
    }

    pub(crate) fn job(&self, trial: &TrialView) -> Option<&JobLine> {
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
        let phase = match (job, &trial.excluded) {
            (Some(job), _) => phase_field(job),
            (None, Some(_)) => Field::new("excluded", Colour::Bad),
            (None, None) if trial.job.is_none() => "not begun".into(),
            (None, None) => "removed".into(),
        };
        let time = job.and_then(|job| job.started_ms.zip(job.ended_ms));
        let time = time.map(|(from, to)| seconds(to.saturating_sub(from) as f64 / 1e3));
        let peak = job.and_then(|job| job.vram_bytes_peak).map(|peak| peak.to_string());
        let agent = job.and_then(placement);
        let failure = job.and_then(|job| job.failure.as_ref());
        let failure = failure.filter(|_| job.is_some_and(|job| job.phase == JobPhase::Failed));
        let why = trial.excluded.as_ref().or(failure.map(|failure| &failure.message));
        let or_dash = |text: Option<String>| Field::from(text.unwrap_or_else(|| "–".into()));
        let why = why.map_or_else(String::new, |why| sanitize_line(why));
        let score = |job: &JobLine| if has_rewards { Some(job.rewards?.reward) } else { job.loss };
        vec![
            jobs::number(job.and_then(score), 4).into(),
            phase,
            or_dash(peak),
            or_dash(time),
            or_dash(agent),
            why.into(),
        ]
    }

    /// Returns what is known of the whole sweep, in a few lines.
    fn summary(&self) -> Vec<String> {
        let SweepView { name, user, phase, trials, trials_max, metric, goal, .. } = &*self.sweep;
        let has_result = |trial: &&TrialView| trial.excluded.is_none() && !trial.results.is_empty();
        let count = trials.iter().filter(has_result).count();
        let better = match goal {
            SweepGoal::Minimize => "lower",
            SweepGoal::Maximize => "higher",
        };
        let by =
            if user.is_empty() { String::new() } else { format!(" by {}", sanitize_line(user)) };
        let hours = self.sweep.gpu_ms as f64 / 3.6e6;
        let mut lines = vec![format!(
            "{}{by}: {}, {count} of {trials_max} trials have results, {hours:.2} GPU-hours",
            sanitize_line(name),
            phase.as_str()
        )];
        if self.sweep.is_private() {
            let (name, begun) = (sanitize_line(name), trials.len());
            let first = format!(
                "{name}{by}: {}, {begun} of {trials_max} trials have begun",
                phase.as_str()
            );
            return vec![first, SweepView::PRIVATE_NOTE.into()];
        }
        if self.jobs.values().any(|job| job.device == Some(Device::Cpu)) {
            lines[0] += "; a CPU stands in for a GPU";
        }
        if let Some(note) = &self.sweep.note {
            lines.push(format!("ended early: {}", sanitize_line(note)));
        }
        let mut ranking = format!("ranked by {}, {better} is better", sanitize_line(metric));
        if self.loss_decides() {
            ranking += "; equal values go by held-out loss";
        }
        if self.sweep.rungs.len() > 1 {
            ranking += "; trials that saw more of the run come first";
        }
        lines.push(ranking);
        if !self.sweep.importance.is_empty() {
            let one = |(key, part): &(String, f64)| {
                format!("{} {:.0} %", sanitize_line(key), part * 100.0)
            };
            let parts: Vec<String> = self.sweep.importance.iter().map(one).collect();
            lines.push(format!("importance for the best tenth: {}", parts.join(", ")));
        }
        if let Some((best, job)) = self.sweep.best().and_then(|best| Some((best, best.job?))) {
            let values = effective_values(best, &self.sweep.extras.idle_keys).into_iter();
            let mut values: Vec<_> =
                values.map(|(k, v)| sanitize_line(&format!("{k} {v}"))).collect();
            if values.is_empty() {
                values.push(format!("job {job}"));
            }
            let result = match self.can_pull_best {
                true => format!("`fleetune adapters pull {job} --out DIR` downloads it"),
                false => "its result was removed, or belongs to another user".into(),
            };
            lines.push(format!("best: {}; {result}", values.join(", ")));
        }
        lines.extend(self.warnings().map(|it| it.to_string()));
        lines
    }
}

impl Show for SweepTable {
    fn table(&self, style: Style) -> String {
        let trials = &self.sweep.trials;
        let keys: BTreeSet<&String> = trials.iter().flat_map(|it| it.values.keys()).collect();
        let has_rungs = self.sweep.rungs.len() > 1;
        let mut columns = vec!["job".to_owned()];
        columns.extend(keys.iter().map(|key| sanitize_line(key)));
        if has_rungs {
            columns.push("?>seen".into());
        }
        columns.push(format!(">{}", sanitize_line(&self.sweep.metric)));
        let loss_decides = self.loss_decides();
        if loss_decides {
            columns.push(">held-out loss".into());
        }
        let has_rewards = self.has_rewards();
        let score = if has_rewards { "?>reward" } else { "?>loss" };
        columns
            .extend([score, "phase", "??>peak memory", "?>time", "?agent", "?"].map(String::from));
        let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
        let mut table = Table::new(style, &columns);
        let best = self.sweep.best().and_then(|best| best.job);
        for trial in self.sweep.ranked().into_iter().map(|index| &trials[index]) {
            let job = trial.job.map_or_else(|| "–".to_owned(), |job| job.to_string());
            let mut row: Vec<Field> = vec![job.into()];
            row.extend(keys.iter().map(|key| {
                Field::from(trial.values.get(*key).map_or_else(String::new, |v| sanitize_line(v)))
            }));
            let last = trial.results.last().filter(|_| trial.excluded.is_none());
            if has_rungs {
                let part = last.and_then(|last| self.sweep.rungs.get(last.rung as usize));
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
        format!("{}\n\n{}", table.text("no trial has begun"), self.summary().join("\n"))
    }

    fn json(&self) -> Value {
        let mut value = json!(self.sweep);
        value["best"] = json!(self.sweep.best().and_then(|best| best.job));
        for (json, trial) in
            value["trials"].as_array_mut().into_iter().flatten().zip(&self.sweep.trials)
        {
            let typed =
                trial.values.iter().map(|(key, text)| (key, typed_value(text, &Value::Null)));
            json["typed_values"] = json!(typed.collect::<BTreeMap<_, _>>());
        }
        value["jobs"] = self.jobs.values().map(jobs::json).collect();
        value
    }

    fn quiet(&self) -> String {
        let ranked = self.sweep.ranked().into_iter();
        let jobs = ranked.filter_map(|index| self.sweep.trials[index].job);
        jobs.map(|job| job.to_string()).collect::<Vec<_>>().join("\n")
    }
}

/// List of sweeps.
pub(crate) struct SweepList<'a>(pub(crate) &'a [SweepLine]);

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
            ">best",
            "?>GPU-hours",
            "?best values",
        ];
        let mut table = Table::new(style, &columns);
        for sweep in self.0 {
            let count = |of: fn(TrialCounts) -> u64| {
                let count = sweep.extras.trial_counts.map(of);
                Field::from(count.map_or_else(|| "–".to_owned(), |count| count.to_string()))
            };
            let keys = sweep.extras.best_values.iter();
            let keys: Vec<String> = keys.map(|(k, v)| format!("{k}={v}")).collect();
            let colour = match sweep.phase {
                SweepPhase::Running => Colour::Active,
                SweepPhase::Paused => Colour::Waiting,
                SweepPhase::Ended => Colour::Good,
                SweepPhase::Cancelled => Colour::Quiet,
            };
            table.row([
                sanitize_line(&sweep.name).into(),
                sanitize_line(&sweep.user).into(),
                Field::new(sweep.phase.as_str(), colour),
                format!("{:?}", sweep.strategy).to_lowercase().into(),
                format!("{}/{}", sweep.trials_begun, sweep.trials_max).into(),
                count(|it| it.done),
                count(|it| it.running),
                count(|it| it.waiting),
                count(|it| it.pruned),
                count(|it| it.lost),
                jobs::number(sweep.extras.best_value, 4).into(),
                format!("{:.2}", sweep.gpu_ms as f64 / 3.6e6).into(),
                sanitize_line(&keys.join(" ")).into(),
            ]);
        }
        table.text("no sweeps; `fleetune sweep RECIPE` starts one")
    }

    fn json(&self) -> Value {
        json!(self.0)
    }

    fn quiet(&self) -> String {
        self.0.iter().map(|sweep| sanitize_line(&sweep.name)).collect::<Vec<_>>().join("\n")
    }
}

/// Section of [the JSON reference](super::json_keys).
pub(super) const JSON_KEYS: &str = "\
## Sweeps and pipelines

`sweep show` prints one sweep.
A list of sweeps has no `best`, `typed_values` or `jobs`.

- `name`, `user`: The sweep and its owner.
- `phase`, `note`: `running`, `paused`, `ended` or `cancelled`, and why it ended early.
- `submitted_ms`, `ended_ms`, `gpu_ms`: Its times, and the milliseconds for which its trials had a
    GPU.
- `strategy`, `metric`, `goal`, `trials_max`: How it searches.
- `rungs`: The parts of a run after which trials are compared.
- `trials.job`: The job of each trial, or `null` if it never began.
- `trials.values`, `trials.typed_values`: Its values as texts, and with their types.
- `trials.results.rung`, `trials.results.step`, `trials.results.value`: Its result at each rung.
    The value is `null` if the run diverged.
- `trials.results.eval_loss`: The loss that decides between equal values, only with a metric of
    `eval_tasks`.
- `trials.excluded`: Why the trial does not count.
- `best`: The job of the best complete trial.
- `lost_trials`, `lost_message`: The number of results that it lacks because trials failed, and why.
- `repeated_trials`: The jobs that retry or resume trials. Each has its `job`, the index of its
    `trial`, and an `obstacle` unless it fills that trial.
- `best_value`, `best_values`: Its value of the metric, and its parameters that have an effect.
- `trial_counts.done`, `trial_counts.running`: The numbers of trials that are complete or have
    diverged, and that have a GPU.
    `trial_counts` is `null` with a coordinator of version 0.4.0 or earlier.
- `trial_counts.waiting`: The trials that are queued, paused at a rung, or not yet created.
- `trial_counts.pruned`, `trial_counts.lost`: Those that were ended because others were better, and
    `lost_trials`. A trial that was cancelled or replaced is in no count.
- `importance`: Pairs of a key and its share of the importance.
- `idle_keys`: The parameters that have no effect.
- `jobs`: [The jobs](#jobs) of the trials.";
