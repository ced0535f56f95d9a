//! Merges of whole models, configured by a mergekit file with `models`.
//!
//! The engine's `merge::models` computes them.

mod file;
mod setting;

pub use file::ModelMergeError;
pub use setting::Setting;

/// Merge method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModelMergeMethod {
    /// Weighted mean of the models.
    Linear,
    /// Spherical linear interpolation between the base and one other model.
    Slerp,
    /// Base plus a weighted sum of the task vectors (arXiv 2212.04089).
    TaskArithmetic,
    /// TIES: keeps the largest changes and only those with the elected sign (arXiv 2306.01708).
    Ties,
    /// DARE: drops random changes and rescales the rest (arXiv 2311.03099).
    DareLinear,
    /// DARE, followed by the sign election of TIES.
    DareTies,
}

impl ModelMergeMethod {
    const ALL: [(&'static str, Self); 6] = [
        ("linear", Self::Linear),
        ("slerp", Self::Slerp),
        ("task_arithmetic", Self::TaskArithmetic),
        ("ties", Self::Ties),
        ("dare_linear", Self::DareLinear),
        ("dare_ties", Self::DareTies),
    ];

    /// Returns the name in mergekit.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::ALL.into_iter().find(|(_, it)| *it == self).map_or("", |(name, _)| name)
    }

    /// Returns whether the method elects signs.
    #[must_use]
    pub fn elects_sign(self) -> bool {
        matches!(self, Self::Ties | Self::DareTies)
    }

    /// Returns whether the method drops random elements.
    #[must_use]
    pub fn is_random(self) -> bool {
        matches!(self, Self::DareLinear | Self::DareTies)
    }
}

/// Data type of merged weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeDtype {
    /// 32-bit float.
    Float32,
    /// IEEE 16-bit float.
    Float16,
    /// bfloat16.
    Bfloat16,
}

impl MergeDtype {
    /// Returns the name in PyTorch.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Float32 => "float32",
            Self::Float16 => "float16",
            Self::Bfloat16 => "bfloat16",
        }
    }

    /// Returns the type with the given PyTorch name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        [Self::Float32, Self::Float16, Self::Bfloat16].into_iter().find(|it| it.name() == name)
    }
}

/// One of the models to merge.
#[derive(Clone, Debug, PartialEq)]
pub struct MergedModel {
    /// A model folder or a GGUF file.
    pub path: String,
    /// Weight of the model; 1 for slerp, which has no weights.
    pub weight: Setting,
    /// Fraction of its changes that is kept.
    pub density: Setting,
}

/// Validated merge.
#[derive(Clone, Debug, PartialEq)]
pub struct ModelMerge {
    /// Merge method.
    pub method: ModelMergeMethod,
    /// Base model that the others were trained from. The result uses its tokenizer and
    /// configuration. `None` for linear.
    pub base: Option<String>,
    /// Models other than the base.
    pub models: Vec<MergedModel>,
    /// Interpolation factor of slerp: 0 is the base, 1 is the other model.
    pub t: Setting,
    /// Whether the sum is divided by the sum of the weights.
    pub normalize: bool,
    /// Factor on the merged change.
    pub lambda: f64,
    /// Data type of the result. `None` uses the type of the base or, without one, of the first
    /// model.
    pub dtype: Option<MergeDtype>,
}
