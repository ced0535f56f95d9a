//! Plots as SVG and PNG files.

mod jobs;
mod sweep;

use std::path::Path;
use std::sync::Once;

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::{FontStyle, register_font};

use crate::Failure;

pub(crate) use jobs::JobCharts;
pub(crate) use sweep::{TrialCurve, sweep};

/// Curve of a chart.
pub(crate) struct Curve {
    /// Name in the legend; empty for none.
    pub(crate) name: String,
    /// Steps and values, ascending by step.
    pub(crate) points: Vec<(f64, f64)>,
    pub(crate) colour: RGBColor,
    /// Whether the points are marked.
    pub(crate) marked: bool,
}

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

/// Returns a colour for the curve with this index.
pub(crate) fn colour(index: usize) -> RGBColor {
    COLOURS[index % COLOURS.len()]
}

/// Error of any drawing backend.
type DrawError = Box<dyn std::error::Error + Send + Sync>;
type Drawn = Result<(), DrawError>;
type Area<DB> = DrawingArea<DB, Shift>;

/// Text size in pixels.
const TEXT: i32 = 13;
const FONT: &str = "sans-serif";

/// Picture that can be drawn with any backend.
pub(crate) trait Picture {
    /// Returns width and height in pixels.
    fn size(&self) -> (u32, u32);

    /// Draws the picture.
    fn draw<DB: DrawingBackend>(&self, area: &Area<DB>) -> Drawn
    where
        DB::ErrorType: 'static;
}

/// Writes a picture to an SVG or PNG file, depending on its name.
pub(crate) fn write(picture: &impl Picture, path: &Path) -> Result<(), Failure> {
    static FONTS: Once = Once::new();
    FONTS.call_once(|| {
        let font = include_bytes!("../../assets/plot/DejaVuSans-subset.ttf");
        // The font is valid, which `a_plot_is_written` tests.
        let _ = register_font(FONT, FontStyle::Normal, font);
    });
    let failed = |error: DrawError| Failure::new("io", format!("{}: {error}", path.display()));
    let kind = path.extension().and_then(|it| it.to_str()).unwrap_or_default().to_lowercase();
    match kind.as_str() {
        "svg" => {
            let mut text = String::new();
            {
                let area = SVGBackend::with_string(&mut text, picture.size()).into_drawing_area();
                on_white(picture, &area).map_err(failed)?;
            }
            std::fs::write(path, text).map_err(|error| Failure::io(path, &error))
        }
        "png" => {
            let area = BitMapBackend::new(path, picture.size()).into_drawing_area();
            on_white(picture, &area).map_err(failed)
        }
        _ => Err(Failure::usage(&format!(
            "{}: expected a file name that ends with .svg or .png",
            path.display()
        ))),
    }
}

fn on_white<DB: DrawingBackend>(picture: &impl Picture, area: &Area<DB>) -> Drawn
where
    DB::ErrorType: 'static,
{
    area.fill(&WHITE)?;
    picture.draw(area)?;
    area.present()?;
    Ok(())
}

/// Returns the range of values, slightly wider than them.
fn range(values: impl Iterator<Item = f64>) -> std::ops::Range<f64> {
    let finite = values.filter(|value| value.is_finite());
    let (low, high) = finite.fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), value| {
        (f64::min(low, value), f64::max(high, value))
    });
    if low > high {
        return 0.0..1.0;
    }
    let margin = if high > low { (high - low) * 0.05 } else { 0.5 };
    low - margin..high + margin
}

/// Draws curves over optimizer steps, with a legend of those that have names.
fn curves<DB: DrawingBackend>(area: &Area<DB>, title: &str, curves: &[Curve]) -> Drawn
where
    DB::ErrorType: 'static,
{
    curves_over(area, title, "step", curves)
}

/// Draws curves over a horizontal axis with this name.
fn curves_over<DB: DrawingBackend>(
    area: &Area<DB>,
    title: &str,
    axis: &str,
    curves: &[Curve],
) -> Drawn
where
    DB::ErrorType: 'static,
{
    let points = || curves.iter().flat_map(|curve| &curve.points);
    let steps = points().map(|point| point.0).fold(1.0, f64::max);
    let mut chart = ChartBuilder::on(area)
        .caption(title, (FONT, TEXT + 3))
        .margin(10)
        .x_label_area_size(34)
        .y_label_area_size(56)
        .build_cartesian_2d(0.0..steps, range(points().map(|point| point.1)))?;
    chart
        .configure_mesh()
        .x_desc(axis)
        .x_label_formatter(&|step| format!("{step:.0}"))
        .label_style((FONT, TEXT))
        .light_line_style(WHITE)
        .bold_line_style(RGBColor(225, 225, 225))
        .draw()?;
    for curve in curves {
        let style = curve.colour.stroke_width(2);
        let drawn = chart.draw_series(LineSeries::new(curve.points.iter().copied(), style))?;
        if !curve.name.is_empty() {
            let legend = move |(x, y)| PathElement::new([(x, y), (x + 16, y)], style);
            drawn.label(curve.name.clone()).legend(legend);
        }
        if curve.marked {
            let dot = |point: &(f64, f64)| Circle::new(*point, 3, curve.colour.filled());
            chart.draw_series(curve.points.iter().map(dot))?;
        }
    }
    if curves.iter().any(|curve| !curve.name.is_empty()) {
        // The legend takes the corner that the curves leave free.
        let rises = |curve: &Curve| {
            curve.points.first().zip(curve.points.last()).is_some_and(|(from, to)| to.1 > from.1)
        };
        let corner = match curves.first().is_some_and(rises) {
            true => SeriesLabelPosition::LowerRight,
            false => SeriesLabelPosition::UpperRight,
        };
        chart
            .configure_series_labels()
            .position(corner)
            .background_style(WHITE.mix(0.85))
            .label_font((FONT, TEXT))
            .draw()?;
    }
    Ok(())
}
