//! Plots of a sweep: learning curves, the best value so far, the value over each parameter, and
//! parallel coordinates.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::SweepView;
use fleetune_shared::recipe::SweepGoal;
use plotters::prelude::*;

use super::{Area, Curve, Drawn, FONT, Picture, TEXT, curves, range};

/// Evaluations of a trial.
pub(crate) struct TrialCurve {
    /// Index of the trial in the sweep.
    pub(crate) trial: usize,
    /// Steps with the value of the sweep's metric.
    pub(crate) points: Vec<(f64, f64)>,
}

/// Returns the picture of a sweep.
pub(crate) fn sweep(view: &SweepView, learning: Vec<TrialCurve>) -> impl Picture {
    let ranked = view.ranked();
    let last = |index: &usize| {
        let trial = &view.trials[*index];
        let last = trial.results.last().filter(|_| trial.excluded.is_none())?;
        Some((*index, last.value?))
    };
    let results: Vec<(usize, f64)> = ranked.iter().filter_map(last).collect();
    let keys: BTreeSet<&String> = view.trials.iter().flat_map(|it| it.values.keys()).collect();
    let parameter = |key: &&String| Parameter::new(key, view, &results);
    SweepPicture {
        title: view.name.clone(),
        metric: view.metric.clone(),
        maximizes: view.goal == SweepGoal::Maximize,
        parameters: keys.iter().map(parameter).collect(),
        results,
        learning,
    }
}

struct SweepPicture {
    title: String,
    metric: String,
    maximizes: bool,
    parameters: Vec<Parameter>,
    /// Trials with their last values, best first.
    results: Vec<(usize, f64)>,
    learning: Vec<TrialCurve>,
}

/// Parameter with the place of each trial on its axis.
struct Parameter {
    key: String,
    /// Places from 0 to 1, by trial.
    places: BTreeMap<usize, f64>,
    /// Labels with their places.
    labels: Vec<(f64, String)>,
}

/// Number of different numbers from which an axis is continuous.
const NUMBERS_MIN: usize = 6;

impl Parameter {
    fn new(key: &str, view: &SweepView, results: &[(usize, f64)]) -> Self {
        let texts: BTreeMap<usize, &String> = results
            .iter()
            .filter_map(|(trial, _)| Some((*trial, view.trials[*trial].values.get(key)?)))
            .collect();
        let different: BTreeSet<&String> = texts.values().copied().collect();
        let numbers: Option<Vec<f64>> = different.iter().map(|text| text.parse().ok()).collect();
        if let Some(mut numbers) = numbers.filter(|numbers| numbers.len() >= NUMBERS_MIN) {
            numbers.sort_by(f64::total_cmp);
            let (low, high) = (numbers[0], numbers[numbers.len() - 1]);
            // Two orders of magnitude are searched in logarithms.
            let of = |x: f64| if low > 0.0 && high / low > 99.0 { x.ln() } else { x };
            let place = |x: f64| (of(x) - of(low)) / (of(high) - of(low));
            let number = |text: &String| text.parse().map_or(0.0, place);
            let middle = numbers[numbers.len() / 2];
            return Self {
                key: key.to_owned(),
                places: texts.into_iter().map(|(trial, text)| (trial, number(text))).collect(),
                labels: [low, middle, high].map(|x| (place(x), short(x))).into(),
            };
        }
        let mut different: Vec<&String> = different.into_iter().collect();
        different.sort_by(|a, b| match (a.parse::<f64>(), b.parse::<f64>()) {
            (Ok(a), Ok(b)) => a.total_cmp(&b),
            _ => a.cmp(b),
        });
        let place = |index: usize| (index as f64 + 0.5) / different.len() as f64;
        let of = |text: &String| different.iter().position(|it| *it == text).map_or(0.0, place);
        Self {
            key: key.to_owned(),
            places: texts.into_iter().map(|(trial, text)| (trial, of(text))).collect(),
            labels: different.iter().enumerate().map(|(i, it)| (place(i), (*it).clone())).collect(),
        }
    }
}

fn short(x: f64) -> String {
    if x == 0.0 || (0.01..1e5).contains(&x.abs()) {
        format!("{x:.4}").trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        format!("{x:.1e}")
    }
}

const WIDTH: u32 = 960;
const ROW: u32 = 320;
const SLICES_PER_ROW: usize = 3;

impl SweepPicture {
    /// Returns the colour of a trial: the best ones are dark blue, the worst light grey.
    fn colour(&self, trial: usize) -> RGBColor {
        let rank = self.results.iter().position(|(it, _)| *it == trial);
        let part = rank.map_or(1.0, |rank| rank as f64 / self.results.len().max(2) as f64);
        let mix = |from: f64, to: f64| (from + (to - from) * part.sqrt()) as u8;
        RGBColor(mix(0.0, 215.0), mix(80.0, 215.0), mix(170.0, 220.0))
    }

    fn slice_rows(&self) -> usize {
        self.parameters.len().div_ceil(SLICES_PER_ROW)
    }

    fn best_so_far(&self) -> Curve {
        let mut by_trial = self.results.clone();
        by_trial.sort_by_key(|(trial, _)| *trial);
        let mut best: Option<f64> = None;
        let points = by_trial.iter().map(|(trial, value)| {
            let better =
                |best: f64| if self.maximizes { best.max(*value) } else { best.min(*value) };
            let now = best.map_or(*value, better);
            best = Some(now);
            (*trial as f64 + 1.0, now)
        });
        let points = points.collect();
        Curve { name: String::new(), points, colour: super::colour(0), marked: true }
    }

    /// Draws the value over a parameter.
    fn slice<DB: DrawingBackend>(&self, area: &Area<DB>, parameter: &Parameter) -> Drawn
    where
        DB::ErrorType: 'static,
    {
        let mut chart = ChartBuilder::on(area)
            .caption(&parameter.key, (FONT, TEXT + 1))
            .margin(10)
            .x_label_area_size(24)
            .y_label_area_size(50)
            .build_cartesian_2d(-0.05..1.05, range(self.results.iter().map(|it| it.1)))?;
        let label = |x: &f64| {
            let near = parameter.labels.iter().find(|(place, _)| (place - x).abs() < 1e-9);
            near.map_or_else(String::new, |(_, text)| text.clone())
        };
        chart
            .configure_mesh()
            .disable_x_mesh()
            .x_labels(0)
            .label_style((FONT, TEXT - 1))
            .light_line_style(WHITE)
            .bold_line_style(RGBColor(225, 225, 225))
            .draw()?;
        let plot = chart.plotting_area();
        let (_, bottom) = plot.get_pixel_range();
        let (origin, _) = area.get_pixel_range();
        let top = area.get_pixel_range().1.start;
        for (place, _) in &parameter.labels {
            let (x, _) = plot.map_coordinate(&(*place, plot.get_y_range().start));
            let style =
                TextStyle::from((FONT, TEXT - 1)).pos(plotters::style::text_anchor::Pos::new(
                    plotters::style::text_anchor::HPos::Center,
                    plotters::style::text_anchor::VPos::Top,
                ));
            area.draw_text(&label(place), &style, (x - origin.start, bottom.end - top + 6))?;
        }
        // The best are drawn last.
        let points = self.results.iter().rev().filter_map(|(trial, value)| {
            let place = parameter.places.get(trial)?;
            Some(Circle::new((*place, *value), 4, self.colour(*trial).filled()))
        });
        chart.draw_series(points)?;
        Ok(())
    }

    /// Draws a line for each trial through its values, from the parameters to the metric.
    fn parallel<DB: DrawingBackend>(&self, area: &Area<DB>) -> Drawn
    where
        DB::ErrorType: 'static,
    {
        let values = || self.results.iter().map(|it| it.1);
        let (low, high) =
            (values().fold(f64::INFINITY, f64::min), values().fold(f64::NEG_INFINITY, f64::max));
        let place = |value: f64| (value - low) / (high - low).max(f64::MIN_POSITIVE);
        let metric = Parameter {
            key: self.metric.clone(),
            places: self.results.iter().map(|(trial, value)| (*trial, place(*value))).collect(),
            labels: vec![(0.0, short(low)), (1.0, short(high))],
        };
        let axes: Vec<&Parameter> = self.parameters.iter().chain([&metric]).collect();
        let (width, height) = area.dim_in_pixel();
        let x = |axis: usize| {
            70 + (f64::from(width - 200) * axis as f64 / (axes.len().max(2) - 1) as f64) as i32
        };
        let y = |place: f64| (f64::from(height) - 24.0 - place * f64::from(height - 70)) as i32;
        for (trial, _) in self.results.iter().rev() {
            let line: Option<Vec<(i32, i32)>> = axes
                .iter()
                .enumerate()
                .filter(|(_, axis)| axis.places.contains_key(trial))
                .map(|(index, axis)| Some((x(index), y(*axis.places.get(trial)?))))
                .collect();
            let style = self.colour(*trial).stroke_width(2);
            area.draw(&PathElement::new(line.unwrap_or_default(), style))?;
        }
        for (index, axis) in axes.iter().enumerate() {
            let (x, style) = (x(index), TextStyle::from((FONT, TEXT - 1)));
            area.draw(&PathElement::new([(x, y(0.0)), (x, y(1.0))], BLACK))?;
            area.draw_text(&axis.key, &TextStyle::from((FONT, TEXT)), (x - 40, 8))?;
            for (place, text) in &axis.labels {
                area.draw_text(text, &style, (x + 5, y(*place) - 7))?;
            }
        }
        Ok(())
    }
}

impl Picture for SweepPicture {
    fn size(&self) -> (u32, u32) {
        (WIDTH, ROW * (2 + self.slice_rows() as u32))
    }

    fn draw<DB: DrawingBackend>(&self, area: &Area<DB>) -> Drawn
    where
        DB::ErrorType: 'static,
    {
        let rows = area.split_evenly((2 + self.slice_rows(), 1));
        let (learning, best) = rows[0].split_horizontally(WIDTH * 5 / 8);
        let one = |curve: &TrialCurve| Curve {
            name: String::new(),
            points: curve.points.clone(),
            colour: self.colour(curve.trial),
            marked: curve.points.len() < 10,
        };
        let mut all: Vec<(usize, Curve)> =
            self.learning.iter().map(|curve| (curve.trial, one(curve))).collect();
        let rank = |trial: usize| self.results.iter().position(|(it, _)| *it == trial);
        all.sort_by_key(|(trial, _)| std::cmp::Reverse(rank(*trial)));
        let all: Vec<Curve> = all.into_iter().map(|(_, curve)| curve).collect();
        curves(&learning, &format!("{}: {}", self.title, self.metric), &all)?;
        super::curves_over(&best, "best so far", "trial", &[self.best_so_far()])?;
        for (row, parameters) in rows[1..].iter().zip(self.parameters.chunks(SLICES_PER_ROW)) {
            for (area, parameter) in row.split_evenly((1, SLICES_PER_ROW)).iter().zip(parameters) {
                self.slice(area, parameter)?;
            }
        }
        self.parallel(&rows[rows.len() - 1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_that_are_nearly_equal_are_drawn() {
        let places = BTreeMap::from([(0, 0.0), (1, 1.0)]);
        let picture = SweepPicture {
            title: "rates".into(),
            metric: "eval_loss".into(),
            maximizes: false,
            parameters: vec![Parameter {
                key: "r".into(),
                places,
                labels: vec![(0.0, "4".into())],
            }],
            results: vec![(0, 9.714_464_37), (1, 9.714_464_75)],
            learning: Vec::new(),
        };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("sweep.svg");
        super::super::write(&picture, &path).unwrap();
        assert!(std::fs::read_to_string(path).unwrap().contains("best so far"));
    }
}
