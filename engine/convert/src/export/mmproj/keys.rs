//! Metadata of an mmproj, and the towers that llama.cpp cannot run. Its code fixes much of each.

use fleetune_shared::vision::{ImageProcessor, Size, TowerKind, VisionSpec};

use crate::export::FileType;
use crate::export::file::Value;
use crate::export::metadata::Metadata;

/// Pixels along a side of Qwen2.5-VL's windows in llama.cpp.
const WINDOW_SIZE: usize = 112;

/// Settings of a tower and its processor, for llama.cpp.
#[derive(Debug)]
pub(super) struct Settings {
    /// llama.cpp's name of the tower.
    pub(super) projector: &'static str,
    /// Keys without `clip.`.
    keys: Vec<(&'static str, Value)>,
    /// Flags for the settings that it does not read from the file.
    pub(super) flags: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Settings {
    /// Returns the settings, or why llama.cpp cannot run this tower.
    pub(super) fn of(tower: &VisionSpec, processor: &ImageProcessor) -> Result<Self, String> {
        let Some(projector) = projector_of(&tower.kind) else {
            return Err("llama.cpp b9222 has no projector for Gemma 4 12B".into());
        };
        if let Some(key) = fixed_key(tower) {
            return Err(format!("llama.cpp b9222 does not implement the tower's `{key}`"));
        }
        let keys = common_keys(tower, processor);
        let mut settings = Self { projector, keys, flags: Vec::new(), warnings: Vec::new() };
        let scale = ("vision.projector.scale_factor", Value::count(tower.merge));
        let merge = ("vision.spatial_merge_size", Value::count(tower.merge));
        let gelu = ("use_gelu", Value::Bool(true));
        let silu = ("use_silu", Value::Bool(true));
        let own = match &tower.kind {
            TowerKind::Qwen3 { deepstack, .. } => {
                let blocks = (0..tower.depth).map(|block| deepstack.contains(&block));
                vec![gelu, merge, ("vision.is_deepstack_layers", Value::Bools(blocks.collect()))]
            }
            TowerKind::Qwen25 { window_size, full_blocks, .. } => {
                if *window_size != WINDOW_SIZE {
                    settings.warnings.push(format!(
                        "llama.cpp b9222 gives the tower windows of {WINDOW_SIZE} pixels, not {window_size}"
                    ));
                }
                let period = period_of(full_blocks, tower.depth);
                vec![silu, merge, ("vision.n_wa_pattern", Value::count(period))]
            }
            TowerKind::Idefics3 { image_size } => {
                let edge = settings.longest_edge(processor, *image_size)?;
                vec![gelu, scale, ("vision.preproc_image_size", Value::count(edge))]
            }
            TowerKind::Pixtral { .. } => vec![silu, merge],
            _ => vec![gelu, scale],
        };
        settings.keys.extend(own);
        if !matches!(tower.kind, TowerKind::Gemma3 { .. } | TowerKind::Idefics3 { .. }) {
            settings.limit_tokens(tower, processor)?;
        }
        Ok(settings)
    }

    /// Returns all keys of the file.
    pub(super) fn metadata(&self, name: &str, kind: FileType) -> Metadata {
        let text = |text: &str| Value::Text(text.to_owned());
        let mut keys = vec![
            ("general.architecture".to_owned(), text("clip")),
            ("general.type".to_owned(), text("mmproj")),
            ("general.name".to_owned(), text(name)),
            ("general.file_type".to_owned(), Value::U32(kind.file_type())),
            ("clip.projector_type".to_owned(), text(self.projector)),
        ];
        keys.extend(self.keys.iter().map(|(key, value)| (format!("clip.{key}"), value.clone())));
        keys
    }

    /// Returns the edge to which an image is resized before it is cut into tiles of this `side`.
    fn longest_edge(&mut self, processor: &ImageProcessor, side: usize) -> Result<usize, String> {
        let layout = processor.layout(Size { width: side, height: side })?;
        if layout.views.len() > 1 {
            return Ok(layout.resizes.first().map_or(side, |size| size.width));
        }
        let text =
            "training showed each image as one tile, but llama.cpp b9222 always adds an overview";
        self.warnings.push(text.into());
        Ok(side)
    }

    /// Adds the smallest and the largest size of an image, for a tower that takes any. llama.cpp
    /// multiplies the flags by the pixels of a token, and resizes into that range of areas as Qwen does.
    fn limit_tokens(
        &mut self,
        tower: &VisionSpec,
        processor: &ImageProcessor,
    ) -> Result<(), String> {
        let [least, most] = match processor.token_limits() {
            Some(limits) => limits,
            None => {
                [processor.layout(Size { width: 1, height: 1 })?.tokens(), processor.tokens_max()]
            }
        };
        let least = least.min(most);
        let pixels = |tokens: usize| Value::count(tokens * (tower.patch_size * tower.merge).pow(2));
        self.keys.push(("vision.image_min_pixels", pixels(least)));
        self.keys.push(("vision.image_max_pixels", pixels(most)));
        for (flag, tokens) in [("--image-min-tokens", least), ("--image-max-tokens", most)] {
            self.flags.extend([flag.to_owned(), tokens.to_string()]);
        }
        Ok(())
    }
}

fn projector_of(kind: &TowerKind) -> Option<&'static str> {
    match kind {
        TowerKind::Qwen3 { .. } => Some("qwen3vl_merger"),
        TowerKind::Qwen25 { .. } => Some("qwen2.5vl_merger"),
        TowerKind::Gemma4 { .. } => Some("gemma4v"),
        TowerKind::Gemma4Unified { .. } => None,
        TowerKind::Gemma3 { .. } => Some("gemma3"),
        TowerKind::Idefics3 { .. } => Some("idefics3"),
        TowerKind::Pixtral { .. } => Some("pixtral"),
    }
}

/// Returns a key of the configuration for which llama.cpp has another value in its code.
fn fixed_key(tower: &VisionSpec) -> Option<&'static str> {
    let mut rules = vec![("head_dim", tower.heads * tower.head_dim != tower.hidden_size)];
    match &tower.kind {
        TowerKind::Qwen3 { frames, rope_theta, .. }
        | TowerKind::Qwen25 { frames, rope_theta, .. } => {
            rules.push(("temporal_patch_size", *frames != 2));
            rules.push(("spatial_merge_size", tower.merge != 2));
            rules.push(("rope_theta", *rope_theta != 1e4));
        }
        TowerKind::Pixtral { rope_theta, .. } => rules.push(("rope_theta", *rope_theta != 1e4)),
        TowerKind::Gemma4 { rope_theta, .. } => rules.push(("rope_theta", *rope_theta != 100.0)),
        _ => {}
    }
    if let TowerKind::Qwen25 { full_blocks, .. } = &tower.kind {
        let period = period_of(full_blocks, tower.depth);
        let differs =
            |block: usize| full_blocks.contains(&block) != (block + 1).is_multiple_of(period);
        rules.push(("fullatt_block_indexes", (0..tower.depth).any(differs)));
    }
    rules.into_iter().find(|(_, differs)| *differs).map(|(key, _)| key)
}

/// Returns the n for which llama.cpp gives every n-th block the whole image.
fn period_of(full_blocks: &[usize], depth: usize) -> usize {
    full_blocks.iter().min().map_or(depth, |first| *first) + 1
}

fn common_keys(tower: &VisionSpec, processor: &ImageProcessor) -> Vec<(&'static str, Value)> {
    let image_size = match &tower.kind {
        TowerKind::Gemma3 { image_size } | TowerKind::Idefics3 { image_size } => *image_size,
        TowerKind::Qwen3 { positions_side, .. } => positions_side * tower.patch_size,
        // The key is required, but these towers have no size of their own.
        _ => 16 * tower.patch_size * tower.merge,
    };
    // A pixel's value is (byte / 255 - mean) / std.
    let deviation =
        |channel: usize| 1.0 / (processor.value(channel, 255) - processor.value(channel, 0));
    let mean = |channel: usize| (0.0 - processor.value(channel, 0)) * deviation(channel);
    vec![
        ("has_vision_encoder", Value::Bool(true)),
        ("vision.projection_dim", Value::count(tower.text_width)),
        ("vision.image_size", Value::count(image_size)),
        ("vision.patch_size", Value::count(tower.patch_size)),
        ("vision.embedding_length", Value::count(tower.hidden_size)),
        ("vision.feed_forward_length", Value::count(tower.intermediate_size)),
        ("vision.block_count", Value::count(tower.depth)),
        ("vision.attention.head_count", Value::count(tower.heads)),
        ("vision.attention.layer_norm_epsilon", Value::F32(tower.eps as f32)),
        ("vision.image_mean", Value::F32s((0..3).map(mean).collect())),
        ("vision.image_std", Value::F32s((0..3).map(deviation).collect())),
    ]
}

#[cfg(test)]
mod tests {
    use fleetune_data::chat::tokenizer::image_format::vision_in;
    use fleetune_shared::vision::ImageOptions;

    use super::*;

    #[test]
    fn qwen_gets_the_limits_of_its_areas() {
        for family in ["qwen2_5_vl", "qwen3_5"] {
            let root = env!("CARGO_MANIFEST_DIR");
            let model = format!("{root}/../../tests/fixtures/vision/{family}/model");
            let vision = vision_in(model.as_ref(), None).unwrap();
            let square = (vision.tower.patch_size * vision.tower.merge).pow(2) as u64;
            for (least, most, expected) in [
                (4 * square, 24 * square, ["4", "24"]),
                (5 * square + 1, 65 * square - 1, ["6", "64"]),
                (256 * square, 256 * square, ["256", "256"]),
                (1, 1, ["1", "1"]),
            ] {
                let (min_pixels, max_pixels) = (Some(least), Some(most));
                let options = ImageOptions { min_pixels, max_pixels, ..ImageOptions::default() };
                let processor = vision.processor.with(&options).unwrap();
                let flags = Settings::of(&vision.tower, &processor).unwrap().flags;
                assert_eq!([flags[1].as_str(), flags[3].as_str()], expected, "{family}");
            }
        }
    }
}
