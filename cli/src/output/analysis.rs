//! Error analysis of one model: its scores, its classes and a list of its answers.

use std::collections::BTreeMap;

use fleetune_analysis::contrast::Contrast;
use fleetune_analysis::score::{LabelTable, Rating, Score, Summary};
use fleetune_analysis::selection::RowOrder;
use fleetune_analysis::statistics::Estimate;
use fleetune_analysis::surest::SurestRows;
use fleetune_analysis::{Class, Confusion, Difference, Labels, Page};
use fleetune_scheduler::compare::direction::Directions;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::answer_rows::{paragraphs, row_number};
use super::{Field, Section, Show, Style, Table, sanitize_line, shortened, to_json};

/// Characters of a name or a label in a table.
const ANSWER_CHARS: usize = 40;
const ABOUT_THESE_WEIGHTS: &str = "this test compares one run of each recipe, and another seed \
    may change the outcome; `fleetune compare` tests recipes that ran with several seeds";

/// `answers` prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ErrorAnalysis {
    /// The analysed model.
    pub(crate) name: String,
    pub(crate) analysis: Summary,
    /// The [`analysis`](#error-analysis) of the base.
    pub(crate) base: Option<Summary>,
    /// The model that `difference` and `contrasts` compare with.
    pub(crate) against: String,
    /// With `--against`, the [`analysis`](#error-analysis) of that model, unless it is the base.
    pub(crate) other: Option<Summary>,
    /// [The difference](#difference-between-two-models) from that model.
    pub(crate) difference: Option<Difference>,
    /// [The tests](#test-of-a-score) against that model: of the main score or `--metric`, and for
    /// labels also of accuracy and `macro_f1`.
    pub(crate) contrasts: Vec<Contrast>,
    /// The score that chooses and orders `rows`, or `null` for the order of the file.
    pub(crate) listed_by: Option<String>,
    #[serde(flatten)]
    pub(crate) page: Page,
    /// Heading of the list, such as `wrong answers`.
    #[serde(skip)]
    pub(crate) listed: String,
    /// Maximum number of classes in the table; half as many mistakes are shown.
    #[serde(skip)]
    pub(crate) classes_max: usize,
}

fn text(text: &str) -> String {
    if text.trim().is_empty() {
        "(empty)".into()
    } else {
        shortened(&sanitize_line(text.trim()), ANSWER_CHARS)
    }
}

fn number(value: f64) -> Field {
    format!("{value:.4}").into()
}

impl ErrorAnalysis {
    /// Returns the heading of a list in the order of `score`, with the direction of a scorer.
    pub(crate) fn heading_by(
        score: &Score<'_>,
        order: RowOrder,
        directions: &Directions,
    ) -> String {
        let end = if order == RowOrder::Worst { "worst" } else { "best" };
        let heading = format!("{end} answers by {}", text(score.name()));
        if score.is_of_verdicts() {
            return heading;
        }
        let better = if directions.is_higher_better(score) { "higher" } else { "lower" };
        format!("{heading}, taking {better} as better")
    }

    /// Returns the scores, with the accuracy by probability if the answers have one.
    pub(crate) fn totals(&self, style: Style) -> String {
        let surest = (!self.analysis.surest.is_empty()).then(|| self.surest(style));
        Vec::from_iter(std::iter::once(self.scores(style)).chain(surest)).join("\n\n")
    }

    fn scores(&self, style: Style) -> String {
        let base = self.base.iter().map(|base| ("base", base));
        let other = self.other.iter().map(|other| (&*self.against, other));
        let models = Vec::from_iter(base.chain(other).chain([(&*self.name, &self.analysis)]));
        // A scorer's 1 need not mean right: it may be graded, or count errors.
        let has_scorers = models.iter().flat_map(|(_, it)| &it.metrics).any(|it| !it.of_verdicts);
        let rows = if has_scorers { ">rows" } else { ">right" };
        let mut table = Table::new(style, &["model", "metric", ">score", rows, "95 % interval"]);
        let mark = |(model, summary): &(&str, &Summary)| {
            Some(format!("{}: {}", text(model), summary.mark.as_ref()?))
        };
        let marks = Vec::from_iter(models.iter().filter_map(mark));
        let tool_use = |(model, summary): &(&str, &Summary)| {
            Some(format!("{} with tools: {}", text(model), summary.tools.as_ref()?))
        };
        let uses = Vec::from_iter(models.iter().filter_map(tool_use));
        for (model, summary) in models {
            for Rating { name, estimate, of_verdicts, .. } in &summary.metrics {
                let Estimate { value, rows, right, low, high } = *estimate;
                let right = match right {
                    Some(ones) if !of_verdicts => format!("{ones} of {rows} score 1"),
                    Some(right) if has_scorers => format!("{right} of {rows} right"),
                    Some(right) => format!("{right} of {rows}"),
                    None if rows < summary.analysis.rows => format!("{rows} scored"),
                    None => String::new(),
                };
                let interval = low.zip(high).map(|(low, high)| format!("{low:.4} to {high:.4}"));
                table.row([
                    text(model).into(),
                    text(name).into(),
                    number(value),
                    right.into(),
                    interval.unwrap_or_default().into(),
                ]);
            }
        }
        let mut lines = vec![table.text("these answers have no verdicts")];
        lines.extend(marks);
        lines.extend(uses);
        if self.has_label_sets() && self.analysis.analysis.labels.is_some() {
            lines.push("macro_f1 takes each whole set of labels for one class".into());
        }
        lines.extend(self.baselines());
        let (name, against) = (text(&self.name), text(&self.against));
        let finding =
            |it: &Contrast| format!("{name} against {against}: {}", sanitize_line(&it.text));
        lines.extend(self.contrasts.iter().map(finding));
        if self.other.is_some() && !self.contrasts.is_empty() {
            lines.push(ABOUT_THESE_WEIGHTS.into());
        }
        lines.join("\n")
    }

    fn has_label_sets(&self) -> bool {
        self.analysis.metrics.iter().any(|it| it.label_sets.is_some())
    }

    /// Returns a line for each trivial way to answer.
    fn baselines(&self) -> impl Iterator<Item = String> {
        let mut all = BTreeMap::<&'static str, Vec<String>>::new();
        for Rating { name, baselines, .. } in &self.analysis.metrics {
            for it in baselines {
                all.entry(it.name).or_default().push(format!("{} {:.4}", text(name), it.value));
            }
        }
        all.into_iter().map(|(name, scores)| {
            format!("trivial answer, always the {}: {}", name.replace('_', " "), scores.join(", "))
        })
    }

    fn surest(&self, style: Style) -> String {
        let mut table = Table::new(style, &["surest", ">rows", ">probability from", ">accuracy"]);
        for &SurestRows { percent, rows, probability_min, accuracy } in &self.analysis.surest {
            let [share, rows] = [format!("{percent} %"), rows.to_string()].map(Field::from);
            table.row([share, rows, number(probability_min), number(accuracy)]);
        }
        table.text("")
    }

    fn label_sets(&self, name: &str, sets: &LabelTable, style: Style) -> String {
        let LabelTable { averages, classes } = sets;
        format!(
            "{}: micro F1 {:.4}, macro F1 over labels {:.4}, samples F1 {:.4}\n{}",
            text(name),
            averages.micro_f1,
            averages.macro_f1,
            averages.samples_f1,
            self.classes(classes, ["label", "labels"], style)
        )
    }

    fn classes(&self, classes: &[Class], [noun, plural]: [&str; 2], style: Style) -> String {
        let mut table = Table::new(style, &[noun, ">precision", ">recall", ">F1", ">support"]);
        for Class { label, precision, recall, f1, support, .. } in
            classes.iter().take(self.classes_max)
        {
            let [precision, recall, f1] = [*precision, *recall, *f1].map(number);
            table.row([text(label).into(), precision, recall, f1, support.to_string().into()]);
        }
        match (self.classes_max, classes.len()) {
            (shown, all) if shown < all => {
                format!("{}\nthe {shown} worst of {all} {plural}", table.text(""))
            }
            _ => table.text(""),
        }
    }

    fn mistakes(&self, labels: &Labels, style: Style) -> String {
        let mut table = Table::new(style, &[">rows", "expected", "confused with"]);
        for Confusion { expected, answer, count, .. } in
            labels.confusions.iter().take(self.classes_max / 2)
        {
            table.row([count.to_string(), text(expected), text(answer)].map(Field::from));
        }
        let confusions = table.text("no label is confused with another");
        let strays = labels.no_label_answers.iter().take(3);
        let strays =
            Vec::from_iter(strays.map(|it| format!("`{}` ({})", text(&it.answer), it.count)));
        match labels.no_label {
            0 => confusions,
            count => format!(
                "{confusions}\nanswers that are no label: {count}, such as {}",
                strays.join(", ")
            ),
        }
    }

    fn rows(&self, style: Style) -> String {
        let Page { total, common, rows, .. } = &self.page;
        let among = match common {
            None => String::new(),
            Some(1) => ", among 1 common row".into(),
            Some(rows) => format!(", among {rows} common rows"),
        };
        let shown = if rows.len() < *total {
            format!("the first {} of ", rows.len())
        } else {
            String::new()
        };
        let heading = format!("{}: {shown}{total}{among}", self.listed);
        Vec::from_iter(std::iter::once(heading).chain(paragraphs(rows, style))).join("\n\n")
    }
}

impl Show for ErrorAnalysis {
    fn table(&self, style: Style) -> String {
        let mut parts = vec![self.scores(style)];
        if self.classes_max > 0 {
            parts.extend((!self.analysis.surest.is_empty()).then(|| self.surest(style)));
            let Summary { analysis, metrics, .. } = &self.analysis;
            let of_sets =
                |it: &Rating| Some(self.label_sets(&it.name, it.label_sets.as_ref()?, style));
            parts.extend(metrics.iter().filter_map(of_sets));
            if !self.has_label_sets()
                && let Some(labels) = &analysis.labels
            {
                parts.extend([
                    self.classes(&labels.classes, ["class", "classes"], style),
                    self.mistakes(labels, style),
                ]);
            }
        }
        parts.push(self.rows(style));
        parts.join("\n\n")
    }

    fn json(&self) -> Value {
        to_json(self)
    }

    fn quiet(&self) -> String {
        Vec::from_iter(self.page.rows.iter().map(row_number)).join("\n")
    }
}

pub(crate) const ANALYSIS: Section = Section::of::<ErrorAnalysis>("### Error analysis");
