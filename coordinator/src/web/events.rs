//! Server-sent events: the state of the fleet and of single jobs, at most once a second.

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::{Path, Query};
use axum::response::Sse;
use axum::response::sse::Event;
use fleetune_shared::{Samples, StepMetrics};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::api::{self, downsample};
use super::curves::{Zoom, curves};
use super::{Visit, WebError};
use crate::error::Error;
use crate::journal::LogLine;
use crate::requests::Views;
use crate::tasks::spawn;

/// Interval between two events. A stream that is silent for longer is broken.
const EVENT_INTERVAL: Duration = Duration::from_secs(1);
/// Number of events that wait for a slow browser.
const WAITING_MAX: usize = 4;

type Events = Sse<ReceiverStream<Result<Event, Infallible>>>;

fn event(name: &str, data: &Value) -> Event {
    Event::default().event(name).data(data.to_string())
}

/// Starts a stream. `next` takes the state of the stream and returns it with the events of a moment;
/// without any, a sign of life is sent. The stream ends when the browser leaves or `next` returns
/// `None`.
fn stream<S, F>(
    visit: Visit,
    mut state: S,
    next: impl Fn(Visit, S) -> F + Send + 'static,
) -> Result<Events, WebError>
where
    S: Send + 'static,
    F: Future<Output = Option<(S, Vec<Event>)>> + Send,
{
    let permit = visit.streams.clone().try_acquire_owned().map_err(|_| Error::Busy)?;
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    spawn(async move {
        let _permit = permit;
        let mut ticks = tokio::time::interval(EVENT_INTERVAL);
        loop {
            tokio::select! {
                () = visit.coordinator.stopping.cancelled() => return,
                _ = ticks.tick() => {}
            }
            let Some((after, mut events)) = next(visit.clone(), state).await else {
                return;
            };
            state = after;
            if events.is_empty() {
                events.push(Event::default().event("alive").data(""));
            }
            for event in events {
                if sender.send(Ok(event)).await.is_err() {
                    return;
                }
            }
        }
    });
    Ok(Sse::new(ReceiverStream::new(receiver)))
}

/// Sends the state of the fleet after every change.
pub(super) async fn fleet(visit: Visit) -> Result<Events, WebError> {
    stream(visit, Value::Null, |visit, before| async move {
        let now = visit.read(api::overview).await.ok()?.ok()?;
        if now == before {
            return Some((before, Vec::new()));
        }
        let mut data = now.clone();
        data["now_ms"] = visit.coordinator.clock.now_ms().into();
        Some((now, vec![event("fleet", &data)]))
    })
}

#[derive(Deserialize)]
pub(super) struct After {
    /// Last step that the page has.
    step: u64,
    /// Number of log lines that the page has.
    lines: usize,
}

/// Sends a job after every change, and its new steps, log lines and sample answers.
pub(super) async fn job(
    visit: Visit,
    Path(id): Path<String>,
    Query(after): Query<After>,
) -> Result<Events, WebError> {
    let id = visit.readable_job(&id, "watch it").await?;
    let follower = Follower {
        metrics: visit.coordinator.journal.metrics_tail(id),
        log: visit.coordinator.journal.log_tail(id),
        skip_lines: after.lines,
        step: after.step,
        shown: Value::Null,
        samples: None,
    };
    stream(visit, follower, move |visit, mut follower| async move {
        let next = move |views: &Views<'_>| {
            let mut events = Vec::new();
            let steps = follower.steps();
            if !steps.is_empty() {
                events.push(event("steps", &json!(downsample(&steps))));
                events.push(event("curves", &json!(curves(&steps, Zoom::default()))));
            }
            let lines = follower.lines();
            if !lines.is_empty() {
                events.push(event("log", &json!(lines)));
            }
            let samples = views.coordinator.journal.samples(id);
            if samples != follower.samples {
                events.extend(samples.iter().map(|samples| event("samples", &json!(samples))));
                follower.samples = samples;
            }
            let job = api::progress(views, id);
            if job != follower.shown {
                events.push(event("job", &job));
                follower.shown = job;
            }
            (follower, events)
        };
        visit.read(next).await.ok()
    })
}

/// Position in a job's journal.
struct Follower {
    metrics: crate::journal::Tail<StepMetrics>,
    log: crate::journal::Tail<LogLine>,
    skip_lines: usize,
    step: u64,
    shown: Value,
    samples: Option<Samples>,
}

impl Follower {
    /// Returns the steps that the page lacks.
    fn steps(&mut self) -> Vec<StepMetrics> {
        let mut new = Vec::new();
        for step in self.metrics.read_new() {
            if step.step > self.step {
                self.step = step.step;
                new.push(step);
            }
        }
        new
    }

    /// Returns the log lines that the page lacks.
    fn lines(&mut self) -> Vec<LogLine> {
        let mut new = Vec::new();
        for line in self.log.read_new() {
            match self.skip_lines {
                0 => new.push(line),
                _ => self.skip_lines -= 1,
            }
        }
        new
    }
}
