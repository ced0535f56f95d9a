//! The decoding loop of rollouts, evaluations and `task: generate`. Requests can be added between
//! passes, and their answers come out in the same order.

use std::collections::{BTreeMap, VecDeque};

use fleetune_compute::memory;
use fleetune_data::{Reply, ReplyReader};
use fleetune_model::Model;
use fleetune_model::decode::{Decoder, End, Event, Request, Sampling, SequenceId};
use fleetune_shared::recipe::Generation;

use crate::Result;
use crate::step_source::Halt;

/// Returns a seed that depends on all of `parts`.
pub(crate) fn seed_of(parts: [u64; 4]) -> u64 {
    let hash = blake3::hash(parts.map(u64::to_le_bytes).as_flattened());
    u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}

/// Returns the sampling of answer number `choice` to the prompt with this seed.
pub(crate) fn sampling(settings: &Generation, seed: u64, choice: usize) -> Sampling {
    let Generation { temperature, top_k, top_p, min_p, repetition_penalty, .. } = *settings;
    let choice = choice as u64;
    Sampling {
        temperature,
        top_k,
        top_p,
        min_p,
        repetition_penalty,
        seed,
        choice,
        ..Sampling::default()
    }
}

/// Answer to a request.
pub(crate) struct Decoded {
    /// Its tokens, with the one that ended it.
    pub(crate) ids: Vec<u32>,
    /// Log-probabilities and entropies, if the request asked for them.
    pub(crate) logps: Vec<f64>,
    pub(crate) entropies: Vec<f64>,
    pub(crate) end: End,
    /// Empty if the request had no reader.
    pub(crate) reply: Reply,
}

/// Answer under way.
struct Open<'a> {
    /// Number of earlier requests.
    index: usize,
    tokens_max: usize,
    reader: Option<ReplyReader<'a>>,
    answer: Decoded,
}

/// Work of one pass.
#[derive(Clone, Copy, Default)]
pub(crate) struct Passed {
    /// Answers that ended.
    pub(crate) answers: usize,
    /// New tokens, and those that the ended answers left unused.
    pub(crate) tokens: usize,
}

/// Decoder with the answers that are not yet taken.
pub(crate) struct Answering<'a> {
    decoder: Decoder,
    open: BTreeMap<SequenceId, Open<'a>>,
    /// A place for each answer after the `taken` ones, which is empty until it ends.
    places: VecDeque<Option<Decoded>>,
    taken: usize,
}

impl<'a> Answering<'a> {
    pub(crate) fn new(decoder: Decoder) -> Self {
        Self { decoder, open: BTreeMap::new(), places: VecDeque::new(), taken: 0 }
    }

    /// Queues a request. Its answer also ends with the token that completes a stop string of `reader`.
    pub(crate) fn submit(
        &mut self,
        model: &Model,
        request: Request,
        reader: Option<ReplyReader<'a>>,
    ) -> Result<()> {
        let (index, tokens_max) = (self.taken + self.places.len(), request.max_new_tokens);
        let (ids, logps, entropies, reply) = Default::default();
        let answer = Decoded { ids, logps, entropies, end: End::Length, reply };
        self.open.insert(
            self.decoder.submit(model, request)?,
            Open { index, tokens_max, reader, answer },
        );
        self.places.push_back(None);
        Ok(())
    }

    /// Returns the number of answers that have not ended.
    pub(crate) fn unfinished(&self) -> usize {
        self.open.len()
    }

    /// Runs one pass. An answer that fails is an error.
    pub(crate) fn pass(&mut self, model: &Model) -> Result<Passed> {
        let mut passed = Passed::default();
        for (id, event) in self.decoder.step(model) {
            // A stop string can have ended it in this pass.
            let Some(Open { reader, answer, .. }) = self.open.get_mut(&id) else { continue };
            answer.end = match event {
                Event::Token(token) => {
                    passed.tokens += 1;
                    answer.ids.push(token.id);
                    answer.logps.extend(token.logprob.map(f64::from));
                    answer.entropies.extend(token.entropy.map(f64::from));
                    let Some(reader) = reader else { continue };
                    reader.push(token.id)?;
                    if reader.stopped().is_none() {
                        continue;
                    }
                    End::Stop
                }
                Event::Finished(end) => end,
                Event::Failed(error) => return Err(error),
                Event::Started { .. } | Event::Prompt(_) => continue,
            };
            self.close(id, &mut passed)?;
        }
        fleetune_shared::progress::advance();
        memory::check()?;
        Ok(passed)
    }

    fn close(&mut self, id: SequenceId, passed: &mut Passed) -> Result<()> {
        self.decoder.cancel(id);
        let Some(Open { index, tokens_max, reader, mut answer }) = self.open.remove(&id) else {
            return Ok(());
        };
        if let Some(reader) = reader {
            answer.reply = reader.finish()?.1;
        }
        passed.answers += 1;
        passed.tokens = passed.tokens.saturating_add(tokens_max - answer.ids.len());
        self.places[index - self.taken] = Some(answer);
        Ok(())
    }

    /// Takes the next `count` answers if all of them have ended.
    pub(crate) fn take(&mut self, count: usize) -> Option<Vec<Decoded>> {
        if self.places.len() < count || self.places.range(..count).any(Option::is_none) {
            return None;
        }
        self.taken += count;
        self.places.drain(..count).collect()
    }

    /// Runs passes until all answers have ended, and returns them.
    pub(crate) fn finish(
        mut self,
        model: &Model,
        mut on_pass: impl FnMut(Passed) -> Result<(), Halt>,
    ) -> Result<Vec<Decoded>, Halt> {
        while self.unfinished() > 0 {
            on_pass(self.pass(model)?)?;
        }
        Ok(self.places.into_iter().flatten().collect())
    }
}
