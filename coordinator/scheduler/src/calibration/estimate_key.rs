//! Properties of a job that affect the error of its estimate, as a compact key.

use fleetune_shared::model_spec::{LayerType, RecurrentMixer};
use fleetune_shared::recipe::{Algorithm, Lora, Method, Quantization};
use fleetune_shared::{EvalSpec, JobSpec, ModelSpec, Recipe, Work};
use serde::{Deserialize, Serialize};

/// Kind of a job, without the sizes that its estimate already includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EstimateKey {
    /// Training method.
    pub method: MethodKind,
    /// Task, if it generates answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub online: Option<OnlineKind>,
    /// Data type of the base model.
    pub dtype: DtypeKind,
    /// Way in which tokens are mixed.
    pub attention: AttentionKind,
    /// Further layers.
    #[serde(default, skip_serializing_if = "LayerKinds::is_empty")]
    pub layers: LayerKinds,
    /// Maximum row length in tokens.
    pub length: Log2Bucket,
    /// Number of model parameters. The fixed memory of the process dominates tiny runs and is
    /// negligible in large ones, so their ratios are not comparable.
    pub parameters: Log2Bucket,
}

impl EstimateKey {
    /// Returns the key of a submitted job.
    #[must_use]
    pub fn of(spec: &JobSpec) -> Self {
        match &spec.work {
            Work::Train { recipe } => Self::for_training(recipe, &spec.model),
            Work::Merge(_) | Work::Serve(_) => {
                Self::for_inference(&EvalSpec::default(), &spec.model)
            }
            Work::Eval(eval) => Self::for_inference(eval, &spec.model),
        }
    }

    fn for_inference(eval: &EvalSpec, model: &ModelSpec) -> Self {
        Self {
            method: MethodKind::Merge,
            online: None,
            dtype: eval.quantization.map_or(DtypeKind::Float32, DtypeKind::of),
            attention: AttentionKind::of(model),
            layers: LayerKinds::of(model),
            length: Log2Bucket::of(eval.task_tokens.map_or(0, u64::from)),
            parameters: Log2Bucket::of(model.parameters()),
        }
    }

    /// Returns the display name of the method, followed by that of a task that generates answers.
    #[must_use]
    pub fn work(&self) -> String {
        // `task: generate` is stored as rollouts that train nothing.
        if self.method == MethodKind::Merge && self.online.is_some() {
            return "generate".into();
        }
        // Evaluations are stored as merges, which have no rows.
        let is_evaluation = self.method == MethodKind::Merge && self.length > Log2Bucket::of(0);
        let method = if is_evaluation { "eval" } else { self.method.as_str() };
        self.online.map_or_else(|| method.into(), |task| format!("{method} {}", task.as_str()))
    }

    /// Returns the display name of the model's mixer, followed by those of its further layers.
    #[must_use]
    pub fn architecture(&self) -> String {
        let LayerKinds { experts, tables, streams } = self.layers;
        let named = [(experts, " + experts"), (tables, " + tables"), (streams, " + streams")];
        let further = named.into_iter().filter_map(|(has, name)| has.then_some(name));
        std::iter::once(self.attention.as_str()).chain(further).collect()
    }

    /// Returns the key of a run of `recipe` on `model`.
    pub(crate) fn for_training(recipe: &Recipe, model: &ModelSpec) -> Self {
        Self {
            method: if recipe.kind().trains() {
                MethodKind::of(&recipe.method)
            } else {
                MethodKind::Merge
            },
            online: recipe.objective.online().map(|online| OnlineKind::of(&online.algorithm)),
            dtype: DtypeKind::of(recipe.quantization),
            attention: AttentionKind::of(model),
            layers: LayerKinds::of(model),
            length: Log2Bucket::of(recipe.data.max_length as u64),
            parameters: Log2Bucket::of(model.parameters()),
        }
    }
}

/// Training method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MethodKind {
    /// All weights are trained.
    Full,
    /// Some weights of the base model are trained.
    Freeze,
    /// Low-rank adapters.
    Lora,
    /// Low-rank adapters with magnitudes.
    Dora,
    /// Learned scaling vectors.
    Ia3,
    /// A merge or an evaluation; nothing is trained.
    Merge,
}

impl MethodKind {
    fn of(method: &Method) -> Self {
        match method {
            Method::Full => Self::Full,
            Method::Freeze(_) => Self::Freeze,
            Method::Lora(Lora { use_dora: true, .. }) => Self::Dora,
            Method::Lora(_) => Self::Lora,
            Method::Ia3(_) => Self::Ia3,
        }
    }

    /// Returns the display name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Freeze => "freeze",
            Self::Lora => "lora",
            Self::Dora => "dora",
            Self::Ia3 => "ia3",
            Self::Merge => "merge",
        }
    }
}

/// Task that generates answers. Each has its own models and passes, and so its own error and speed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "values of a recipe's `task`")]
pub enum OnlineKind {
    Grpo,
    Rloo,
    OnlineDpo,
    Ppo,
}

impl OnlineKind {
    fn of(algorithm: &Algorithm) -> Self {
        match algorithm {
            Algorithm::Grpo(_) | Algorithm::Generate => Self::Grpo,
            Algorithm::Rloo(_) => Self::Rloo,
            Algorithm::OnlineDpo(_) => Self::OnlineDpo,
            Algorithm::Ppo(_) => Self::Ppo,
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Grpo => "grpo",
            Self::Rloo => "rloo",
            Self::OnlineDpo => "online_dpo",
            Self::Ppo => "ppo",
        }
    }
}

/// Data type of the base model and of the activations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DtypeKind {
    /// Weights in f32.
    Float32,
    /// Weights in bfloat16.
    Bfloat16,
    /// Quantized blocks of a GGUF file.
    AsStored,
    /// Weights in int8.
    EightBit,
    /// 4-bit codes, computation in f32.
    FourBit,
    /// 4-bit codes, computation in bfloat16.
    FourBitBfloat16,
    /// Quantized blocks of a GGUF file, computation in bfloat16.
    AsStoredBfloat16,
    /// Weights in int8, computation in bfloat16.
    EightBitBfloat16,
}

impl DtypeKind {
    /// Returns the kind of a storage of the base model.
    #[must_use]
    pub fn of(how: Quantization) -> Self {
        match how {
            Quantization::Float32 => Self::Float32,
            Quantization::Bfloat16 => Self::Bfloat16,
            Quantization::AsStored { bfloat16: false } => Self::AsStored,
            Quantization::AsStored { bfloat16: true } => Self::AsStoredBfloat16,
            Quantization::EightBit { bfloat16: false } => Self::EightBit,
            Quantization::EightBit { bfloat16: true } => Self::EightBitBfloat16,
            Quantization::FourBit(_) if how.computes_in_bf16() => Self::FourBitBfloat16,
            Quantization::FourBit(_) => Self::FourBit,
        }
    }

    /// Returns the display name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Float32 => "float32",
            Self::Bfloat16 => "bfloat16",
            Self::AsStored => "as stored",
            Self::EightBit => "8bit",
            Self::FourBit => "4bit",
            Self::FourBitBfloat16 => "4bit bfloat16",
            Self::AsStoredBfloat16 => "as stored bfloat16",
            Self::EightBitBfloat16 => "8bit bfloat16",
        }
    }
}

/// Way in which the blocks of a model mix tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttentionKind {
    /// All earlier keys.
    Full,
    /// A sliding window in some blocks.
    Windowed,
    /// Short convolutions in some blocks.
    Convolution,
    /// The gated delta rule in some blocks.
    DeltaRule,
    /// State spaces in some blocks.
    StateSpace,
}

impl AttentionKind {
    fn of(model: &ModelSpec) -> Self {
        let recurs = model.layer_types.contains(&LayerType::Recurrent);
        match model.features.recurrent.filter(|_| recurs) {
            Some(RecurrentMixer::ShortConv { .. }) => Self::Convolution,
            Some(RecurrentMixer::DeltaNet(_)) => Self::DeltaRule,
            Some(RecurrentMixer::Mamba(_)) => Self::StateSpace,
            None if model.sliding_window.is_some() => Self::Windowed,
            None => Self::Full,
        }
    }

    /// Returns the display name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Windowed => "windowed",
            Self::Convolution => "convolution",
            Self::DeltaRule => "delta rule",
            Self::StateSpace => "state space",
        }
    }
}

/// Layers beside mixers and MLPs, which change both memory and speed.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(default)]
pub struct LayerKinds {
    /// Mixtures of experts.
    pub experts: bool,
    /// Embeddings that blocks read.
    pub tables: bool,
    /// Several residual streams.
    pub streams: bool,
}

impl LayerKinds {
    fn of(model: &ModelSpec) -> Self {
        let features = &model.features;
        Self {
            experts: features.experts.is_some(),
            tables: features.per_layer_width.is_some() || features.ngrams.is_some(),
            streams: features.streams.is_some(),
        }
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Size bucket that ends at a power of two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Log2Bucket(u8);

impl Log2Bucket {
    /// Returns the bucket of a number.
    #[must_use]
    pub fn of(number: u64) -> Self {
        // At most 63, the exponent of the largest power of two in a `u64`.
        Self(number.max(1).checked_next_power_of_two().map_or(63, u64::trailing_zeros) as u8)
    }

    /// Returns the largest number of the bucket.
    #[must_use]
    pub fn upper_bound(self) -> u64 {
        1 << self.0.min(63)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn architectures_have_keys_of_their_own() {
        let key = |name| {
            let config = fleetune_estimate::known_config(name).unwrap();
            let model = ModelSpec::from_hf_config(&config).unwrap();
            EstimateKey::for_inference(&EvalSpec::default(), &model)
        };
        for (name, architecture) in [
            ("llama-3.2-3b", "full"),
            ("qwen3.5-4b", "delta rule"),
            ("lfm3-1.7b", "convolution"),
            ("gemma-4-e4b", "windowed + tables"),
            ("gpt-oss-20b", "windowed + experts"),
        ] {
            assert_eq!(key(name).architecture(), architecture);
            let stored = serde_json::to_string(&key(name)).unwrap();
            assert_eq!(stored.contains("layers"), architecture.contains('+'), "{stored}");
            assert_eq!(serde_json::from_str::<EstimateKey>(&stored).unwrap(), key(name));
        }
    }

    #[test]
    fn tasks_that_generate_answers_have_keys_of_their_own() {
        let config = fleetune_estimate::known_config("llama-3.2-1b").unwrap();
        let model = ModelSpec::from_hf_config(&config).unwrap();
        let key = |keys: &str| {
            let text = format!("model_name_or_path: m\ndataset_name: d\nmax_length: 1024\n{keys}");
            EstimateKey::for_training(&Recipe::read(&text).unwrap(), &model)
        };
        assert!(!serde_json::to_string(&key("")).unwrap().contains("online"));
        for task in ["grpo", "rloo", "online_dpo", "ppo"] {
            let online = key(&format!("task: {task}\nrewards: [{{expression: '1'}}]"));
            assert_eq!(online.work(), format!("lora {task}"));
            assert_eq!(EstimateKey { online: None, ..online }, key(""));
            let stored = serde_json::to_string(&online).unwrap();
            assert_eq!(serde_json::from_str::<EstimateKey>(&stored).unwrap(), online);
        }
    }

    #[test]
    fn evaluations_are_not_listed_as_merges() {
        let config = fleetune_estimate::known_config("llama-3.2-1b").unwrap();
        let model = ModelSpec::from_hf_config(&config).unwrap();
        let work = |task_tokens| {
            EstimateKey::for_inference(&EvalSpec { task_tokens, ..EvalSpec::default() }, &model)
                .work()
        };
        assert_eq!([None, Some(40)].map(work), ["merge", "eval"]);
    }

    #[test]
    fn a_bucket_ends_with_its_power_of_two() {
        let ends = |number| Log2Bucket::of(number).upper_bound();
        assert_eq!([0, 1, 2, 3, 512, 513].map(ends), [1, 1, 2, 4, 512, 1024]);
        assert_eq!(ends(u64::MAX), 1 << 63);
    }
}
