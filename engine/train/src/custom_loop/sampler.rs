//! Sample requests in the batched decoder. Unlike those of `crate::answering`, each ends or fails
//! independently of the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleetune_data::tokens::Tokens;
use fleetune_model::Model;
use fleetune_model::decode::driver::{Allocation, Decoded, Driver};
use fleetune_model::decode::{End, Request, ResidentAdapter, Sampling};
use fleetune_shared::loop_commands::images::WithImages;
use fleetune_shared::loop_commands::{RESIDENT_SNAPSHOTS_MAX, Reply, Sample, SampledSequence};
use fleetune_shared::{DecodeLimits, FailureKind};

use super::images::{CheckedImages, ImageReader};
use super::inbox::{LoopCaller, refuse};
use super::snapshots::Snapshots;
use super::stops::{Stops, TextStop};
use crate::{EngineError, Result};

/// Request with unfinished sequences.
struct OpenSample {
    caller: Box<dyn LoopCaller>,
    /// Places of the images in its prompt.
    images: Tokens<()>,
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
    driver: Driver<OpenSequence<'a>>,
    limits: DecodeLimits,
    images: ImageReader<'a>,
    /// Snapshots on the device. Each sequence holds a reference to its own.
    resident: BTreeMap<u64, Arc<ResidentAdapter>>,
    samples: OpenSamples,
    submitted: u64,
}

impl<'a> Sampler<'a> {
    pub(super) fn new(
        model: &mut Model,
        limits: DecodeLimits,
        images: ImageReader<'a>,
    ) -> Result<Self> {
        // A request without a snapshot then gets the base, and the trained adapter is not copied.
        model.set_adapters(false);
        let driver = Driver::new(model, limits, Allocation::AtOnceOnGpu);
        model.set_adapters(true);
        let samples = OpenSamples(BTreeMap::new());
        Ok(Self {
            driver: driver?,
            limits,
            images,
            resident: BTreeMap::new(),
            samples,
            submitted: 0,
        })
    }

    pub(super) fn is_busy(&self) -> bool {
        self.driver.unfinished() > 0
    }

    /// Returns whether the decoder has a free place, and memory for the sample's snapshot.
    pub(super) fn fits(&self, sample: &Sample) -> bool {
        let can_load = |id| {
            self.resident.contains_key(&id)
                || self.resident.len() < RESIDENT_SNAPSHOTS_MAX
                || self.unused_snapshot().is_some()
        };
        self.driver.unfinished() < self.limits.sequences && sample.snapshot.is_none_or(can_load)
    }

    fn unused_snapshot(&self) -> Option<u64> {
        let mut resident = self.resident.iter();
        resident.find(|(_, adapter)| Arc::strong_count(adapter) == 1).map(|(id, _)| *id)
    }

    /// Queues a sample that [fits](Self::fits), or refuses it.
    pub(super) fn submit(
        &mut self,
        (sample, caller): (WithImages<Sample>, Box<dyn LoopCaller>),
        model: &Model,
        snapshots: &Snapshots<'_>,
        stops: &Stops<'a>,
    ) -> Result<()> {
        let sample = match self.prepare(sample) {
            Ok(sample) => sample,
            Err(why) => {
                refuse(caller, why);
                return Ok(());
            }
        };
        self.submitted += 1;
        let key = self.submitted;
        let sequences = vec![SampledSequence::default(); sample.count];
        let images = sample.map_ref(|_| ());
        let open = OpenSample {
            caller,
            images,
            sequences,
            prompt_logprobs: None,
            unfinished: sample.count,
        };
        self.samples.0.insert(key, open);
        self.queue(key, &sample, model, snapshots, stops)
            .or_else(|error| self.samples.fail(key, error))?;
        self.cancel_unwanted();
        Ok(())
    }

    /// Checks a request, and inserts its images into its prompt.
    fn prepare(&self, sample: WithImages<Sample>) -> Result<Tokens<Sample>, String> {
        let WithImages { images, text } = sample;
        text.check()?;
        let prompt = self.images.insert(&text.prompt, &images)?;
        let sample = prompt.map(|prompt| Sample { prompt, ..text });
        self.check_length(&sample)?;
        CheckedImages::default().check(&sample)?;
        Ok(sample)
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
        sample: &Tokens<Sample>,
        model: &Model,
        snapshots: &Snapshots<'_>,
        stops: &Stops<'a>,
    ) -> Result<()> {
        let adapter = sample.snapshot.map(|id| self.load(id, model, snapshots)).transpose()?;
        let Sample { temperature, top_k, top_p, seed, .. } = **sample;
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
            let open = OpenSequence { sample: key, choice, text_stop };
            self.driver.submit(model, sample.map_ref(|_| request), open)?;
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
        self.samples.0.retain(|_, open| !open.caller.has_left());
        self.cancel_unwanted();
        let on_token = |open: &mut OpenSequence<'a>, id| {
            open.text_stop.as_mut().map_or(Ok(false), |text_stop| text_stop.push(id))
        };
        self.driver.pass(model, on_token, |open, answer| self.samples.end(&open, answer))?;
        self.cancel_unwanted();
        Ok(())
    }

    /// Cancels the sequences of the requests that were refused or abandoned.
    fn cancel_unwanted(&mut self) {
        self.driver.cancel(|open| !self.samples.0.contains_key(&open.sample));
    }
}

/// The requests that wait for a reply, by their keys.
struct OpenSamples(BTreeMap<u64, OpenSample>);

impl OpenSamples {
    /// Takes a sequence that has ended, and answers its request if it was the last one.
    fn end(&mut self, open: &OpenSequence<'_>, answer: Result<Decoded>) -> Result<()> {
        // An earlier sequence of this pass can have failed.
        let Some(sample) = self.0.get_mut(&open.sample) else { return Ok(()) };
        let Decoded { ids, logps, prompt_logps, end, .. } = match answer {
            Ok(answer) => answer,
            Err(error) => return self.fail(open.sample, error),
        };
        sample.sequences[open.choice] =
            SampledSequence { tokens: ids, logprobs: logps, stopped: end == End::Stop };
        sample.prompt_logprobs = sample.prompt_logprobs.take().or(prompt_logps);
        sample.unfinished -= 1;
        if sample.unfinished == 0
            && let Some(sample) = self.0.remove(&open.sample)
        {
            let OpenSample { caller, images, sequences, mut prompt_logprobs, .. } = sample;
            // As in a forward pass. The values begin at the second token.
            for (at, logprob) in (1..).zip(prompt_logprobs.iter_mut().flatten()) {
                if images.is_of_image(at) {
                    *logprob = 0.0;
                }
            }
            caller.reply(Reply::Sample { sequences, prompt_logprobs }.encode());
        }
        Ok(())
    }

    /// Refuses a request if its input caused `error`. Any other error ends the run.
    fn fail(&mut self, key: u64, error: EngineError) -> Result<()> {
        if error.kind() != FailureKind::Input {
            return Err(error);
        }
        if let Some(sample) = self.0.remove(&key) {
            refuse(sample.caller, error.to_string());
        }
        Ok(())
    }
}
