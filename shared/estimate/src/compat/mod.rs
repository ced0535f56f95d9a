//! Estimates that releases had: their own estimator, and other PyTorch runtimes, precisions and
//! measures of memory.

mod released;

pub use released::released_estimate;

/// Variant of a PyTorch run. The default is transformers with PEFT, as `nvidia-smi` shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TorchVariant {
    /// Program that trains.
    pub runtime: Runtime,
    /// `None` leaves the precision to the runtime and the recipe.
    pub precision: Option<Precision>,
    /// Measure of memory.
    pub meter: Meter,
}

/// Training program on top of PyTorch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Runtime {
    /// transformers or TRL with PEFT and bitsandbytes.
    #[default]
    Hf,
    /// Axolotl.
    Axolotl,
    /// LitGPT.
    Litgpt,
    /// torchtune.
    Torchtune,
}

/// Data types of trainable parameters and their optimizer states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// f32, with 16-bit GEMMs under autocast.
    Mixed,
    /// 16 bits throughout.
    Half,
    /// DeepSpeed: 16-bit parameters and gradients, with master weights and states in f32.
    Partitioned,
}

/// Measure of a run's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Meter {
    /// `torch.cuda.max_memory_allocated`: tensors only.
    Allocated,
    /// `torch.cuda.max_memory_reserved`: with the allocator's cached blocks.
    Reserved,
    /// `nvidia-smi`: with cached blocks and the CUDA context.
    #[default]
    Process,
}

/// Properties of a variant that change its memory.
pub(crate) struct TorchTraits {
    /// Trainable parameters and their gradients have 16 bits.
    pub(crate) trains_in_half: bool,
    /// The optimizer has f32 copies of parameters and gradients.
    pub(crate) has_master_weights: bool,
    /// Bytes of the buffers in which gradients are reduced.
    pub(crate) bucket_bytes: u128,
    pub(crate) loss_in_half: bool,
    /// The unquantised tensors of a quantised base are f32.
    pub(crate) upcasts_unquantized: bool,
    pub(crate) quantizes_head: bool,
    /// Queries, keys and values come from one layer, with one adapter.
    pub(crate) fuses_qkv: bool,
    /// 4-bit layers keep their inputs, as in bitsandbytes before 0.44.
    pub(crate) keeps_quantized_inputs: bool,
    pub(crate) counts_cached_blocks: bool,
    pub(crate) counts_context: bool,
}

/// DeepSpeed's two buckets of `reduce_bucket_size` 16-bit elements.
const BUCKET_BYTES: u128 = 2 * 200_000_000 * 2;

impl TorchVariant {
    /// Returns the properties for a recipe that does or does not train weights in bf16.
    pub(crate) fn traits(self, trains_bf16_weights: bool) -> TorchTraits {
        let Self { runtime, precision, meter } = self;
        let is_litgpt = runtime == Runtime::Litgpt;
        let is_half = trains_bf16_weights || is_litgpt || runtime == Runtime::Torchtune;
        let precision =
            precision.unwrap_or(if is_half { Precision::Half } else { Precision::Mixed });
        let is_partitioned = precision == Precision::Partitioned;
        TorchTraits {
            trains_in_half: precision != Precision::Mixed,
            has_master_weights: is_partitioned,
            bucket_bytes: if is_partitioned { BUCKET_BYTES } else { 0 },
            loss_in_half: runtime == Runtime::Torchtune || (is_partitioned && !is_litgpt),
            upcasts_unquantized: runtime == Runtime::Hf && precision == Precision::Mixed,
            quantizes_head: is_litgpt,
            fuses_qkv: is_litgpt,
            keeps_quantized_inputs: is_litgpt,
            counts_cached_blocks: meter != Meter::Allocated,
            counts_context: meter == Meter::Process,
        }
    }
}
