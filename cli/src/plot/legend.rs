//! Legend: samples of lines and markers with their meanings.

use plotters::style::RGBColor;
use plotters::style::text_anchor::HPos;

use super::picture::{CHARACTER, LABEL, Marker, Picture, Point, Stroke};

/// Height of an entry.
pub(super) const ENTRY_HEIGHT: f64 = 21.0;
/// Width of a sample with the gap after it.
const SAMPLE_WIDTH: f64 = 36.0;

pub(super) struct Entry {
    pub(super) text: String,
    pub(super) line: Option<Stroke>,
    pub(super) marker: Option<(Marker, RGBColor)>,
}

impl Entry {
    pub(super) fn line(text: &str, stroke: Stroke) -> Self {
        Self { text: text.to_owned(), line: Some(stroke), marker: None }
    }

    pub(super) fn marker(text: &str, marker: Marker, colour: RGBColor) -> Self {
        Self { text: text.to_owned(), line: None, marker: Some((marker, colour)) }
    }

    pub(super) fn width(&self) -> f64 {
        SAMPLE_WIDTH + self.text.chars().count() as f64 * CHARACTER
    }

    /// Draws the entry to the right of a point.
    pub(super) fn draw(&self, picture: &mut Picture, (x, y): Point) {
        if let Some(stroke) = self.line {
            picture.line([(x, y), (x + 28.0, y)], stroke);
        }
        if let Some((marker, colour)) = self.marker {
            picture.marker((x + if self.line.is_some() { 14.0 } else { 24.0 }, y), marker, colour);
        }
        picture.text((x + SAMPLE_WIDTH, y), &self.text, LABEL, HPos::Left);
    }
}
