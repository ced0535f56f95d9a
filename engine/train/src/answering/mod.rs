//! Answers for rollouts, evaluations, `task: generate` and chats with tools. Requests can be added between
//! passes, and their answers come out in the same order. An answer that fails is an error for all.
//!
//! ```text
//!   request ─▶ Completions ── turn ──▶ decoder, with its prefix cache
//!                │   ▲ ◀──── tokens ────┘
//!          calls ▼   │ results, as tokens after those of the turn
//!               Toolbox
//! ```
//!
//! Without tools, a completion is one turn.

pub mod calls;
mod chat;
mod completion;
mod completions;
mod episode;
mod reading;
mod row;
mod seeds;
pub(crate) mod tools;

use std::time::Duration;

use fleetune_data::tokens::Tokens;
use fleetune_model::Model;
use fleetune_model::decode::Request;
use fleetune_model::decode::driver::{Allocation, Driver};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::DecodeLimits;

pub use self::chat::ToolChat;
pub(crate) use self::completion::Completion;
pub use self::completions::TurnEvent;
pub(crate) use self::completions::{Completions, Passed};
pub(crate) use self::reading::Reading;
pub(crate) use self::row::{completed, sampled_count};
pub(crate) use self::seeds::{sampling, seed_of};
use crate::Result;
use crate::step_source::Halt;

/// Longest wait for a tool between two looks at a stop request.
pub(crate) const TOOL_POLL: Duration = Duration::from_millis(20);

/// Decoder with the answers that are not yet taken.
pub(crate) struct Answering<'a> {
    /// Its state is the number of a completion.
    driver: Driver<usize>,
    completions: Completions<'a>,
}

impl<'a> Answering<'a> {
    pub(crate) fn new(
        model: &Model,
        (limits, allocation): (DecodeLimits, Allocation),
        tools: Option<&Toolbox>,
    ) -> Result<Self> {
        Self::of(model, (limits, allocation), Completions::new(limits, tools))
    }

    /// Creates a decoder that continues `completions`.
    pub(crate) fn of(
        model: &Model,
        (limits, allocation): (DecodeLimits, Allocation),
        completions: Completions<'a>,
    ) -> Result<Self> {
        // A cache that grows on demand first reuses the blocks of the episodes that wait for a tool.
        let allocation = if completions.has_tools() { Allocation::AtOnce } else { allocation };
        Ok(Self { driver: Driver::new(model, limits, allocation)?, completions })
    }

    /// Queues a request. Its answer also ends with the token that completes a stop string of `reading`.
    /// Without `reading`, its reply is empty and it calls no tools.
    pub(crate) fn submit(
        &mut self,
        model: &Model,
        request: Tokens<Request>,
        reading: Option<Reading<'a>>,
    ) -> Result<()> {
        self.completions.add(request, reading)?;
        self.submit_turns(model)
    }

    fn submit_turns(&mut self, model: &Model) -> Result<()> {
        let mut turns = self.completions.take_turns().into_iter();
        turns.try_for_each(|(number, request)| self.driver.submit(model, request, number))
    }

    /// Returns the number of answers that have not ended, without those that wait for a slow tool.
    pub(crate) fn busy(&self) -> usize {
        self.completions.busy()
    }

    /// Runs one pass, or waits a moment for a tool if no answer has a token to compute.
    pub(crate) fn pass(&mut self, model: &Model) -> Result<Passed, Halt> {
        self.pass_showing(model, &mut |_| {})
    }

    fn pass_showing(
        &mut self,
        model: &Model,
        on_event: &mut dyn FnMut(TurnEvent<'_>),
    ) -> Result<Passed, Halt> {
        let wait = if self.driver.unfinished() == 0 { TOOL_POLL } else { Duration::ZERO };
        self.completions.exchange(wait, on_event)?;
        self.submit_turns(model)?;
        if self.driver.unfinished() > 0 {
            let (completions, mut ended) = (&mut self.completions, Vec::new());
            let on_token = |number: &mut usize, id| completions.push(*number, id, on_event);
            self.driver.pass(model, on_token, |number, turn| {
                turn.map(|turn| ended.push((number, turn)))
            })?;
            for (number, turn) in ended {
                self.completions.end_turn(number, turn, on_event)?;
            }
        }
        Ok(self.completions.take_progress())
    }

    /// Takes the next `count` answers if all of them have ended.
    pub(crate) fn take(&mut self, count: usize) -> Option<Vec<Completion>> {
        self.completions.take(count)
    }

    /// Runs passes until all answers have ended, and returns them.
    pub(crate) fn finish(
        mut self,
        model: &Model,
        mut on_pass: impl FnMut(Passed) -> Result<(), Halt>,
    ) -> Result<Vec<Completion>, Halt> {
        while !self.completions.have_ended() {
            on_pass(self.pass(model)?)?;
        }
        Ok(self.completions.take_all())
    }
}
