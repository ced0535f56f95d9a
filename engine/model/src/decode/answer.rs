//! One answer under way: turns its logits into tokens and events.

use std::ops::Range;

use fleetune_compute::ops::Softmax;
use fleetune_compute::tensor::slices::first_non_finite;

use super::request::{End, Event, Request, Token};
use super::sampling::{log_sum_exp, most_likely};
use crate::{EngineError, Result};

pub(super) struct Answer {
    /// Without its prompt, which the queue has.
    pub(super) request: Request,
    pub(super) prompt_tokens: usize,
    pub(super) started: bool,
    /// Tokens of the prompt that have their log-probabilities; `None` if none are missing.
    scored: Option<Vec<Token>>,
}

/// What follows the logits of a position.
pub(super) enum Next {
    /// The next token is known already.
    Prompt,
    Token(u32),
    End(End),
}

impl Answer {
    pub(super) fn new(request: Request, prompt_tokens: usize) -> Self {
        let scored = request.prompt_logprobs.map(|_| Vec::new());
        Self { request, prompt_tokens, started: false, scored }
    }

    /// Returns those of `positions` whose logits it needs, in a sequence of `tokens` tokens.
    pub(super) fn wanted(&self, positions: &Range<usize>, tokens: usize) -> Range<usize> {
        let first = self.scored.as_ref().map_or(tokens - 1, Vec::len);
        first.clamp(positions.start, positions.end)..positions.end
    }

    /// Takes the logits at `position` of `tokens`, and passes events to `emit`, except the last one.
    pub(super) fn take(
        &mut self,
        tokens: &[u32],
        position: usize,
        logits: &[f32],
        emit: &mut dyn FnMut(Event),
    ) -> Result<Next> {
        check_finite(logits, position + 1)?;
        if let Some(id) = tokens.get(position + 1) {
            let token = described(*id, logits, self.request.prompt_logprobs);
            self.scored.get_or_insert_default().push(token);
            return Ok(Next::Prompt);
        }
        if let Some(scored) = self.scored.take() {
            emit(Event::Prompt(scored));
        }
        let (request, (prompt, generated)) =
            (&mut self.request, tokens.split_at(self.prompt_tokens));
        if request.max_new_tokens == 0 {
            return Ok(Next::End(End::Length));
        }
        let mut allowed = logits.to_vec();
        request.sampling.penalize(&mut allowed, prompt, generated);
        if let Some(constraint) = &mut request.constraint {
            constraint.mask(&mut allowed)?;
        } else if generated.len() < request.min_new_tokens {
            let stops = request.stop_ids.iter().filter(|id| (**id as usize) < logits.len());
            stops.for_each(|id| allowed[*id as usize] = f32::NEG_INFINITY);
        }
        let id = request.sampling.draw(&allowed, generated.len()).ok_or_else(|| {
            EngineError::input(format!(
                "the request allows no token of the vocabulary after {} new tokens",
                generated.len()
            ))
        })?;
        let complete = request.constraint.as_mut().map(|it| it.accept(id)).transpose()?;
        emit(Event::Token(if request.for_training {
            let softmax = Softmax::new(logits, request.sampling.temperature as f32);
            let [logprob, entropy] =
                [softmax.logp(id), softmax.entropy()].map(|it| Some(it as f32));
            Token { id, logprob, top: Vec::new(), entropy }
        } else {
            described(id, logits, request.logprobs)
        }));
        Ok(if complete == Some(true) || request.stop_ids.contains(&id) {
            Next::End(End::Stop)
        } else if generated.len() + 1 == request.max_new_tokens {
            Next::End(End::Length)
        } else {
            Next::Token(id)
        })
    }
}

/// Returns an error if the logits that follow `tokens` tokens are not finite.
pub(crate) fn check_finite(logits: &[f32], tokens: usize) -> Result<()> {
    match first_non_finite(logits) {
        None => Ok(()),
        Some(_) => Err(EngineError::input(format!(
            "the model's logits are not finite after {tokens} tokens; its weights or adapter are damaged"
        ))),
    }
}

/// Returns the token `id`, with log-probabilities if a number of `alternatives` is asked for.
fn described(id: u32, logits: &[f32], alternatives: Option<usize>) -> Token {
    let Some(count) = alternatives else {
        return Token { id, logprob: None, top: Vec::new(), entropy: None };
    };
    let whole = log_sum_exp(logits);
    let logprob = |id: u32| (f64::from(logits[id as usize]) - whole) as f32;
    let top = most_likely(logits, count).into_iter().map(|id| (id, logprob(id))).collect();
    Token { id, logprob: Some(logprob(id)), top, entropy: None }
}
