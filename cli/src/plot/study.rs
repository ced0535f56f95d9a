//! Figure for a paper: the mean score over one key, with a line for each value of the others, error
//! bars, and the baselines.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_scheduler::compare::Spread;
use fleetune_scheduler::compare::study::{Baseline, Configuration, Study, with_marks};
use plotters::style::RGBColor;
use plotters::style::text_anchor::HPos;
use serde_json::{Map, Value};

use super::axis::Axis;
use super::legend::{ENTRY_HEIGHT, Entry};
use super::panel::{Panel, Region};
use super::parameter::Parameter;
use super::picture::{CHARACTER, GREY, LABEL, Marker, Picture, Stroke, colour};
use crate::output::{Labels, Wording, value_text};

/// Sizes in pixels.
const CHART: Region = Region { left: 0.0, top: 0.0, width: 560.0, height: 420.0 };
/// Distance between the points of neighbouring lines, so that their error bars stay apart.
const DODGE: f64 = 6.0;
/// Most lines, and most characters in the name of a line or a baseline.
const LINES_MAX: usize = 12;
const LABEL_CHARS_MAX: usize = 48;
/// Markers tell the lines apart in black and white.
const MARKERS: [Marker; 3] = [Marker::Disc, Marker::Ring, Marker::Cross];

/// Configurations that differ only in the key of the horizontal axis.
struct Line {
    /// Values of the keys that tell the lines apart.
    values: Map<String, Value>,
    /// Indices of the configurations.
    members: Vec<usize>,
}

/// Returns the figure of a study's main score over `key`.
///
/// # Errors
/// A message if the configurations do not differ in `key`, or would make too many lines.
pub(crate) fn study(study: &Study, key: &str, wording: &Wording) -> Result<Picture, String> {
    if !study.keys.iter().any(|own| own == key) {
        let known = study.keys.join("`, `");
        return Err(match study.keys.len() {
            0 => "the complete trials differ in no key but `seed`".into(),
            _ => format!("the complete trials do not differ in `{key}`, expected one of `{known}`"),
        });
    }
    let score = &study.columns[0];
    let scored = study.configurations.iter().filter(|it| it.scores.contains_key(score));
    let configurations = Vec::from_iter(scored);
    let lines = lines(&configurations, &study.keys, key);
    if lines.len() > LINES_MAX {
        let count = lines.len();
        return Err(format!("the other keys make {count} lines, expected at most {LINES_MAX}"));
    }
    let texts = configurations.iter().map(|it| value_text(it.values.get(key).unwrap_or_default()));
    let texts = Vec::from_iter(texts);
    let x = Parameter::of(key, texts.iter().enumerate().collect()).worded(wording);
    let spreads = Vec::from_iter(configurations.iter().map(|it| it.scores[score]));
    let baselines = study.baselines.iter().filter_map(|it| Some((it, *it.scores.get(score)?)));
    let baselines = Vec::from_iter(baselines);
    let ends = spreads.iter().flat_map(bar).chain(baselines.iter().map(|it| it.1));
    let y = Axis::of(ends, 7, f64::INFINITY).with_digits(wording.digits);

    let mut picture = Picture::new(CHART.width, CHART.height);
    let title = title(wording.score(score, true), &spreads);
    let panel = Panel::draw(&mut picture, CHART, (&x.key, &x.axis), (&title, &y));
    let labels = draw_baselines(&mut picture, &panel, &baselines, &lines, wording);
    let (mut legend, names) = (Vec::new(), labels_of(lines.iter().map(|it| &it.values), wording));
    for (index, line) in lines.iter().enumerate() {
        let (colour, marker) = (colour(index, lines.len()), MARKERS[index % MARKERS.len()]);
        let shift = (index as f64 - (lines.len() - 1) as f64 / 2.0) * DODGE;
        let mut members = line.members.clone();
        members.sort_by(|a, b| x.values[a].total_cmp(&x.values[b]));
        let at = |member: usize, value: f64| {
            let (left, top) = panel.at((x.values[&member], value));
            (left + shift, top)
        };
        let stroke = Stroke::solid(colour, 2.0);
        picture.line(members.iter().map(|it| at(*it, spreads[*it].mean)), stroke);
        for member in members {
            if spreads[member].std.is_some() {
                picture.error_bar(bar(&spreads[member]).map(|end| at(member, end)), colour);
            }
            picture.marker(at(member, spreads[member].mean), marker, colour);
        }
        let name =
            if names[index].is_empty() { wording.name("fine-tuned") } else { names[index].clone() };
        let marks = line.members.iter().flat_map(|it| &configurations[*it].marks);
        let name = with_marks(&name, &marks.cloned().collect());
        legend.push(Entry { marker: Some((marker, colour)), ..Entry::line(&name, stroke) });
    }
    picture.width =
        (CHART.width + labels).max(legend.iter().map(Entry::width).fold(0.0, f64::max) + 70.0);
    let (mut left, mut top) = (60.0, CHART.height + 4.0);
    for entry in legend {
        if left > 60.0 && left + entry.width() > picture.width {
            (left, top) = (60.0, top + ENTRY_HEIGHT);
        }
        entry.draw(&mut picture, (left, top));
        left += entry.width() + 20.0;
    }
    picture.height = top + ENTRY_HEIGHT;
    Ok(picture)
}

/// Divides the configurations by the keys that `key` leaves open. One that follows from it, such as a
/// `lora_alpha` that is tied to `r`, would give each point a line of its own.
fn lines(configurations: &[&Configuration], keys: &[String], key: &str) -> Vec<Line> {
    let is_open = |other: &&String| {
        let mut seen = BTreeMap::new();
        configurations.iter().any(|it| {
            let [own, other] = [key, other.as_str()].map(|name| it.values.get(name));
            *seen.entry(own.map(Value::to_string)).or_insert(other) != other
        })
    };
    let open = Vec::from_iter(keys.iter().filter(is_open));
    let mut lines: Vec<Line> = Vec::new();
    for (index, configuration) in configurations.iter().enumerate() {
        let mut values = configuration.values.clone();
        values.retain(|key, _| open.contains(&key));
        match lines.iter_mut().find(|line| line.values == values) {
            Some(line) => line.members.push(index),
            None => lines.push(Line { values, members: vec![index] }),
        }
    }
    lines
}

/// Returns the ends of the error bar: one standard deviation on each side of the mean.
fn bar(spread: &Spread) -> [f64; 2] {
    [-1.0, 1.0].map(|side| spread.mean + side * spread.std.unwrap_or_default())
}

fn title(score: String, spreads: &[Spread]) -> String {
    let seeds = spreads.iter().map(|it| it.n);
    match (seeds.clone().min(), seeds.max()) {
        (_, None | Some(1)) => score,
        (Some(least), Some(most)) if least < most => {
            format!("{score}, mean and SD of {least} to {most} seeds")
        }
        (_, Some(seeds)) => format!("{score}, mean and SD of {seeds} seeds"),
    }
}

/// Names each set of values; an empty one gets an empty name. Numbers are rounded unless two sets would then
/// look the same.
fn labels_of<'a>(
    all: impl Iterator<Item = &'a Map<String, Value>>,
    wording: &Wording,
) -> Vec<String> {
    let exact =
        |value: &Value| if value.is_number() { value.to_string() } else { value_text(value) };
    let (mut rounded, mut whole) = (Vec::new(), Vec::new());
    for values in all {
        rounded.push(BTreeMap::from_iter(
            values.iter().map(|(key, it)| (key.clone(), value_text(it))),
        ));
        whole.push(BTreeMap::from_iter(values.iter().map(|(key, it)| (key.clone(), exact(it)))));
    }
    let stay_apart = BTreeSet::from_iter(&rounded).len() == BTreeSet::from_iter(&whole).len();
    Labels::new(if stay_apart { &rounded } else { &whole }, wording).fitted(LABEL_CHARS_MAX)
}

/// Draws a dashed line for each baseline, in the colour of the only line that began with that base.
/// Its name stands to the right of the chart. Returns the width of these names.
fn draw_baselines(
    picture: &mut Picture,
    panel: &Panel<'_>,
    baselines: &[(&Baseline, f64)],
    lines: &[Line],
    wording: &Wording,
) -> f64 {
    let mut baselines = baselines.to_vec();
    baselines.sort_by(|a, b| a.1.total_cmp(&b.1));
    let (mut below, mut width) = (f64::INFINITY, 0.0_f64);
    let names = labels_of(baselines.iter().map(|it| &it.0.values), wording);
    for ((baseline, value), name) in baselines.into_iter().zip(names) {
        let colour = colour_of_base(baseline, lines);
        let [start, end] = panel.level(value);
        picture.line([start, end], Stroke { is_dashed: true, ..Stroke::solid(colour, 1.2) });
        // Close values get their names one above the other, each with a line to its level.
        below = end.1.min(below - LABEL - 2.0);
        picture.line([end, (end.0 + 12.0, below)], Stroke::solid(colour, 1.0));
        let name = format!("{name} {}", wording.marked(&baseline.name, &baseline.marks));
        picture.text((end.0 + 16.0, below), name.trim(), LABEL, HPos::Left);
        width = width.max(name.chars().count() as f64 * CHARACTER + 8.0);
    }
    width
}

fn colour_of_base(baseline: &Baseline, lines: &[Line]) -> RGBColor {
    let is_own = |line: &Line| {
        !baseline.values.is_empty()
            && baseline
                .values
                .iter()
                .all(|(key, it)| line.values.get(key).is_none_or(|own| own == it))
    };
    let own = Vec::from_iter((0..lines.len()).filter(|index| is_own(&lines[*index])));
    if let [only] = own[..] { colour(only, lines.len()) } else { GREY }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::JobId;
    use serde_json::json;

    use super::*;

    #[test]
    fn lines_whose_numbers_round_alike_have_different_names() {
        let values =
            [0.123_451, 0.123_452].map(|it| Map::from_iter([("beta".to_owned(), json!(it))]));
        assert_eq!(
            labels_of(values.iter(), &Wording::default()),
            ["beta=0.123451", "beta=0.123452"]
        );
    }

    fn models_by_ranks() -> Study {
        let mut all = Vec::new();
        for (model, r) in [("org/a", 4), ("org/a", 8), ("org/b", 4), ("org/b", 8)] {
            let values = json!({"model_name_or_path": model, "r": r, "lora_alpha": 2 * r});
            let scores = [0.5, 0.75].map(|value| [("acc@t".to_owned(), value)].into());
            let members = scores.iter().map(|it| (JobId(1), it));
            all.push(Configuration::of(values.as_object().unwrap().clone(), members));
        }
        let values = Map::from_iter([("model_name_or_path".to_owned(), json!("org/b"))]);
        let (name, scores) = ("base, 6-shot".into(), [("acc@t".to_owned(), 0.25)].into());
        let base = Baseline::new(name, values, JobId(2), scores);
        Study::new(vec!["acc@t".into()], all, vec![base])
    }

    #[test]
    fn a_figure_takes_labels_and_digits() {
        let labels = [
            ("r", "Rank"),
            ("acc", "Accuracy"),
            ("b", "Big"),
            ("base, 6-shot", "6-shot"),
            ("r:4", "low"),
        ];
        let picture = study(&models_by_ranks(), "r", &Wording::of(&labels, Some(2))).unwrap();
        let texts = picture.texts();
        for text in ["Rank", "low", "Accuracy, mean and SD of 2 seeds", "Big", "Big 6-shot", "0.50"]
        {
            assert!(texts.contains(&text), "{text}: {texts:?}");
        }
    }

    #[test]
    fn each_model_has_a_line_and_a_tied_key_has_none() {
        let picture = study(&models_by_ranks(), "r", &Wording::default()).unwrap();
        let texts = picture.texts();
        for text in ["a", "b", "b base, 6-shot", "test acc, mean and SD of 2 seeds"] {
            assert!(texts.contains(&text), "{texts:?}");
        }
        assert!(texts.iter().all(|text| !text.contains("lora_alpha")), "{texts:?}");
        let refusal = study(&models_by_ranks(), "seed", &Wording::default()).err().unwrap();
        assert!(refusal.ends_with("`model_name_or_path`, `lora_alpha`, `r`"), "{refusal}");
    }
}
