//! `fleetune job show`: all details of one job.

use fleetune_shared::view::{JobPhase, JobSummary, JobView};
use fleetune_shared::{Ratio, RewardProgress, Samples, StepMetrics};
use serde_json::{Value, json};

use super::time::with_times;
use super::{
    Colour, Measure, SampleDetail, Show, Style, history, iso, jobs, oom_retry, sample_lines,
    sanitize, sanitize_line, seconds, sparkline,
};

/// Course of a job, step by step.
#[derive(Debug, Default)]
pub(crate) struct JobHistory {
    losses: Vec<f64>,
    /// Mean reward of each step; `None` for a step without one.
    rewards: Vec<Option<f64>>,
    /// Latest sample answers.
    pub(crate) samples: Option<Samples>,
}

impl JobHistory {
    pub(crate) fn new(steps: &[StepMetrics], samples: Option<Samples>) -> Self {
        let mut history = Self { samples, ..Self::default() };
        steps.iter().for_each(|step| history.push(step));
        history
    }

    pub(crate) fn push(&mut self, step: &StepMetrics) {
        self.losses.push(step.loss);
        self.rewards.push(Measure::Reward.training(step));
    }
}

/// Job with the curve of its loss or reward.
pub(crate) struct JobCard<'a> {
    job: &'a JobView,
    losses: &'a [f64],
    rewards: &'a [Option<f64>],
    samples: Option<&'a Samples>,
    /// Curve as a chart in text.
    pub(crate) chart: Vec<String>,
}

impl<'a> JobCard<'a> {
    pub(crate) fn new(job: &'a JobView, losses: &'a [f64]) -> Self {
        Self { job, losses, rewards: &[], samples: None, chart: Vec::new() }
    }

    pub(crate) fn of(job: &'a JobView, history: &'a JobHistory) -> Self {
        let (rewards, samples) = (&history.rewards[..], history.samples.as_ref());
        Self { rewards, samples, ..Self::new(job, &history.losses) }
    }

    /// Returns the names and texts of the lines about rewards. A text is empty if it is unknown.
    fn reward_lines(&self, progress: RewardProgress, style: Style) -> [(&'static str, String); 4] {
        let RewardProgress { reward, reward_first, .. } = progress;
        let rewards: Vec<f64> = self.rewards.iter().flatten().copied().collect();
        let curve = style.paint(Colour::Active, &sparkline(&rewards, 40));
        let held_out = progress.eval_reward.zip(progress.eval_reward_best);
        let lines = [
            ("reward", Some(format!("{reward_first:.4} → {reward:.4}  {curve}"))),
            ("held-out", held_out.map(|(last, best)| format!("reward {last:.4}, best {best:.4}"))),
            ("KL", progress.kl.map(|kl| format!("{kl:.4}"))),
            ("answers", progress.completion_length.map(|n| format!("{n:.0} tokens on average"))),
        ];
        lines.map(|(name, text)| (name, text.unwrap_or_default()))
    }
}

/// Adds all details of a job to the JSON of its line in a list. The line keeps its values, so a job
/// that has changed since still matches the list's filter.
pub(crate) fn add_details(line: &mut Value, job: &JobView) {
    let (Value::Object(line), Value::Object(details)) = (line, json(job)) else { return };
    for (key, value) in details {
        let known = line.entry(key).or_insert(Value::Null);
        if known.is_null() {
            *known = value;
        }
    }
}

/// Converts a job to JSON, with its recipe as an object.
fn json(job: &JobView) -> Value {
    let mut value = with_times(serde_json::to_value(job).unwrap_or_default());
    if let Value::Object(map) = &mut value {
        map.shift_remove("recipe_json");
        map.insert("recipe".into(), serde_json::from_str(&job.recipe_json).unwrap_or_default());
        map.insert("vram_bytes_needed".into(), job.estimate.total().0.into());
        for (value, record) in
            map["attempts"].as_array_mut().into_iter().flatten().zip(&job.attempts)
        {
            value["family"] = record.family.name().into();
            value["correction"] = record.correction.as_f64().into();
            value["error"] = record.error().map(Ratio::as_f64).into();
        }
        map.insert("loss".into(), JobSummary::from(job).loss.into());
    }
    value
}

impl Show for JobCard<'_> {
    fn table(&self, style: Style) -> String {
        let job = self.job;
        let summary = JobSummary::from(job);
        let mut lines = Vec::new();
        let phase = style.paint(jobs::colour(job.phase), job.phase.as_str());
        lines.push(format!(
            "{} {}  {phase}",
            style.paint(Colour::Strong, &format!("job {}", job.id)),
            sanitize_line(&job.name)
        ));
        let mut line = |name: &str, text: String| {
            if !text.is_empty() {
                lines.push(format!(
                    "  {} {text}",
                    style.paint(Colour::Quiet, &format!("{name:<12}"))
                ));
            }
        };
        if job.phase == JobPhase::Queued {
            line("waits", job.waiting.as_deref().map(sanitize_line).unwrap_or_default());
        }
        if let Some(failure) = &job.failure {
            line("failure", format!("attempt {}: {}", failure.attempt, sanitize(&failure.message)));
        }
        if let Some(agent) = &job.agent {
            line("agent", format!("{agent}, attempt {}", job.attempt));
        }
        line("user", sanitize_line(&job.user));
        if let Some(sweep) = &job.sweep {
            let keys: Vec<String> =
                job.sweep_keys.iter().map(|(k, v)| format!("{k}={v}")).collect();
            line("sweep", sanitize_line(&format!("{sweep}: {}", keys.join(" "))));
        }
        if job.priority != 0 {
            line("priority", job.priority.to_string());
        }
        if job.kind == "train" {
            line("steps", jobs::steps(&summary));
        }
        if job.kind == "serve" {
            line("serves", "all adapters of its base, from a request until it is idle".into());
        }
        if let Some(progress) = summary.rewards {
            for (name, text) in self.reward_lines(progress, style) {
                line(name, text);
            }
        } else if let Some(loss) = summary.loss {
            let first = self.losses.first().map_or_else(String::new, |l| format!("{l:.4} → "));
            let curve = sparkline(self.losses, 40);
            line("loss", format!("{first}{loss:.4}  {}", style.paint(Colour::Active, &curve)));
        }
        if let Some(step) = job.checkpoint_step.filter(|_| !job.phase.is_final()) {
            line("checkpoint", format!("step {step}"));
        }
        let needed = job.estimate.total();
        match &job.summary {
            Some(summary) => {
                line("computed on", sanitize_line(&summary.device));
                let measured_batch = summary.measured_batch.map_or_else(String::new, |ran| {
                    format!(", {} for the rows that ran", ran.estimate.total())
                });
                let peak = summary.memory_bytes_peak;
                line("memory", format!("{needed} estimated{measured_batch}; peak {peak}"));
                if job.kind == "train" {
                    line(
                        "training",
                        format!(
                            "{} in {} at {:.0} tokens/s, {} rows ({} dropped, {} truncated)",
                            counted(summary.tokens, "token"),
                            seconds(summary.seconds),
                            summary.tokens_per_second,
                            summary.rows,
                            summary.rows_dropped,
                            summary.rows_truncated
                        ),
                    );
                    line(
                        "first step",
                        format!("{} after start", seconds(summary.seconds_to_first_step)),
                    );
                    line("trained", counted(summary.trainable_parameters, "parameter"));
                }
                for (name, value) in &summary.results {
                    line(&sanitize_line(name), format!("{value:.4}"));
                }
                if let Some(difference) = summary.merge_logit_difference {
                    line("verified", format!("logits differ by at most {difference:.1e}"));
                }
            }
            None => line("memory", format!("{needed} estimated")),
        }
        if let Some(tried) = &job.oom_retry {
            line("retry", oom_retry::oom_retry(tried));
        }
        for record in &job.attempts {
            line(&format!("attempt {}", record.attempt), history::attempt(record));
        }
        line("submitted", iso(job.submitted_ms));
        if let Some(started) = job.started_ms {
            line("started", iso(started));
        }
        if let Some(ended) = job.ended_ms {
            let from = job.started_ms.unwrap_or(job.submitted_ms);
            let took = seconds(ended.saturating_sub(from) as f64 / 1000.0);
            line("ended", format!("{}, after {took}", iso(ended)));
        }
        if let Some(artifact) = &job.artifact {
            line(
                "result",
                format!(
                    "{} files, {}; `fleetune adapters pull {} --out DIR`",
                    artifact.files.len(),
                    artifact.bytes(),
                    job.id
                ),
            );
        }
        if let Some(removed) = job.files_removed_ms {
            line("files", format!("removed {}", iso(removed)));
        }
        if !self.chart.is_empty() {
            lines.push(String::new());
            lines.extend(self.chart.iter().cloned());
        }
        if let Some(samples) = self.samples.filter(|samples| !samples.answers.is_empty()) {
            lines.push(String::new());
            lines.extend(sample_lines(samples, SampleDetail::Whole, style));
        }
        lines.join("\n")
    }

    fn json(&self) -> Value {
        let mut value = json(self.job);
        value["losses"] = json!(self.losses);
        if self.job.rewards.is_some() || self.samples.is_some() {
            value["step_rewards"] = json!(self.rewards);
            value["samples"] = json!(self.samples);
        }
        value
    }

    fn quiet(&self) -> String {
        self.job.id.to_string()
    }
}

fn counted(n: u64, what: &str) -> String {
    let n_text = match n {
        0..10_000 => n.to_string(),
        10_000..1_000_000 => format!("{:.1} k", n as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{:.1} M", n as f64 / 1e6),
        _ => format!("{:.1} G", n as f64 / 1e9),
    };
    format!("{n_text} {what}{}", if n == 1 { "" } else { "s" })
}
