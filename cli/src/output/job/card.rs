//! Job for people: one fact on each line.

use std::collections::BTreeMap;

use fleetune_card::figures::figure;
use fleetune_scheduler::calibration::DtypeKind;
use fleetune_scheduler::view::Evaluated;
use fleetune_shared::job_kind::JobKind;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::provenance::Provenance;
use fleetune_shared::shared_tokens::SHARED_TOKENS_TOTAL;
use fleetune_shared::tool_use::ToolUse;
use fleetune_shared::view::{JobPhase, JobRetention, JobSummary, JobView};
use fleetune_shared::{
    Device, JobId, Recipe, ResultScores, RewardProgress, SavedCheckpoint, TrainSummary, Weights,
    format_duration, job_ranges,
};
use serde_json::Value;

use super::fact::{Fact, detail, fact};
use super::{JobHistory, brief, json, memory};
use crate::output::job_ending::stop_fact;
use crate::output::phase::word_colour;
use crate::output::provenance::{EARLIER, PARENT, provenance_facts};
use crate::output::text::counted;
use crate::output::{
    Colour, SampleDetail, Show, Style, attempts_may_overlap, history, job_line, jobs, local_time,
    now_ms, oom_retry, phase_word, sample_lines, sanitize, sanitize_line, seconds, shown_answers,
    since, sparkline, to_json,
};

/// Job with the curve of its loss or reward.
pub(crate) struct JobCard<'a> {
    job: &'a JobView,
    summary: JobSummary,
    scores: Option<ResultScores>,
    losses: &'a [f64],
    history: Option<&'a JobHistory>,
    pub(crate) evaluates: Option<Evaluated>,
    pub(crate) provenance: Option<Provenance>,
    /// Reason why `provenance` lacks the earlier stages.
    pub(crate) provenance_error: Option<String>,
    /// Named checkpoints of a loop.
    pub(crate) saves: Option<Vec<SavedCheckpoint>>,
    /// Refusals of the sandbox to its Python files.
    pub(crate) sandbox_warnings: Vec<String>,
    /// Curve as a chart in text.
    pub(crate) chart: Vec<String>,
}

type Facts = Vec<Fact>;

impl<'a> JobCard<'a> {
    pub(crate) fn new(job: &'a JobView, losses: &'a [f64]) -> Self {
        let scores = job.result_scores();
        Self {
            job,
            summary: job.into(),
            scores,
            losses,
            history: None,
            evaluates: None,
            provenance: None,
            provenance_error: None,
            saves: None,
            sandbox_warnings: Vec::new(),
            chart: Vec::new(),
        }
    }

    pub(crate) fn of(job: &'a JobView, history: &'a JobHistory) -> Self {
        let mut card = Self { history: Some(history), ..Self::new(job, &history.losses) };
        history.complete(&mut card.summary, job.summary.is_some());
        card.scores = card.scores.map(|scores| scores.with_steps(&history.evaluated));
        if let Some(scores) = &card.scores {
            card.summary.set_scores(scores);
        }
        card
    }

    /// Adds the facts that only the job's line in a list has.
    pub(crate) fn add_listed(&mut self, listed: JobSummary) {
        self.summary.expected_end_ms = listed.expected_end_ms;
        self.summary.end_reason = listed.end_reason;
    }

    /// Returns what happens to the job, and whose it is.
    fn state(&self) -> Facts {
        let job = self.job;
        let waiting = match job.phase {
            JobPhase::Queued => job.waiting.as_deref(),
            JobPhase::Paused if job.kind().is_scripted() => {
                Some("without a GPU for the next command of its script")
            }
            JobPhase::Assigned | JobPhase::Running => {
                job.waiting.as_deref().and_then(|text| text.strip_prefix("waiting "))
            }
            _ => None,
        };
        let failure = job.failure.as_ref();
        let cpu =
            if job.device == Some(Device::Cpu) { "; a CPU stands in for its GPU" } else { "" };
        let attempt = if attempts_may_overlap(job) {
            format!("; {} attempts on all agents", job.attempt)
        } else {
            format!(", attempt {}", job.attempt)
        };
        let agent = job.agent.as_ref().map(|it| format!("{it}{attempt}{cpu}"));
        let keys = sanitize_line(&jobs::keys(&self.summary));
        let serves = "all adapters of its base, from a request until it is idle";
        vec![
            fact("waits", waiting.map(sanitize_line)),
            fact(
                "failure",
                failure.map(|f| format!("attempt {}: {}", f.attempt, sanitize(&f.message))),
            ),
            fact("stop", stop_fact(job)),
            fact("ended by", self.summary.end_reason.as_deref().map(sanitize_line)),
            fact("agent", agent),
            fact("user", sanitize_line(&job.user)),
            fact("readers", sanitize_line(&job.readers.join(", "))),
            fact("sweep", job.sweep.as_deref().map(sanitize_line)),
            fact("set", keys),
            fact("tags", sanitize_line(&jobs::tags(&self.summary))),
            fact("note", sanitize_line(&job.annotation.note)),
            fact("priority", (job.priority != 0).then(|| job.priority.to_string())),
            fact("serves", job.kind().serves().then(|| serves.to_owned())),
            fact("evaluates", self.evaluates.as_ref().map(|it| sanitize_line(&it.to_string()))),
            fact(
                "generates",
                job.max_new_tokens.map(|it| format!("at most {it} tokens for a row")),
            ),
            fact(
                "quantises",
                job.quantization.as_deref().map(|it| format!("to {}", sanitize_line(it))),
            ),
            fact("resumes", job.resumed_from.map(|earlier| format!("job {earlier}"))),
        ]
    }

    /// Returns what a job of `task: generate` answers, and how far it is.
    fn generation(&self) -> Facts {
        let summary = &self.summary;
        vec![
            fact("model", summary.model_name.as_deref().map(sanitize_line)),
            fact("data", sanitize_line(&summary.data_names.join(", "))),
            fact("prompts", jobs::steps(summary)),
            fact(
                "time left",
                summary.expected_end_ms.map(|end| format!("about {}", since(now_ms(), end))),
            ),
            fact("speed", summary.tokens_per_second.map(|it| format!("{it:.0} tokens/s"))),
            fact("rows", self.job.summary.as_ref().map(|it| it.rows.to_string())),
        ]
    }

    /// Returns what a training run learns from, and how far it is.
    fn training(&self, style: Style) -> Facts {
        let (job, summary) = (self.job, &self.summary);
        let recipe = Recipe::read(&job.recipe_json).ok().map(|it| it.as_run_on(&job.model));
        let running = job.latest.as_ref().filter(|_| job.phase == JobPhase::Running);
        let dtype = recipe.as_ref().map(|it| DtypeKind::of(it.quantization).as_str().to_owned());
        let int8 = recipe.as_ref().and_then(|recipe| self.int8(recipe));
        let rate = recipe.map(|recipe| {
            if recipe.kind().is_scripted() {
                let last =
                    job.latest.as_ref().map(|step| format!(", last {:.2e}", step.learning_rate));
                return format!("set by its script{}", last.unwrap_or_default());
            }
            let now = running.map(|step| format!(", now {:.2e}", step.learning_rate));
            format!("{}{}", scientific(recipe.schedule.learning_rate), now.unwrap_or_default())
        });
        let left = summary
            .expected_end_ms
            .map(|end| format!("about {}, until {}", since(now_ms(), end), local_time(end)));
        let mut facts = vec![
            fact("model", summary.model_name.as_deref().map(sanitize_line)),
            detail("data type", dtype),
            fact("data", sanitize_line(&summary.data_names.join(", "))),
            detail("learning rate", rate),
            fact("steps", jobs::steps(summary)).brief_if(summary.steps.is_some()),
            fact("time left", left),
            fact("speed", running.map(|step| format!("{:.0} tokens/s", step.tokens_per_second))),
            fact(
                "GPUs",
                self.history.and_then(|it| it.gpu_use).map(|it| it.describe(running.is_some())),
            ),
        ];
        facts.extend(match summary.rewards {
            Some(progress) => self.rewards(progress, style),
            None => self.losses(style),
        });
        facts.push(fact("tools", self.history.and_then(|it| it.tools_line(self.scores.as_ref()))));
        facts.push(fact("INT8", int8));
        let shared = self.job.latest.as_ref().and_then(|it| it.extra.get(SHARED_TOKENS_TOTAL));
        let shared = shared.map(|tokens| counted(*tokens as u64, "token"));
        let why = "were not computed again, because rows begin with the same prompt";
        facts.push(detail("shared", shared.map(|tokens| format!("{tokens} {why}"))));
        facts.push(fact("warning", self.missing_signal()));
        let warnings = job.check.iter().flat_map(|check| &check.warnings);
        facts.extend(warnings.map(|text| fact("warning", sanitize_line(text))));
        let notes = job.check.iter().flat_map(|check| &check.notes);
        facts.extend(notes.map(|text| fact("check", sanitize_line(text))));
        if let Some(metrics) = self.history.map(JobHistory::at_start) {
            let line = brief::metrics_line(job.main_score.as_ref(), &metrics);
            facts.push(fact("at the start", initial(&metrics)).briefly(line));
        }
        facts
    }

    /// Says what `int8_matmul` has done. Only the log knows whether an attempt's GPU and memory allowed INT8.
    fn int8(&self, recipe: &Recipe) -> Option<String> {
        let (job, history) = (self.job, self.history.filter(|_| recipe.asks_for_int8())?);
        let obstacle = recipe.int8_obstacle(&job.model, job.device.unwrap_or(Device::Cpu), None);
        let logs = format!("see `fleetune job logs {}`", job.id);
        match (history.int8_line(), obstacle) {
            (Some(line), _) if job.attempt.0 > 1 || job.resumed_from.is_some() => {
                Some(format!("{line}\neach attempt decides anew; {logs}"))
            }
            (Some(line), _) => Some(line),
            (None, Some(obstacle)) => Some(obstacle.to_string()),
            (None, None) if history.losses.is_empty() => None,
            (None, None) => Some(format!("no step reports any; {logs}")),
        }
    }

    /// Returns a warning if the rewards of the last steps taught nothing.
    fn missing_signal(&self) -> Option<String> {
        let latest = self.job.latest.as_ref()?;
        let steps = *latest.extra.get("steps_without_signal")? as u64;
        let last = if steps < latest.step { "the last " } else { "" };
        let (steps, id) = (counted(steps, "step"), self.job.id);
        Some(format!(
            "learned nothing from the rewards in {last}{steps}; see `fleetune job logs {id}`"
        ))
    }

    fn losses(&self, style: Style) -> Facts {
        let loss = self.summary.loss.map(|loss| {
            let first = self.losses.first().map_or_else(String::new, |l| format!("{l:.4} → "));
            let curve = style.paint(Colour::Active, &sparkline(self.losses, 40));
            format!("{first}{loss:.4}  {curve}")
        });
        let last = self.history.and_then(|history| history.evaluation.as_ref());
        let Some(scores) = &self.scores else {
            let total = self.summary.eval_loss.map(|loss| format!("loss {loss:.4}"));
            let held_out = match last {
                Some((step, metrics)) => self.evaluation("validation", *step, metrics),
                None => fact("validation", total),
            };
            return vec![fact("loss", loss), held_out];
        };
        let held_out = match last {
            Some(_) if scores.metrics.is_empty() => {
                fact("validation", "the result was not evaluated".to_owned())
            }
            _ => self.evaluation("validation", scores.step, &scores.metrics),
        };
        let mut facts = vec![fact("loss", loss), held_out];
        if let Some((step, metrics)) = last.filter(|(step, _)| *step != scores.step) {
            let other = self.evaluation("last measured", *step, metrics);
            facts.push(other.brief_if(scores.metrics.is_empty()));
        }
        facts
    }

    /// Returns the evaluation after `step`, with a line for each metric.
    fn evaluation(&self, title: &str, step: u64, metrics: &BTreeMap<String, f64>) -> Fact {
        let brief = brief::metrics_line(self.job.main_score.as_ref(), metrics)
            .map(|line| format!("{line} at step {step}"));
        let kept = self.scores.as_ref().map(|scores| scores.step);
        let best = self.history.and_then(|it| it.best).filter(|(step, _)| Some(*step) != kept);
        let line = |(name, value): (&String, &f64)| {
            let best = best.filter(|_| name == "eval_loss");
            let best = best.map(|(step, best)| format!(" (lowest: {best:.4} at step {step})"));
            let name = sanitize_line(name.strip_prefix("eval_").unwrap_or(name));
            format!("{name} {value:.4} at step {step}{}", best.unwrap_or_default())
        };
        let metrics = MainScore::sorted(self.job.main_score.as_ref(), metrics);
        fact(title, metrics.into_iter().map(line).collect::<Vec<_>>().join("\n")).briefly(brief)
    }

    fn rewards(&self, progress: RewardProgress, style: Style) -> Facts {
        let RewardProgress { reward, reward_first, .. } = progress;
        let rewards = self.history.iter().flat_map(|history| history.rewards.iter().flatten());
        let curve = sparkline(&rewards.copied().collect::<Vec<_>>(), 40);
        let curve = style.paint(Colour::Active, &curve);
        let held_out = progress.eval_reward.zip(progress.eval_reward_best);
        vec![
            fact("reward", format!("{reward_first:.4} → {reward:.4}  {curve}")),
            fact(
                "validation",
                held_out.map(|(last, best)| format!("reward {last:.4}, best {best:.4}")),
            ),
            fact("KL", progress.kl.map(|kl| format!("{kl:.4}"))),
            fact(
                "completions",
                progress.completion_length.map(|n| format!("{n:.0} tokens on average")),
            ),
        ]
    }

    /// Returns the totals of a run that has ended or paused.
    fn totals(&self, summary: &TrainSummary) -> Facts {
        let mut facts = vec![detail("computed on", sanitize_line(&summary.device))];
        if self.job.kind().trains() {
            let TrainSummary { tokens_per_second, rows, rows_dropped, rows_truncated, .. } =
                summary;
            let (tokens, took) = (counted(summary.tokens, "token"), seconds(summary.seconds));
            // The tokens are those of all attempts, but the time and the speed those of the last.
            let is_part = summary.seconds > 0.0
                && tokens_per_second * summary.seconds < 0.99 * summary.tokens as f64;
            let link = if is_part { "; the last attempt ran" } else { " in" };
            let first = seconds(summary.seconds_to_first_step);
            facts.extend([
                detail(
                    "training",
                    format!("{tokens}{link} {took} at {tokens_per_second:.0} tokens/s"),
                ),
                fact(
                    "rows",
                    (!self.job.kind().is_scripted()).then(|| {
                        format!("{rows} ({rows_dropped} dropped, {rows_truncated} truncated)")
                    }),
                )
                .brief_if(rows_dropped + rows_truncated > 0),
                // The trainer's clock begins before `started`, which follows the loading.
                detail("first step", format!("took {first}, including the loading")),
                detail("trained", counted(summary.trainable_parameters, "parameter")),
            ]);
        }
        let results = MainScore::sorted(self.job.main_score.as_ref(), &summary.results).into_iter();
        facts.extend(results.map(|(name, value)| fact(&sanitize_line(name), figure(name, *value))));
        facts.push(fact("tools", ToolUse::of(&summary.results).map(|it| it.to_string())));
        facts.push(fact("scores", self.job.score_mark.as_deref().map(sanitize_line)));
        let difference = summary.merge_logit_difference;
        facts.push(fact(
            "verified",
            difference.map(|it| format!("logits differ by at most {it:.1e}")),
        ));
        facts
    }

    /// Returns the memory and the time that the job took.
    fn costs(&self) -> Facts {
        let job = self.job;
        let mut facts = vec![
            detail("memory", memory::lines(job).join("\n")),
            fact("retry", job.oom_retry.as_ref().map(oom_retry::oom_retry)),
        ];
        // The lines above say all about an only attempt.
        let attempts = job.attempts.iter().filter(|_| job.attempt.0 > 1 || !job.phase.is_final());
        facts.extend(
            attempts.map(|it| detail(&format!("attempt {}", it.attempt), history::attempt(it))),
        );
        let ended = job.ended_ms.map(|ms| match job.started_ms {
            Some(started) => format!("{}, {} after loading", local_time(ms), since(started, ms)),
            None => format!("{}, {} after submission", local_time(ms), since(job.submitted_ms, ms)),
        });
        let hours = if job.device == Some(Device::Cpu) { ", on a CPU" } else { "" };
        facts.extend([
            detail("GPU-hours", (job.gpu_ms > 0).then(|| jobs::gpu_hours(job.gpu_ms) + hours)),
            fact("submitted", local_time(job.submitted_ms))
                .brief_if(job.started_ms.or(job.ended_ms).is_none()),
            fact("started", job.started_ms.map(local_time)).brief_if(job.ended_ms.is_none()),
            fact("ended", ended),
        ]);
        facts
    }

    /// Returns the stored files, with the commands that download them.
    fn files(&self) -> Facts {
        let job = self.job;
        let pull = |option: &str| match job.kind().makes_rows() {
            true => format!("`fleetune generate --job {} --out FILE`", job.id),
            false => format!("`fleetune adapters pull {}{option} --out DIR`", job.id),
        };
        let result = job.artifact.as_ref().map(|result| {
            let files = counted(result.files.len() as u64, "file");
            format!("{files}, {}; {}", result.bytes(), pull(""))
        });
        let checkpoint = match job.weights(Some(Weights::Latest)).filter(|_| result.is_none()) {
            Some(weights) => Some(format!("step {}; {}", weights.step, pull(""))),
            None => {
                job.checkpoint_step.filter(|_| !job.phase.is_final()).map(|n| format!("step {n}"))
            }
        };
        let best = job.weights(Some(Weights::Best));
        let best = best.map(|it| format!("step {}; {}", it.step, pull("@best")));
        let saves = Vec::from_iter(self.saves.iter().flatten().map(saved_line));
        let evaluations = job_ranges(&job.evaluations);
        let retention = job.retention.as_deref();
        let expires_ms = retention.filter(|it| it.kept_by.is_none()).and_then(|it| it.expires_ms);
        let expiry = expires_ms.map(|ms| format!("expire {}", local_time(ms)));
        vec![
            fact("checkpoint", checkpoint),
            detail("best weights", best),
            fact("saved", saves.join("\n")).briefly(brief::last_saves(&saves)),
            fact("result", result),
            fact("evaluated by", (!evaluations.is_empty()).then(|| format!("job {evaluations}"))),
            fact("files", retention.map(|it| retention_line(job.id, it))).briefly(expiry),
            fact("files", job.files_removed_ms.map(|ms| format!("removed {}", local_time(ms)))),
        ]
    }

    fn title(&self, style: Style) -> String {
        let title = style.paint(Colour::Strong, &format!("job {}", self.job.id));
        let phase = style.paint(word_colour(&self.summary), &phase_word(&self.summary));
        format!("{title} {}  {phase}", sanitize_line(&self.job.name))
    }

    fn facts(&self, style: Style) -> Facts {
        let mut facts = self.state();
        match self.job.kind() {
            JobKind::Train | JobKind::Loop => facts.extend(self.training(style)),
            JobKind::Generate => facts.extend(self.generation()),
            JobKind::Evaluate | JobKind::Merge | JobKind::Serve | JobKind::Unknown => {}
        }
        facts.extend(self.sandbox_warnings.iter().map(|it| fact("warning", sanitize_line(it))));
        facts.extend(self.job.summary.iter().flat_map(|summary| self.totals(summary)));
        let made_from = self.provenance.iter().flat_map(provenance_facts);
        facts.extend(made_from.map(|(name, text)| fact(name, text).brief_if(name == PARENT)));
        let error = self.provenance_error.as_deref().map(sanitize_line);
        facts.push(fact(EARLIER, error.map(|why| format!("unknown: {why}"))));
        facts.extend(self.costs());
        facts.extend(self.files());
        facts
    }
}

/// Says what keeps the files of a job, or else when they expire and which tags would keep them.
fn retention_line(id: JobId, retention: &JobRetention) -> String {
    let date = retention.expires_ms.map(local_time).unwrap_or_default();
    sanitize_line(&match (&retention.kept_by, retention.keep_tags.as_slice()) {
        (Some(keeper), _) => format!("kept by {keeper}"),
        (None, []) => format!("expire {date}"),
        (None, tags) => {
            let tags = tags.join(" or ");
            format!("expire {date}; the tag {tags} keeps them (`fleetune job tag {id} TAG`)")
        }
    })
}

fn saved_line(SavedCheckpoint { path, artifact, ttl_ms, .. }: &SavedCheckpoint) -> String {
    let expiry = ttl_ms.map(|ms| format!(", kept for {}", format_duration(ms))).unwrap_or_default();
    sanitize_line(&format!("{path}  step {}, {}{expiry}", artifact.step, artifact.bytes()))
}

/// Returns a line for each metric of [`JobHistory::at_start`].
fn initial(metrics: &BTreeMap<String, f64>) -> String {
    let line = |(name, value): (&String, &f64)| {
        format!("validation {} {value:.4}", sanitize_line(name.trim_start_matches("eval_")))
    };
    metrics.iter().map(line).collect::<Vec<_>>().join("\n")
}

impl Show for JobCard<'_> {
    fn table(&self, style: Style) -> String {
        let job = self.job;
        let mut lines = vec![self.title(style)];
        lines.extend(self.facts(style).iter().flat_map(|fact| fact.lines(&fact.whole, style)));
        if !self.chart.is_empty() {
            lines.push(String::new());
            lines.extend(self.chart.iter().cloned());
        }
        if let Some(answers) = job.check.as_ref().and_then(|it| shown_answers(it, style)) {
            lines.extend([String::new(), answers]);
        }
        let samples = self.history.and_then(|history| history.samples.as_ref());
        if let Some(samples) = samples.filter(|samples| !samples.answers.is_empty()) {
            lines.push(String::new());
            lines.extend(sample_lines(samples, SampleDetail::Whole, style));
        }
        lines.join("\n")
    }

    fn brief(&self, style: Style) -> String {
        let more = style.paint(Colour::Quiet, "(--verbose shows more)");
        let mut lines = vec![format!("{}  {more}", self.title(style))];
        lines.extend(brief::fact_lines(&self.facts(Style { colour: false, ..style }), style));
        let answer = self.job.check.as_ref().and_then(|it| brief::first_answer(it, style));
        let samples = self.history.and_then(|history| history.samples.as_ref());
        brief::with_sample(&lines, answer.or_else(|| brief::first_samples(samples?, style)))
    }

    fn json(&self) -> Value {
        let mut job = json::details(self.job, JobSummary::from(self.job).loss);
        json::fill(&mut job, job_line(&self.summary));
        let evaluation = self.history.and_then(|history| history.evaluation.as_ref());
        let samples = self.history.and_then(|history| history.samples.as_ref());
        let has_rewards = self.job.rewards.is_some() || samples.is_some();
        to_json(&json::CardJson {
            job,
            evaluates: self.evaluates.as_ref(),
            provenance: self.provenance.as_ref(),
            provenance_error: self.provenance_error.as_deref(),
            saves: self.saves.as_deref(),
            sandbox_warnings: Some(&self.sandbox_warnings).filter(|it| !it.is_empty()),
            losses: self.losses,
            scores: self.scores.as_ref(),
            rewards: self.summary.rewards,
            eval_metrics: evaluation.map(|(_, metrics)| metrics.clone()).unwrap_or_default(),
            initial_eval_metrics: self.history.map(|it| &it.initial).filter(|it| !it.is_empty()),
            step_rewards: has_rewards.then(|| self.history.map_or(&[][..], |it| &it.rewards)),
            samples: has_rewards.then_some(samples),
        })
    }

    fn quiet(&self) -> String {
        self.job.id.to_string()
    }
}

/// Formats a number with an exponent, without the rounding error of a computed value.
fn scientific(number: f64) -> String {
    let rounded: f64 = format!("{number:.11e}").parse().unwrap_or(number);
    format!("{rounded:e}")
}

#[cfg(test)]
mod tests {
    use super::scientific;

    #[test]
    fn a_learning_rate_has_no_rounding_error() {
        assert_eq!([9.999_999_999_999_999e-6, 1.2345e-4].map(scientific), ["1e-5", "1.2345e-4"]);
    }
}
