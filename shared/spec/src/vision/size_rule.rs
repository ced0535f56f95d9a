//! The sizes to which each family resizes an image.
//!
//! The operations on floats have the order of transformers 5.27's processors, since a quotient that
//! is a little below a whole number costs a line of tokens.

use serde::{Deserialize, Serialize};

use super::layout::{Size, View};

/// Longest side of an image before Idefics3 cuts it into tiles.
const TILED_SIDE_MAX: usize = 4096;
/// Largest ratio of an image's sides that Qwen takes.
const RATIO_MAX: f64 = 200.0;

/// A family's rule. A *square* is the part of an image that becomes one token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SizeRule {
    /// Qwen: the nearest whole squares, scaled into a range of areas.
    Area { min_pixels: u64, max_pixels: u64 },
    /// Gemma 4: scaled up or down to at most `tokens` squares, of which the table of positions holds
    /// `line_max` along a side.
    Squares { tokens: usize, line_max: usize },
    /// Gemma 3: stretched to equal sides.
    Fixed { side: usize },
    /// Idefics3: tiles and an overview, or without `splits` one stretched tile.
    Tiles { longest_edge: usize, tile: usize, splits: bool },
    /// Pixtral: shrunk to fit, then stretched to whole squares.
    LongestEdge { pixels: usize },
}

impl SizeRule {
    /// Returns the sizes to which an image is resized in turn, and the views of the last one. `square`
    /// is the side of a square in pixels.
    pub(super) fn apply(self, size: Size, square: usize) -> Result<(Vec<Size>, Vec<View>), String> {
        let mut resizes = match self {
            Self::Area { min_pixels, max_pixels } => {
                vec![within_area(size, square, min_pixels as f64, max_pixels as f64)?]
            }
            Self::Squares { tokens, line_max } => vec![in_squares(size, square, tokens, line_max)?],
            Self::Fixed { side } => vec![equal_sides(side)],
            Self::Tiles { longest_edge, tile, splits } => {
                let first = to_longest_edge(size, longest_edge);
                vec![first, if splits { to_tiles(first, tile) } else { equal_sides(tile) }]
            }
            Self::LongestEdge { pixels } => vec![within_edge(size, square, pixels)],
        };
        resizes.dedup();
        let last = resizes[resizes.len() - 1];
        let whole = View { left: 0, top: 0, source: last, size: last };
        let views = match self {
            Self::Tiles { tile, .. } if last != equal_sides(tile) => tiles(whole, tile),
            _ => vec![whole],
        };
        Ok((resizes, views))
    }

    /// Returns a number of tokens that no image exceeds.
    pub(super) fn tokens_max(self, square: usize) -> usize {
        match self {
            Self::Area { min_pixels, max_pixels } => {
                let [least, most] =
                    [min_pixels, max_pixels].map(|pixels| pixels as f64 / (square * square) as f64);
                // A thin image keeps one whole line, and both sides of a small one are rounded up.
                let thin = (most * RATIO_MAX).sqrt();
                let grown = least + (least * RATIO_MAX).sqrt() + (least / RATIO_MAX).sqrt() + 1.0;
                most.max(thin).max(grown) as usize
            }
            Self::Squares { tokens, .. } => tokens,
            Self::Fixed { side } => (side / square).pow(2),
            Self::Tiles { longest_edge, tile, splits } => {
                let line = longest_edge.next_multiple_of(2).min(TILED_SIDE_MAX).div_ceil(tile);
                let views = if splits && line > 1 { line * line + 1 } else { 1 };
                views * (tile / square).pow(2)
            }
            Self::LongestEdge { pixels } => pixels.div_ceil(square).pow(2),
        }
    }
}

fn equal_sides(side: usize) -> Size {
    Size { width: side, height: side }
}

fn each_side(size: Size, change: impl Fn(f64) -> usize) -> Size {
    Size { width: change(size.width as f64), height: change(size.height as f64) }
}

fn within_area(size: Size, square: usize, least: f64, most: f64) -> Result<Size, String> {
    let Size { width, height } = size;
    if width.max(height) as f64 / width.min(height) as f64 > RATIO_MAX {
        return Err(format!(
            "the image has {width} × {height} pixels, but the model takes none that is more than \
             {RATIO_MAX} times as long as wide; crop or pad it"
        ));
    }
    let (area, unit) = (size.area() as f64, square as f64);
    let nearest = each_side(size, |side| (side / unit).round_ties_even() as usize * square);
    Ok(if nearest.area() as f64 > most {
        let factor = (area / most).sqrt();
        each_side(size, |side| ((side / factor / unit) as usize).max(1) * square)
    } else if least > nearest.area() as f64 {
        let factor = (least / area).sqrt();
        each_side(size, |side| (side * factor / unit).ceil() as usize * square)
    } else {
        nearest
    })
}

fn in_squares(size: Size, square: usize, tokens: usize, line_max: usize) -> Result<Size, String> {
    let Size { width, height } = size;
    let factor = ((tokens * square * square) as f64 / size.area() as f64).sqrt();
    let grid = match each_side(size, |side| (factor * side / square as f64) as usize) {
        Size { height: 0, .. } => Size { width: (width / height).min(tokens), height: 1 },
        Size { width: 0, .. } => Size { width: 1, height: (height / width).min(tokens) },
        grid => grid,
    };
    let line = grid.width.max(grid.height);
    if line > line_max {
        return Err(format!(
            "the image has {width} × {height} pixels and so {line} tokens along a side, but the \
             model has positions for {line_max}; crop or pad it, or lower `max_soft_tokens`"
        ));
    }
    Ok(Size { width: grid.width * square, height: grid.height * square })
}

fn within_edge(size: Size, square: usize, edge: usize) -> Size {
    let ratio = (size.width.max(size.height) as f64 / edge as f64).max(1.0);
    each_side(size, |side| ((side / ratio) as usize).max(1).next_multiple_of(square))
}

/// Gives the longer side this length. The other one keeps the ratio, is rounded down, and then up to
/// a multiple of `step`.
fn with_longer_side(size: Size, length: usize, step: usize) -> Size {
    let ratio = size.width as f64 / size.height as f64;
    let rounded = |side: f64| (side as usize).next_multiple_of(step).max(1);
    if size.width >= size.height {
        Size { width: length, height: rounded(length as f64 / ratio) }
    } else {
        Size { width: rounded(length as f64 * ratio), height: length }
    }
}

fn to_longest_edge(size: Size, edge: usize) -> Size {
    let scaled = with_longer_side(size, edge, 2);
    let is_too_long = scaled.width.max(scaled.height) > TILED_SIDE_MAX;
    if is_too_long { with_longer_side(scaled, TILED_SIDE_MAX, 1) } else { scaled }
}

fn to_tiles(size: Size, tile: usize) -> Size {
    let length = size.width.max(size.height).next_multiple_of(tile);
    let Size { width, height } = with_longer_side(size, length, tile);
    Size { width: width.max(tile), height: height.max(tile) }
}

/// Returns the tiles line by line, and then the overview.
fn tiles(whole: View, tile: usize) -> Vec<View> {
    let size = equal_sides(tile);
    let line = |top: usize| {
        (0..whole.size.width).step_by(tile).map(move |left| View { left, top, source: size, size })
    };
    (0..whole.size.height).step_by(tile).flat_map(line).chain([View { size, ..whole }]).collect()
}
