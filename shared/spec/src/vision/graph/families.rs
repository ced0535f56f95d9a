//! The embedding, the layers and the projector of each kind of tower.

use fleetune_basics::Activation;

use super::builder::{Builder, Name};
use super::layer::{Layers, Linears, Mlp, NormKind};
use super::{Axis, TowerGraph};
use crate::model_spec::ModuleRole;
use crate::model_spec::graph::ValueId;
use crate::model_spec::graph::op::Op;
use crate::model_spec::graph::tower_op::{PositionTable, TowerFunction, TowerOp};
use crate::model_spec::graph::wiring::{LayerOutput, Wiring};
use crate::vision::{TowerKind, TowerPart, VisionSpec};

const VISUAL: &str = "model.visual";
const TOWER: &str = "model.vision_tower";
const PROJECTOR: &str = "model.multi_modal_projector";
const EMBED_VISION: &str = "model.embed_vision";

/// Epsilon of a LayerNorm that torch creates without one.
const TORCH_EPS: f64 = 1e-5;

const GATED_MLP: [&str; 3] = ["mlp.gate_proj", "mlp.up_proj", "mlp.down_proj"];
const SELF_ATTN_QKV: &[&str] = &["self_attn.q_proj", "self_attn.k_proj", "self_attn.v_proj"];

const QWEN3: Layers<'static> = Layers {
    path: "model.visual.blocks",
    norm: NormKind::Layer,
    norms: ["norm1", "norm2"],
    norms_after: None,
    linears: Linears::Biased,
    qkv: &["attn.qkv"],
    head_norms: None,
    attention_output: "attn.proj",
    full: &[],
    mlp: Mlp::Plain(["mlp.linear_fc1", "mlp.linear_fc2"]),
};

const GEMMA4: Layers<'static> = Layers {
    path: "model.vision_tower.encoder.layers",
    norm: NormKind::Rms,
    norms: ["input_layernorm", "pre_feedforward_layernorm"],
    norms_after: Some(["post_attention_layernorm", "post_feedforward_layernorm"]),
    linears: Linears::Wrapped,
    qkv: SELF_ATTN_QKV,
    head_norms: Some(["self_attn.q_norm", "self_attn.k_norm"]),
    attention_output: "self_attn.o_proj",
    full: &[],
    mlp: Mlp::Gated(Activation::GeluTanh, GATED_MLP),
};

const PIXTRAL: Layers<'static> = Layers {
    path: "model.vision_tower.transformer.layers",
    norm: NormKind::Rms,
    norms: ["attention_norm", "ffn_norm"],
    norms_after: None,
    linears: Linears::Unbiased,
    qkv: &["attention.q_proj", "attention.k_proj", "attention.v_proj"],
    head_norms: None,
    attention_output: "attention.o_proj",
    full: &[],
    mlp: Mlp::Gated(
        Activation::Silu,
        ["feed_forward.gate_proj", "feed_forward.up_proj", "feed_forward.down_proj"],
    ),
};

impl VisionSpec {
    /// Returns the modules and the operations of the tower and its projector.
    #[must_use]
    pub fn graph(&self) -> TowerGraph {
        let mut builder = Builder::new(self);
        let rows = match self.kind {
            TowerKind::Qwen3 { frames, positions_side, ref deepstack, rope_theta } => {
                builder.qwen3(frames, positions_side, deepstack, rope_theta)
            }
            TowerKind::Qwen25 { frames, window_size, ref full_blocks, rope_theta } => {
                builder.qwen25(frames, window_size, full_blocks, rope_theta)
            }
            TowerKind::Gemma4 { positions, clipped, standardize, rope_theta } => {
                builder.gemma4(positions, clipped, standardize, rope_theta)
            }
            TowerKind::Gemma4Unified { positions, output_width } => {
                builder.gemma4_unified(positions, output_width)
            }
            TowerKind::Gemma3 { image_size } => builder.gemma3(image_size),
            TowerKind::Idefics3 { image_size } => builder.idefics3(image_size),
            TowerKind::Pixtral { projector_bias, projector_eps, rope_theta } => {
                builder.pixtral(projector_bias, projector_eps, rope_theta)
            }
        };
        builder.end_block(rows);
        builder.graph.values = builder.so_far().plan_lifetimes();
        builder.graph
    }
}

impl Builder<'_> {
    fn qwen3(&mut self, frames: usize, side: usize, deepstack: &[usize], theta: f64) -> ValueId {
        self.add_rope(theta, &[(Axis::Y, 0), (Axis::X, 0)]);
        let embedded = self.convolution((VISUAL, "patch_embed.proj"), Some(frames), true);
        let x =
            self.add_positions((VISUAL, "pos_embed"), PositionTable::Interpolated(side), embedded);
        let streams = self.layers(&QWEN3, x);

        self.part = TowerPart::Projector;
        let linears = ["linear_fc1", "linear_fc2"];
        for (layer, x) in streams[1..].iter().enumerate() {
            let Some(number) = deepstack.iter().position(|it| *it == layer) else { continue };
            let path = format!("{VISUAL}.deepstack_merger_list.{number}");
            let joined = self.join_patches(*x);
            let normed = self.norm(NormKind::Layer, (path.as_str(), "norm"), joined);
            let rows = self.qwen_merger(&path, linears, normed);
            self.end_block(rows);
            self.graph.deepstack.push(rows);
        }
        let normed = self.norm(NormKind::Layer, (VISUAL, "merger.norm"), streams[self.spec.depth]);
        let joined = self.join_patches(normed);
        self.qwen_merger("model.visual.merger", linears, joined)
    }

    fn qwen25(&mut self, frames: usize, window: usize, full: &[usize], theta: f64) -> ValueId {
        let VisionSpec { merge, patch_size, depth, .. } = *self.spec;
        self.add_rope(theta, &[(Axis::Y, 0), (Axis::X, 0)]);
        self.graph.window = Some((window / merge / patch_size).max(1));
        let embedded = self.convolution((VISUAL, "patch_embed.proj"), Some(frames), false);
        let x = self.finish(embedded);
        let x = self.widen(x);
        let mlp = Mlp::Gated(Activation::Silu, GATED_MLP);
        let x = self.layers(&Layers { norm: NormKind::Rms, full, mlp, ..QWEN3 }, x)[depth];

        self.part = TowerPart::Projector;
        let normed = self.norm(NormKind::Rms, (VISUAL, "merger.ln_q"), x);
        let joined = self.join_patches(normed);
        self.qwen_merger("model.visual.merger", ["mlp.0", "mlp.2"], joined)
    }

    fn qwen_merger(&mut self, path: &str, names: [&'static str; 2], x: ValueId) -> ValueId {
        let width = self.value(x).width;
        self.projector_mlp(path, names, width, true, x)
    }

    /// Applies two linear layers with exact GELU between them. The first has `width` outputs.
    fn projector_mlp(
        &mut self,
        path: &str,
        [first, second]: [&'static str; 2],
        width: usize,
        bias: bool,
        x: ValueId,
    ) -> ValueId {
        let x = self.dense((path, first), width, bias, x);
        let x = self.apply(TowerFunction::Gelu, x);
        self.dense((path, second), self.spec.text_width, bias, x)
    }

    fn gemma4(&mut self, side: usize, clipped: bool, standardize: bool, theta: f64) -> ValueId {
        let VisionSpec { hidden_size, depth, .. } = *self.spec;
        self.add_rope(theta, &[(Axis::X, 0)]);
        self.add_rope(theta, &[(Axis::Y, 0)]);
        self.graph.centers_pixels = true;
        let name = (TOWER, "patch_embedder.input_proj");
        let module = self.linear_module(name, hidden_size, false, ValueId::INPUT);
        let embedded = LayerOutput::Linear(module, ValueId::INPUT);
        let name = (TOWER, "patch_embedder.position_embedding_table");
        let x = self.add_positions(name, PositionTable::Axes(side), embedded);
        let linears = if clipped { Linears::Clipped } else { Linears::Wrapped };
        let x = self.layers(&Layers { linears, ..GEMMA4 }, x)[depth];
        let mut x = self.pool((hidden_size as f64).sqrt(), x);
        if standardize {
            let [bias, scale] = ["std_bias", "std_scale"]
                .map(|name| self.module((TOWER, name), ModuleRole::Buffer, &[hidden_size], false));
            x = self.own(TowerOp::Subtract(bias), &[x], self.value(x));
            x = self.single(Op::ScaleColumns(scale), &[x], self.value(x));
        }
        self.gemma4_projector((EMBED_VISION, "embedding_projection"), hidden_size, x)
    }

    fn gemma4_unified(&mut self, side: usize, output_width: usize) -> ValueId {
        let x = self.layer_norm((EMBED_VISION, "patch_ln1"), TORCH_EPS, ValueId::INPUT);
        let x = self.dense((EMBED_VISION, "patch_dense"), self.spec.hidden_size, true, x);
        let x = self.layer_norm((EMBED_VISION, "patch_ln2"), TORCH_EPS, x);
        let table = PositionTable::AlternatingAxes(side);
        let x = self.add_positions((EMBED_VISION, "pos_embedding"), table, LayerOutput::Value(x));
        self.end_block(x);
        let x = self.layer_norm((EMBED_VISION, "pos_norm"), TORCH_EPS, x);
        let name = (EMBED_VISION, "multimodal_embedder.embedding_projection");
        self.gemma4_projector(name, output_width, x)
    }

    /// Projects rows of `width` after a norm without weight.
    fn gemma4_projector(&mut self, name: Name<'_>, width: usize, x: ValueId) -> ValueId {
        let VisionSpec { text_width, eps, .. } = *self.spec;
        self.part = TowerPart::Projector;
        let normed = self.norm_groups(None, width, eps, x);
        let module = self.module(name, ModuleRole::Linear, &[text_width, width], false);
        self.linear(module, normed)
    }

    /// Adds the tower at `path`, and turns to the projector.
    fn siglip(&mut self, path: &str, image_size: usize) -> ValueId {
        let VisionSpec { patch_size, depth, .. } = *self.spec;
        let embedded = self.convolution((path, "embeddings.patch_embedding"), None, true);
        let table = PositionTable::Grid(image_size / patch_size);
        let x = self.add_positions((path, "embeddings.position_embedding"), table, embedded);
        let parent = format!("{path}.encoder.layers");
        let layers = Layers {
            path: &parent,
            norm: NormKind::Layer,
            norms: ["layer_norm1", "layer_norm2"],
            norms_after: None,
            linears: Linears::Biased,
            qkv: SELF_ATTN_QKV,
            head_norms: None,
            attention_output: "self_attn.out_proj",
            full: &[],
            mlp: Mlp::Plain(["mlp.fc1", "mlp.fc2"]),
        };
        let x = self.layers(&layers, x)[depth];
        let x = self.norm(NormKind::Layer, (path, "post_layernorm"), x);
        self.part = TowerPart::Projector;
        x
    }

    fn gemma3(&mut self, image_size: usize) -> ValueId {
        let VisionSpec { hidden_size, text_width, eps, .. } = *self.spec;
        let x = self.siglip(TOWER, image_size);
        let x = self.pool(1.0, x);
        let role = ModuleRole::Norm { unit_offset: true };
        let norm = self.module((PROJECTOR, "mm_soft_emb_norm"), role, &[hidden_size], false);
        let x = self.norm_groups(Some(norm), hidden_size, eps, x);
        let name = (PROJECTOR, "mm_input_projection_weight");
        let module = self.linear_module(name, text_width, false, x);
        self.store_bare(module, &[hidden_size, text_width], true);
        self.linear(module, x)
    }

    fn idefics3(&mut self, image_size: usize) -> ValueId {
        let x = self.siglip("model.vision_model", image_size);
        let x = self.join_patches(x);
        self.dense(("model.connector", "modality_projection.proj"), self.spec.text_width, false, x)
    }

    fn pixtral(&mut self, bias: bool, projector_eps: f64, theta: f64) -> ValueId {
        let VisionSpec { hidden_size, text_width, merge, depth, .. } = *self.spec;
        self.add_rope(theta, &[(Axis::Y, 0), (Axis::X, 1)]);
        let embedded = self.convolution((TOWER, "patch_conv"), None, false);
        let x = self.finish(embedded);
        let x = self.norm(NormKind::Rms, (TOWER, "ln_pre"), x);
        let x = self.widen(x);
        let x = self.layers(&PIXTRAL, x)[depth];

        self.part = TowerPart::Projector;
        let x = self.rms_norm((PROJECTOR, "norm"), hidden_size, projector_eps, x);
        let x = self.join_patches(x);
        // The merger reads a channel of all patches, then the next channel.
        let patches = self.split(x, 1, &vec![hidden_size; merge * merge]);
        let x = self.join(&patches, hidden_size);
        let x = self.dense((PROJECTOR, "patch_merger.merging_layer"), hidden_size, false, x);
        self.projector_mlp(PROJECTOR, ["linear_1", "linear_2"], text_width, bias, x)
    }
}
