//! Picture as a list of shapes. Coordinates are pixels from the top left corner.

use plotters::style::text_anchor::HPos;
use plotters::style::{Color, HSLColor, RGBAColor, RGBColor};

pub(super) type Point = (f64, f64);

pub(super) const INK: RGBColor = RGBColor(40, 40, 40);
pub(super) const GREY: RGBColor = RGBColor(110, 110, 110);

/// Colours of different curves, distinguishable with colour blindness (Okabe and Ito 2008).
const COLOURS: [RGBColor; 7] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    RGBColor(60, 60, 60),
];

/// Returns a different colour for each index below `count`.
pub(super) fn colour(index: usize, count: usize) -> RGBColor {
    if count <= COLOURS.len() {
        return COLOURS[index % COLOURS.len()];
    }
    // Neighbours in hue differ in lightness.
    let lightness = [0.45, 0.28, 0.65][index % 3];
    let (red, green, blue) = HSLColor(index as f64 / count as f64, 0.75, lightness).to_rgba().rgb();
    RGBColor(red, green, blue)
}

/// Style of a line.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Stroke {
    pub(super) colour: RGBAColor,
    pub(super) width: f64,
    pub(super) is_dashed: bool,
}

impl Stroke {
    pub(super) fn solid(colour: impl Color, width: f64) -> Self {
        Self { colour: colour.to_rgba(), width, is_dashed: false }
    }
}

/// Sign for a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Marker {
    Disc,
    Ring,
    Cross,
}

pub(super) enum Shape {
    Line(Vec<Point>, Stroke),
    /// Area within these corners, in a faint colour.
    Band(Vec<Point>, RGBColor),
    Marker(Point, Marker, RGBColor),
    /// Text whose vertical middle is at the point.
    Text {
        at: Point,
        text: String,
        size: f64,
        align: HPos,
    },
}

/// Shapes in the order in which they are drawn.
pub(crate) struct Picture {
    pub(super) width: f64,
    pub(super) height: f64,
    pub(super) shapes: Vec<Shape>,
}

/// Sizes of text.
pub(super) const LABEL: f64 = 14.0;
pub(super) const TITLE: f64 = 17.0;
/// Width of an average character of a label.
pub(super) const CHARACTER: f64 = 7.5;

impl Picture {
    pub(super) fn new(width: f64, height: f64) -> Self {
        Self { width, height, shapes: Vec::new() }
    }

    pub(super) fn line(&mut self, points: impl IntoIterator<Item = Point>, stroke: Stroke) {
        self.shapes.push(Shape::Line(points.into_iter().collect(), stroke));
    }

    /// Shades the area between two lines that run in the same direction.
    pub(super) fn band(&mut self, [low, high]: [Vec<Point>; 2], colour: RGBColor) {
        self.shapes
            .push(Shape::Band(low.into_iter().chain(high.into_iter().rev()).collect(), colour));
    }

    /// Draws a vertical error bar with its caps.
    pub(super) fn error_bar(&mut self, ends: [Point; 2], colour: RGBColor) {
        let stroke = Stroke::solid(colour, 1.5);
        self.line(ends, stroke);
        for (x, y) in ends {
            self.line([(x - 4.0, y), (x + 4.0, y)], stroke);
        }
    }

    pub(super) fn marker(&mut self, at: Point, marker: Marker, colour: RGBColor) {
        self.shapes.push(Shape::Marker(at, marker, colour));
    }

    pub(super) fn text(&mut self, at: Point, text: &str, size: f64, align: HPos) {
        self.shapes.push(Shape::Text { at, text: crate::output::sanitize_line(text), size, align });
    }

    /// Returns all texts.
    #[cfg(test)]
    pub(super) fn texts(&self) -> Vec<&str> {
        let texts = self.shapes.iter().filter_map(|shape| match shape {
            Shape::Text { text, .. } => Some(text.as_str()),
            _ => None,
        });
        texts.collect()
    }
}
