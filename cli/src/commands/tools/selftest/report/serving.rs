//! Measurement of the passes of a server's decoder, without HTTP.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use fleetune_compute::gpu::profile::{start_profile, take_profile};
use fleetune_compute::{EngineError, Result, open_backend, threads};
use fleetune_model::decode::{Decoder, Event, Request, ResidentAdapter, Sampling};
use fleetune_model::{Model, adapter};
use fleetune_shared::recipe::{Dtype, FourBit, FourBitType, Quantization};
use fleetune_shared::{ByteSize, DecodeLimits, Device, ModelSpec, StoredWeights};
use serde_json::Value;

use super::cases::Serving;
use super::figures;

/// Tokens of a pass, as a server on a GPU has by default.
const BATCH_TOKENS: usize = 512;
/// Passes with all answers before the timed ones.
const WARM_PASSES: usize = 3;
/// Memory for the adapter, as in the predictions.
const ADAPTER_BYTES: u64 = 256 << 20;

pub(super) fn adapter_folder(model: &Path) -> PathBuf {
    model.join("adapter")
}

impl Serving {
    /// Returns the tokens of an answer that outlasts the prompts of the others and all passes.
    fn new_tokens(self) -> usize {
        let prompts = (self.answers * self.prompt_tokens).div_ceil(BATCH_TOKENS - self.answers);
        prompts + WARM_PASSES + self.passes + 4
    }

    fn limits(self) -> DecodeLimits {
        let each = (self.prompt_tokens + self.new_tokens()).next_multiple_of(32);
        let context_tokens = (self.long_prompt_tokens + 1).max(each);
        let cache_tokens = (self.answers * each).max(context_tokens);
        DecodeLimits {
            context_tokens,
            cache_tokens,
            batch_tokens: BATCH_TOKENS,
            sequences: self.answers,
        }
    }

    pub(super) fn estimate(self, spec: &ModelSpec) -> ByteSize {
        // Unlike those of other checkpoints, the report's experts are known to be quantised.
        let storage = match spec.stored {
            Some(StoredWeights::FourBit { double }) => Some(Quantization::FourBit(FourBit {
                kind: FourBitType::Nf4,
                double,
                bfloat16: true,
            })),
            _ => None,
        };
        fleetune_estimate::estimate_serving(
            spec,
            storage,
            &self.limits(),
            ADAPTER_BYTES,
            Device::Cuda,
        )
        .total()
    }
}

/// Returns the figures of each kind of request, with the end of its case's name.
pub(super) fn measure(folder: &Path, sizes: Serving) -> Result<Vec<(String, Value)>> {
    threads::join_pool();
    let ops = open_backend(Device::Cuda, 0, Dtype::Bfloat16)?;
    let estimate = sizes.estimate(&fleetune_model::spec_of(folder)?);
    ops.preallocate(estimate.0)?;
    let model = Model::load_for_decoding(folder, None, ops)?;
    let tuned = Arc::new(ResidentAdapter::new(&model, adapter::load(&adapter_folder(folder))?)?);
    let mut decoder = Decoder::new(&model, sizes.limits())?;
    decoder.allocate_cache(&model)?;
    let mut server = Server { model, decoder, sizes, requests: 0 };

    let drawn = || Sampling { temperature: 1.0, ..Sampling::default() };
    let filters =
        Sampling { top_k: Some(20), top_p: Some(0.8), repetition_penalty: 1.1, ..drawn() };
    let mut all = Vec::new();
    for (answers, suffix, adapter, sampling) in [
        (1, "", Some(&tuned), drawn()),
        (1, "-base", None, drawn()),
        (sizes.answers, "", Some(&tuned), drawn()),
        (sizes.answers, "-greedy", Some(&tuned), Sampling::default()),
        (sizes.answers, "-filters", Some(&tuned), filters),
    ] {
        all.push((format!("/x{answers}{suffix}"), server.answers(answers, adapter, &sampling)?));
    }
    all.push((format!("/prompt-{}", sizes.long_prompt_tokens), server.long_prompt(&tuned)?));
    for (_, figures) in &mut all {
        figures["memory_bytes_estimated"] = estimate.0.into();
    }
    Ok(all)
}

struct Server {
    model: Model,
    decoder: Decoder,
    sizes: Serving,
    requests: usize,
}

impl Server {
    /// Returns a request whose prompt is in no cache.
    fn request(&mut self, tokens: usize, adapter: Option<&Arc<ResidentAdapter>>) -> Request {
        self.requests += 1;
        let token = |at: usize| (300 + (at * at * 31 + self.requests * 977) % 699) as u32;
        Request {
            prompt: (0..tokens).map(token).collect(),
            adapter: adapter.cloned(),
            cache_salt: self.requests as u64,
            max_new_tokens: 1,
            ..Request::default()
        }
    }

    /// Runs a pass, and returns the number of its new tokens.
    fn pass(&mut self) -> Result<usize> {
        let mut tokens = 0;
        for (_, event) in self.decoder.step(&self.model) {
            match event {
                Event::Failed(error) => return Err(error),
                Event::Token(_) => tokens += 1,
                _ => {}
            }
        }
        Ok(tokens)
    }

    /// Times the passes in which `count` answers get a token.
    fn answers(
        &mut self,
        count: usize,
        adapter: Option<&Arc<ResidentAdapter>>,
        sampling: &Sampling,
    ) -> Result<Value> {
        let mut ids = Vec::new();
        for seed in 0..count as u64 {
            let request = Request {
                sampling: Sampling { seed, ..sampling.clone() },
                max_new_tokens: self.sizes.new_tokens(),
                ..self.request(self.sizes.prompt_tokens, adapter)
            };
            ids.push(self.decoder.submit(&self.model, request)?);
        }
        while !self.decoder.is_idle() && self.pass()? < count {}
        let figures = self.timed(count, WARM_PASSES, self.sizes.passes, |server| {
            if server.pass()? == count {
                return Ok(());
            }
            Err(EngineError::internal(format!("a pass had fewer than {count} answers")))
        })?;
        ids.into_iter().for_each(|id| self.decoder.cancel(id));
        Ok(figures)
    }

    /// Times a long prompt up to its first new token.
    fn long_prompt(&mut self, adapter: &Arc<ResidentAdapter>) -> Result<Value> {
        let tokens = self.sizes.long_prompt_tokens;
        self.timed(tokens, 1, 1, |server| {
            let request = server.request(tokens, Some(adapter));
            server.decoder.submit(&server.model, request)?;
            while !server.decoder.is_idle() {
                server.pass()?;
            }
            Ok(())
        })
    }

    /// Runs `work` on `tokens` tokens `warm` times, then `timed` times, and once with a profile.
    fn timed(
        &mut self,
        tokens: usize,
        warm: usize,
        timed: usize,
        work: impl Fn(&mut Self) -> Result<()>,
    ) -> Result<Value> {
        let mut seconds = Vec::new();
        for _ in 0..warm + timed {
            let begun = Instant::now();
            work(self)?;
            seconds.push(begun.elapsed().as_secs_f64());
        }
        let gpu = figures::gpu()?;
        start_profile(&gpu);
        work(self)?;
        figures::of(&gpu, tokens, seconds.split_off(warm), &take_profile(&gpu)?)
    }
}
