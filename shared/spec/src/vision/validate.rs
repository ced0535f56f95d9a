//! Checks that the values of a tower are plausible and agree with one another.

use super::section::COUNT_MAX;
use super::spec::{TowerKind, VisionSpec};

pub(super) const DAMAGED: &str = "sizes are beyond any known model, the file is likely damaged";

const DEPTH_MAX: usize = 256;
const WEIGHTS_MAX: usize = 1 << 38;

/// Returns whether `sizes` are positive and their product is a plausible width.
pub(super) fn plausible(sizes: &[usize]) -> bool {
    (1..=COUNT_MAX).contains(&sizes.iter().fold(1, |all: usize, it| all.saturating_mul(*it)))
}

pub(super) fn require(holds: bool, why: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(why()) }
}

fn positive(key: &str, number: f64) -> Result<(), String> {
    require(number.is_finite() && number > 0.0, || format!("{key} {number} is not positive"))
}

impl VisionSpec {
    /// Returns the numbers in a row of the tower's input.
    #[must_use]
    pub fn patch_values(&self) -> usize {
        3 * self.patch_frames() * self.patch_size * self.patch_size
    }

    /// Returns the copies of the image in a patch.
    pub(super) fn patch_frames(&self) -> usize {
        match self.kind {
            TowerKind::Qwen3 { frames, .. } | TowerKind::Qwen25 { frames, .. } => frames,
            _ => 1,
        }
    }

    /// Checks that a graph can be built. [`Self::from_hf_config`] does so; call it for a tower that was
    /// deserialised.
    ///
    /// # Errors
    /// A description of the first contradiction, with the values.
    pub fn check(&self) -> Result<(), String> {
        // Size limits come first, so that later products cannot overflow.
        let Self { hidden_size, patch_size, merge, .. } = *self;
        let is_plausible = plausible(&[hidden_size, merge, merge])
            && plausible(&[3, self.patch_frames(), patch_size, patch_size])
            && plausible(&[self.text_width])
            && self.axes.iter().flat_map(|axes| axes.sections).all(|part| part <= COUNT_MAX);
        require(is_plausible, || DAMAGED.into())?;
        positive("the epsilon of norms", self.eps)?;
        self.check_blocks()?;
        self.check_kind()
    }

    fn check_blocks(&self) -> Result<(), String> {
        let Self { hidden_size, intermediate_size, depth, heads, head_dim, .. } = *self;
        if matches!(self.kind, TowerKind::Gemma4Unified { .. }) {
            let has_none = [intermediate_size, depth, heads, head_dim] == [0; 4] && self.merge == 1;
            return require(has_none, || "this tower has neither blocks nor pooling".into());
        }
        let has_own_head_dim = matches!(self.kind, TowerKind::Gemma4 { .. });
        require(has_own_head_dim || heads.checked_mul(head_dim) == Some(hidden_size), || {
            format!("{heads} heads do not divide hidden_size {hidden_size}")
        })?;
        let is_plausible = plausible(&[heads, head_dim])
            && plausible(&[intermediate_size])
            && (1..=DEPTH_MAX).contains(&depth)
            && depth * hidden_size * (4 * heads * head_dim + 3 * intermediate_size) <= WEIGHTS_MAX;
        require(is_plausible, || DAMAGED.into())
    }

    fn check_kind(&self) -> Result<(), String> {
        let square = self.patch_size * self.merge;
        let has_whole_squares = |key: &str, pixels: usize| {
            require(plausible(&[pixels]) && pixels.is_multiple_of(square), || {
                format!("{key} {pixels} is no multiple of the {square} pixels of a token's side")
            })
        };
        let has_table = |sizes: &[usize]| require(plausible(sizes), || DAMAGED.into());
        match &self.kind {
            TowerKind::Qwen3 { positions_side, deepstack, rope_theta, .. } => {
                has_table(&[*positions_side, *positions_side])?;
                self.check_indices("deepstack_visual_indexes", deepstack)?;
                self.check_rope(*rope_theta)
            }
            TowerKind::Qwen25 { window_size, full_blocks, rope_theta, .. } => {
                has_whole_squares("window_size", *window_size)?;
                self.check_indices("fullatt_block_indexes", full_blocks)?;
                self.check_rope(*rope_theta)
            }
            TowerKind::Gemma4 { positions, rope_theta, .. } => {
                has_table(&[*positions])?;
                self.check_rope(*rope_theta)
            }
            TowerKind::Gemma4Unified { positions, output_width } => {
                has_table(&[*positions])?;
                require(*output_width == self.hidden_size, || {
                    let width = self.hidden_size;
                    format!("output_proj_dims {output_width} is not mm_embed_dim {width}")
                })
            }
            TowerKind::Gemma3 { image_size } | TowerKind::Idefics3 { image_size } => {
                has_whole_squares("image_size", *image_size)?;
                has_table(&[image_size / self.patch_size; 2])
            }
            TowerKind::Pixtral { projector_eps, rope_theta, .. } => {
                positive("rms_norm_eps", *projector_eps)?;
                self.check_rope(*rope_theta)
            }
        }
    }

    fn check_indices(&self, key: &str, blocks: &[usize]) -> Result<(), String> {
        let rises = blocks.is_sorted_by(|a, b| a < b);
        require(rises && blocks.iter().all(|block| *block < self.depth), || {
            format!("{key} must list blocks below {} in rising order", self.depth)
        })
    }

    fn check_rope(&self, theta: f64) -> Result<(), String> {
        positive("rope_theta", theta)?;
        require(self.head_dim.is_multiple_of(4), || {
            format!("heads of width {} cannot rotate by rows and columns", self.head_dim)
        })
    }
}
