//! Sizes of the families that the engine trains, from their table of modules.

use fleetune_shared::ModelSpec;
use fleetune_shared::model_spec::families::config_type;
use fleetune_shared::model_spec::gpt_form::{GptForm, LayerOrder, fixed_context};
use fleetune_shared::model_spec::graph::live::Graph;
use fleetune_shared::model_spec::{
    LayerType, MlpKind, ModuleRole, ModuleSpec, NormPlacement, RecurrentMixer,
};
use serde_json::{Map, Value, json};

use super::{Linear, SizingSpec, Slot, slots_of};

/// Keys that change no size, and that may have values which only the engine refuses.
const UNSIZED: [&str; 10] = [
    "quantization_config",
    "rope_scaling",
    "rope_parameters",
    "partial_rotary_factor",
    "hidden_act",
    "hidden_activation",
    "attention_dropout",
    "use_sliding_window",
    "use_bidirectional_attention",
    "rms_norm_eps",
];
const POSITIONS: &str = "max_position_embeddings";

/// Sizes from the table of modules, for a model whose blocks may differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Counted {
    pub(super) parameters: u64,
    /// The different linear layers, each with its name.
    pub(super) linears: Vec<(&'static str, Linear)>,
    simplifications: Vec<&'static str>,
}

impl SizingSpec {
    /// Returns the sizes of a model that the engine trains.
    #[must_use]
    pub fn of(model: &ModelSpec) -> Self {
        let experts = model.features.experts.as_ref();
        let (count, chosen, width) =
            experts.map_or((1, 1, model.intermediate_size), |it| (it.count, it.chosen, it.width));
        let norms = if model.norm_placement == NormPlacement::Sandwich { 4 } else { 2 };
        let gpt = GptForm::of(model);
        let shares_norm =
            gpt.is_some_and(|it| it.order == LayerOrder::Parallel { shared_norm: true });
        Self {
            model_type: config_type(model).to_owned(),
            assumed: false,
            hidden_size: model.hidden_size as u64,
            num_hidden_layers: model.num_hidden_layers as u64,
            num_attention_heads: model.num_attention_heads as u64,
            num_key_value_heads: model.num_key_value_heads as u64,
            head_dim: model.head_dim as u64,
            intermediate_size: width as u64,
            vocab_size: model.vocab_size as u64,
            max_position_embeddings: Some(model.max_position_embeddings as u64),
            tie_word_embeddings: model.tie_word_embeddings,
            gated: gpt.is_none() && model.features.mlp.has_gate(),
            experts: count as u64,
            experts_used: chosen as u64,
            layer_norm: gpt.is_some(),
            norms: if model.features.single_layer_blocks || shares_norm { 1 } else { norms },
            qk_norm: model.qk_norm,
            qkv_bias: model.attention_bias,
            linear_bias: model.mlp_bias,
            fused_qkv: model.fused_projections,
            fused_gate_up: gpt.is_none() && model.fused_projections
                || model.features.mlp == MlpKind::FusedGated,
            position_rows: fixed_context(model).unwrap_or(0) as u64,
            counted: Some(Counted {
                parameters: model.parameters(),
                linears: linears(model),
                simplifications: simplifications(model),
            }),
        }
    }

    /// Returns the ways in which an estimate for PyTorch simplifies this model, each as a clause.
    #[must_use]
    pub fn simplifications(&self) -> &[&'static str] {
        self.counted.as_ref().map_or(&[], |it| &it.simplifications)
    }

    /// Reads a `config.json` with the engine's reader. `None` if that does not know the family or refuses a
    /// size; the reader of other architectures then decides.
    pub(super) fn of_trainable(config: &Map<String, Value>) -> Option<Self> {
        let read = |config: Map<_, _>| ModelSpec::from_hf_config(&Value::from(config).to_string());
        if let Ok(model) = read(config.clone()) {
            return Some(Self::of(&model));
        }
        let mut config = config.clone();
        UNSIZED.iter().for_each(|key| drop(config.remove(*key)));
        let text = match config.get_mut("text_config") {
            Some(Value::Object(text)) => text,
            _ => &mut config,
        };
        UNSIZED.iter().for_each(|key| drop(text.remove(*key)));
        text.insert("rms_norm_eps".into(), json!(1e-5));
        let max_position_embeddings = text.insert(POSITIONS.into(), json!(1));
        let max_position_embeddings = match max_position_embeddings {
            None | Some(Value::Null) => None,
            Some(value) => Some(value.as_u64().filter(|tokens| *tokens > 0)?),
        };
        // A table of positions has the size that was just replaced.
        let model = read(config).ok().filter(|it| fixed_context(it).is_none())?;
        Some(Self { max_position_embeddings, ..Self::of(&model) })
    }
}

fn linears(model: &ModelSpec) -> Vec<(&'static str, Linear)> {
    let mut all: Vec<(&str, Linear)> = Vec::new();
    for (name, layer) in Graph::shared(model).modules.iter().flat_map(linears_of) {
        let alike = |(other, it): &&mut (&str, Linear)| {
            *other == name && Linear { blocks: 1, ..*it } == layer
        };
        match all.iter_mut().find(alike) {
            Some((_, known)) => known.blocks += 1,
            None => all.push((name, layer)),
        }
    }
    all
}

/// Returns the linear layers that a module stands for. Each expert has separate ones.
fn linears_of(module: &ModuleSpec) -> Vec<(&'static str, Linear)> {
    let (count, names) = match (module.role, module.leaf.strip_prefix("experts.")) {
        (ModuleRole::Linear, _) => (1, vec![module.leaf]),
        (ModuleRole::Experts(count), Some("gate_up_proj")) => (count, vec!["gate_proj", "up_proj"]),
        (ModuleRole::Experts(count), name) => (count, vec![name.unwrap_or(module.leaf)]),
        _ => return Vec::new(),
    };
    let (out, inp) = ((module.shape[0] / count / names.len()) as u64, module.shape[1] as u64);
    let layer = |name| {
        // GPT-2's `c_proj` and Muse Glimmer's `gate_proj` have two roles.
        let slots = slots_of(name, "");
        let slot = match (module.gguf, name) {
            ("ffn_down", _) => slots.last(),
            ("attn_gate", "gate_proj") => None,
            _ => slots.first(),
        };
        let slot = slot.copied().unwrap_or(Slot::Other);
        (name, Linear { slot, out, inp, count: count as u64, blocks: 1 })
    };
    names.into_iter().map(layer).collect()
}

fn simplifications(model: &ModelSpec) -> Vec<&'static str> {
    let features = &model.features;
    let recurs = model.layer_types.contains(&LayerType::Recurrent);
    let mixer = features.recurrent.filter(|_| recurs).map(|mixer| match mixer {
        RecurrentMixer::ShortConv { .. } => "counts convolutions as attention",
        RecurrentMixer::DeltaNet(_) => {
            "counts the delta rule as attention, without the states of its chunks"
        }
        RecurrentMixer::Mamba(_) => "counts Mamba as attention, without the states of its chunks",
    });
    let has_tables = features.per_layer_width.is_some() || features.ngrams.is_some();
    let others = [
        (
            features.experts.is_some(),
            "counts experts as linear layers that can be quantised and adapted, and ignores the \
             activations of routers and shared experts",
        ),
        (
            features.attention.full_heads.is_some() || features.double_wide_mlp,
            "gives all blocks the activations of one with a sliding window",
        ),
        (has_tables, "ignores the activations of the embeddings that blocks read"),
        (features.streams.is_some(), "counts one residual stream"),
        (features.wrapper.is_some(), "leaves out the towers for images and audio"),
    ];
    mixer.into_iter().chain(others.into_iter().filter_map(|(is, it)| is.then_some(it))).collect()
}
