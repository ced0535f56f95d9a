//! Admission of requests, by the places and the host memory that they take.
//!
//! ```text
//!   body ──▶ check ──▶ wait for the adapter ──▶ plan ──▶ compile ──▶ decode, write
//!   lease    worker    ticket: places, body     worker   worker      ticket: places, answers
//! ```
//!
//! Parsed JSON and the tokenizer's tables can be a hundred times as large as a body. They exist only
//! on a worker thread, which takes one request at a time.

pub(crate) mod budget;
pub(crate) mod cost;
pub(crate) mod schema_cost;
mod shares;
pub(crate) mod workers;

use std::sync::Arc;

use axum::http::StatusCode;
use fleetune_data::tokens::Tokens;
use fleetune_model::decode::{Owner, Request};
use fleetune_spec::ByteSize;

pub(crate) use budget::Budget;
pub(crate) use shares::Lease;
pub(crate) use workers::{Effort, Workers};

use self::schema_cost::{COMPILE_TIME_MAX, too_slow};
use self::shares::{ARRIVING, Shares};
use self::workers::GrammarSize;
use crate::error::ApiError;

const ASK_FOR_LESS: &str = "lower `n`, `max_tokens`, the number of prompts or of log-probabilities";

pub(crate) struct Admission {
    /// One for each choice, until the response is written.
    pub(crate) places: Arc<Shares>,
    pub(crate) memory: Arc<Shares>,
    workspace: usize,
    /// Answers that the decoder runs at a time.
    sequences: usize,
    workers: Workers,
}

/// What an admitted request holds.
pub(crate) struct Ticket {
    _places: Lease,
    pub(crate) memory: Lease,
}

impl Admission {
    pub(crate) fn new(budget: Budget, workers: Workers, sequences: usize, queue: usize) -> Self {
        Self {
            places: Shares::new("queue", sequences.saturating_add(queue).min(u32::MAX as usize)),
            memory: Shares::new("memory", budget.held / 16 * 9),
            workspace: budget.workspace,
            sequences,
            workers,
        }
    }

    /// Takes memory for a request whose client is not known yet.
    pub(crate) fn arrive(&self, caller: u64, bytes: usize) -> Result<Lease, ApiError> {
        self.memory.take(Owner { caller, client: ARRIVING }, bytes)
    }

    /// Takes a place for each choice, and memory.
    pub(crate) fn ticket(
        &self,
        owner: Owner,
        choices: usize,
        bytes: usize,
    ) -> Result<Ticket, ApiError> {
        let total = self.places.alone;
        if choices > total {
            let why = format!(
                "the request has {choices} choices, the server takes {total} at a time; ask for fewer"
            );
            return Err(ApiError::invalid("n", why));
        }
        fits("the request", bytes, self.memory.alone, "send less")?;
        Ok(Ticket {
            _places: self.places.take(owner, choices)?,
            memory: self.memory.take(owner, bytes)?,
        })
    }

    /// Takes memory for the longest answers to `choices`, and for `besides` more bytes.
    ///
    /// Most answers stop long before their limit. If the longest would take most of a share, this
    /// lowers the limit and returns it; an answer that reaches it must fail with [`outgrown`].
    pub(crate) fn reserve(
        &self,
        owner: Owner,
        choices: &mut [Tokens<Request>],
        besides: usize,
    ) -> Result<(Lease, Option<usize>), ApiError> {
        let bytes = |tokens| besides + cost::answers(choices, tokens, self.sequences);
        let certain = |it: &Tokens<Request>| match it.stop_ids.is_empty() {
            true => it.max_new_tokens,
            false => it.min_new_tokens.max(1).min(it.max_new_tokens),
        };
        let least = choices.iter().map(certain).max().unwrap_or(0);
        let most = choices.iter().map(|it| it.max_new_tokens).max().unwrap_or(0);
        // A quarter is left for the body and the grammar.
        let (mut tokens, bytes_max) = (most, self.memory.alone / 4 * 3);
        while tokens > least && bytes(tokens) > bytes_max {
            tokens = least.max(tokens * 3 / 4);
        }
        fits("the answer", bytes(tokens), bytes_max, ASK_FOR_LESS)?;
        let lease = self.memory.take(owner, bytes(tokens))?;
        choices
            .iter_mut()
            .for_each(|it| it.holder_mut().max_new_tokens = it.max_new_tokens.min(tokens));
        Ok((lease, (tokens < most).then_some(tokens)))
    }

    /// Runs one step of a request, if its memory allows. Once begun, it goes on if the client hangs up.
    pub(crate) async fn prepare<T: Send + 'static>(
        &self,
        caller: u64,
        effort: Effort,
        work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        fits(
            "reading the request",
            effort.text_bytes,
            self.workspace,
            "send less text, or fewer values",
        )?;
        self.require_room_for_grammar(effort)?;
        self.workers.run(caller, effort, work).await
    }

    fn require_room_for_grammar(&self, effort: Effort) -> Result<(), ApiError> {
        if effort.grammar_bytes > self.workspace {
            return Err(too_large(
                "the JSON Schema is too large for the server's memory; give it fewer levels, \
                 properties or alternatives, or shorter patterns",
            ));
        }
        Ok(())
    }

    /// Compiles the grammar in the `field` of a request that [`Self::prepare`] has planned.
    pub(crate) async fn compile<T: Send + 'static>(
        &self,
        caller: u64,
        effort: Effort,
        field: &'static str,
        work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.require_room_for_grammar(effort)?;
        let size = GrammarSize::of(effort.grammar_bytes, self.workspace);
        let compiled = self.workers.compile(caller, size, COMPILE_TIME_MAX, work).await?;
        compiled.ok_or_else(|| ApiError::unenforceable(field, &too_slow(COMPILE_TIME_MAX)))
    }
}

/// Takes `bytes` for `what`, at the cost of the owner of a request's `memory`.
pub(crate) fn take_more(
    memory: &Lease,
    what: &str,
    bytes: usize,
    remedy: &str,
) -> Result<Lease, ApiError> {
    fits(what, bytes, memory.shares.alone - memory.amount, remedy)?;
    memory.shares.take(memory.owner, bytes)
}

/// Returns the error for an answer that has reached the limit of [`Admission::reserve`].
pub(crate) fn outgrown(tokens: usize) -> ApiError {
    too_large(&format!("the server has memory for {tokens} tokens of each choice; {ASK_FOR_LESS}"))
}

fn fits(what: &str, bytes: usize, most: usize, remedy: &str) -> Result<(), ApiError> {
    if bytes <= most {
        return Ok(());
    }
    let [bytes, most] = [bytes, most].map(|it| ByteSize(it as u64));
    Err(too_large(&format!(
        "{what} may take {bytes} of memory, the server allows {most}; {remedy}"
    )))
}

pub(crate) fn too_large(why: &str) -> ApiError {
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "request_too_large", why)
}
