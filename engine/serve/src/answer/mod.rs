//! The response to a request, made from the events of its choices.

mod choice;
mod logprobs;
mod response;
mod shapes;

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{SystemTime, UNIX_EPOCH};

use fleetune_model::decode::Event;
use serde_json::{Value, json};

pub(crate) use response::respond;

use self::choice::{Choice, Setting};
use crate::decoding::Events;
use crate::error::ApiError;
use crate::metrics::{AdapterLabel, Metrics};
use crate::prompt::Plan;
use crate::request::{Format, Route};
use crate::text::Codec;

/// Everything about a response that is known before its first token.
pub(crate) struct Frame {
    /// The name that the client asked for.
    pub(crate) model: String,
    pub(crate) codec: Arc<Codec>,
    pub(crate) format: Format,
    pub(crate) plan: Plan,
    /// Choices for each prompt.
    pub(crate) n: usize,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) label: AdapterLabel,
}

impl Frame {
    fn setting(&self) -> Setting<'_> {
        Setting { codec: &self.codec, format: &self.format, plan: &self.plan }
    }
}

/// Response under way. Dropping it cancels its choices.
pub(crate) struct Answer {
    frame: Frame,
    id: String,
    created: u64,
    events: Events,
    choices: Vec<Choice>,
}

/// Returns the time in the unit of `created`.
pub(crate) fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs())
}

impl Answer {
    pub(crate) fn new(frame: Frame, events: Events) -> Self {
        let prompts = &frame.plan.prompts;
        prompts
            .iter()
            .for_each(|prompt| frame.metrics.count_prompt(&frame.label, prompt.ids.len()));
        let choices =
            (0..prompts.len() * frame.n).map(|i| Choice::new(i / frame.n, frame.setting()));
        let choices = choices.collect();
        let kind = match frame.format.route {
            Route::Completions => "cmpl",
            Route::ChatCompletions => "chatcmpl",
        };
        let id = format!("{kind}-{}", uuid::Uuid::new_v4().simple());
        Self { frame, id, created: unix_seconds(), events, choices }
    }

    fn is_complete(&self) -> bool {
        self.choices.iter().all(|choice| choice.finish_reason.is_some())
    }

    /// Takes the next event, and returns the index of its choice. The answer must not be complete.
    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, ApiError>> {
        let (index, event) = ready!(self.events.poll(context))?;
        let (choice, frame) = (&mut self.choices[index], &self.frame);
        // The decoder may have gone on after a stop string.
        if choice.finish_reason.is_some() {
            return Poll::Ready(Ok(index));
        }
        match event {
            Event::Started { cached_tokens } => choice.cached_tokens = cached_tokens,
            Event::Prompt(tokens) => choice.prompt_tokens = tokens,
            Event::Token(token) => choice.push(token, frame.setting())?,
            Event::Finished(end) => choice.end(end, frame.setting())?,
            Event::Failed(error) => return Poll::Ready(Err(ApiError::of_pass(error))),
        }
        if let Some(reason) = choice.finish_reason {
            self.events.cancel(index);
            frame.metrics.count_answer(&frame.label, reason, choice.generated_tokens);
        }
        Poll::Ready(Ok(index))
    }

    /// Returns the response of a complete answer.
    fn whole(&self) -> Result<Value, ApiError> {
        let Frame { codec, format, plan, .. } = &self.frame;
        let choice = |(index, choice)| shapes::whole(index, choice, self.frame.setting());
        let mut whole = self
            .with_choices(self.choices.iter().enumerate().map(choice).collect::<Result<_, _>>()?);
        whole["usage"] = self.usage();
        if format.route == Route::ChatCompletions {
            if let Some(count) = format.prompt_logprobs {
                whole["prompt_logprobs"] =
                    logprobs::of_prompt(&self.choices[0].prompt_tokens, count, codec)?;
            }
            if format.return_token_ids {
                whole["prompt_token_ids"] = plan.prompts[0].ids.as_slice().into();
            }
        }
        Ok(whole)
    }

    fn with_choices(&self, choices: Vec<Value>) -> Value {
        let object = match (self.frame.format.route, self.frame.format.stream) {
            (Route::Completions, _) => "text_completion",
            (Route::ChatCompletions, None) => "chat.completion",
            (Route::ChatCompletions, Some(_)) => "chat.completion.chunk",
        };
        let mut all = json!({"id": self.id, "object": object, "created": self.created, "model": self.frame.model});
        all["choices"] = choices.into();
        all
    }

    /// Returns the tokens so far. A prompt counts once, however many choices it has.
    fn usage(&self) -> Value {
        let prompt: usize = self.frame.plan.prompts.iter().map(|prompt| prompt.ids.len()).sum();
        let generated: usize = self.choices.iter().map(|choice| choice.generated_tokens).sum();
        let first_choices = self.choices.iter().step_by(self.frame.n);
        let cached: usize = first_choices.map(|choice| choice.cached_tokens).sum();
        json!({
            "prompt_tokens": prompt,
            "completion_tokens": generated,
            "total_tokens": prompt + generated,
            "prompt_tokens_details": {"cached_tokens": cached},
        })
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        for choice in self.choices.iter().filter(|choice| choice.finish_reason.is_none()) {
            self.frame.metrics.count_answer(&self.frame.label, "abort", choice.generated_tokens);
        }
    }
}
