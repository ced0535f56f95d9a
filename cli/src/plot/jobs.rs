//! Curves of jobs: their reward with KL divergence and answer length, or their loss.

use fleetune_shared::{JobId, RewardProgress, StepMetrics};
use plotters::prelude::DrawingBackend;

use super::{Area, Curve, Drawn, Picture, colour, curves};
use crate::output::{Measure, points};

/// Width of the picture and heights of its two rows, in pixels.
const WIDTH: u32 = 900;
const MAIN_HEIGHT: u32 = 500;
const SMALL_HEIGHT: u32 = 260;

/// One large chart, and a row of small ones if a job learns from rewards.
pub(crate) struct JobCharts {
    title: String,
    main: Vec<Curve>,
    /// Titles and curves.
    small: Vec<(&'static str, Vec<Curve>)>,
}

impl JobCharts {
    /// Creates the charts of jobs with their steps. Rewards and losses never share an axis.
    pub(crate) fn new(title: String, jobs: &[(JobId, Vec<StepMetrics>)]) -> Self {
        let [mut rewards, mut losses, mut kl, mut lengths] = [const { Vec::new() }; 4];
        for (index, (job, steps)) in jobs.iter().enumerate() {
            let add = |curves: &mut Vec<Curve>, name, marked, points: Vec<(f64, f64)>| {
                let colour = colour(2 * index + usize::from(marked));
                curves.extend((!points.is_empty()).then_some(Curve {
                    name,
                    points,
                    colour,
                    marked,
                }));
            };
            let measure = Measure::of(steps);
            let curves = if measure == Measure::Reward { &mut rewards } else { &mut losses };
            let name = |data: &str| format!("{job} {data} {}", measure.name());
            add(curves, name("training"), false, points(steps, |it| measure.training(it)));
            add(curves, name("held-out"), true, points(steps, |it| measure.held_out(it)));
            let of = |step: &StepMetrics| RewardProgress::of([step]);
            add(&mut kl, String::new(), false, points(steps, |it| of(it)?.kl));
            add(&mut lengths, String::new(), false, points(steps, |it| of(it)?.completion_length));
        }
        if rewards.is_empty() {
            return Self { title, main: losses, small: Vec::new() };
        }
        let mut small = vec![("KL", kl), ("tokens of an answer", lengths), ("loss", losses)];
        small.retain(|(_, curves)| !curves.is_empty());
        Self { title, main: rewards, small }
    }
}

impl Picture for JobCharts {
    fn size(&self) -> (u32, u32) {
        (WIDTH, MAIN_HEIGHT + if self.small.is_empty() { 0 } else { SMALL_HEIGHT })
    }

    fn draw<DB: DrawingBackend>(&self, area: &Area<DB>) -> Drawn
    where
        DB::ErrorType: 'static,
    {
        if self.small.is_empty() {
            return curves(area, &self.title, &self.main);
        }
        let (above, below) = area.split_vertically(MAIN_HEIGHT);
        curves(&above, &self.title, &self.main)?;
        let mut small = below.split_evenly((1, self.small.len())).into_iter().zip(&self.small);
        small.try_for_each(|(area, (title, lines))| curves(&area, title, lines))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::{rewards, views};
    use crate::plot::write;

    fn losses() -> (JobId, Vec<StepMetrics>) {
        (JobId(2), (1..50).map(|step| views::metrics(step, 5.0 / step as f64)).collect())
    }

    #[test]
    fn a_plot_is_written() {
        let folder = tempfile::tempdir().unwrap();
        let chart = JobCharts::new("tone".into(), &[losses()]);
        for (name, start) in [("a.svg", b"<svg".as_slice()), ("a.PNG", b"\x89PNG")] {
            let path = folder.path().join(name);
            write(&chart, &path).unwrap();
            assert!(std::fs::read(&path).unwrap().starts_with(start), "{name}");
        }
        let text = std::fs::read_to_string(folder.path().join("a.svg")).unwrap();
        assert!(text.contains("training loss"), "{text}");
        assert!(write(&chart, &folder.path().join("a.pdf")).is_err());
    }

    #[test]
    fn rewards_get_the_large_chart() {
        let charts = JobCharts::new("both".into(), &[losses(), (JobId(5), rewards::steps())]);
        let names: Vec<&str> = charts.main.iter().map(|curve| curve.name.as_str()).collect();
        assert_eq!(names, ["5 training reward", "5 held-out reward"]);
        assert_eq!(charts.main[0].points[39], (40.0, 0.8));
        let folder = tempfile::tempdir().unwrap();
        write(&charts, &folder.path().join("a.svg")).unwrap();
        let text = std::fs::read_to_string(folder.path().join("a.svg")).unwrap();
        for part in ["\nKL\n", "tokens of an answer", "2 training loss"] {
            assert!(text.contains(part), "{part}");
        }
    }
}
