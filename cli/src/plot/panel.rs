//! Chart with two axes in a part of a picture.

use plotters::style::RGBColor;
use plotters::style::text_anchor::HPos;

use super::axis::Axis;
use super::picture::{CHARACTER, GREY, LABEL, Picture, Point, Stroke};

/// Rectangle in pixels.
#[derive(Clone, Copy, Debug)]
pub(super) struct Region {
    pub(super) left: f64,
    pub(super) top: f64,
    pub(super) width: f64,
    pub(super) height: f64,
}

impl Region {
    /// Returns one of `count` columns of equal width.
    pub(super) fn column(self, index: usize, count: usize) -> Self {
        let width = self.width / count as f64;
        Self { left: self.left + width * index as f64, width, ..self }
    }
}

/// Area between the axes.
pub(super) struct Panel<'a> {
    area: Region,
    x: &'a Axis,
    y: &'a Axis,
}

const GRID: RGBColor = RGBColor(232, 232, 232);

impl<'a> Panel<'a> {
    /// Draws the grid and the named axes. The name of the vertical axis stands above it.
    pub(super) fn draw(
        picture: &mut Picture,
        region: Region,
        (x_name, x): (&str, &'a Axis),
        (y_name, y): (&str, &'a Axis),
    ) -> Self {
        let longest = y.ticks.iter().map(|(_, label)| label.len()).max().unwrap_or(0);
        let labels = (longest as f64 * CHARACTER + 20.0).max(56.0);
        let (left, top) = (region.left + labels, region.top + 32.0);
        let (width, height) = (region.width - labels - 20.0, region.height - 84.0);
        let (right, bottom) = (left + width, top + height);
        let characters = |width: f64| (width / CHARACTER).max(4.0) as usize;
        for (value, label) in &y.ticks {
            let at = bottom - y.place(*value) * height;
            picture.line([(left, at), (right, at)], Stroke::solid(GRID, 1.0));
            picture.text((left - 8.0, at), label, LABEL, HPos::Right);
        }
        let x_labels = x.labels(characters(width / x.ticks.len() as f64));
        for ((value, _), label) in x.ticks.iter().zip(x_labels) {
            let at = left + x.place(*value) * width;
            picture.line([(at, top), (at, bottom)], Stroke::solid(GRID, 1.0));
            picture.text((at, bottom + 14.0), &label, LABEL, HPos::Center);
        }
        picture.line([(left, top), (left, bottom), (right, bottom)], Stroke::solid(GREY, 1.0));
        let (x_title, y_title) =
            (x.title(x_name, characters(width)), y.title(y_name, characters(width)));
        picture.text((left + width / 2.0, bottom + 34.0), &x_title, LABEL, HPos::Center);
        picture.text((left, top - 14.0), &y_title, LABEL + 1.0, HPos::Left);
        Self { area: Region { left, top, width, height }, x, y }
    }

    /// Returns the pixel of a pair of values.
    pub(super) fn at(&self, (x, y): Point) -> Point {
        let Region { left, top, width, height } = self.area;
        (left + self.x.place(x) * width, top + (1.0 - self.y.place(y)) * height)
    }

    /// Returns the left and the right end of the horizontal line at a value.
    pub(super) fn level(&self, y: f64) -> [Point; 2] {
        let Region { left, top, width, height } = self.area;
        [left, left + width].map(|x| (x, top + (1.0 - self.y.place(y)) * height))
    }

    /// Iterates over the pixels of the pairs with a finite value.
    pub(super) fn all(&self, points: &[Point]) -> impl Iterator<Item = Point> {
        points.iter().filter(|point| point.1.is_finite()).map(|point| self.at(*point))
    }
}
