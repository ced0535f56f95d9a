//! One JSON Schema for all answers of a model, outside a server.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use fleetune_data::{Markup, ReplyStart};
use fleetune_model::decode::Constraint;
use fleetune_model::generate::TextCodec;
use fleetune_model::{EngineError, Result};
use llguidance::ParserFactory;
use llguidance::toktrie::ApproximateTokEnv;
use parking_lot::Mutex;
use serde_json::{Map, Value};

use super::grammar::{Grammar, parser_factory};
use super::lark::Allowed;
use crate::admission::schema_cost::{COMPILE_TIME_MAX, STACK_BYTES, too_slow};
use crate::schema_options::schema_of;

/// Number of checks that go on after their callers have given up, from which a new one must wait.
const ABANDONED_MAX: usize = 2;
/// Time between two tests of whether an abandoned check has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Grammars of one schema and one model, by the place at which an answer starts.
#[derive(Default)]
pub struct SchemaGrammars(Vec<(ReplyStart, Grammar)>);

impl SchemaGrammars {
    /// Checks a `response_format` without a model.
    ///
    /// # Errors
    /// [`EngineError::input`] if it cannot be enforced, or takes too long to compile;
    /// [`EngineError::machine`] if earlier checks that took too long do not end in that time either.
    pub fn check(format: &Map<String, Value>) -> Result<()> {
        static ABANDONED: Mutex<Vec<JoinHandle<()>>> = Mutex::new(Vec::new());
        let format = format.clone();
        let check = move || {
            let tokens = ApproximateTokEnv::single_byte_env();
            let mut factory = ParserFactory::new_simple(&tokens).map_err(refused)?;
            compile(factory.quiet(), &format, Markup::default(), ReplyStart::Text).map(drop)
        };
        within(COMPILE_TIME_MAX, &ABANDONED, check)
    }

    /// Returns the grammar of the answer to `prompt`. Every call must have the same format and codec.
    ///
    /// # Errors
    /// As [`Self::check`], but without a time limit, so that a job does not fail on a busy machine.
    pub fn get(
        &mut self,
        format: &Map<String, Value>,
        codec: &TextCodec,
        prompt: &[u32],
    ) -> Result<Box<dyn Constraint>> {
        let start =
            ReplyStart::of(codec.markup(), &ReplyStart::tail(codec.tokenizer(), prompt)?, None);
        if let Some((_, known)) = self.0.iter().find(|(place, _)| *place == start) {
            return Ok(Box::new(known.clone()));
        }
        let grammar =
            compile(&parser_factory(codec).map_err(refused)?, format, codec.markup(), start)?;
        self.0.push((start, grammar.clone()));
        Ok(Box::new(grammar))
    }
}

/// Waits up to `limit` until fewer than [`ABANDONED_MAX`] abandoned checks run.
fn wait_for_slot(limit: Duration, abandoned: &Mutex<Vec<JoinHandle<()>>>) -> Result<()> {
    let begun = Instant::now();
    while abandoned.lock().iter().filter(|it| !it.is_finished()).count() >= ABANDONED_MAX {
        if begun.elapsed() >= limit {
            return Err(EngineError::machine(
                "`response_format` cannot be checked while earlier schemas that took too long are \
                 still compiling; try again later",
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    abandoned.lock().retain(|it| !it.is_finished());
    Ok(())
}

/// Runs a check on a thread of its own, which joins the `abandoned` ones after `limit`. It first waits
/// up to `limit` for a slot among those, so that threads cannot pile up.
fn within(
    limit: Duration,
    abandoned: &Mutex<Vec<JoinHandle<()>>>,
    check: impl FnOnce() -> Result<()> + Send + 'static,
) -> Result<()> {
    wait_for_slot(limit, abandoned)?;
    let (done, result) = channel();
    let thread = std::thread::Builder::new().name("grammar".into()).stack_size(STACK_BYTES);
    let started = thread.spawn(move || drop(done.send(check())));
    let thread =
        started.map_err(|error| EngineError::machine(format!("starting a thread: {error}")))?;
    match result.recv_timeout(limit) {
        Ok(outcome) => outcome,
        Err(RecvTimeoutError::Disconnected) => {
            Err(EngineError::internal("the compiler of grammars failed"))
        }
        Err(RecvTimeoutError::Timeout) => {
            abandoned.lock().push(thread);
            Err(refused(too_slow(limit)))
        }
    }
}

fn compile(
    factory: &ParserFactory,
    format: &Map<String, Value>,
    markup: Markup,
    start: ReplyStart,
) -> Result<Grammar> {
    let schema = schema_of(&format.clone().into()).map_err(refused)?;
    let allowed = Allowed {
        schema: schema.as_ref(),
        functions: &[],
        several_calls: false,
        is_bare: false,
        is_list: false,
        has_free_text: false,
        markup,
        start,
    };
    Grammar::compile(factory, allowed).map_err(refused)
}

fn refused(why: impl std::fmt::Display) -> EngineError {
    EngineError::input(format!("`response_format` cannot be enforced: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_that_do_not_end_are_refused_and_do_not_pile_up() {
        let (abandoned, mut releases) = (Mutex::default(), Vec::new());
        for _ in 0..ABANDONED_MAX {
            let (release, released) = channel::<()>();
            releases.push(release);
            let endless = move || released.recv().map_err(refused);
            let error = within(Duration::ZERO, &abandoned, endless).unwrap_err();
            assert!(error.to_string().contains("compiling it takes more than 0 s"), "{error}");
        }
        let error = within(POLL_INTERVAL, &abandoned, || Ok(())).unwrap_err();
        assert!(error.to_string().contains("still compiling"), "{error}");
        // A quick check waits until one of them has ended.
        drop(releases.pop());
        within(COMPILE_TIME_MAX, &abandoned, || Ok(())).unwrap();
        assert_eq!(abandoned.lock().len(), ABANDONED_MAX - 1);
    }
}
