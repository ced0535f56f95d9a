//! What a caller asks of a [`Decoder`](super::Decoder), and what it hears back.

use std::sync::Arc;

use fleetune_spec::DecodeLimits;

use super::sampling::Sampling;
use crate::decoder::check_ids;
use crate::resident::ResidentAdapter;
use crate::{EngineError, Model, Result};

/// Most alternatives that a request may ask for at each position.
const ALTERNATIVES_MAX: usize = 100;

/// Rule for the tokens of an answer, such as a grammar.
pub trait Constraint: Send {
    /// Sets the logits of the tokens that may not come next to −∞.
    ///
    /// # Errors
    /// Any error ends this answer alone.
    fn mask(&mut self, logits: &mut [f32]) -> Result<()>;

    /// Returns the tokens that may come next: bit `id % 32` of word `id / 32`, and none beyond the
    /// last word. The decoder calls [`Self::mask`] only after `None`, and must then download the
    /// logits from a GPU.
    ///
    /// # Errors
    /// As [`Self::mask`].
    fn allowed(&mut self) -> Result<Option<Vec<u32>>> {
        Ok(None)
    }

    /// Takes the token that was drawn. Returns whether the answer is complete.
    ///
    /// # Errors
    /// As [`Self::mask`].
    fn accept(&mut self, token: u32) -> Result<bool>;
}

/// Request for one answer.
#[derive(Default)]
pub struct Request {
    pub prompt: Vec<u32>,
    /// `None` for the model as it is, with an adapter that is attached to it.
    pub adapter: Option<Arc<ResidentAdapter>>,
    /// Only requests with the same salt share cached prefixes. Otherwise the number of cached tokens
    /// and the time to the first token would tell one user what another has asked.
    pub cache_salt: u64,
    pub sampling: Sampling,
    /// The answer also ends with the context. With 0 only the prompt is computed.
    pub max_new_tokens: usize,
    /// Stop ids are not drawn among this many first tokens, unless there is a `constraint`.
    pub min_new_tokens: usize,
    /// Ids that end the answer, and are part of it.
    pub stop_ids: Vec<u32>,
    /// Reports the log-probability of each new token, and of this many most likely ones. They are
    /// the model's own, before bias, penalties and temperature.
    pub logprobs: Option<usize>,
    /// The same for the tokens of the prompt after the first.
    pub prompt_logprobs: Option<usize>,
    /// Reports [`Token::entropy`] and the log-probability of each new token after the temperature,
    /// as training computes them. The temperature must be above 0.
    pub for_training: bool,
    pub constraint: Option<Box<dyn Constraint>>,
}

impl Request {
    /// Checks the prompt against the sizes of a context and a vocabulary.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn check_prompt(&self, context: usize, vocab_size: usize) -> Result<()> {
        let refuse = |why: String| Err(EngineError::input(why));
        let tokens = self.prompt.len();
        if tokens == 0 {
            return refuse("the prompt is empty, expected at least one token".into());
        }
        if tokens + self.max_new_tokens.min(1) > context {
            return refuse(format!(
                "the prompt has {tokens} tokens, the model's context {context}; shorten the prompt"
            ));
        }
        check_ids(&self.prompt, vocab_size)
    }

    /// Checks what [`Decoder::submit`](super::Decoder::submit) checks.
    ///
    /// # Errors
    /// [`EngineError::input`] for settings out of range, a prompt that is empty or fills
    /// the context, and ids outside the vocabulary.
    pub fn check(&self, model: &Model, limits: &DecodeLimits) -> Result<()> {
        self.sampling.check()?;
        let refuse = |why: String| Err(EngineError::input(why));
        let vocab = self.adapter.as_ref().map_or(model.spec().head_rows(), |it| it.head_rows());
        self.check_prompt(limits.context_tokens, vocab)?;
        let mut biased = self.sampling.logit_bias.iter().map(|(id, _)| *id);
        if let Some(id) = biased.find(|id| *id as usize >= vocab) {
            return refuse(format!("`logit_bias` names token {id}, the vocabulary has {vocab}"));
        }
        match self.logprobs.max(self.prompt_logprobs).filter(|count| *count > ALTERNATIVES_MAX) {
            None => Ok(()),
            Some(count) => {
                refuse(format!("`logprobs` is {count}, expected at most {ALTERNATIVES_MAX}"))
            }
        }
    }
}

/// Token of a prompt or an answer.
#[derive(Clone, Debug, PartialEq)]
pub struct Token {
    pub id: u32,
    /// In nats, if it was asked for.
    pub logprob: Option<f32>,
    /// The most likely tokens at its position with their log-probabilities, the best first.
    pub top: Vec<(u32, f32)>,
    /// Entropy at its position in nats, with [`Request::for_training`].
    pub entropy: Option<f32>,
}

/// Reason for the end of a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// A stop id was generated, or the constraint is complete.
    Stop,
    /// `max_new_tokens` were generated, or the context is full.
    Length,
}

/// News of an answer, in this order. `Finished` or `Failed` is the last.
#[derive(Debug)]
pub enum Event {
    /// It has left the queue; this many tokens of the prompt were in the cache.
    Started {
        cached_tokens: usize,
    },
    /// The tokens of the prompt after the first, if their log-probabilities were asked for.
    Prompt(Vec<Token>),
    Token(Token),
    Finished(End),
    Failed(EngineError),
}
