//! Scores by a model that the fleet serves: one chat request for each completion.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use fleetune_spec::recipe::settings::scorer::Judge;
use fleetune_spec::{RewardRequest, Scores};
use parking_lot::Mutex;
use serde_json::Value;

use super::judge_prompt::request;
use super::protocol::POLL;
use crate::builtins::columns;
use crate::score::excerpt;

/// Most open requests of one judge.
const REQUESTS_MAX: usize = 8;
/// Pause before a request is sent again.
const PAUSE: Duration = Duration::from_secs(1);
/// Wait for a grade after which the log says why, and the interval of such lines.
const TOLD_AFTER: Duration = Duration::from_secs(5);
const TOLD_EVERY: Duration = Duration::from_secs(30);

/// Way to the models of a fleet, with the rights of one user.
pub trait ServedModels: Send + Sync {
    /// Sends one body to `/v1/chat/completions`. Calls `stop` often, and returns `None` once it holds.
    fn chat(&self, model: &str, body: &Value, stop: &dyn Fn() -> bool) -> Option<ModelReply>;
}

/// Outcome of a request to a served model.
#[derive(Clone, Debug)]
pub enum ModelReply {
    /// HTTP status and JSON body, as OpenAI's API has them.
    Http(u16, Vec<u8>),
    /// No coordinator has answered.
    Unreachable(String),
    /// The coordinator has refused to pass the request on.
    Refused(String),
}

/// Meaning of a reply that is no error.
enum Progress {
    Score(f64),
    /// The request may succeed later.
    Wait(String),
}

/// Client of one judge.
pub(super) struct Grader {
    judge: Judge,
    pub(super) models: Option<Arc<dyn ServedModels>>,
    pub(super) log: Box<dyn Fn(String) + Send + Sync>,
    told_at: Mutex<Option<Instant>>,
}

impl Grader {
    pub(super) fn new(judge: Judge) -> Self {
        Self { judge, models: None, log: Box::new(drop::<String>), told_at: Mutex::default() }
    }

    /// Returns a score from 0 to 1 for each answer; `None` after a stop.
    pub(super) fn score(
        &self,
        input: &RewardRequest,
        stop: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<Scores>, String> {
        let models = self.models.as_deref().ok_or("this run has no fleet to serve a judge")?;
        let answers = &input.answers;
        if let Some(column) = &self.judge.column {
            columns::require(answers, column)?;
        }
        let next = AtomicUsize::new(0);
        let has_failed = AtomicBool::new(false);
        let stop = || has_failed.load(Ordering::Relaxed) || stop();
        let scores: Mutex<Scores> = Mutex::new(vec![None; answers.len()]);
        let work = || -> Result<(), String> {
            while !stop() {
                let at = next.fetch_add(1, Ordering::Relaxed);
                let Some(answer) = answers.get(at) else { break };
                let body = request(&self.judge, answer, input.expected_at(at));
                let score = self.grade(models, &body, &stop);
                has_failed.fetch_or(score.is_err(), Ordering::Relaxed);
                scores.lock()[at] = score?;
            }
            Ok(())
        };
        thread::scope(|scope| {
            let count = REQUESTS_MAX.min(answers.len());
            let threads = Vec::from_iter((0..count).map(|_| scope.spawn(work)));
            let panicked = |_| Err("its thread panicked".to_owned());
            threads.into_iter().try_for_each(|thread| thread.join().unwrap_or_else(panicked))
        })?;
        let scores = scores.into_inner();
        Ok(scores.iter().all(Option::is_some).then_some(scores))
    }

    /// Asks until there is a score or the time is up; `None` after a stop.
    fn grade(
        &self,
        models: &dyn ServedModels,
        body: &Value,
        stop: &dyn Fn() -> bool,
    ) -> Result<Option<f64>, String> {
        let Judge { model, timeout, .. } = &self.judge;
        let begun = Instant::now();
        let is_over = |reason: &str| {
            if begun.elapsed() >= TOLD_AFTER {
                self.tell(reason);
            }
            stop() || begun.elapsed() >= *timeout
        };
        let mut reason = "its server is starting or busy".to_owned();
        while !is_over(&reason) {
            let Some(reply) = models.chat(model, body, &|| is_over(&reason)) else { break };
            match progress(&self.judge, reply)? {
                Progress::Score(score) => return Ok(Some(score)),
                Progress::Wait(why) => reason = why,
            }
            let resumed_at = Instant::now() + PAUSE;
            while Instant::now() < resumed_at && !is_over(&reason) {
                thread::sleep(POLL);
            }
        }
        if stop() {
            return Ok(None);
        }
        Err(format!(
            "{model} gave no grade within {timeout:?} ({reason}); free a GPU for its server, or \
             raise `timeout`"
        ))
    }

    fn tell(&self, reason: &str) {
        let mut told_at = self.told_at.lock();
        if told_at.is_none_or(|at| at.elapsed() >= TOLD_EVERY) {
            *told_at = Some(Instant::now());
            (self.log)(format!("waiting for the judge {}: {reason}", self.judge.model));
        }
    }
}

fn progress(Judge { model, scale, .. }: &Judge, reply: ModelReply) -> Result<Progress, String> {
    let (status, body) = match reply {
        ModelReply::Http(status, body) => (status, body),
        ModelReply::Unreachable(why) => return Ok(Progress::Wait(why)),
        ModelReply::Refused(why) => return Err(format!("{model} cannot judge: {why}")),
    };
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    let whole = || excerpt(&String::from_utf8_lossy(&body));
    if status == 200 {
        let choice = &json["choices"][0];
        let text = choice["message"]["content"].as_str();
        // A 1 that was cut off may have been a 10.
        let is_complete = choice["finish_reason"] == "stop";
        return match text.and_then(|text| text.trim().parse::<u64>().ok()) {
            Some(grade) if is_complete && (1..=*scale).contains(&grade) => {
                Ok(Progress::Score((grade - 1) as f64 / (scale - 1) as f64))
            }
            _ if choice["finish_reason"] == "length" => Err(format!(
                "{model} ran out of tokens before its grade; shorten the rubric or the \
                 completions, or choose a judge that does not reason"
            )),
            _ => Err(format!(
                "{model} answered {}, expected a grade from 1 to {scale}",
                text.map_or_else(whole, excerpt)
            )),
        };
    }
    let why = json["error"]["message"].as_str().map_or_else(whole, str::to_owned);
    match (status, json["error"]["code"].as_str()) {
        (429 | 502..=504, _) => Ok(Progress::Wait(why)),
        (_, Some("context_length_exceeded")) => Err(format!(
            "rubric, question, expected answer and reply do not fit the context of {model} \
             ({why}); use shorter ones, or a judge with a longer context"
        )),
        (_, Some("model_not_found")) => Err(format!(
            "{model} was removed, has no weights or is no longer shared ({why}); name another judge"
        )),
        _ => Err(format!("{model} cannot judge: {why} (status {status})")),
    }
}
