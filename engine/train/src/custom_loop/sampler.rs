//! Sample requests in the batched decoder. Unlike those of `crate::answering`, each ends or fails
//! independently of the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleetune_compute::memory;
use fleetune_model::Model;
use fleetune_model::decode::{Decoder, End, Event, Request, ResidentAdapter, Sampling, SequenceId};
use fleetune_shared::loop_commands::{RESIDENT_SNAPSHOTS_MAX, Reply, Sample, SampledSequence};
use fleetune_shared::{DecodeLimits, Device, FailureKind, progress};

use super::inbox::{LoopCaller, refuse};
use super::snapshots::Snapshots;
use super::stops::{Stops, TextStop};
use crate::{EngineError, Result};

/// Request with unfinished sequences.
struct OpenSample {
    caller: Box<dyn LoopCaller>,
    sequences: Vec<SampledSequence>,
    prompt_logprobs: Option<Vec<f32>>,
    unfinished: usize,
}

struct OpenSequence<'a> {
    /// Key of its request.
    sample: u64,
    /// Index among the sequences of the request.
    choice: usize,
    text_stop: Option<TextStop<'a>>,
}

/// Decoder with its requests. Dropping it frees the KV cache and the loaded snapshots.
pub(super) struct Sampler<'a> {
    decoder: Decoder,
    limits: DecodeLimits,
    /// Snapshots on the device. Each sequence holds a reference to its own.
    resident: BTreeMap<u64, Arc<ResidentAdapter>>,
    samples: BTreeMap<u64, OpenSample>,
    sequences: BTreeMap<SequenceId, OpenSequence<'a>>,
    submitted: u64,
}

impl<'a> Sampler<'a> {
    pub(super) fn new(model: &mut Model, limits: DecodeLimits, device: Device) -> Result<Self> {
        // A request without a snapshot then gets the base, and the trained adapter is not copied.
        model.set_adapters(false);
        let decoder = Decoder::new(model, limits);
        model.set_adapters(true);
        let mut decoder = decoder?;
        // A growing cache would leave gaps on a GPU.
        if device == Device::Cuda {
            decoder.allocate_cache(model)?;
        }
        let (resident, samples, sequences) = Default::default();
        Ok(Self { decoder, limits, resident, samples, sequences, submitted: 0 })
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.samples.is_empty()
    }

    /// Returns whether the decoder has a free place, and memory for the sample's snapshot.
    pub(super) fn fits(&self, sample: &Sample) -> bool {
        let can_load = |id| {
            self.resident.contains_key(&id)
                || self.resident.len() < RESIDENT_SNAPSHOTS_MAX
                || self.unused_snapshot().is_some()
        };
        self.sequences.len() < self.limits.sequences && sample.snapshot.is_none_or(can_load)
    }

    fn unused_snapshot(&self) -> Option<u64> {
        let mut resident = self.resident.iter();
        resident.find(|(_, adapter)| Arc::strong_count(adapter) == 1).map(|(id, _)| *id)
    }

    /// Queues a sample that [fits](Self::fits), or refuses it.
    pub(super) fn submit(
        &mut self,
        (sample, caller): (Sample, Box<dyn LoopCaller>),
        model: &Model,
        snapshots: &Snapshots<'_>,
        stops: &Stops<'a>,
    ) -> Result<()> {
        if let Err(why) = sample.check().and_then(|()| self.check_length(&sample)) {
            refuse(caller, why);
            return Ok(());
        }
        self.submitted += 1;
        let key = self.submitted;
        let sequences = vec![SampledSequence::default(); sample.count];
        let open =
            OpenSample { caller, sequences, prompt_logprobs: None, unfinished: sample.count };
        self.samples.insert(key, open);
        self.queue(key, &sample, model, snapshots, stops).or_else(|error| self.fail(key, error))
    }

    /// Checks that one token can follow the prompt. A prompt that is scored may fill the context.
    fn check_length(&self, sample: &Sample) -> Result<(), String> {
        let (tokens, max_length) = (sample.prompt.len(), self.limits.context_tokens);
        if tokens + usize::from(!sample.prompt_logprobs) <= max_length {
            return Ok(());
        }
        Err(format!(
            "the prompt has {tokens} tokens, and `max_length` is {max_length} for prompt and answer; \
             shorten the prompt, or raise `max_length` if the model's context allows it"
        ))
    }

    fn queue(
        &mut self,
        key: u64,
        sample: &Sample,
        model: &Model,
        snapshots: &Snapshots<'_>,
        stops: &Stops<'a>,
    ) -> Result<()> {
        let adapter = sample.snapshot.map(|id| self.load(id, model, snapshots)).transpose()?;
        let Sample { temperature, top_k, top_p, seed, .. } = *sample;
        let sampling = Sampling { temperature, top_k, top_p, seed, ..Sampling::default() };
        let tokens_left = self.limits.context_tokens - sample.prompt.len();
        for choice in 0..sample.count {
            let (stop_ids, text_stop) = stops.of(&sample.stop)?;
            let request = Request {
                prompt: sample.prompt.clone(),
                adapter: adapter.clone(),
                sampling: Sampling { choice: choice as u64, ..sampling.clone() },
                max_new_tokens: sample.max_tokens.unwrap_or(usize::MAX).min(tokens_left),
                stop_ids,
                logprobs: Some(0),
                // Scoring bypasses the prefix cache, so only one sequence does it.
                prompt_logprobs: (sample.prompt_logprobs && choice == 0).then_some(0),
                ..Request::default()
            };
            let id = self.decoder.submit(model, request)?;
            self.sequences.insert(id, OpenSequence { sample: key, choice, text_stop });
        }
        Ok(())
    }

    fn load(
        &mut self,
        id: u64,
        model: &Model,
        snapshots: &Snapshots<'_>,
    ) -> Result<Arc<ResidentAdapter>> {
        if let Some(adapter) = self.resident.get(&id) {
            return Ok(Arc::clone(adapter));
        }
        if self.resident.len() >= RESIDENT_SNAPSHOTS_MAX
            && let Some(unused) = self.unused_snapshot()
        {
            self.resident.remove(&unused);
        }
        let adapter = Arc::new(snapshots.load(id, model)?);
        self.resident.insert(id, Arc::clone(&adapter));
        Ok(adapter)
    }

    /// Runs one pass, and answers the requests that it completes.
    pub(super) fn pass(&mut self, model: &Model) -> Result<()> {
        let abandoned = self.samples.iter().filter(|(_, open)| open.caller.has_left());
        for key in Vec::from_iter(abandoned.map(|(key, _)| *key)) {
            self.remove(key);
        }
        for (id, event) in self.decoder.step(model) {
            // An earlier event of this pass can have ended the sequence.
            let Some(key) = self.sequences.get(&id).map(|open| open.sample) else { continue };
            self.on_event(id, event).or_else(|error| self.fail(key, error))?;
        }
        progress::advance();
        memory::check()
    }

    fn on_event(&mut self, id: SequenceId, event: Event) -> Result<()> {
        let Some(open) = self.sequences.get_mut(&id) else { return Ok(()) };
        let Some(sample) = self.samples.get_mut(&open.sample) else { return Ok(()) };
        match event {
            Event::Started { .. } => {}
            Event::Prompt(tokens) => {
                sample.prompt_logprobs = tokens.iter().map(|token| token.logprob).collect();
            }
            Event::Token(token) => {
                let sequence = &mut sample.sequences[open.choice];
                sequence.tokens.push(token.id);
                sequence.logprobs.extend(token.logprob);
                if let Some(text_stop) = &mut open.text_stop
                    && text_stop.push(token.id)?
                {
                    self.finish(id, End::Stop);
                }
            }
            Event::Finished(end) => self.finish(id, end),
            Event::Failed(error) => return Err(error),
        }
        Ok(())
    }

    /// Ends a sequence, and answers its request if it was the last one.
    fn finish(&mut self, id: SequenceId, end: End) {
        self.decoder.cancel(id);
        let Some(open) = self.sequences.remove(&id) else { return };
        let Some(sample) = self.samples.get_mut(&open.sample) else { return };
        sample.sequences[open.choice].stopped = end == End::Stop;
        sample.unfinished -= 1;
        if sample.unfinished == 0
            && let Some(sample) = self.samples.remove(&open.sample)
        {
            let OpenSample { caller, sequences, prompt_logprobs, .. } = sample;
            caller.reply(Reply::Sample { sequences, prompt_logprobs }.encode());
        }
    }

    /// Refuses a request if its input caused `error`. Any other error ends the run.
    fn fail(&mut self, key: u64, error: EngineError) -> Result<()> {
        if error.kind() != FailureKind::Input {
            return Err(error);
        }
        if let Some(sample) = self.remove(key) {
            refuse(sample.caller, error.to_string());
        }
        Ok(())
    }

    /// Removes a request and cancels its sequences.
    fn remove(&mut self, key: u64) -> Option<OpenSample> {
        for (id, _) in self.sequences.iter().filter(|(_, open)| open.sample == key) {
            self.decoder.cancel(*id);
        }
        self.sequences.retain(|_, open| open.sample != key);
        self.samples.remove(&key)
    }
}
