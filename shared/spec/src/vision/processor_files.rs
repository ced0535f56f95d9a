//! Reader and writer of the files in which transformers keeps the settings for images.
//!
//! The settings are under `image_processor` in `processor_config.json`, or else all of
//! `preprocessor_config.json`. A size that the tower decides may be absent, but must not differ.

use serde_json::{Value, json};

use super::processor::{Filter, ImageProcessor, LAST_LINE_END, LINE_BREAK, PatchOrder};
use super::section::Section;
use super::size_rule::SizeRule;
use super::spec::{TowerKind, VisionSpec};
use crate::ModelSpecError;

const NESTED: &str = "image_processor";

const NO_SETTINGS: &str = "the model's settings for images are missing: it has neither \
    preprocessor_config.json nor `image_processor` in processor_config.json; copy these files from \
    the model that it was made of";

/// Means and standard deviations of the channels: those of OpenAI's CLIP, of the range −1 to 1, and of
/// unchanged values.
const CLIP: [[f64; 3]; 2] =
    [[0.481_454_66, 0.457_827_5, 0.408_210_73], [0.268_629_54, 0.261_302_58, 0.275_777_11]];
const HALVES: [[f64; 3]; 2] = [[0.5; 3]; 2];
const UNCHANGED: [[f64; 3]; 2] = [[0.0; 3], [1.0; 3]];

impl ImageProcessor {
    /// Names of the files.
    pub const FILES: [&str; 2] = ["preprocessor_config.json", "processor_config.json"];

    /// Reads the settings for a tower from the texts of [`Self::FILES`].
    ///
    /// # Errors
    /// If neither has any, or a key is invalid, contradicts the tower or asks for a step that is not
    /// implemented. The message names file and key.
    pub fn read(tower: &VisionSpec, files: [Option<&str>; 2]) -> Result<Self, String> {
        let [alone, whole] = parse(files)?;
        let outer = Section::of_file(Self::FILES[1], &whole);
        let nested = outer.inner(NESTED).map_err(|error| error.to_string())?;
        let keys =
            if nested.is_absent() { Section::of_file(Self::FILES[0], &alone) } else { nested };
        if keys.is_absent() {
            return Err(NO_SETTINGS.into());
        }
        let processor = settings(tower, &keys, &outer).map_err(|error| error.to_string())?;
        processor.check().map_err(|why| format!("{}: {why}", keys.file()))?;
        Ok(processor)
    }

    /// Returns the texts of [`Self::FILES`] with the sizes of these settings. A file that holds no
    /// settings for images, or has these already, stays as it is.
    ///
    /// # Errors
    /// If a file is no JSON object, or neither has settings for images.
    pub fn written_into(&self, files: [Option<&str>; 2]) -> Result<[Option<String>; 2], String> {
        let before = parse(files)?;
        let mut after = before.clone();
        let [alone, whole] = &mut after;
        // Earlier versions of transformers read only the first file, so both get the sizes.
        let places = [alone.as_object_mut(), whole.get_mut(NESTED).and_then(Value::as_object_mut)];
        if places.iter().all(Option::is_none) {
            return Err(NO_SETTINGS.into());
        }
        for keys in places.into_iter().flatten() {
            keys.extend(size_keys(self.rule).into_iter().map(|(key, it)| (key.to_owned(), it)));
        }
        Ok([0, 1].map(|at: usize| {
            let is_same = after[at] == before[at];
            if is_same { files[at].map(str::to_owned) } else { Some(format!("{:#}\n", after[at])) }
        }))
    }
}

/// Returns the object in each file, or null for a missing file.
fn parse(files: [Option<&str>; 2]) -> Result<[Value; 2], String> {
    let object = |at: usize| match files[at] {
        None => Ok(Value::Null),
        Some(text) => serde_json::from_str(text).map(Value::Object).map_err(|error| {
            format!("{} is not a JSON object: {error}", ImageProcessor::FILES[at])
        }),
    };
    Ok([object(0)?, object(1)?])
}

/// Returns the keys that a recipe can change.
fn size_keys(rule: SizeRule) -> Vec<(&'static str, Value)> {
    match rule {
        SizeRule::Area { min_pixels, max_pixels } => vec![
            ("size", json!({"shortest_edge": min_pixels, "longest_edge": max_pixels})),
            ("min_pixels", json!(min_pixels)),
            ("max_pixels", json!(max_pixels)),
        ],
        SizeRule::Squares { tokens, .. } => vec![("max_soft_tokens", json!(tokens))],
        SizeRule::Fixed { .. } => Vec::new(),
        SizeRule::Tiles { splits, .. } => vec![("do_image_splitting", json!(splits))],
        SizeRule::LongestEdge { pixels } => vec![("size", json!({"longest_edge": pixels}))],
    }
}

/// Reads the image processor's `keys`. `outer` is all of `processor_config.json`.
fn settings(
    tower: &VisionSpec,
    keys: &Section<'_>,
    outer: &Section<'_>,
) -> Result<ImageProcessor, ModelSpecError> {
    keys.fixed("do_resize", true)?;
    keys.fixed("do_center_crop", false)?;
    keys.fixed("do_pan_and_scan", false)?;
    let rule = size_rule(tower, keys, outer)?;
    let (usual_filter, usual_statistics) = match rule {
        SizeRule::Area { .. } | SizeRule::LongestEdge { .. } => (Filter::Bicubic, Some(CLIP)),
        SizeRule::Squares { .. } => (Filter::Bicubic, None),
        SizeRule::Fixed { .. } => (Filter::Bilinear, Some(HALVES)),
        SizeRule::Tiles { .. } => (Filter::Lanczos, Some(HALVES)),
    };
    let filter = keys.optional("resample", "1 (Lanczos), 2 (bilinear) or 3 (bicubic)", filter)?;
    let [means, deviations] = if keys.flag("do_normalize", usual_statistics.is_some())? {
        let [means, deviations] = usual_statistics.unwrap_or(UNCHANGED);
        let read =
            |key: &str| keys.optional(key, "a number, or one for each of 3 channels", triple);
        [read("image_mean")?.unwrap_or(means), read("image_std")?.unwrap_or(deviations)]
    } else {
        UNCHANGED
    };
    let rescales = keys.flag("do_rescale", true)?;
    let factor = if rescales { keys.number("rescale_factor", 1.0 / 255.0)? } else { 1.0 };
    // As in transformers, the statistics are scaled instead of the bytes, in f32.
    let in_bytes = |value: f64| value as f32 * (1.0 / factor) as f32;
    Ok(ImageProcessor {
        rule,
        patch_size: tower.patch_size,
        merge: tower.merge,
        order: PatchOrder::of(tower),
        filter: filter.unwrap_or(usual_filter),
        offsets: means.map(in_bytes),
        divisors: deviations.map(in_bytes),
    })
}

/// Reads Pillow's number of a filter.
fn filter(value: &Value) -> Option<Filter> {
    match value.as_u64()? {
        1 => Some(Filter::Lanczos),
        2 => Some(Filter::Bilinear),
        3 => Some(Filter::Bicubic),
        _ => None,
    }
}

fn triple(value: &Value) -> Option<[f64; 3]> {
    match value.as_array().map(Vec::as_slice) {
        Some([red, green, blue]) => Some([red.as_f64()?, green.as_f64()?, blue.as_f64()?]),
        Some(_) => None,
        None => Some([value.as_f64()?; 3]),
    }
}

fn size_rule(
    tower: &VisionSpec,
    keys: &Section<'_>,
    outer: &Section<'_>,
) -> Result<SizeRule, ModelSpecError> {
    let VisionSpec { patch_size, merge, .. } = *tower;
    let size = keys.inner("size")?;
    let tokens_of = |side: usize| (side / (patch_size * merge)).pow(2);
    let squares = |positions: usize| -> Result<SizeRule, ModelSpecError> {
        let tokens = keys.count("max_soft_tokens", 280)?;
        Ok(SizeRule::Squares { tokens, line_max: positions / merge })
    };
    match tower.kind {
        TowerKind::Qwen3 { frames, .. } | TowerKind::Qwen25 { frames, .. } => {
            keys.agrees("patch_size", patch_size)?;
            keys.agrees("merge_size", merge)?;
            keys.agrees("temporal_patch_size", frames)?;
            // In spite of their names, the edges count pixels.
            let bound = |key: &str, edge: &str, default: u64| -> Result<u64, ModelSpecError> {
                let written = pixels(keys, key)?.or(pixels(&size, edge)?).or(pixels(&size, key)?);
                Ok(written.unwrap_or(default))
            };
            Ok(SizeRule::Area {
                min_pixels: bound("min_pixels", "shortest_edge", 56 * 56)?,
                max_pixels: bound("max_pixels", "longest_edge", 28 * 28 * 1280)?,
            })
        }
        TowerKind::Gemma4 { positions, .. } => {
            keys.agrees("patch_size", patch_size)?;
            keys.agrees("pooling_kernel_size", merge)?;
            squares(positions)
        }
        TowerKind::Gemma4Unified { positions, .. } => {
            if keys.count("patch_size", 16)? * keys.count("pooling_kernel_size", 3)? != patch_size {
                let expected = "the vision tower's, as also `pooling_kernel_size`";
                return Err(keys.invalid("patch_size", expected));
            }
            squares(positions)
        }
        TowerKind::Gemma3 { image_size } => {
            size.agrees("width", image_size)?;
            size.agrees("height", image_size)?;
            outer.agrees("image_seq_length", tokens_of(image_size))?;
            Ok(SizeRule::Fixed { side: image_size })
        }
        TowerKind::Idefics3 { image_size } => {
            keys.inner("max_image_size")?.agrees("longest_edge", image_size)?;
            outer.agrees("image_seq_len", tokens_of(image_size))?;
            Ok(SizeRule::Tiles {
                longest_edge: longest_edge(&size, 4 * 364)?,
                tile: image_size,
                splits: keys.flag("do_image_splitting", true)?,
            })
        }
        TowerKind::Pixtral { .. } => {
            outer.agrees("patch_size", patch_size)?;
            outer.agrees("spatial_merge_size", merge)?;
            outer.fixed("image_token", "[IMG]")?;
            outer.fixed("image_break_token", LINE_BREAK)?;
            outer.fixed("image_end_token", LAST_LINE_END)?;
            Ok(SizeRule::LongestEdge { pixels: longest_edge(&size, 1024)? })
        }
    }
}

fn pixels(keys: &Section<'_>, key: &str) -> Result<Option<u64>, ModelSpecError> {
    keys.optional(key, "a positive whole number", |value| value.as_u64().filter(|it| *it > 0))
}

fn longest_edge(size: &Section<'_>, default: usize) -> Result<usize, ModelSpecError> {
    if !size.is_absent() && size.written("longest_edge").is_none_or(Value::is_null) {
        return Err(size.invalid("longest_edge", "a number, because no other size is implemented"));
    }
    size.count("longest_edge", default)
}
