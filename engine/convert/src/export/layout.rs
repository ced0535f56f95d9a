//! Layout of a module's tensors in a GGUF file: their names and shapes, the order of rows and columns,
//! and the function of each value. Models and adapters share it.

use fleetune_shared::ModelSpec;
use fleetune_shared::model_spec::{DeltaNet, MlpKind, ModuleRole, ModuleSpec, RecurrentMixer};

/// Architectures that rotate adjacent elements of a head, instead of elements half a head apart.
const ROTATE_PAIRS: [&str; 6] =
    ["llama", "mistral3", "smollm3", "granite", "granitemoe", "granitehybrid"];

/// Order of the rows or columns of a tensor in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Same,
    /// The two halves of each head of this width are interleaved.
    Pairs(usize),
    /// Only the runs with this `index`, of two alternating runs of this `length`.
    Runs {
        length: usize,
        index: usize,
    },
    /// From `start` on, `heads` of this `width` go from `groups` consecutive groups to one of each group
    /// in turn.
    Tiled {
        start: usize,
        groups: usize,
        heads: usize,
        width: usize,
    },
}

impl Order {
    /// Returns the position in the source of what the file has at `at`.
    pub(super) fn source(self, at: usize) -> usize {
        match self {
            Self::Pairs(width) => at / width * width + at % 2 * (width / 2) + at % width / 2,
            Self::Runs { length, index } => (at / length * 2 + index) * length + at % length,
            Self::Tiled { start, groups, heads, width } if at >= start => {
                let (head, inside) = ((at - start) / width, (at - start) % width);
                start + (head % groups * (heads / groups) + head / groups) * width + inside
            }
            Self::Same | Self::Tiled { .. } => at,
        }
    }

    /// Returns how many of `count` positions the file has.
    pub(super) fn count(self, count: usize) -> usize {
        if matches!(self, Self::Runs { .. }) { count / 2 } else { count }
    }
}

/// A module in the file. A fused module gives two.
#[derive(Clone, Debug)]
pub(super) struct Part {
    /// The module, with the part's name in GGUF and its number of rows.
    pub(super) module: ModuleSpec,
    pub(super) rows: Order,
    pub(super) columns: Order,
}

/// Returns the parts that llama.cpp expects of `module`.
pub(super) fn parts(spec: &ModelSpec, module: &ModuleSpec) -> Vec<Part> {
    let part = |gguf, rows: Order, columns| {
        let mut module = ModuleSpec { gguf, ..module.clone() };
        module.shape[0] = rows.count(module.shape[0]);
        Part { module, rows, columns }
    };
    if let Some(names) = gate_and_up(spec, module) {
        let length = match (spec.features.mlp, module.role) {
            (MlpKind::ClampedSwiglu { .. }, _) => 1,
            (_, ModuleRole::Experts(experts)) => module.shape[0] / experts / 2,
            _ => module.shape[0] / 2,
        };
        let half = |index| part(names[index], Order::Runs { length, index }, Order::Same);
        return vec![half(0), half(1)];
    }
    let (rows, columns) = match (module.gguf, spec.features.recurrent) {
        ("attn_q" | "attn_k", _) if ROTATE_PAIRS.contains(&spec.gguf_architecture()) => {
            (Order::Pairs(spec.head_dim), Order::Same)
        }
        // Each head has its query, key and value together; llama.cpp expects all queries first.
        ("attn_qkv", _) if spec.gguf_architecture() == "gptneox" => {
            let (groups, width) = (spec.num_attention_heads, spec.head_dim);
            (Order::Tiled { start: 0, groups, heads: 3 * groups, width }, Order::Same)
        }
        (name, Some(RecurrentMixer::DeltaNet(layer))) => value_heads(name, &layer),
        _ => (Order::Same, Order::Same),
    };
    vec![part(module.gguf, rows, columns)]
}

/// Returns the names of gate and up if `module` has both, and llama.cpp expects them apart.
fn gate_and_up(spec: &ModelSpec, module: &ModuleSpec) -> Option<[&'static str; 2]> {
    let is_fused = spec.features.mlp == MlpKind::FusedGated;
    match module.gguf {
        "ffn_gate_up_exps" if spec.gguf_architecture() != "gemma4" => {
            Some(["ffn_gate_exps", "ffn_up_exps"])
        }
        "ffn_up" if is_fused => Some(["ffn_gate", "ffn_up"]),
        "ffn_up_shexp" if is_fused => Some(["ffn_gate_shexp", "ffn_up_shexp"]),
        _ => None,
    }
}

/// Returns the orders of rows and columns in a Gated DeltaNet. A key head serves consecutive value heads
/// in transformers, and every n-th one in llama.cpp.
fn value_heads(name: &str, layer: &DeltaNet) -> (Order, Order) {
    let DeltaNet { key_heads: groups, value_heads: heads, key_dim, value_dim, .. } = *layer;
    let tiled = |start, width| Order::Tiled { start, groups, heads, width };
    match name {
        "attn_qkv" | "ssm_conv1d" => (tiled(2 * groups * key_dim, value_dim), Order::Same),
        "attn_gate" => (tiled(0, value_dim), Order::Same),
        "ssm_alpha" | "ssm_beta" | "ssm_a" | "ssm_dt.bias" => (tiled(0, 1), Order::Same),
        "ssm_out" => (Order::Same, tiled(0, value_dim)),
        _ => (Order::Same, Order::Same),
    }
}

impl Part {
    /// Returns the name and the shape of the weight, and of the bias if there is one.
    pub(super) fn tensors(&self, spec: &ModelSpec) -> Vec<(String, Vec<usize>)> {
        let bias = self.module.bias_tensor().map(|(_, shape)| shape);
        let shapes = std::iter::once(self.weight_shape(spec)).chain(bias);
        self.module.gguf_tensors().into_iter().zip(shapes).collect()
    }

    fn weight_shape(&self, spec: &ModelSpec) -> Vec<usize> {
        let ModuleSpec { gguf, role, shape, .. } = &self.module;
        match (*role, *gguf, spec.features.recurrent) {
            (ModuleRole::Experts(experts), ..) => vec![experts, shape[0] / experts, shape[1]],
            (ModuleRole::Convolution, ..) => vec![shape[0], shape[2]],
            (_, "ffn_gate_inp_shexp", _) => vec![shape[1]],
            (_, "ssm_a" | "ssm_d", Some(RecurrentMixer::Mamba(_))) => vec![shape[0], 1],
            (_, "ssm_norm", Some(RecurrentMixer::Mamba(layer))) => {
                vec![layer.groups, shape[0] / layer.groups]
            }
            _ => shape.clone(),
        }
    }

    /// Returns the function that llama.cpp expects to be applied to each value, if any.
    pub(super) fn function(&self) -> Option<fn(f32) -> f32> {
        match (self.module.role, self.module.gguf) {
            (ModuleRole::Norm { unit_offset: true }, _) => Some(|weight| weight + 1.0),
            (_, "ssm_a") => Some(|log| -log.exp()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::export::limits::tests::spec;

    fn sources(order: Order, count: usize) -> Vec<usize> {
        (0..order.count(count)).map(|at| order.source(at)).collect()
    }

    #[test]
    fn only_the_fused_heads_of_gpt_neox_are_regrouped() {
        for (model_type, expected) in [
            ("gpt_neox", [0, 3, 6, 9, 1, 4, 7, 10, 2, 5, 8, 11]),
            ("gpt2", [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11]),
        ] {
            let spec = spec(model_type, &serde_json::json!({}));
            let module = spec.modules().into_iter().find(|it| it.gguf == "attn_qkv").unwrap();
            let rows = sources(parts(&spec, &module)[0].rows, 192);
            assert_eq!(
                rows,
                expected.map(|head| Vec::from_iter(16 * head..16 * head + 16)).concat()
            );
        }
    }

    #[test]
    fn orders_pick_their_positions() {
        assert_eq!(sources(Order::Pairs(4), 8), [0, 2, 1, 3, 4, 6, 5, 7]);
        assert_eq!(sources(Order::Runs { length: 2, index: 1 }, 8), [2, 3, 6, 7]);
        assert_eq!(sources(Order::Runs { length: 1, index: 0 }, 6), [0, 2, 4]);
        let tiled = |start, heads, width| Order::Tiled { start, groups: 2, heads, width };
        assert_eq!(sources(tiled(0, 6, 1), 6), [0, 3, 1, 4, 2, 5]);
        assert_eq!(sources(tiled(1, 4, 2), 9), [0, 1, 2, 5, 6, 3, 4, 7, 8]);
    }
}
