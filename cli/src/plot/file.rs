//! Writing of a picture as SVG or PNG.

use std::path::Path;
use std::sync::Once;

use plotters::coord::Shift;
use plotters::element::DashedPathElement;
use plotters::prelude::*;
use plotters::style::text_anchor::{Pos, VPos};
use plotters::style::{FontStyle, register_font};

use super::picture::{INK, Marker, Picture, Point, Shape};
use crate::Failure;

const FONT: &str = "sans-serif";
/// Pixels of a PNG file for each pixel of a picture. Its lines have no anti-aliasing.
const PNG_SCALE: f64 = 2.0;
const MARKER_RADIUS: f64 = 3.5;
const BAND_OPACITY: f64 = 0.18;

/// Writes a picture to an SVG or PNG file, depending on its name.
pub(crate) fn write(picture: &Picture, path: &Path) -> Result<(), Failure> {
    static FONTS: Once = Once::new();
    FONTS.call_once(|| {
        let font = include_bytes!("../../assets/plot/DejaVuSans-subset.ttf");
        // The font is valid, which `a_plot_is_written` tests.
        let _ = register_font(FONT, FontStyle::Normal, font);
    });
    let failed = |error: String| Failure::new("io", format!("{}: {error}", path.display()));
    let size = |scale: f64| ((picture.width * scale) as u32, (picture.height * scale) as u32);
    let kind = path.extension().and_then(|it| it.to_str()).unwrap_or_default().to_lowercase();
    match kind.as_str() {
        "svg" => {
            let mut text = String::new();
            let area = SVGBackend::with_string(&mut text, size(1.0)).into_drawing_area();
            draw(picture, &area, 1.0).map_err(|error| failed(error.to_string()))?;
            drop(area);
            std::fs::write(path, text).map_err(|error| Failure::io(path, &error))
        }
        "png" => {
            let area = BitMapBackend::new(path, size(PNG_SCALE)).into_drawing_area();
            draw(picture, &area, PNG_SCALE).map_err(|error| failed(error.to_string()))
        }
        _ => Err(Failure::usage(&format!(
            "{}: expected a file name that ends with .svg or .png",
            path.display()
        ))),
    }
}

fn draw<DB: DrawingBackend>(
    picture: &Picture,
    area: &DrawingArea<DB, Shift>,
    scale: f64,
) -> Result<(), DrawingAreaErrorKind<DB::ErrorType>> {
    let length = |pixels: f64| (pixels * scale).round() as i32;
    let width = |pixels: f64| length(pixels).max(1).cast_unsigned();
    let pixel = |(x, y): Point| (length(x), length(y));
    area.fill(&WHITE)?;
    for shape in &picture.shapes {
        match shape {
            Shape::Line(points, stroke) => {
                let mut points: Vec<_> = points.iter().copied().map(pixel).collect();
                points.dedup();
                let style = stroke.colour.stroke_width(width(stroke.width));
                match (points.len(), stroke.is_dashed) {
                    (0 | 1, _) => {}
                    (_, false) => area.draw(&PathElement::new(points, style))?,
                    (_, true) => {
                        area.draw(&DashedPathElement::new(
                            points,
                            length(6.0),
                            length(4.0),
                            style,
                        ))?;
                    }
                }
            }
            Shape::Band(corners, colour) => {
                let corners = Vec::from_iter(corners.iter().copied().map(pixel));
                area.draw(&Polygon::new(corners, colour.mix(BAND_OPACITY).filled()))?;
            }
            Shape::Marker(at, marker, colour) => {
                let (at, radius) = (pixel(*at), length(MARKER_RADIUS));
                let outline = colour.stroke_width(width(1.5));
                match marker {
                    Marker::Disc => area.draw(&Circle::new(at, radius, colour.filled()))?,
                    Marker::Ring => area.draw(&Circle::new(at, radius, outline))?,
                    Marker::Cross => area.draw(&Cross::new(at, radius, outline))?,
                }
            }
            Shape::Text { at, text, size, align } => {
                let style = (FONT, size * scale).into_font().color(&INK);
                area.draw_text(text, &style.pos(Pos::new(*align, VPos::Center)), pixel(*at))?;
            }
        }
    }
    area.present()
}

#[cfg(test)]
mod tests {
    use plotters::style::text_anchor::HPos;

    use super::*;

    #[test]
    fn a_plot_is_written() {
        let folder = tempfile::tempdir().unwrap();
        let mut picture = Picture::new(80.0, 40.0);
        picture.text((5.0, 20.0), "<b>\u{1b}", 14.0, HPos::Left);
        for (name, start) in [("a.svg", b"<svg".as_slice()), ("a.PNG", b"\x89PNG")] {
            let path = folder.path().join(name);
            write(&picture, &path).unwrap();
            assert!(std::fs::read(&path).unwrap().starts_with(start), "{name}");
        }
        let text = std::fs::read_to_string(folder.path().join("a.svg")).unwrap();
        assert!(text.contains("&lt;b&gt;\\u{1b}"), "{text}");
        assert!(write(&picture, &folder.path().join("a.pdf")).is_err());
    }
}
