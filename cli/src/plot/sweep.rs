//! Plots of a sweep: learning curves, the best value so far, the value over each parameter, and
//! parallel coordinates. Trials that differ only by `seed` are drawn as their mean, with one standard
//! deviation on each side. A best trial that was ranked alone is also drawn alone.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::recipe::SweepGoal;
use fleetune_shared::seed_mean::SeedMean;
use fleetune_shared::sweep_view::final_result;
use fleetune_shared::trial_label::configuration;
use fleetune_shared::{SweepView, TrialView};
use plotters::style::RGBColor;
use plotters::style::text_anchor::HPos;

use super::axis::Axis;
use super::legend::Entry;
use super::panel::{Panel, Region};
use super::parameter::Parameter;
use super::picture::{CHARACTER, GREY, INK, LABEL, Marker, Picture, Point, Stroke, TITLE};
use crate::output::{Wording, shortened};

/// Evaluations of a trial.
pub(crate) struct TrialCurve {
    /// Index of the trial in the sweep.
    pub(crate) trial: usize,
    /// Steps with the value of the sweep's metric.
    pub(crate) points: Vec<(f64, f64)>,
}

/// Sizes in pixels.
const WIDTH: f64 = 960.0;
const HEADING: f64 = 70.0;
const ROW: f64 = 310.0;
const SLICES_PER_ROW: usize = 3;
/// Ratio of the largest to the smallest value of the metric from which its axis is logarithmic.
const LOGARITHMIC_FROM: f64 = 50.0;

const BEST: RGBColor = RGBColor(213, 94, 0);
const MARKERS: [(Marker, &str); 3] =
    [(Marker::Disc, "complete"), (Marker::Cross, "pruned"), (Marker::Ring, "unfinished")];

/// Trial with a value.
struct Trial {
    index: usize,
    /// Value at the last rung that it reached.
    value: f64,
    marker: Marker,
    colour: RGBColor,
}

impl Trial {
    fn stroke(&self) -> Stroke {
        let stroke = Stroke::solid(self.colour, if self.colour == BEST { 2.5 } else { 1.2 });
        Stroke { is_dashed: self.marker != Marker::Disc, ..stroke }
    }
}

/// Divides the trials into those that differ only by `seed` and have ended alike, best last. If the sweep
/// ranks single trials, the best also gets a group of its own, because the mean of its seeds is not the best.
fn configurations<'a>(view: &SweepView, trials: &'a [Trial]) -> Vec<Vec<&'a Trial>> {
    let values = |trial: &Trial| configuration(&view.trials[trial.index].values);
    let mut groups: Vec<Vec<&Trial>> = Vec::new();
    for trial in trials.iter().rev() {
        let is_alike =
            |first: &Trial| first.marker == trial.marker && values(first).eq(values(trial));
        match groups.iter_mut().find(|group| is_alike(group[0])) {
            Some(group) => group.push(trial),
            None => groups.push(vec![trial]),
        }
    }
    groups.reverse();
    if let Some(seeds) = groups.last_mut()
        && let [best, _, ..] = seeds[..]
        && best.colour == BEST
        && view.mean_over_seeds.is_none()
    {
        // The first trial gives a group its colour.
        seeds.rotate_left(1);
        groups.push(vec![best]);
    }
    groups
}

/// Returns the mean of some values, and one standard deviation below and above it.
fn mean_with_spread(values: &[f64]) -> [f64; 3] {
    let Some(SeedMean { mean, std, .. }) = SeedMean::of(values) else { return [f64::NAN; 3] };
    [0.0, -1.0, 1.0].map(|side| mean + side * std.unwrap_or_default())
}

fn values_of(group: &[&Trial]) -> [f64; 3] {
    mean_with_spread(&Vec::from_iter(group.iter().map(|trial| trial.value)))
}

/// Returns the mean curve and the two edges of its band, at the steps that all `curves` have.
fn mean_curve(curves: &[&TrialCurve]) -> [Vec<Point>; 3] {
    let mut by_step: BTreeMap<u64, Vec<f64>> = BTreeMap::new();
    for (step, value) in curves.iter().flat_map(|curve| &curve.points) {
        by_step.entry(*step as u64).or_default().push(*value);
    }
    by_step.retain(|_, values| values.len() >= curves.len());
    [0, 1, 2].map(|line| {
        by_step
            .iter()
            .map(|(step, values)| (*step as f64, mean_with_spread(values)[line]))
            .collect()
    })
}

/// Returns the colour for a part of the ranking: dark blue for 0, light blue for 1.
fn rank_colour(part: f64) -> RGBColor {
    let mix = |from: f64, to: f64| (from + (to - from) * part) as u8;
    RGBColor(mix(0.0, 160.0), mix(50.0, 190.0), mix(130.0, 220.0))
}

/// Returns the trials with a value, best last, so that it is drawn above the others.
fn trials(view: &SweepView, is_pruned: impl Fn(&TrialView) -> bool) -> Vec<Trial> {
    let has_best = view.best().is_some();
    let group_size = view.mean_over_seeds.unwrap_or(1);
    let trial = |(rank, index): (usize, usize)| {
        let trial = &view.trials[index];
        let last = trial.results.last().filter(|_| trial.excluded.is_none())?;
        let marker = match last.rung as usize + 1 >= view.rungs.len() {
            true => Marker::Disc,
            false if is_pruned(trial) => Marker::Cross,
            false => Marker::Ring,
        };
        let is_best = has_best && rank < group_size;
        let share = if view.is_comparable() { rank as f64 / view.trials.len() as f64 } else { 0.5 };
        let colour = if is_best { BEST } else { rank_colour(share) };
        Some(Trial { index, value: last.value.filter(|it| it.is_finite())?, marker, colour })
    };
    view.ranked().into_iter().enumerate().rev().filter_map(trial).collect()
}

/// Returns the number and value of each complete trial, in their order. A complete group of seeds has
/// its mean, at its last trial. Trials that are not comparable have none.
fn ranked_values(view: &SweepView) -> Vec<Point> {
    if !view.is_comparable() {
        return Vec::new();
    }
    if view.mean_over_seeds.is_some() {
        let mut groups = view.seed_groups();
        groups.sort_by_key(|group| group.trials.end);
        let complete = groups.into_iter().filter(|group| group.is_complete);
        return complete.filter_map(|it| Some((it.trials.end as f64, it.value?.mean))).collect();
    }
    let point = |(index, trial): (usize, &TrialView)| {
        Some((index as f64 + 1.0, final_result(view, trial)?.value.filter(|it| it.is_finite())?))
    };
    view.trials.iter().enumerate().filter_map(point).collect()
}

/// Returns the picture of a sweep.
pub(crate) fn sweep(
    view: &SweepView,
    learning: &[TrialCurve],
    is_pruned: impl Fn(&TrialView) -> bool,
    wording: &Wording,
) -> Picture {
    let trials = trials(view, is_pruned);
    let groups = configurations(view, &trials);
    let keys = view.trials.iter().flat_map(|it| configuration(&it.values)).map(|(key, _)| key);
    let keys: BTreeSet<&String> = keys.collect();
    let bars = groups.iter().flat_map(|group| values_of(group));
    let parameters: Vec<_> =
        keys.into_iter().map(|key| Parameter::new(key, view).worded(wording)).collect();
    let metric = Parameter {
        key: wording.score(&view.metric, true),
        axis: Axis::of(trials.iter().map(|it| it.value).chain(bars), 7, LOGARITHMIC_FROM)
            .with_digits(wording.digits),
        values: trials.iter().map(|it| (it.index, it.value)).collect(),
    };
    let rows = 2 + parameters.len().div_ceil(SLICES_PER_ROW);
    let row = |index: usize| Region {
        left: 0.0,
        top: HEADING + ROW * index as f64,
        width: WIDTH,
        height: ROW,
    };
    let picture = Picture::new(WIDTH, HEADING + ROW * rows as f64);
    let mut plot =
        SweepPlot { picture, view, trials: &trials, groups: &groups, metric: &metric, wording };
    plot.heading();
    plot.learning(row(0).column(0, 2), learning);
    plot.best_so_far(row(0).column(1, 2));
    let columns = parameters.len().clamp(2, SLICES_PER_ROW);
    for (index, parameter) in parameters.iter().enumerate() {
        plot.slice(row(1 + index / columns).column(index % columns, columns), parameter);
    }
    plot.parallel(row(rows - 1), &parameters);
    plot.picture
}

struct SweepPlot<'a> {
    picture: Picture,
    view: &'a SweepView,
    trials: &'a [Trial],
    /// The same by configuration. The first trial of each stands for it.
    groups: &'a [Vec<&'a Trial>],
    metric: &'a Parameter,
    wording: &'a Wording,
}

impl SweepPlot<'_> {
    /// Draws the title and the legend.
    fn heading(&mut self) {
        let SweepView { name, goal, trials, .. } = self.view;
        let better = if *goal == SweepGoal::Maximize { "higher" } else { "lower" };
        let (name, count) = (shortened(&self.wording.name(name), 40), trials.len());
        let metric = &self.metric.key;
        let title = match self.view.is_comparable() {
            true => format!("{name}: {count} trials by {metric}, {better} is better"),
            false => format!("{name}: {count} trials whose {metric} is not comparable"),
        };
        self.picture.text((WIDTH / 2.0, 22.0), &title, TITLE, HPos::Center);
        let used = MARKERS.iter().filter(|(it, _)| self.trials.iter().any(|t| t.marker == *it));
        let entry = |(marker, text): &(Marker, &str)| Entry {
            line: Some(Stroke { is_dashed: *marker != Marker::Disc, ..Stroke::solid(GREY, 1.2) }),
            ..Entry::marker(text, *marker, GREY)
        };
        let mut entries: Vec<_> = used.map(entry).collect();
        if let Some(job) = self.view.best().and_then(|best| best.job) {
            let text = match self.view.mean_over_seeds {
                Some(seeds) => format!("best mean: the {seeds} seeds from job {job}"),
                None if self.view.tie_break.is_some() => format!("best of a tie: job {job}"),
                None => format!("best: job {job}"),
            };
            entries.push(Entry::line(&text, Stroke::solid(BEST, 4.0)));
        }
        if self.view.is_comparable() {
            entries.push(Entry::line("better", Stroke::solid(rank_colour(0.0), 4.0)));
            entries.push(Entry::line("worse", Stroke::solid(rank_colour(1.0), 4.0)));
        }
        let gap = 16.0;
        let mut x = (WIDTH - entries.iter().map(|entry| entry.width() + gap).sum::<f64>()) / 2.0;
        for entry in entries {
            entry.draw(&mut self.picture, (x, 52.0));
            x += entry.width() + gap;
        }
    }

    fn learning(&mut self, region: Region, curves: &[TrialCurve]) {
        let of = |trial: &&Trial| curves.iter().find(|curve| curve.trial == trial.index);
        let means =
            self.groups.iter().map(|it| mean_curve(&Vec::from_iter(it.iter().filter_map(of))));
        let means = Vec::from_iter(means);
        let points = || means.iter().flatten().flatten();
        let x = Axis::counting(points().map(|point| point.0).fold(0.0, f64::max), 7);
        let y = Axis::of(points().map(|point| point.1), 7, LOGARITHMIC_FROM)
            .with_digits(self.wording.digits);
        let mut name = self.metric.key.clone();
        if self.groups.iter().any(|group| group.len() > 1) {
            name += ", mean and SD over seeds";
        }
        let panel =
            Panel::draw(&mut self.picture, region, (&self.wording.name("step"), &x), (&name, &y));
        for (group, [mean, low, high]) in self.groups.iter().zip(&means) {
            let trial = group[0];
            if group.len() > 1 {
                self.picture.band([low, high].map(|edge| panel.all(edge).collect()), trial.colour);
            }
            self.picture.line(panel.all(mean), trial.stroke());
            if let Some(end) = panel.all(mean).last() {
                self.picture.marker(end, trial.marker, trial.colour);
            }
        }
    }

    /// Draws the value of each trial, and a line at the best complete one so far.
    fn best_so_far(&mut self, region: Region) {
        let count = self.view.trials.len() as f64;
        let x = Axis::counting(count, 7);
        let best = if self.view.mean_over_seeds.is_some() { "best mean" } else { "best" };
        let name = match self.view.is_comparable() {
            true => format!("{}, and {best} so far", self.metric.key),
            false => self.metric.key.clone(),
        };
        let panel = Panel::draw(
            &mut self.picture,
            region,
            (&self.wording.name("trial"), &x),
            (&name, &self.metric.axis),
        );
        let better = if self.view.goal == SweepGoal::Maximize { f64::max } else { f64::min };
        let mut line: Vec<Point> = Vec::new();
        for (number, value) in ranked_values(self.view) {
            let before = line.last().map_or(value, |point| point.1);
            line.extend([(number, before), (number, better(before, value))]);
        }
        line.extend(line.last().map(|point| (count, point.1)));
        self.picture.line(panel.all(&line), Stroke::solid(GREY, 1.5));
        for trial in self.trials {
            let at = panel.at((trial.index as f64 + 1.0, trial.value));
            self.picture.marker(at, trial.marker, trial.colour);
        }
    }

    /// Draws the value over a parameter.
    fn slice(&mut self, region: Region, parameter: &Parameter) {
        let [x, y] = [parameter, self.metric].map(|it| (it.key.as_str(), &it.axis));
        let panel = Panel::draw(&mut self.picture, region, x, y);
        for group in self.groups {
            let trial = group[0];
            let Some(x) = parameter.values.get(&trial.index) else { continue };
            let [mean, low, high] = values_of(group).map(|y| panel.at((*x, y)));
            if group.len() > 1 {
                self.picture.error_bar([low, high], trial.colour);
            }
            self.picture.marker(mean, trial.marker, trial.colour);
        }
    }

    /// Draws a line for each configuration through its values, from the parameters to the metric.
    fn parallel(&mut self, region: Region, parameters: &[Parameter]) {
        let axes: Vec<&Parameter> = parameters.iter().chain([self.metric]).collect();
        let gap = (region.width - 220.0) / (axes.len().max(2) - 1) as f64;
        let x = |axis: usize| region.left + 110.0 + gap * axis as f64;
        let y = |place: f64| region.top + region.height - 20.0 - place * (region.height - 60.0);
        for group in self.groups {
            let line = axes.iter().enumerate().filter_map(|(index, it)| {
                let values = group.iter().map(|trial| it.values.get(&trial.index).copied());
                let [mean, ..] = mean_with_spread(&values.collect::<Option<Vec<_>>>()?);
                Some((x(index), y(it.axis.place(mean))))
            });
            self.picture.line(line, group[0].stroke());
        }
        let characters = |width: f64| (width / CHARACTER) as usize;
        for (index, Parameter { key, axis, .. }) in axes.iter().enumerate() {
            let x = x(index);
            self.picture.line([(x, y(0.0)), (x, y(1.0))], Stroke::solid(INK, 1.0));
            let title = axis.title(key, characters(gap.min(220.0)));
            self.picture.text((x, y(1.0) - 18.0), &title, LABEL + 1.0, HPos::Center);
            // The labels of the outer axes stand where no line is.
            let (side, align) = if index == 0 { (-1.0, HPos::Right) } else { (1.0, HPos::Left) };
            for ((value, _), label) in axis.ticks.iter().zip(axis.labels(characters(100.0))) {
                let y = y(axis.place(*value));
                self.picture.line([(x, y), (x + 4.0 * side, y)], Stroke::solid(INK, 1.0));
                self.picture.text((x + 8.0 * side, y), &label, LABEL, align);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::RungResult;

    use super::*;
    use crate::output::tests::views;

    fn halved(values: [f64; 3]) -> SweepView {
        let trial = |(rung, value): (u32, f64)| TrialView {
            job: None,
            values: [("r".to_owned(), rung.to_string())].into(),
            results: vec![RungResult { rung, step: 10, value: Some(value), eval_loss: None }],
            excluded: None,
        };
        let trials = [0, 1, 2].into_iter().zip(values).map(trial).collect();
        let rungs = vec![0.25, 0.5, 1.0];
        SweepView { trials, rungs, ..views::unranked_sweep() }
    }

    #[test]
    fn pruned_and_unfinished_trials_have_markers_of_their_own() {
        let (view, is_pruned) = (halved([1.0, 2.0, 3.0]), |it: &TrialView| it.values["r"] == "0");
        let markers: Vec<_> = trials(&view, is_pruned).iter().map(|it| it.marker).collect();
        assert_eq!(markers, [Marker::Cross, Marker::Ring, Marker::Disc]);
        let picture = sweep(&view, &[], is_pruned, &Wording::default());
        assert!(MARKERS.iter().all(|(_, text)| picture.texts().contains(text)));
    }

    #[test]
    fn the_best_so_far_is_made_of_what_the_sweep_ranks() {
        let mut view = halved([1.0, 2.0, 0.5]);
        assert_eq!(ranked_values(&view), [(3.0, 0.5)]);
        view.rungs = vec![1.0];
        view.mean_over_seeds = Some(2);
        assert_eq!(ranked_values(&view), [(2.0, 1.5)]);
    }

    #[test]
    fn trials_that_are_not_comparable_are_neither_better_nor_worse() {
        let mut view = halved([1.0, 2.0, 3.0]);
        view.note = Some(fleetune_shared::sweep_ranking::UNLIKE_ROWS.into());
        assert!(ranked_values(&view).is_empty());
        let picture = sweep(&view, &[], |_| true, &Wording::default());
        for word in ["better", "worse", "best"] {
            assert!(!picture.texts().iter().any(|it| it.contains(word)), "{word}");
        }
    }

    #[test]
    fn seeds_are_one_curve_with_a_band_and_no_parameter() {
        let mut view = halved([1.0, 3.0, 5.0]);
        view.rungs = vec![1.0];
        for (trial, (r, seed)) in view.trials.iter_mut().zip([("4", "1"), ("4", "2"), ("8", "1")]) {
            trial.values = [("r".into(), r.into()), ("seed".into(), seed.into())].into();
        }
        let curve = |trial, points: &[Point]| TrialCurve { trial, points: points.into() };
        let curves = [curve(0, &[(5.0, 1.0), (9.0, 1.0)]), curve(1, &[(5.0, 3.0)])];
        let [mean, _, high] = mean_curve(&curves.each_ref());
        assert_eq!((mean, high), (vec![(5.0, 2.0)], vec![(5.0, 2.0 + 2_f64.sqrt())]));

        let picture = sweep(&view, &curves, |_| false, &Wording::default());
        let bands =
            picture.shapes.iter().filter(|it| matches!(it, super::super::picture::Shape::Band(..)));
        assert_eq!(bands.count(), 1);
        assert!(!picture.texts().contains(&"seed"), "{:?}", picture.texts());
    }

    #[test]
    fn the_best_trial_is_drawn_at_its_own_value_and_the_best_mean_at_the_mean() {
        let mut view = halved([0.0; 3]);
        view.rungs = vec![1.0];
        let trial = |(r, seed, value): (&str, &str, f64)| TrialView {
            job: None,
            values: [("r".into(), r.into()), ("seed".into(), seed.into())].into(),
            results: vec![RungResult { rung: 0, step: 10, value: Some(value), eval_loss: None }],
            excluded: None,
        };
        view.trials =
            [("4", "1", 1.0), ("4", "2", 5.0), ("8", "1", 2.0), ("8", "2", 2.5)].map(trial).into();
        let drawn = |view: &SweepView| {
            let trials = trials(view, |_| false);
            let point = |group: &Vec<&Trial>| (values_of(group)[0], group[0].colour == BEST);
            Vec::from_iter(configurations(view, &trials).iter().map(point))
        };
        assert_eq!(drawn(&view), [(2.25, false), (3.0, false), (1.0, true)]);
        view.mean_over_seeds = Some(2);
        assert_eq!(drawn(&view), [(3.0, false), (2.25, true)]);
    }

    #[test]
    fn the_overview_takes_labels_and_digits() {
        let wording = Wording::of(&[("r", "Rank"), ("loss", "NLL")], Some(2));
        let picture = sweep(&halved([1.0, 2.0, 3.0]), &[], |_| true, &wording);
        for text in ["Rank", "NLL", "1.50", "tone: 3 trials by NLL, lower is better"] {
            assert!(picture.texts().contains(&text), "{text}: {:?}", picture.texts());
        }
    }

    #[test]
    fn results_that_are_nearly_equal_are_told_apart() {
        let picture = sweep(
            &halved([9.714_464_37, 9.714_464_5, 9.714_464_75]),
            &[],
            |_| true,
            &Wording::default(),
        );
        assert!(picture.texts().contains(&"9.7144645"), "{:?}", picture.texts());
    }
}
