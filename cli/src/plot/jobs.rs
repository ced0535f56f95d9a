//! Curves of jobs: their main score, and their reward with KL divergence and answer length, or their loss.

use std::collections::BTreeMap;

use fleetune_shared::main_score::MainScore;
use fleetune_shared::{RewardProgress, StepMetrics};
use plotters::style::{Color, RGBColor};

use super::axis::Axis;
use super::legend::{ENTRY_HEIGHT, Entry};
use super::panel::{Panel, Region};
use super::picture::{GREY, Marker, Picture, Point, Stroke, colour};
use crate::output::{Measure, Wording, charted_score, median, points, score_curve};

/// Steps of a job.
pub(crate) struct JobCurves {
    /// Text in the legend.
    pub(crate) label: String,
    pub(crate) steps: Vec<StepMetrics>,
    pub(crate) main: Option<MainScore>,
}

/// Sizes in pixels.
const CHARTS_WIDTH: f64 = 820.0;
const LARGE_HEIGHT: f64 = 440.0;
const SMALL_HEIGHT: f64 = 260.0;
/// Maximum number of jobs whose training and held-out curves share a chart.
const SHARED_JOBS_MAX: usize = 4;
/// Maximum number of evaluations of a job that get markers.
const MARKERS_MAX: usize = 60;
/// Maximum number of jobs in the legend.
const LEGEND_JOBS_MAX: usize = 40;
/// Ratio of the largest to the smallest loss from which its axis is logarithmic.
const LOGARITHMIC_FROM: f64 = 1000.0;

struct Curve {
    colour: RGBColor,
    is_held_out: bool,
    points: Vec<Point>,
}

/// Quantity on the horizontal axis.
#[derive(Clone, Copy)]
enum Against {
    Step,
    Kl,
}

struct Chart {
    name: String,
    against: Against,
    curves: Vec<Curve>,
}

/// Returns the picture of jobs, each in one colour. Rewards and losses never share an axis.
pub(crate) fn jobs(jobs: &[JobCurves], wording: &Wording) -> Picture {
    let (mut large, small) = charts(jobs);
    large.splice(..0, score_charts(jobs));
    large.splice(1..1, kl_charts(jobs));
    let legend = legend(jobs, || large.iter().chain(&small).flat_map(|chart| &chart.curves));
    let small_top = LARGE_HEIGHT * large.len() as f64;
    let height = small_top + if small.is_empty() { 0.0 } else { SMALL_HEIGHT };
    let width = CHARTS_WIDTH + legend.iter().map(Entry::width).fold(0.0, f64::max) + 10.0;
    let mut picture = Picture::new(width, height.max(ENTRY_HEIGHT * (legend.len() + 3) as f64));
    let row = |top, height| Region { left: 0.0, top, width: CHARTS_WIDTH, height };
    for (index, chart) in large.iter().enumerate() {
        chart.draw(&mut picture, row(LARGE_HEIGHT * index as f64, LARGE_HEIGHT), 10, wording);
    }
    for (index, chart) in small.iter().enumerate() {
        chart.draw(
            &mut picture,
            row(small_top, SMALL_HEIGHT).column(index, small.len()),
            5,
            wording,
        );
    }
    for (index, entry) in legend.iter().enumerate() {
        entry.draw(&mut picture, (CHARTS_WIDTH, ENTRY_HEIGHT * (index + 2) as f64));
    }
    picture
}

/// Returns a chart for each main score that is neither a loss nor a reward.
fn score_charts(jobs: &[JobCurves]) -> impl Iterator<Item = Chart> {
    let mut scores: BTreeMap<&str, Vec<Curve>> = BTreeMap::new();
    for (index, JobCurves { steps, main, .. }) in jobs.iter().enumerate() {
        if let Some(name) = charted_score(steps, main.as_ref()) {
            let (colour, points) = (colour(index, jobs.len()), score_curve(steps, name));
            scores.entry(name).or_default().push(Curve { colour, is_held_out: true, points });
        }
    }
    scores.into_iter().map(|(name, curves)| Chart {
        name: format!("validation {name}"),
        against: Against::Step,
        curves,
    })
}

/// Returns a chart of each main score against the KL divergence, for the evaluations that have both.
fn kl_charts(jobs: &[JobCurves]) -> impl Iterator<Item = Chart> {
    let mut scores: BTreeMap<&str, Vec<Curve>> = BTreeMap::new();
    for (index, JobCurves { steps, main, .. }) in jobs.iter().enumerate() {
        let Some(name) = main.as_ref().map(MainScore::name) else { continue };
        let kl = score_curve(steps, "objective/kl");
        let point = |(step, score): Point| Some((kl.iter().find(|it| it.0 == step)?.1, score));
        let points: Vec<Point> = score_curve(steps, name).into_iter().filter_map(point).collect();
        if !points.is_empty() {
            let colour = colour(index, jobs.len());
            scores.entry(name).or_default().push(Curve { colour, is_held_out: true, points });
        }
    }
    scores.into_iter().map(|(name, curves)| Chart {
        name: format!("validation {name}"),
        against: Against::Kl,
        curves,
    })
}

/// Returns the large charts, and the small ones below them.
fn charts(jobs: &[JobCurves]) -> (Vec<Chart>, Vec<Chart>) {
    let [mut rewards, mut losses, mut kl, mut lengths] = [const { Vec::new() }; 4];
    for (index, JobCurves { steps, .. }) in jobs.iter().enumerate() {
        let add = |curves: &mut Vec<Curve>, is_held_out, points: Vec<Point>| {
            let colour = colour(index, jobs.len());
            curves.extend((!points.is_empty()).then_some(Curve { colour, is_held_out, points }));
        };
        let measure = Measure::of(steps);
        let curves = if measure == Measure::Reward { &mut rewards } else { &mut losses };
        add(curves, false, points(steps, |it| measure.training(it)));
        add(curves, true, measure.held_out_curve(steps));
        let of = |step: &StepMetrics| RewardProgress::of([step]);
        add(&mut kl, false, points(steps, |it| of(it)?.kl));
        add(&mut lengths, false, points(steps, |it| of(it)?.completion_length));
    }
    let chart =
        |name: &str, curves| Chart { name: name.to_owned(), against: Against::Step, curves };
    let (name, main, mut small) = if rewards.is_empty() {
        ("loss", losses, Vec::new())
    } else {
        let small = [("KL", kl), ("completion length", lengths), ("loss", losses)];
        ("reward", rewards, small.map(|(name, curves)| chart(name, curves)).into())
    };
    small.retain(|chart: &Chart| !chart.curves.is_empty());
    if jobs.len() <= SHARED_JOBS_MAX || !main.iter().any(|curve| curve.is_held_out) {
        return (vec![chart(name, main)], small);
    }
    let (held_out, training) = main.into_iter().partition(|curve| curve.is_held_out);
    let large = [("training", training), ("validation", held_out)];
    (large.map(|(data, curves)| chart(&format!("{data} {name}"), curves)).into(), small)
}

fn legend<'a, I: Iterator<Item = &'a Curve>>(
    jobs: &[JobCurves],
    curves: impl Fn() -> I,
) -> Vec<Entry> {
    let job = |(index, job): (usize, &JobCurves)| {
        Entry::line(&job.label, Stroke::solid(colour(index, jobs.len()), 4.0))
    };
    let mut entries: Vec<_> = jobs.iter().enumerate().take(LEGEND_JOBS_MAX).map(job).collect();
    let plain = |text: String| Entry { text, line: None, marker: None };
    let more = jobs.len() - entries.len();
    entries.extend((more > 0).then(|| plain(format!("and {more} more"))));
    entries.push(plain(String::new()));
    if radius_max(curves()) > 0 {
        entries.push(Entry::line("training, running median", training(GREY)));
        entries.push(Entry::line("training, each step", faint(GREY)));
    } else {
        entries.push(Entry::line("training", training(GREY)));
    }
    if curves().any(|curve| curve.is_held_out) {
        let marker = Some((Marker::Disc, GREY));
        entries.push(Entry { marker, ..Entry::line("validation", held_out(GREY)) });
    }
    entries
}

fn training(colour: RGBColor) -> Stroke {
    Stroke::solid(colour, 2.0)
}

fn faint(colour: RGBColor) -> Stroke {
    Stroke::solid(colour.mix(0.25), 1.0)
}

fn held_out(colour: RGBColor) -> Stroke {
    Stroke { is_dashed: true, ..Stroke::solid(colour, 1.5) }
}

impl Chart {
    /// Returns its name, or the user's label for it. A label of `loss` also changes `validation loss`.
    fn title(&self, wording: &Wording) -> String {
        let by_parts = match self.name.split_once(' ') {
            Some((rows @ ("training" | "validation"), score)) => {
                format!("{rows} {}", wording.name(score))
            }
            _ => self.name.clone(),
        };
        wording.label(&[&self.name]).unwrap_or(by_parts)
    }

    fn draw(&self, picture: &mut Picture, region: Region, ticks: usize, wording: &Wording) {
        let points = || self.curves.iter().flat_map(|curve| &curve.points);
        let ratio = if self.name.ends_with("loss") { LOGARITHMIC_FROM } else { f64::INFINITY };
        let values = points().map(|point| point.0);
        let (x_name, x) = match self.against {
            Against::Step => ("step", Axis::counting(values.fold(0.0, f64::max), ticks)),
            Against::Kl => (
                "KL divergence from the reference, in nats per completion",
                Axis::of(values, ticks, f64::INFINITY),
            ),
        };
        let y = Axis::of(points().map(|point| point.1), ticks, ratio).with_digits(wording.digits);
        let panel =
            Panel::draw(picture, region, (&wording.name(x_name), &x), (&self.title(wording), &y));
        let radius_max = radius_max(self.curves.iter());
        for curve in self.curves.iter().filter(|it| !it.is_held_out && radius_max > 0) {
            picture.line(panel.all(&curve.points), faint(curve.colour));
        }
        for Curve { colour, is_held_out, points } in &self.curves {
            if *is_held_out {
                picture.line(panel.all(points), held_out(*colour));
            } else {
                picture.line(panel.all(&smoothed(points, radius_max)), training(*colour));
            }
            if points.len() <= if *is_held_out { MARKERS_MAX } else { 1 } {
                panel.all(points).for_each(|at| picture.marker(at, Marker::Disc, *colour));
            }
        }
    }
}

/// Returns the most steps on each side of a step that the running medians of a chart include.
fn radius_max<'a>(curves: impl Iterator<Item = &'a Curve>) -> usize {
    curves.filter(|it| !it.is_held_out).map(|it| it.points.len() / 20).max().unwrap_or(0)
}

/// Returns the centred running median. As on the web page, it has only measured values, and
/// leaves a monotonic curve as it is. Its window is the same for short and long curves.
fn smoothed(points: &[Point], radius_max: usize) -> Vec<Point> {
    let points: Vec<Point> = points.iter().copied().filter(|point| point.1.is_finite()).collect();
    let smooth = |index: usize| {
        let to_nearest_end = index.min(points.len() - 1 - index);
        let radius = radius_max.min(to_nearest_end).min(5 + index / 20);
        (points[index].0, median(&points[index - radius..=index + radius]).1)
    };
    // A chart has fewer pixels than a long run has steps.
    let stride = points.len().div_ceil(CHARTS_WIDTH as usize).max(1);
    let is_drawn = |index: &usize| index.is_multiple_of(stride) || index + 1 == points.len();
    (0..points.len()).filter(is_drawn).map(smooth).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::{rewards, views};

    fn losses(job: usize) -> JobCurves {
        let mut steps: Vec<_> = (1..=60).map(|n| views::metrics(n, 5.0 / n as f64)).collect();
        steps[59].extra.insert("eval_loss".into(), 0.5);
        JobCurves { label: format!("{job} tone"), steps, main: None }
    }

    #[test]
    fn each_job_has_one_colour_of_its_own() {
        for count in [3, 20] {
            let (large, _) = charts(&(0..count).map(losses).collect::<Vec<_>>());
            let colours = |is_held_out| -> Vec<_> {
                let curves = large.iter().flat_map(|chart| &chart.curves);
                curves
                    .filter(|it| it.is_held_out == is_held_out)
                    .map(|it| it.colour.rgb())
                    .collect()
            };
            assert_eq!(colours(true), colours(false));
            assert_eq!(std::collections::BTreeSet::from_iter(colours(true)).len(), count);
        }
    }

    #[test]
    fn the_main_score_gets_the_first_chart() {
        let mut job = JobCurves { main: Some(MainScore::of_training("rougeL")), ..losses(1) };
        for step in [29, 59] {
            job.steps[step].extra.insert("eval_rougeL".into(), 0.5);
        }
        let picture = jobs(std::slice::from_ref(&job), &Wording::default());
        let place = |title| picture.texts().iter().position(|it| *it == title).unwrap();
        assert!(place("validation rougeL") < place("loss"));
        let picture =
            jobs(&[job], &Wording::of(&[("rougeL", "ROUGE-L"), ("step", "Updates")], Some(3)));
        for text in ["validation ROUGE-L", "Updates", "2.000"] {
            assert!(picture.texts().contains(&text), "{text}: {:?}", picture.texts());
        }
    }

    #[test]
    fn a_score_is_drawn_against_the_kl_divergence_of_its_evaluation() {
        let mut job = JobCurves { main: Some(MainScore::of_training("tone")), ..losses(1) };
        job.steps[9].extra.insert("eval_tone".into(), 0.25);
        assert_eq!(kl_charts(std::slice::from_ref(&job)).count(), 0);
        for (step, prefix, kl, score) in [(0, "initial_eval", 0.0, 0.5), (59, "eval", 3.0, 0.75)] {
            job.steps[step].extra.insert(format!("{prefix}_objective/kl"), kl);
            job.steps[step].extra.insert(format!("{prefix}_tone"), score);
        }
        let charts = Vec::from_iter(kl_charts(std::slice::from_ref(&job)));
        assert_eq!(charts[0].curves[0].points, [(0.0, 0.5), (3.0, 0.75)]);
    }

    #[test]
    fn rewards_get_the_large_chart() {
        let both =
            [losses(2), JobCurves { label: "5 json".into(), steps: rewards::steps(), main: None }];
        let (large, _) = charts(&both);
        assert_eq!((&*large[0].name, large[0].curves[0].points[39]), ("reward", (40.0, 0.8)));
        let picture = jobs(&both, &Wording::default());
        for text in ["KL", "completion length", "2 tone", "5 json", "validation"] {
            assert!(picture.texts().contains(&text), "{text}");
        }
    }

    #[test]
    fn smoothing_leaves_a_falling_curve_as_it_is() {
        let long: Vec<Point> = (1..=600).map(|n| (f64::from(n), 5.0 / f64::from(n))).collect();
        assert_eq!(smoothed(&long, 30), long);
    }

    #[test]
    fn smoothing_removes_spikes_and_keeps_the_first_step() {
        let noisy: Vec<Point> =
            (0..300).map(|n| (f64::from(n), if n % 7 == 0 { 9.0 } else { 0.5 })).collect();
        let smooth = smoothed(&noisy, 15);
        assert_eq!((smooth[0], smooth.len()), ((0.0, 9.0), 300));
        assert!(smooth[1..].iter().all(|point| (point.1 - 0.5).abs() < 1e-12));
    }
}
