//! One completion with tools, from the reset of its environment to its last turn. It follows
//! `GRPOTrainer._tool_call_loop` of TRL 1.20, and neither samples nor calls anything itself.
//!
//! The tokens of a turn are never tokenised again: the results follow them as further tokens.

use std::sync::Arc;

use fleetune_data::chat::episodes::{add_observation, ending_episode};
use fleetune_data::tokens::Tokens;
use fleetune_data::{Question, Reply};
use fleetune_model::decode::driver::Decoded;
use fleetune_model::decode::{End, Request, Sampling};
use fleetune_rewards::tools::messages::{CallResult, ToolReply, ToolRequest};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::episode::{Episode, Unanswered};
use serde_json::Value;

use super::calls::{count_results, record_turn};
use super::completion::Completion;
use super::reading::{Reading, ToolPrompt};
use super::seeds::seed_of;
use crate::{EngineError, Result};

/// Next step of an episode.
#[expect(clippy::large_enum_variant, reason = "each is used at once")]
pub(super) enum Next {
    /// The model writes a turn.
    Sample(Tokens<Request>),
    /// The tools answer a request.
    Ask(ToolRequest),
    /// [`Running::finish`] returns the completion.
    End,
}

/// Episode in progress.
pub(super) struct Running<'a> {
    pub(super) reading: Reading<'a>,
    asked: Arc<ToolPrompt>,
    tools: Toolbox,
    /// Request of the first turn, without its prompt.
    request: Request,
    prompt: Tokens,
    /// Most tokens of prompt and completion together. An observation and the results count.
    tokens_max: usize,
    /// Tokens after the prompt, with values only for those that the model has sampled.
    whole: Decoded,
    /// Tokens that the decoder has computed for all turns.
    computed: usize,
    last: Reply,
    record: Episode,
}

impl<'a> Running<'a> {
    /// Prepares the episode of a `request` to a decoder of `context_tokens`.
    pub(super) fn new(
        mut request: Tokens<Request>,
        (reading, asked): (Reading<'a>, Arc<ToolPrompt>),
        tools: Toolbox,
        context_tokens: usize,
    ) -> Self {
        let ids = std::mem::take(&mut request.holder_mut().prompt);
        let prompt: Tokens = request.map_ref(|_| ids);
        let has_tools = !tools.description().schemas.is_empty();
        Self {
            reading,
            asked,
            tools,
            tokens_max: prompt.len().saturating_add(request.max_new_tokens).min(context_tokens),
            request: request.into_holder(),
            prompt,
            whole: Decoded::of(Vec::new(), End::Length),
            computed: 0,
            last: Reply::default(),
            record: Episode { has_tools, ..Episode::default() },
        }
    }

    /// Returns the first step. All completions of a prompt reset their environments with one seed, so
    /// that a group compares answers to the same task.
    pub(super) fn begin(&self) -> Next {
        if !self.has_environment() {
            return self.turn();
        }
        let seed = self.request.sampling.seed;
        Next::Ask(ToolRequest::Reset { row: self.asked.row.clone(), seed })
    }

    /// Adds a turn of the model, which is read as `reply`.
    pub(super) fn after_turn(&mut self, turn: Decoded, reply: Reply) -> Next {
        self.computed += self.len() - turn.cached_tokens + turn.ids.len().saturating_sub(1);
        let whole = &mut self.whole;
        whole.ids.extend(turn.ids);
        whole.logps.extend(turn.logps);
        whole.entropies.extend(turn.entropies);
        whole.end = turn.end;
        self.last = reply;
        let is_whole = self.stop_token().is_some();
        let Some(calls) = record_turn(&mut self.record, &self.last, is_whole, &self.tools) else {
            return self.close();
        };
        Next::Ask(ToolRequest::Call { calls, seed: self.seed_of_turn(1) })
    }

    /// Takes the reply to the last [`Next::Ask`]. `on_results` gets the messages of the results that the
    /// model will read.
    pub(super) fn after_reply(
        &mut self,
        reply: ToolReply,
        on_results: impl FnOnce(&[Value]),
    ) -> Result<Next> {
        match reply {
            ToolReply::Reset { observation: None } => Ok(self.turn()),
            ToolReply::Reset { observation: Some(text) } => {
                self.observe(text).map(|()| self.turn())
            }
            ToolReply::Call(results) => self.add_results(&results, on_results),
            ToolReply::Close { reward, attributes } => {
                (self.record.reward, self.record.environment) = (reward, Some(attributes));
                Ok(Next::End)
            }
        }
    }

    pub(super) fn finish(self) -> Completion {
        let Self { prompt, whole: decoded, computed, last, record, .. } = self;
        Completion { prompt, decoded, reply: ending_episode(last, record), computed }
    }

    fn has_environment(&self) -> bool {
        self.tools.description().environment.is_some()
    }

    /// Returns the number of tokens so far, with the prompt.
    fn len(&self) -> usize {
        self.prompt.len() + self.whole.ids.len()
    }

    /// Returns the number of turns whose calls have got results.
    fn iterations(&self) -> usize {
        self.record.result_tokens.len()
    }

    /// Returns the token that has ended the last turn, if it is a stop token.
    fn stop_token(&self) -> Option<u32> {
        self.whole.ids.last().copied().filter(|id| self.request.stop_ids.contains(id))
    }

    /// Returns a seed for one `purpose` that no other turn of any completion has.
    fn seed_of_turn(&self, purpose: u64) -> u64 {
        let Sampling { seed, choice, .. } = self.request.sampling;
        seed_of([seed, choice, self.iterations() as u64, purpose])
    }

    /// Returns the request for the next turn. The first has the random numbers of a run without tools.
    fn turn(&self) -> Next {
        let first = &self.request;
        let seed = if self.iterations() == 0 { first.sampling.seed } else { self.seed_of_turn(0) };
        let mut tokens = self.prompt.clone();
        self.whole.ids.iter().for_each(|id| tokens.push(*id));
        Next::Sample(tokens.map(|prompt| Request {
            prompt,
            adapter: first.adapter.clone(),
            sampling: Sampling { seed, ..first.sampling.clone() },
            max_new_tokens: self.tokens_max.saturating_sub(self.len()),
            stop_ids: first.stop_ids.clone(),
            constraint: None,
            ..*first
        }))
    }

    fn close(&self) -> Next {
        if self.has_environment() { Next::Ask(ToolRequest::Close) } else { Next::End }
    }

    /// Renders the prompt again, with the text that the environment's `reset` has returned.
    fn observe(&mut self, text: String) -> Result<()> {
        let mut conversation = self.asked.conversation.clone();
        add_observation(&mut conversation, &text);
        let prompt = self.reading.codec.prompt(Question::Chat(conversation), None)?;
        if prompt.len() >= self.tokens_max {
            return Err(EngineError::input(format!(
                "the text that the environment's `reset` returns adds {} tokens to the prompt, and \
                 counts towards the completion's limit of {}; shorten the text, or raise \
                 `max_completion_length` (in an evaluation, `max_new_tokens`)",
                prompt.len().saturating_sub(self.prompt.len()),
                self.tokens_max.saturating_sub(self.prompt.len())
            )));
        }
        (self.prompt, self.record.observation) = (prompt, Some(text));
        Ok(())
    }

    /// Appends the results of the last turn's calls. As in TRL, results that do not fit are dropped, and
    /// the episode ends with the calls.
    fn add_results(
        &mut self,
        results: &[CallResult],
        on_results: impl FnOnce(&[Value]),
    ) -> Result<Next> {
        let Some(stop) = self.stop_token() else {
            return Err(EngineError::internal("a turn that was cut off has got results"));
        };
        let (messages, written) = count_results(&mut self.record, &self.last, results)?;
        let encoder = self.reading.codec.encoder();
        let tokens =
            encoder.after_calls(&self.asked.conversation, &self.last.message(), &messages, stop)?;
        if self.len() + tokens.len() > self.tokens_max {
            self.record.unanswered = Some(Unanswered::Length);
            return Ok(self.close());
        }
        on_results(&written);
        let start = self.whole.ids.len();
        self.whole.ids.extend(tokens);
        self.record.result_tokens.push(start..self.whole.ids.len());
        self.record.messages.extend(written);
        if self.len() == self.tokens_max {
            (self.whole.end, self.last) = (End::Length, Reply::default());
            return Ok(self.close());
        }
        self.reading = self.reading.clone().after_results();
        Ok(self.turn())
    }
}
