//! Names and layouts of a tower's tensors in an mmproj.

use fleetune_shared::vision::{TowerKind, VisionSpec};

use crate::export::file::Entry;
use crate::export::file_type::TensorType;
use crate::export::layout::Order;

/// Parts of a model that images reach.
const PARTS: [&str; 6] = [
    "connector",
    "embed_vision",
    "multi_modal_projector",
    "vision_model",
    "vision_tower",
    "visual",
];
const PATCHES: &str = "v.patch_embd";
const POSITIONS: &str = "v.position_embd";
const PROJECTION: &str = "mm.input_projection";

/// llama.cpp's names of the modules of a block, with the last part of their names in any family.
const IN_BLOCKS: [(&str, &[&str]); 14] = [
    ("attn_qkv", &["qkv"]),
    ("attn_q", &["q_proj"]),
    ("attn_k", &["k_proj"]),
    ("attn_v", &["v_proj"]),
    ("attn_out", &["proj", "o_proj", "out_proj"]),
    ("attn_q_norm", &["q_norm"]),
    ("attn_k_norm", &["k_norm"]),
    ("ln1", &["norm1", "layer_norm1", "attention_norm", "input_layernorm"]),
    ("ln2", &["norm2", "layer_norm2", "ffn_norm", "pre_feedforward_layernorm"]),
    ("attn_post_norm", &["post_attention_layernorm"]),
    ("ffn_post_norm", &["post_feedforward_layernorm"]),
    ("ffn_up", &["fc1", "linear_fc1", "up_proj"]),
    ("ffn_gate", &["gate_proj"]),
    ("ffn_down", &["fc2", "linear_fc2", "down_proj"]),
];

/// The same for the other modules, with the ends of their names.
const OUTSIDE: [(&str, &[&str]); 12] = [
    (PATCHES, &["patch_embedding", "patch_embed.proj", "patch_conv", "patch_embedder.input_proj"]),
    (POSITIONS, &["position_embedding", "pos_embed"]),
    ("v.pre_ln", &["ln_pre"]),
    ("v.post_ln", &["post_layernorm", "merger.norm", "merger.ln_q"]),
    ("mm.0", &["merger.linear_fc1", "merger.mlp.0"]),
    ("mm.1", &["projector.linear_1"]),
    ("mm.2", &["merger.linear_fc2", "merger.mlp.2", "projector.linear_2"]),
    ("mm.model.fc", &["modality_projection.proj"]),
    ("mm.input_norm", &["projector.norm"]),
    ("mm.patch_merger", &["merging_layer"]),
    ("mm.soft_emb_norm", &["mm_soft_emb_norm"]),
    (PROJECTION, &["embedding_projection"]),
];

/// A tensor of the mmproj.
#[derive(Debug)]
pub(super) struct Piece {
    /// Name of the tensor of the model that has its values.
    pub(super) source: String,
    name: String,
    shape: Vec<usize>,
    change: Change,
}

/// Way from the values of the model's tensor to those of a [`Piece`].
#[derive(Clone, Copy, Debug)]
enum Change {
    Same,
    /// The queries, keys or values of a fused layer.
    Third(usize),
    /// One of two frames of `[out, channel, frame, y, x]`.
    Frame(usize),
    /// Rows of heads of this width, for a rotation of adjacent elements.
    Pairs(usize),
    /// From `[out, y, x, channel]` to `[out, channel, y, x]`.
    ChannelsFirst,
    /// The weight of a norm that multiplies by `1 + w`.
    PlusOne,
}

impl Piece {
    /// Returns its header entry. Only the weights of plain linear layers get the type `matrices`.
    pub(super) fn entry(&self, matrices: TensorType) -> Entry {
        let is_special = [POSITIONS, PROJECTION].iter().any(|it| self.name.starts_with(it));
        let kind = if self.shape.len() == 2 && !is_special { matrices } else { TensorType::F32 };
        Entry { name: self.name.clone(), shape: self.shape.clone(), kind }
    }

    /// Returns its values, from those of [`Self::source`].
    pub(super) fn values(&self, source: &[f32]) -> Vec<f32> {
        let count: usize = self.shape.iter().product();
        let width = count / self.shape[0];
        let area: usize = self.shape.iter().skip(2).product();
        let value = |at: usize| match self.change {
            Change::Same => source[at],
            Change::Third(index) => source[index * count + at],
            Change::Frame(index) => source[Order::Runs { length: area, index }.source(at)],
            Change::Pairs(head) => {
                source[Order::Pairs(head).source(at / width) * width + at % width]
            }
            Change::ChannelsFirst => source[at / width * width + at % area * 3 + at % width / area],
            Change::PlusOne => source[at] + 1.0,
        };
        (0..count).map(value).collect()
    }
}

/// Returns whether images reach the tensor `name` of a model's files. SigLIP's own head is never run.
fn is_of_tower(name: &str) -> bool {
    let part = name.strip_prefix("model.").unwrap_or(name).split('.').next();
    part.is_some_and(|part| PARTS.contains(&part)) && !name.contains(".head.")
}

/// Returns what the tensor `source` of a model's files becomes; nothing if images do not reach it.
pub(super) fn pieces(
    tower: &VisionSpec,
    source: &str,
    shape: &[usize],
) -> Result<Vec<Piece>, String> {
    if !is_of_tower(source) {
        return Ok(Vec::new());
    }
    let unknown =
        || format!("llama.cpp has no place for the tensor `{}` {shape:?}", source.escape_debug());
    let name = name_of(tower, source).ok_or_else(unknown)?;
    let piece = |name: &str, shape: &[usize], change: Change| Piece {
        source: source.to_owned(),
        name: name.to_owned(),
        shape: shape.to_vec(),
        change,
    };
    let is_patches = name == "v.patch_embd.weight";
    let is_rotated = name.contains(".attn_q.") || name.contains(".attn_k.");
    let side = tower.patch_size;
    Ok(match (&tower.kind, shape) {
        _ if shape.contains(&0) => return Err(unknown()),
        (_, []) => vec![piece(&name, &[1], Change::Same)],
        (_, &[out, channels, 2, height, width]) if is_patches => {
            let frame = [out, channels, height, width];
            let second = format!("{name}.1");
            vec![piece(&name, &frame, Change::Frame(0)), piece(&second, &frame, Change::Frame(1))]
        }
        (_, &[out, values]) if is_patches && values == 3 * side * side => {
            vec![piece(&name, &[out, 3, side, side], Change::ChannelsFirst)]
        }
        (TowerKind::Qwen25 { .. }, [rows, rest @ ..]) if name.contains("attn_qkv") => {
            let third = [&[rows / 3][..], rest].concat();
            let parts = ["attn_q", "attn_k", "attn_v"].into_iter().enumerate();
            let split = |(index, part): (usize, &str)| {
                piece(&name.replace("attn_qkv", part), &third, Change::Third(index))
            };
            parts.map(split).collect()
        }
        (TowerKind::Pixtral { .. }, [rows, ..]) if is_rotated => {
            if *rows != tower.heads * tower.head_dim {
                return Err(unknown());
            }
            vec![piece(&name, shape, Change::Pairs(tower.head_dim))]
        }
        _ if name == "mm.soft_emb_norm.weight" => vec![piece(&name, shape, Change::PlusOne)],
        _ if shape.len() > 4 => return Err(unknown()),
        _ => vec![piece(&name, shape, Change::Same)],
    })
}

/// Returns llama.cpp's name of the tensor `source` of a tower.
fn name_of(tower: &VisionSpec, source: &str) -> Option<String> {
    let (module, own) = source.rsplit_once('.')?;
    match own {
        "position_embedding_table" => return Some(format!("{POSITIONS}.weight")),
        "mm_input_projection_weight" => return Some(format!("{PROJECTION}.weight")),
        "std_bias" | "std_scale" => return Some(format!("v.{own}")),
        _ => {}
    }
    // Gemma 4 has each linear layer inside its clamps.
    let module = module.strip_suffix(".linear").unwrap_or(module);
    let leaf = module.rsplit('.').next()?;
    let number_after = |list: &str| {
        let mut parts = module.split('.').skip_while(|part| *part != list);
        parts.nth(1)?.parse::<usize>().ok()
    };
    if let Some(block) = number_after("layers").or_else(|| number_after("blocks")) {
        let (name, _) = IN_BLOCKS.iter().find(|(_, leaves)| leaves.contains(&leaf))?;
        return Some(format!("v.blk.{block}.{name}.{own}"));
    }
    if let Some(index) = number_after("deepstack_merger_list") {
        let TowerKind::Qwen3 { deepstack, .. } = &tower.kind else { return None };
        let block = deepstack.get(index)?;
        return Some(format!("v.deepstack.{block}.{}.{own}", leaf.trim_start_matches("linear_")));
    }
    let (name, _) =
        OUTSIDE.iter().find(|(_, ends)| ends.iter().any(|end| module.ends_with(end)))?;
    Some(format!("{name}.{own}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_moved_as_in_the_converter() {
        let source: Vec<f32> = (0..12_u8).map(f32::from).collect();
        for (change, shape, expected) in [
            (Change::Third(1), &[2, 2][..], &[4_u8, 5, 6, 7][..]),
            (Change::Frame(1), &[1, 3, 1, 2], &[2, 3, 6, 7, 10, 11]),
            (Change::Pairs(4), &[4, 2], &[0, 1, 4, 5, 2, 3, 6, 7]),
            (Change::ChannelsFirst, &[2, 3, 1, 2], &[0, 3, 1, 4, 2, 5, 6, 9, 7, 10, 8, 11]),
            (Change::PlusOne, &[2], &[1, 2]),
        ] {
            let piece =
                Piece { source: String::new(), name: String::new(), shape: shape.to_vec(), change };
            let expected: Vec<f32> = expected.iter().copied().map(f32::from).collect();
            assert_eq!(piece.values(&source), expected, "{change:?}");
        }
    }
}
