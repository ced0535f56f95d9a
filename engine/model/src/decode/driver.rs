//! The loop that makes answers of a decoder's events, for generation, evaluation, rollouts and a
//! user's own loop. Only a server takes the events themselves, to forward them from its thread.

use std::collections::BTreeMap;

use fleetune_compute::memory;
use fleetune_data::tokens::Tokens;
use fleetune_spec::{DecodeLimits, progress};

use super::decoder::Decoder;
use super::queue::SequenceId;
use super::request::{End, Event, Request};
use crate::{Model, Result};

/// Time at which the KV cache is allocated.
#[derive(Clone, Copy, Debug)]
pub enum Allocation {
    /// At once, so that it needs no free memory later.
    AtOnce,
    /// At once on a GPU, where a growing cache would leave gaps; on demand on the CPU.
    AtOnceOnGpu,
    /// On demand, for limits that most answers stay far below.
    OnDemand,
}

/// Answer to a request. Its values are in nats, and exist if the request asked for them.
#[derive(Debug)]
pub struct Decoded {
    /// Its tokens, with the one that ended it.
    pub ids: Vec<u32>,
    pub logps: Vec<f32>,
    pub entropies: Vec<f32>,
    /// Log-probabilities of the tokens of the prompt after the first.
    pub prompt_logps: Option<Vec<f32>>,
    pub end: End,
    /// Tokens of the prompt that were in the prefix cache.
    pub cached_tokens: usize,
}

impl Decoded {
    /// Returns an answer that consists of `ids`, without any values.
    #[must_use]
    pub fn of(ids: Vec<u32>, end: End) -> Self {
        let (logps, entropies) = Default::default();
        Self { ids, logps, entropies, prompt_logps: None, end, cached_tokens: 0 }
    }

    /// Returns the probability of all its tokens, with the one that ended it; `None` unless the
    /// request asked for their log-probabilities.
    #[must_use]
    pub fn probability(&self) -> Option<f64> {
        let sum: f64 = self.logps.iter().copied().map(f64::from).sum();
        (!self.logps.is_empty()).then(|| sum.exp())
    }
}

/// Decoder with its unfinished answers, each with the caller's `State`.
#[derive(Debug)]
pub struct Driver<State> {
    decoder: Decoder,
    open: BTreeMap<SequenceId, (State, Decoded)>,
}

impl<State> Driver<State> {
    /// Creates a decoder, see [`Decoder::new`].
    pub fn new(model: &Model, limits: DecodeLimits, allocation: Allocation) -> Result<Self> {
        let mut decoder = Decoder::new(model, limits)?;
        match allocation {
            Allocation::OnDemand => {}
            Allocation::AtOnceOnGpu if model.ops.device().is_cpu() => {}
            Allocation::AtOnce | Allocation::AtOnceOnGpu => decoder.allocate_cache(model)?,
        }
        Ok(Self { decoder, open: BTreeMap::new() })
    }

    /// Queues a request, unless [`Request::check`] refuses it.
    pub fn submit(&mut self, model: &Model, request: Tokens<Request>, state: State) -> Result<()> {
        let answer = Decoded::of(Vec::new(), End::Length);
        self.open.insert(self.decoder.submit_for(None, model, request)?, (state, answer));
        Ok(())
    }

    /// Returns the number of answers that have not ended.
    pub fn unfinished(&self) -> usize {
        self.open.len()
    }

    /// Cancels the answers whose state `is_unwanted`.
    pub fn cancel(&mut self, is_unwanted: impl Fn(&State) -> bool) {
        self.open.retain(|id, (state, _)| {
            let is_cancelled = is_unwanted(state);
            if is_cancelled {
                self.decoder.cancel(*id);
            }
            !is_cancelled
        });
    }

    /// Runs one pass, and returns the number of new tokens.
    ///
    /// `on_token` gets each of them, and returns whether it ends its answer. `on_end` gets each answer
    /// that ends, or its error, and is the policy for failures: if it returns `Ok`, the other answers
    /// go on.
    ///
    /// # Errors
    /// That of `on_end` or of the memory limit. Events may then be lost, so drop the driver.
    pub fn pass(
        &mut self,
        model: &Model,
        mut on_token: impl FnMut(&mut State, u32) -> Result<bool>,
        mut on_end: impl FnMut(State, Result<Decoded>) -> Result<()>,
    ) -> Result<usize> {
        let mut tokens = 0;
        for (id, event) in self.decoder.step(model) {
            // `on_token` can have ended it in this pass.
            let Some((state, answer)) = self.open.get_mut(&id) else { continue };
            let end = match event {
                Event::Started { cached_tokens } => {
                    answer.cached_tokens = cached_tokens;
                    continue;
                }
                Event::Prompt(prompt) => {
                    answer.prompt_logps = prompt.iter().map(|token| token.logprob).collect();
                    continue;
                }
                Event::Token(token) => {
                    tokens += 1;
                    answer.ids.push(token.id);
                    answer.logps.extend(token.logprob);
                    answer.entropies.extend(token.entropy);
                    match on_token(state, token.id) {
                        Ok(false) => continue,
                        stopped => stopped.map(|_| End::Stop),
                    }
                }
                Event::Finished(end) => Ok(end),
                Event::Failed(error) => Err(error),
            };
            self.decoder.cancel(id);
            if let Some((state, answer)) = self.open.remove(&id) {
                on_end(state, end.map(|end| Decoded { end, ..answer }))?;
            }
        }
        progress::advance();
        memory::check()?;
        Ok(tokens)
    }
}
