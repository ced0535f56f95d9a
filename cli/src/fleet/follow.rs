//! Watching jobs until they end.

use std::borrow::Cow;
use std::sync::LazyLock;
use std::time::Instant;

use fleetune_proto::client::watch::JobEvent;
use fleetune_proto::{Client, ClientError};
use fleetune_shared::recipe::is_task_metric;
use fleetune_shared::recipe::metric::is_scorer_metric;
use fleetune_shared::tool_use::{ToolUse, is_tool_metric};
use fleetune_shared::view::{JobPhase, JobView};
use fleetune_shared::{Device, JobId, RewardProgress, Samples, StepMetrics};
use regex::Regex;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::long_phases::progress_note;
use super::wait::{Awaited, wait};
use crate::Failure;
use crate::output::{
    JobHistory, Mode, Output, Progress, SamplePacer, Topic, attempts_may_overlap, estimated_for,
    iso, kl_and_length, sanitize, sanitize_line, to_json,
};

/// Output while a job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FollowMode {
    /// A progress bar, and the progress of long phases such as loading.
    Progress,
    /// Every step, every log line and sample answers, on stdout.
    Everything,
}

/// Follows a job until it ends. Returns the job and its course.
pub(crate) async fn follow(
    client: &Client,
    id: JobId,
    how: FollowMode,
    output: &Output,
) -> Result<(JobView, JobHistory), Failure> {
    wait(client, Awaited::Job(id), Box::pin(print_events(client, id, how, output))).await
}

async fn print_events(
    client: &Client,
    id: JobId,
    how: FollowMode,
    output: &Output,
) -> Result<(JobView, JobHistory), Failure> {
    let output = &output.verbose_if(how == FollowMode::Everything);
    let mut watch = client.watch(id, true);
    let mut progress = Progress::steps(output, &format!("job {id}"));
    // Without a terminal, progress is printed as lines, which would repeat the steps.
    let shows_progress = how == FollowMode::Progress || output.is_watched();
    let (mut history, mut pacer) = (JobHistory::default(), SamplePacer::default());
    let mut job: Option<JobView> = None;
    while let Some(event) = watch.next().await? {
        match event {
            JobEvent::Job(now) => {
                if let Some((topic, text)) = describe_change(job.as_ref(), &now) {
                    progress.event(topic, &text);
                }
                // An evaluation reports no steps, and its log has the progress of each model.
                if let Some(total) = now.steps_total
                    && shows_progress
                    && now.kind().step().is_some()
                {
                    let done = now.latest.as_ref().map_or(0, |m| m.step);
                    progress.at(
                        done,
                        total,
                        &now.latest.as_ref().map_or_else(String::new, format_metrics),
                    );
                }
                job = Some(*now);
            }
            JobEvent::Metrics(metrics) => {
                history.push(&metrics);
                if how == FollowMode::Everything {
                    let line = format_step(&metrics, job.as_ref().and_then(|j| j.steps_total));
                    let json = to_json(&FollowedEvent::Step { job: id.0, metrics: &metrics });
                    output.event(&line, &json)?;
                } else if let Some(text) = format_evaluation(&metrics) {
                    let step = metrics.step;
                    progress.evaluated(step, &format!("job {id} after step {step}: {text}"));
                }
                if let Some(total) =
                    job.as_ref().and_then(|j| j.steps_total).filter(|_| shows_progress)
                {
                    progress.at(metrics.step, total, &format_metrics(&metrics));
                }
            }
            JobEvent::Samples(samples) => {
                if how == FollowMode::Everything {
                    let text = pacer.text(&samples, output.style(), Instant::now());
                    if text.is_some() || output.mode == Mode::Json {
                        let json =
                            to_json(&FollowedEvent::Samples { job: id.0, samples: &samples });
                        output.event(&text.unwrap_or_default(), &json)?;
                    }
                }
                history.samples = Some(samples);
            }
            JobEvent::Log(line) if how == FollowMode::Progress => {
                let has_ended = job.as_ref().is_some_and(|job| job.phase.is_final());
                if let Some(note) = progress_note(id, &line).filter(|_| !has_ended) {
                    output.progress(Topic::LongPhase, &note);
                }
            }
            JobEvent::Log(line) => {
                let (attempt, at) = (line.attempt.0, iso(line.at_ms));
                let json =
                    to_json(&FollowedEvent::Log { job: id.0, attempt, at, text: &line.text });
                output.event(&sanitize(&line.text), &json)?;
            }
        }
    }
    progress.clear();
    let job = match job {
        Some(job) => job,
        None => client.job(id).await?,
    };
    Ok((job, history))
}

/// Formats a step as a line of a log.
pub(crate) fn format_step(metrics: &StepMetrics, steps_total: Option<u64>) -> String {
    let of = steps_total.map_or_else(String::new, |total| format!("/{total}"));
    format!("step {}{of}  {}", metrics.step, format_metrics(metrics))
}

/// Formats the metrics of a step.
pub(crate) fn format_metrics(metrics: &StepMetrics) -> String {
    let evaluated = format_evaluation(metrics).map_or_else(String::new, |text| format!("  {text}"));
    let measured = match RewardProgress::of([metrics]) {
        Some(progress) => format!("reward {:.4}  {}", progress.reward, kl_and_length(&progress)),
        None => match metrics.extra.get("completions/mean_length") {
            Some(tokens) => format!("{tokens:.0} tok/answer  "),
            None => format!("loss {:.4}  ", metrics.loss),
        },
    };
    let tools = ToolUse::of(&metrics.extra).map_or_else(String::new, |it| format!("{it}  "));
    format!("{measured}{tools}{:.0} tok/s{evaluated}", metrics.tokens_per_second)
}

/// Formats the evaluation metrics of a step, if there are any. Of the many metrics of sampled
/// answers, these are the reward, the mean of each of its parts, the scores of tasks, and the KL
/// divergence.
pub(crate) fn format_evaluation(metrics: &StepMetrics) -> Option<String> {
    let mut values: Vec<_> = metrics.extra.iter().filter(|it| it.0.starts_with("eval_")).collect();
    values.retain(|(name, _)| !is_tool_metric(name));
    if metrics.extra.contains_key("eval_reward") {
        let is_part = |name: &str| name.starts_with("eval_rewards/") && name.ends_with("/mean");
        let is_score = |name: &str| is_task_metric(name) || is_scorer_metric(name);
        values.retain(|(name, _)| {
            is_part(name) || is_score(name) || ["eval_reward", "eval_kl"].contains(&&name[..])
        });
        values.sort_by_key(|(name, _)| *name == "eval_kl");
    }
    let text = |(name, value): (&String, &f64)| format!("{} {value:.4}", sanitize_line(name));
    let tools = ToolUse::of_validation(&metrics.extra).map(|it| format!("({it})"));
    let printed: Vec<String> = values.into_iter().map(text).chain(tools).collect();
    (!printed.is_empty()).then(|| printed.join("  "))
}

/// Describes a change of a job. Returns `None` if the change needs no message.
fn describe_change(before: Option<&JobView>, now: &JobView) -> Option<(Topic, String)> {
    let id = now.id;
    let moved = before.is_none_or(|b| b.phase != now.phase || b.attempt != now.attempt);
    match now.phase {
        JobPhase::Queued => {
            let why = now.waiting.as_deref().map(sanitize_line);
            let why = why.map_or_else(String::new, |why| format!(": {why}"));
            let failed = now.failure.as_ref().filter(|_| moved && before.is_some());
            let again = failed.map_or_else(String::new, |f| {
                format!("attempt {} ended ({}); ", f.attempt, sanitize_line(&f.message))
            });
            let same = before.is_some_and(|b| !moved && without_seconds(b) == without_seconds(now));
            // The card of a stopped job has the reason of the stop.
            let is_setback = failed.is_some() && now.stop.is_none();
            let topic = if is_setback { Topic::Requeued(id) } else { Topic::Wait(id) };
            (!same).then(|| (topic, format!("job {id} {again}waits{why}")))
        }
        // A small job can be running before its assignment is seen.
        JobPhase::Assigned | JobPhase::Running
            if before.is_none_or(|b| b.attempt != now.attempt) =>
        {
            if attempts_may_overlap(now) {
                let text = format!("job {id} has begun attempt {}", now.attempt);
                return Some((Topic::Attempt(id), text));
            }
            let agent = now.agent.as_ref().map_or("an agent", |a| a.as_str());
            let cpu = if now.device == Some(Device::Cpu) {
                ", whose CPU stands in for a GPU"
            } else {
                ""
            };
            let (bytes, label) = (now.estimate.total(), estimated_for(now.device));
            Some((
                Topic::Attempt(id),
                format!("job {id} was given to {agent}{cpu}; {bytes} {label}"),
            ))
        }
        _ => None,
    }
}

/// Returns why a job waits without the seconds of a countdown, which would repeat the message.
fn without_seconds(job: &JobView) -> Option<Cow<'_, str>> {
    static SECONDS: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\d+ s\b").expect("a valid pattern"));
    Some(SECONDS.replace_all(job.waiting.as_deref()?, ""))
}

/// Events of several jobs.
pub(crate) struct MultiJobWatch {
    events: mpsc::Receiver<(JobId, Result<Option<JobEvent>, ClientError>)>,
    /// Tasks that watch the jobs; aborted on drop.
    _tasks: JoinSet<()>,
}

impl MultiJobWatch {
    pub(crate) fn watch(client: &Client, ids: &[JobId]) -> Self {
        let (sender, events) = mpsc::channel(64);
        let mut tasks = JoinSet::new();
        for id in ids.iter().copied() {
            let mut watch = client.watch(id, false);
            let sender = sender.clone();
            tasks.spawn(async move {
                loop {
                    let event = watch.next().await;
                    let last = !matches!(event, Ok(Some(_)));
                    if sender.send((id, event)).await.is_err() || last {
                        break;
                    }
                }
            });
        }
        Self { events, _tasks: tasks }
    }

    /// Returns the next event of any job, or `None` after all jobs have ended. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Option<(JobId, JobEvent)>, Failure> {
        while let Some((id, event)) = self.events.recv().await {
            if let Some(event) = event? {
                return Ok(Some((id, event)));
            }
        }
        Ok(None)
    }
}

/// `submit --follow` prints one object a line.
///
/// `event`: `step`, `log`, `samples`, or `job` at the end.
#[derive(Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum FollowedEvent<'a> {
    Step {
        /// The job's number, and in the event `job` [the whole job](#details-of-a-job).
        job: u64,
        /// In `step`, [the metrics of the step](#metrics-and-logs).
        metrics: &'a StepMetrics,
    },
    /// `attempt`, `at`, `text`: In `log`, [a log line](#log-lines).
    Log {
        job: u64,
        attempt: u32,
        at: String,
        text: &'a str,
    },
    Samples {
        job: u64,
        /// In `samples`, [sample completions](#sample-completions). Of generations in quick
        /// succession, only the latest is printed.
        samples: &'a Samples,
    },
    Job {
        job: Value,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::views;

    #[test]
    fn the_end_of_an_attempt_is_no_ordinary_wait() {
        let jobs = views::jobs();
        let mut again = jobs[0].clone();
        again.failure.clone_from(&jobs[3].failure);
        let (topic, text) = describe_change(Some(&jobs[1]), &again).unwrap();
        assert_eq!(topic, Topic::Requeued(again.id));
        assert!(text.starts_with("job 1 attempt 1 ended (rows.jsonl: line 3"), "{text}");
    }

    #[test]
    fn a_countdown_is_said_once() {
        let waiting = |why: &str| {
            let mut job = views::jobs().remove(0);
            job.waiting = Some(why.into());
            job
        };
        let first = waiting("available in 17 s");
        let line = "job 1 waits: available in 17 s".to_owned();
        assert_eq!(describe_change(None, &first), Some((Topic::Wait(first.id), line)));
        assert_eq!(describe_change(Some(&first), &waiting("available in 9 s")), None);
        assert!(describe_change(Some(&first), &waiting("available in 10 min")).is_some());
    }
}
