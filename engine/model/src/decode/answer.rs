//! One answer under way: tells the backend what to do with its logits, and turns the outcomes into
//! events.

use std::ops::Range;

use fleetune_compute::ops::sampling::{
    Allowed, Choice, Chosen, Draw, Outcome, Penalties, Report, Task,
};
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::view;

use super::request::{End, Event, Request, Token};
use crate::{EngineError, Result};

pub(super) struct Answer {
    /// Without its prompt, which the queue has.
    pub(super) request: Request,
    pub(super) prompt_tokens: usize,
    pub(super) started: bool,
    /// Tokens of the prompt that have their log-probabilities; `None` if none are missing.
    scored: Option<Vec<Token>>,
    penalties: Penalties,
    /// The tokens that the constraint allows next.
    allowed: Option<Vec<u32>>,
    /// Result of the next draw, if the constraint failed or needed the logits.
    settled: Option<Result<Outcome>>,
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
        let (penalties, allowed, settled) = Default::default();
        Self { request, prompt_tokens, started: false, scored, penalties, allowed, settled }
    }

    /// Returns those of `positions` whose logits it needs, in a sequence of `tokens` tokens.
    pub(super) fn wanted(&self, positions: &Range<usize>, tokens: usize) -> Range<usize> {
        let first = self.scored.as_ref().map_or(tokens - 1, Vec::len);
        first.clamp(positions.start, positions.end)..positions.end
    }

    /// Prepares [`Self::task`] for `position` of `tokens`, which has `row` of `logits`. A GPU
    /// computes the pass meanwhile. An error is one of the device.
    pub(super) fn prepare(
        &mut self,
        tokens: &[u32],
        position: usize,
        (logits, row): (&Tensor, usize),
    ) -> Result<()> {
        if position + 1 < tokens.len() || self.request.max_new_tokens == 0 {
            return Ok(());
        }
        if tokens.len() == self.prompt_tokens {
            self.penalties = self.request.sampling.penalties(tokens);
        }
        let Some(mut constraint) = self.request.constraint.take() else { return Ok(()) };
        match constraint.allowed() {
            Ok(Some(bits)) => self.allowed = Some(bits),
            Ok(None) => {
                let task = self.draw(tokens.len(), row, Allowed::AllExcept(&[]));
                let own = logits.narrow(0, row, 1)?;
                self.settled = Some(task.run(&view(&own)?, |logits| constraint.mask(logits)));
            }
            Err(error) => self.settled = Some(Err(error)),
        }
        self.request.constraint = Some(constraint);
        Ok(())
    }

    /// Returns the work for the logits at `position` of `tokens`, which are in `row`.
    pub(super) fn task(&self, tokens: &[u32], position: usize, row: usize) -> Task<'_> {
        let request = &self.request;
        if let Some(id) = tokens.get(position + 1) {
            let report = request.prompt_logprobs.map_or(Report::Id, Report::Alternatives);
            return Task { row, choice: Choice::Given(*id), report };
        }
        if request.max_new_tokens == 0 || self.settled.is_some() {
            // Only checks that the logits are finite.
            return Task { row, choice: Choice::Given(0), report: Report::Id };
        }
        let may_stop = tokens.len() - self.prompt_tokens >= request.min_new_tokens;
        let free = Allowed::AllExcept(if may_stop { &[] } else { &request.stop_ids });
        self.draw(tokens.len(), row, self.allowed.as_deref().map_or(free, Allowed::Bits))
    }

    /// Returns the task that draws the token after `tokens` tokens.
    fn draw<'a>(&'a self, tokens: usize, row: usize, allowed: Allowed<'a>) -> Task<'a> {
        let Self { request, penalties, .. } = self;
        let filters = request.sampling.filters();
        let uniform = request.sampling.uniform(tokens - self.prompt_tokens);
        let report = if request.for_training {
            Report::Policy { temperature: filters.temperature }
        } else {
            request.logprobs.map_or(Report::Id, Report::Alternatives)
        };
        Task { row, choice: Choice::Drawn(Draw { penalties, allowed, filters, uniform }), report }
    }

    /// Takes the outcome at `position` of `tokens` tokens, and passes events to `emit`, except the
    /// last one.
    pub(super) fn take(
        &mut self,
        tokens: usize,
        position: usize,
        outcome: Outcome,
        emit: &mut dyn FnMut(Event),
    ) -> Result<Next> {
        let generated = tokens - self.prompt_tokens;
        let token_of = |outcome| match outcome {
            Outcome::Chosen(Chosen { id, logprob, top, entropy, .. }) => {
                Ok(Token { id, logprob, top, entropy })
            }
            Outcome::NotFinite => Err(not_finite(position + 1)),
            Outcome::NoneAllowed => Err(EngineError::input(format!(
                "the request allows no token of the vocabulary after {generated} new tokens"
            ))),
        };
        if outcome == Outcome::NotFinite {
            return Err(not_finite(position + 1));
        }
        if position + 1 < tokens {
            self.scored.get_or_insert_default().push(token_of(outcome)?);
            return Ok(Next::Prompt);
        }
        if let Some(scored) = self.scored.take() {
            emit(Event::Prompt(scored));
        }
        let request = &mut self.request;
        if request.max_new_tokens == 0 {
            return Ok(Next::End(End::Length));
        }
        let token = token_of(self.settled.take().unwrap_or(Ok(outcome))?)?;
        let id = token.id;
        let complete = request.constraint.as_mut().map(|it| it.accept(id)).transpose()?;
        self.penalties.push(id);
        emit(Event::Token(token));
        Ok(if complete == Some(true) || request.stop_ids.contains(&id) {
            Next::End(End::Stop)
        } else if generated + 1 == request.max_new_tokens {
            Next::End(End::Length)
        } else {
            Next::Token(id)
        })
    }
}

/// Returns the error for logits after `tokens` tokens that are not finite.
pub(super) fn not_finite(tokens: usize) -> EngineError {
    EngineError::input(format!(
        "the model's logits are not finite after {tokens} tokens; its weights or adapter are damaged"
    ))
}
