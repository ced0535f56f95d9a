//! Reader of the tower in a `config.json`. Defaults are those of transformers 5.27's classes.

use serde_json::Value;

use super::section::Section;
use super::spec::{ImageMask, RopeAxes, TowerKind, VisionSpec};
use crate::model_spec::{CONFIG, object};
use crate::{ModelSpec, ModelSpecError};

type Reader = fn(&Config<'_>) -> Result<VisionSpec, ModelSpecError>;

/// Each `model_type` whose images are implemented.
const FAMILIES: [(&str, Reader); 11] = [
    ("gemma3", gemma3),
    ("gemma4", gemma4),
    ("gemma4_unified", gemma4_unified),
    ("idefics3", idefics3),
    ("mistral3", mistral3),
    ("qwen2_5_vl", qwen2_5_vl),
    ("qwen3_5", qwen3_5),
    ("qwen3_5_moe", qwen3_5),
    ("qwen3_vl", qwen3_vl),
    ("qwen3_vl_moe", qwen3_vl),
    ("smolvlm", idefics3),
];

const TANH_GELU: &str = "gelu_pytorch_tanh";

/// The parts of a multimodal model's file.
struct Config<'a> {
    outer: Section<'a>,
    vision: Section<'a>,
    /// `text_config`, or the whole file if that has none.
    text: Section<'a>,
    model: ModelSpec,
}

impl VisionSpec {
    /// Reads the tower of a model from the text of its `config.json`. Returns `None` if it has none.
    ///
    /// # Errors
    /// If the family's images are not implemented, or a key is invalid, contradicts another, or changes
    /// the computation in a way that is not implemented.
    pub fn from_hf_config(text: &str) -> Result<Option<Self>, ModelSpecError> {
        let file = Value::Object(object(text)?);
        let outer = Section::of_file(CONFIG, &file);
        let vision = outer.inner("vision_config")?;
        if vision.is_absent() {
            return Ok(None);
        }
        let model_type =
            file["model_type"].as_str().ok_or_else(|| outer.invalid("model_type", "a string"))?;
        let Some((_, read)) = FAMILIES.iter().find(|(name, _)| *name == model_type) else {
            let why = format!(
                "images are not implemented for the model type `{}`, only for: {}",
                model_type.escape_debug(),
                FAMILIES.map(|(name, _)| name).join(", ")
            );
            return Err(contradiction(why));
        };
        for key in ["num_channels", "in_channels"] {
            vision.fixed(key, 3)?;
        }
        vision.fixed("attention_dropout", 0)?;
        let nested = outer.inner("text_config")?;
        let text_keys = if nested.is_absent() { outer.clone() } else { nested };
        let model = ModelSpec::from_hf_config(text)?;
        let tower = read(&Config { outer, vision, text: text_keys, model })?;
        tower.check().map_err(|why| contradiction(format!("vision_config: {why}")))?;
        Ok(Some(tower))
    }
}

fn contradiction(why: String) -> ModelSpecError {
    ModelSpecError::Shape { place: CONFIG, why }
}

impl Config<'_> {
    /// Reads a tower with blocks. `sizes` has the defaults of its width, the width of its MLPs, its
    /// blocks, its heads and the side of a patch.
    fn tower(
        &self,
        kind: TowerKind,
        sizes: [usize; 5],
        image_token_id: u32,
    ) -> Result<VisionSpec, ModelSpecError> {
        let [width, mlp_width, depth, heads, patch_size] = sizes;
        let keys = &self.vision;
        let hidden_size = keys.count("hidden_size", width)?;
        let is_qwen = matches!(kind, TowerKind::Qwen3 { .. } | TowerKind::Qwen25 { .. });
        let depth = if is_qwen { keys.count("depth", depth)? } else { depth };
        let heads = if is_qwen { keys.count("num_heads", heads)? } else { heads };
        let heads = keys.count("num_attention_heads", heads)?;
        Ok(VisionSpec {
            kind,
            hidden_size,
            intermediate_size: keys.count("intermediate_size", mlp_width)?,
            depth: keys.count("num_hidden_layers", depth)?,
            heads,
            head_dim: hidden_size / heads,
            patch_size: keys.count("patch_size", patch_size)?,
            merge: 1,
            eps: 1e-6,
            text_width: self.model.hidden_size,
            image_token_id: self.image_token_id(image_token_id)?,
            mask: ImageMask::Causal,
            axes: None,
        })
    }

    fn image_token_id(&self, default: u32) -> Result<u32, ModelSpecError> {
        let id = |key: &str| {
            self.outer.optional(key, "the id of a token", |it| u32::try_from(it.as_u64()?).ok())
        };
        Ok(id("image_token_id")?.or(id("image_token_index")?).unwrap_or(default))
    }

    /// Returns the base of the tower's rotary frequencies.
    fn rope_theta(&self, default: f64) -> Result<f64, ModelSpecError> {
        let rope = rope_keys(&self.vision)?;
        let is_plain = |kind: &Value| (kind == "axial" || kind == "default").then_some(());
        for key in ["rope_type", "type"] {
            rope.optional(key, "axial, because no other is implemented", is_plain)?;
        }
        rope.number("rope_theta", self.vision.number("rope_theta", default)?)
    }

    /// Completes a tower of Qwen, whose text model has positions with three axes.
    fn with_axes(&self, tower: VisionSpec, usual: RopeAxes) -> Result<VisionSpec, ModelSpecError> {
        let (out, width) = (self.vision.count("out_hidden_size", 3584)?, tower.text_width);
        if out != width {
            let why = format!("vision_config.out_hidden_size {out} is not hidden_size {width}");
            return Err(contradiction(why));
        }
        let rope = rope_keys(&self.text)?;
        let invalid = || rope.invalid("mrope_section", "three parts of a head's frequencies");
        let sections: [usize; 3] = match rope.indices("mrope_section")? {
            Some(sections) => sections.try_into().map_err(|_| invalid())?,
            None => usual.sections,
        };
        if !usual.interleaved && 2 * sections.iter().sum::<usize>() != self.model.rotary_dim() {
            return Err(invalid());
        }
        let merge = self.vision.count("spatial_merge_size", 2)?;
        Ok(VisionSpec { merge, axes: Some(RopeAxes { sections, ..usual }), ..tower })
    }

    fn gemma4_mask(&self, is_two_way_by_default: bool) -> ImageMask {
        let is_two_way = self
            .text
            .written("use_bidirectional_attention")
            .map_or(is_two_way_by_default, |value| value == "vision");
        if is_two_way { ImageMask::SlidingBlocks } else { ImageMask::Causal }
    }
}

/// Returns the rotary keys, in the format of transformers 4 or 5.
fn rope_keys<'a>(outer: &Section<'a>) -> Result<Section<'a>, ModelSpecError> {
    let earlier = outer.inner("rope_scaling")?;
    if earlier.is_absent() { outer.inner("rope_parameters") } else { Ok(earlier) }
}

/// Returns the side of the square with as many entries as the key says.
fn side(keys: &Section<'_>, key: &str, default: usize) -> Result<usize, ModelSpecError> {
    let entries = keys.count(key, default)?;
    let side = entries.isqrt();
    if side * side == entries { Ok(side) } else { Err(keys.invalid(key, "a square number")) }
}

fn qwen3_5(config: &Config<'_>) -> Result<VisionSpec, ModelSpecError> {
    qwen3(config, Vec::new(), [11, 11, 10], 248_056)
}

fn qwen3_vl(config: &Config<'_>) -> Result<VisionSpec, ModelSpecError> {
    let deepstack = config.vision.indices("deepstack_visual_indexes")?;
    qwen3(config, deepstack.unwrap_or_else(|| vec![8, 16, 24]), [24, 20, 20], 151_655)
}

fn qwen3(
    config: &Config<'_>,
    deepstack: Vec<usize>,
    sections: [usize; 3],
    image_token_id: u32,
) -> Result<VisionSpec, ModelSpecError> {
    let keys = &config.vision;
    keys.fixed("hidden_act", TANH_GELU)?;
    let kind = TowerKind::Qwen3 {
        frames: keys.count("temporal_patch_size", 2)?,
        positions_side: side(keys, "num_position_embeddings", 2304)?,
        deepstack,
        rope_theta: config.rope_theta(10_000.0)?,
    };
    let tower = config.tower(kind, [1152, 4304, 27, 16, 16], image_token_id)?;
    config.with_axes(tower, RopeAxes { sections, interleaved: true })
}

fn qwen2_5_vl(config: &Config<'_>) -> Result<VisionSpec, ModelSpecError> {
    let keys = &config.vision;
    keys.fixed("hidden_act", "silu")?;
    let kind = TowerKind::Qwen25 {
        frames: keys.count("temporal_patch_size", 2)?,
        window_size: keys.count("window_size", 112)?,
        full_blocks: keys.indices("fullatt_block_indexes")?.unwrap_or_else(|| vec![7, 15, 23, 31]),
        rope_theta: config.rope_theta(10_000.0)?,
    };
    let tower = config.tower(kind, [3584, 3420, 32, 16, 14], 151_655)?;
    config.with_axes(tower, RopeAxes { sections: [16, 24, 24], interleaved: false })
}

fn gemma4(config: &Config<'_>) -> Result<VisionSpec, ModelSpecError> {
    let keys = &config.vision;
    keys.fixed("hidden_activation", TANH_GELU)?;
    let kind = TowerKind::Gemma4 {
        positions: keys.count("position_embedding_size", 10_240)?,
        clipped: keys.flag("use_clipped_linears", false)?,
        standardize: keys.flag("standardize", false)?,
        rope_theta: config.rope_theta(100.0)?,
    };
    let tower = config.tower(kind, [768, 3072, 16, 12, 16], 258_880)?;
    if keys.count("num_key_value_heads", 12)? != tower.heads {
        let expected = "num_attention_heads, because a tower's heads cannot share keys";
        return Err(keys.invalid("num_key_value_heads", expected));
    }
    Ok(VisionSpec {
        head_dim: keys.count("head_dim", 64)?,
        merge: keys.count("pooling_kernel_size", 3)?,
        eps: keys.number("rms_norm_eps", 1e-6)?,
        mask: config.gemma4_mask(false),
        ..tower
    })
}

fn gemma4_unified(config: &Config<'_>) -> Result<VisionSpec, ModelSpecError> {
    let keys = &config.vision;
    let patch_size = keys.count("patch_size", 16)? * keys.count("pooling_kernel_size", 3)?;
    keys.agrees("model_patch_size", patch_size)?;
    Ok(VisionSpec {
        kind: TowerKind::Gemma4Unified {
            positions: keys.count("mm_posemb_size", 1120)?,
            output_width: keys.count("output_proj_dims", 3840)?,
        },
        hidden_size: keys.count("mm_embed_dim", 3840)?,
        intermediate_size: 0,
        depth: 0,
        heads: 0,
        head_dim: 0,
        patch_size,
        merge: 1,
        eps: keys.number("rms_norm_eps", 1e-6)?,
        text_width: config.model.hidden_size,
        image_token_id: config.image_token_id(258_880)?,
        mask: config.gemma4_mask(true),
        axes: None,
    })
}

fn gemma3(config: &Config<'_>) -> Result<VisionSpec, ModelSpecError> {
    let keys = &config.vision;
    keys.fixed("model_type", "siglip_vision_model")?;
    keys.fixed("hidden_act", TANH_GELU)?;
    let image_size = keys.count("image_size", 224)?;
    let tower = config.tower(TowerKind::Gemma3 { image_size }, [768, 3072, 12, 12, 16], 262_144)?;
    let tokens = side(&config.outer, "mm_tokens_per_image", 256)?;
    if !image_size.is_multiple_of(tokens * tower.patch_size) {
        let expected = "a number of squares of whole patches that fill vision_config.image_size";
        return Err(config.outer.invalid("mm_tokens_per_image", expected));
    }
    Ok(VisionSpec {
        merge: image_size / (tokens * tower.patch_size),
        eps: keys.number("layer_norm_eps", 1e-6)?,
        mask: ImageMask::AllBlocks,
        ..tower
    })
}

fn idefics3(config: &Config<'_>) -> Result<VisionSpec, ModelSpecError> {
    let keys = &config.vision;
    keys.fixed("hidden_act", TANH_GELU)?;
    let kind = TowerKind::Idefics3 { image_size: keys.count("image_size", 224)? };
    Ok(VisionSpec {
        merge: config.outer.count("scale_factor", 2)?,
        eps: keys.number("layer_norm_eps", 1e-6)?,
        ..config.tower(kind, [1152, 3072, 12, 16, 32], 128_257)?
    })
}

fn mistral3(config: &Config<'_>) -> Result<VisionSpec, ModelSpecError> {
    let (outer, keys) = (&config.outer, &config.vision);
    keys.fixed("model_type", "pixtral")?;
    // The default of transformers is GELU.
    if keys.written("hidden_act").is_none_or(|name| name != "silu") {
        return Err(keys.invalid("hidden_act", "silu, because no other is implemented"));
    }
    outer.fixed("projector_hidden_act", "gelu")?;
    outer.fixed("vision_feature_layer", -1)?;
    let kind = TowerKind::Pixtral {
        projector_bias: outer.flag("multimodal_projector_bias", false)?,
        projector_eps: config.model.rms_norm_eps,
        rope_theta: config.rope_theta(10_000.0)?,
    };
    Ok(VisionSpec {
        merge: outer.count("spatial_merge_size", 2)?,
        eps: 1e-5,
        ..config.tower(kind, [1024, 4096, 24, 16, 16], 10)?
    })
}
