//! Training method, and storage of the base model.

use indexmap::IndexMap;
use serde::{Deserialize, Serialize};

use super::super::enums::{Dtype, FourBitType, LoraBias};

/// Training method.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a recipe holds a single one")]
pub enum Method {
    /// All weights are trainable.
    Full,
    /// Some weights of the base are trainable.
    Freeze(Freeze),
    /// Low-rank matrices are trained next to frozen layers.
    Lora(Lora),
    /// Scaling factors are trained on frozen layers.
    Ia3(Ia3),
}

impl Method {
    /// Returns whether the result is an adapter instead of a model.
    #[must_use]
    pub fn makes_adapter(&self) -> bool {
        matches!(self, Self::Lora(_) | Self::Ia3(_))
    }
}

/// Selection of trainable base weights. A tensor is trainable if either field selects it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Freeze {
    /// Number of upper blocks to train; a negative value counts from the first block.
    pub layers: i64,
    /// Regular expressions that match a part of tensor names.
    pub patterns: Vec<String>,
}

/// Configuration of a LoRA adapter (arXiv 2106.09685). Defaults are those of PEFT, except for the
/// target modules.
#[derive(Clone, Debug, PartialEq)]
pub struct Lora {
    /// Rank.
    pub r: usize,
    /// Scaling numerator: the scaling is `lora_alpha / r`, or `lora_alpha / √r` with `use_rslora`.
    pub lora_alpha: f64,
    /// Dropout probability of the adapter's input.
    pub dropout: f64,
    /// Whether to use rank-stabilised scaling, arXiv 2312.03732.
    pub use_rslora: bool,
    /// Whether to train magnitude and direction separately, arXiv 2402.09353.
    pub use_dora: bool,
    /// Initialisation of A and B.
    pub init: LoraInit,
    /// Layers that get an adapter.
    pub target_modules: Targets,
    /// Layers that get no adapter even if `target_modules` selects them.
    pub exclude_modules: Option<Targets>,
    /// Weights of experts and routers that get an adapter.
    pub target_parameters: Vec<String>,
    /// Blocks that get an adapter; `None` for all.
    pub layers_to_transform: Option<Vec<usize>>,
    /// Ranks by module name or regular expression. The first one that matches counts.
    pub rank_pattern: IndexMap<String, u64>,
    /// Alphas, likewise.
    pub alpha_pattern: IndexMap<String, f64>,
    /// Modules trained and stored whole.
    pub modules_to_save: Vec<String>,
    /// Biases that are trained too.
    pub bias: LoraBias,
    /// Whether B has a bias.
    pub lora_bias: bool,
}

impl Default for Lora {
    fn default() -> Self {
        Self {
            r: 8,
            lora_alpha: 8.0,
            dropout: 0.0,
            use_rslora: false,
            use_dora: false,
            init: LoraInit::Default,
            target_modules: Targets::AllLinear,
            exclude_modules: None,
            target_parameters: Vec::new(),
            layers_to_transform: None,
            rank_pattern: IndexMap::new(),
            alpha_pattern: IndexMap::new(),
            modules_to_save: Vec::new(),
            bias: LoraBias::None,
            lora_bias: false,
        }
    }
}

impl Lora {
    /// Returns whether a new adapter changes neither the base weights nor the model's output.
    #[must_use]
    pub fn starts_as_identity(&self) -> bool {
        matches!(self.init, LoraInit::Default | LoraInit::Gaussian | LoraInit::Orthogonal)
    }
}

/// Selection of modules, as in PEFT.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Targets {
    /// All linear layers except the head.
    #[default]
    AllLinear,
    /// Modules whose name equals one of these or ends with `.` and one of these.
    Names(Vec<String>),
    /// Modules whose full name matches the expression.
    Regex(String),
}

/// Initialisation of A and B, serialised as in PEFT's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "serde_json::Value", into = "serde_json::Value")]
pub enum LoraInit {
    /// A is uniform in ±1/√in, B is zero.
    #[default]
    Default,
    /// A and B are uniform in ±1/√in. This is PEFT's `false`.
    NonZero,
    /// A is normal with standard deviation 1/r, B is zero.
    Gaussian,
    /// Rows of A and columns of B are orthogonal.
    Orthogonal,
    /// Largest singular vectors of the weight (arXiv 2404.02948). The base keeps the remainder.
    Pissa {
        /// Iterations of PEFT's randomised SVD. The engine always computes the exact SVD.
        niter: Option<usize>,
    },
    /// QR decomposition of the weight (arXiv 2406.01775). The base keeps the remainder.
    Olora,
    /// Low-rank approximation of the quantisation error (arXiv 2310.08659).
    Loftq,
    /// Singular vectors of the activations (arXiv 2410.07170). Existing adapters of this type can
    /// be read, but new ones cannot be created.
    Eva,
}

impl LoraInit {
    /// Returns whether the initialisation also changes the base weights, so that A and B alone do
    /// not define the result.
    #[must_use]
    pub fn changes_base(self) -> bool {
        matches!(self, Self::Pissa { .. } | Self::Olora)
    }
}

/// Configuration of an IA³ adapter, arXiv 2205.05638.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ia3 {
    /// Layers to scale; `None` for PEFT's default of the architecture.
    pub target_modules: Option<Targets>,
    /// Layers whose input is scaled instead of their output; `None` for PEFT's default.
    pub feedforward_modules: Option<Targets>,
    /// Modules that are trained and stored in full.
    pub modules_to_save: Vec<String>,
}

/// Storage of the base model in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "storage", rename_all = "snake_case")]
pub enum Quantization {
    /// All weights as f32.
    Float32,
    /// All weights as bfloat16.
    Bfloat16,
    /// Quantised weights of a GGUF file or a bitsandbytes checkpoint as stored.
    AsStored {
        /// Whether the other weights are bfloat16 instead of f32.
        bfloat16: bool,
    },
    /// Linear layers in blocks of 64 four-bit codes (QLoRA, arXiv 2305.14314).
    FourBit(FourBit),
    /// Linear layers as int8 with one scale per row.
    EightBit {
        /// Whether the other weights are bfloat16 instead of f32.
        bfloat16: bool,
    },
}

impl Quantization {
    /// Returns whether activations and GEMM inputs are bf16 too, as under PyTorch's autocast.
    #[must_use]
    pub const fn computes_in_bf16(self) -> bool {
        match self {
            Self::Float32 => false,
            Self::Bfloat16 => true,
            Self::AsStored { bfloat16 }
            | Self::FourBit(FourBit { bfloat16, .. })
            | Self::EightBit { bfloat16 } => bfloat16,
        }
    }

    /// Returns whether loading quantises the linear layers.
    #[must_use]
    pub const fn quantizes(self) -> bool {
        matches!(self, Self::FourBit(_) | Self::EightBit { .. })
    }

    /// Returns the data type of activations.
    #[must_use]
    pub const fn activations(self) -> Dtype {
        if self.computes_in_bf16() { Dtype::Bfloat16 } else { Dtype::Float32 }
    }
}

/// Storage in 4 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FourBit {
    /// Code book.
    pub kind: FourBitType,
    /// Whether the scales are quantised too (double quantisation).
    pub double: bool,
    /// Whether the other weights are bfloat16 instead of f32.
    pub bfloat16: bool,
}
