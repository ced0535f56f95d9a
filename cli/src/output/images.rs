//! Numbers and sizes of the images of a data set.

use fleetune_data::sets::images::{ImageCounts, ImageMeasures};
use fleetune_shared::vision::Size;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::text::quantity;
use super::{Section, to_json};

/// Tokens above which an image takes far more time and memory than a usual question and its answer.
pub(crate) const LARGE_IMAGE_TOKENS: usize = 512;

pub(crate) const IMAGES: Section = Section::of::<ImagesJson>("### Images of a dataset");

/// With images, `data check` and `init` also print `images`.
#[derive(Serialize, JsonSchema)]
struct ImagesJson {
    /// `rows`, `images`, `tokens`: The rows that have images, the images, and their tokens without
    /// marks.
    rows: u64,
    images: u64,
    tokens: u64,
    /// The first image with the fewest tokens.
    least: ImageJson,
    /// The first image with the most tokens, with the same keys.
    #[schemars(with = "Value")]
    most: ImageJson,
    /// The recipe key that makes images smaller, or null.
    size_key: Option<&'static str>,
}

#[derive(Serialize, JsonSchema)]
struct ImageJson {
    /// `tokens`, `original`, `resized`: Its tokens, and its `width` and `height` before and after
    /// resizing.
    tokens: usize,
    #[schemars(with = "Value")]
    original: Size,
    #[schemars(with = "Value")]
    resized: Size,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ImageSummary(pub(crate) ImageCounts);

impl ImageSummary {
    /// Returns a line with the totals, and one or two with the sizes.
    pub(crate) fn text(&self) -> String {
        let ImageCounts { rows, images, tokens, least, most, .. } = self.0;
        let pixels = |Size { width, height }: Size| format!("{width}×{height}");
        let line = |title: &str, it: ImageMeasures| {
            let tokens = quantity(it.tokens as u64, "token");
            let [original, resized] = [it.original, it.resized].map(pixels);
            format!("{title}: {tokens}, as for {original} pixels resized to {resized}")
        };
        let sizes = if least.tokens == most.tokens {
            line("each image", most)
        } else {
            format!("{}\n{}", line("smallest image", least), line("largest image", most))
        };
        let [images, rows, tokens] =
            [(images, "image"), (rows, "row"), (tokens, "token")].map(|(n, it)| quantity(n, it));
        format!("{images} in {rows}, with {tokens}\n{sizes}")
    }

    /// Returns a warning if an image is large, and a key can shrink it.
    pub(crate) fn warning(&self) -> Option<String> {
        let tokens = self.0.most.tokens;
        let remedy = match self.0.size_key? {
            key @ "do_image_splitting" => format!("`{key}: false`"),
            key => format!("a lower `{key}`"),
        };
        (tokens > LARGE_IMAGE_TOKENS).then(|| {
            format!(
                "the largest image has {tokens} tokens, which cost time and memory; unless the \
                 task needs fine detail, set {remedy}"
            )
        })
    }

    pub(crate) fn json(&self) -> Value {
        let ImageCounts { rows, images, tokens, least, most, size_key, .. } = self.0;
        let [least, most] =
            [least, most].map(|ImageMeasures { tokens, original, resized, .. }| ImageJson {
                tokens,
                original,
                resized,
            });
        to_json(&ImagesJson { rows, images, tokens, least, most, size_key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(most: usize, size_key: Option<&'static str>) -> ImageSummary {
        let image = |tokens| ImageMeasures {
            tokens,
            patches: 4 * tokens,
            original: Size { width: 640, height: 480 },
            resized: Size { width: 2048, height: 1536 },
        };
        ImageSummary(ImageCounts {
            rows: 1,
            images: 2,
            tokens: 64 + most as u64,
            row_patches_max: 0,
            least: image(64),
            most: image(most),
            size_key,
        })
    }

    #[test]
    fn a_large_image_gets_a_warning_with_its_key() {
        let split = summary(832, Some("do_image_splitting"));
        assert!(split.warning().unwrap().ends_with("set `do_image_splitting: false`"));
        let largest = "largest image: 832 tokens, as for 640×480 pixels resized to 2048×1536";
        assert!(split.text().starts_with("2 images in 1 row, with 896 tokens\nsmallest image: 64"));
        assert!(split.text().ends_with(largest));
        let photograph = summary(11_844, Some("image_max_pixels")).warning().unwrap();
        assert!(photograph.contains("11844 tokens") && photograph.contains("`image_max_pixels`"));
        assert_eq!(summary(64, Some("image_max_pixels")).warning(), None);
    }
}
