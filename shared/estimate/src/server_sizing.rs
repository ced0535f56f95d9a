//! Limits of a server, from its flags and the memory of its GPU.

use fleetune_shared::limits::SERVER_SEQUENCES_MIN;
use fleetune_shared::recipe::Quantization;
use fleetune_shared::{ByteSize, DecodeLimits, Device, Estimate, ModelSpec};

use crate::decoder_sizes::{
    DecoderSizes, SEQUENCES_MAX, TYPICAL_TOKENS, filling_pass, whole_cache,
};
use crate::serving::estimate_serving;

/// What is given of a server. A limit of [`DecodeLimits`] that is `None` here is chosen.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServerSizing {
    /// Storage of the base, as for [`estimate_serving`].
    pub storage: Option<Quantization>,
    /// Memory for resident adapters.
    pub adapter_bytes: ByteSize,
    /// Tokens of one prompt with its answer.
    pub context_tokens: Option<usize>,
    /// Tokens of the KV cache.
    pub cache_tokens: Option<usize>,
    /// Tokens of a pass, at least 1.
    pub batch_tokens: Option<usize>,
    /// Answers at a time, at least 1.
    pub sequences: Option<usize>,
    /// Whether other jobs may run beside it. The cache is then for typical answers, not the longest.
    pub shares_gpu: bool,
}

impl ServerSizing {
    /// Returns the limits without regard to memory. The CPU always has these.
    #[must_use]
    pub fn usual(&self, model: &ModelSpec, device: Device) -> DecodeLimits {
        let defaults = DecodeLimits::for_serving(model, device);
        // A small cache limits the context, unless that is given too.
        let fitting = defaults.context_tokens.min(self.cache_tokens.unwrap_or(usize::MAX));
        let context_tokens = self.context_tokens.unwrap_or(fitting);
        let cache_tokens = defaults.cache_tokens.max(context_tokens);
        self.over(DecodeLimits { context_tokens, cache_tokens, ..defaults })
    }

    /// Returns the limits on a GPU of which the server may use `memory`.
    #[must_use]
    pub fn on_gpu(&self, model: &ModelSpec, memory: ByteSize) -> DecodeLimits {
        let usual = self.usual(model, Device::Cuda);
        let sequences = self.sequences.unwrap_or(SEQUENCES_MAX);
        let context = usual.context_tokens;
        let tokens = if self.shares_gpu { context.min(TYPICAL_TOKENS) } else { context };
        let most = self.over(DecodeLimits {
            cache_tokens: whole_cache(sequences, tokens).max(context),
            batch_tokens: filling_pass(model),
            sequences,
            ..usual
        });
        let usual =
            DecodeLimits { cache_tokens: usual.cache_tokens.min(most.cache_tokens), ..usual };
        // Without states, fewer answers save almost nothing.
        let sequences = if model.is_recurrent() { SERVER_SEQUENCES_MIN } else { usual.sequences };
        let least = self.over(DecodeLimits { sequences, ..usual });
        DecoderSizes { least, usual, most }.within(memory, |limits| self.need(model, limits))
    }

    /// Returns the estimate of the server on a GPU.
    #[must_use]
    pub fn need(&self, model: &ModelSpec, limits: &DecodeLimits) -> ByteSize {
        estimate_serving(model, self.storage, limits, self.adapter_bytes.0, Device::Cuda).total()
    }

    /// Returns the estimate without adapters, which take their memory when they load.
    #[must_use]
    pub fn need_at_start(&self, model: &ModelSpec, limits: &DecodeLimits) -> Estimate {
        estimate_serving(model, self.storage, limits, 0, Device::Cuda)
    }

    /// Returns the memory that the model, the cache and the largest pass take. The driver's context has
    /// taken its part of a GPU before the free memory is measured.
    #[must_use]
    pub fn tensor_bytes(&self, model: &ModelSpec, limits: &DecodeLimits) -> ByteSize {
        let need = self.need_at_start(model, limits);
        ByteSize(need.total().0 - need.runtime.0)
    }

    /// Returns the memory for adapters on a GPU with `free` memory; `None` if the [`Self::tensor_bytes`]
    /// and the adapter that is always `served` do not fit.
    #[must_use]
    pub fn adapter_memory(
        &self,
        tensors: ByteSize,
        served: ByteSize,
        free: ByteSize,
    ) -> Option<ByteSize> {
        let left = free.0.checked_sub(tensors.0).filter(|left| *left >= served.0)?;
        Some(self.adapter_bytes.min(ByteSize(left)))
    }

    /// Replaces the sizes that are given.
    fn over(&self, limits: DecodeLimits) -> DecodeLimits {
        DecodeLimits {
            cache_tokens: self.cache_tokens.unwrap_or(limits.cache_tokens),
            batch_tokens: self.batch_tokens.unwrap_or(limits.batch_tokens),
            sequences: self.sequences.unwrap_or(limits.sequences),
            ..limits
        }
    }
}
