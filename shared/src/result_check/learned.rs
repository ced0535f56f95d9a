//! Whether the answers of a result beat those that need no training: the base's, and trivial ones.

use fleetune_analysis::commonest::Commonest;
use fleetune_analysis::labels::MACRO_F1;
use fleetune_analysis::score::Score;
use fleetune_analysis::scores::TextMetric;
use fleetune_analysis::{Class, Labels, Share};

use super::causes::{gain, is_clearly_better};
use super::comparison::{Baseline, Comparison, Untrained};
use super::evidence::{Finding, Tally};
use super::records::{Kept, Record, RunAnswers};
use crate::Recipe;
use crate::recipe::{eval_metric_name, task_metrics};

/// Fewest rows of other classes from which a classifier that gives one class to all rows is bad. A weak model can
/// miss so few rows by chance, but with a rare class this is the likeliest fault, and a small data set has no more.
const OTHER_ROWS_MIN: usize = 2;
/// The same for a classifier that gives other classes too, but never rightly. A good model, which finds 65 % of the
/// rows, misses three of three in 4 % of samples.
const MISSED_ROWS_MIN: usize = 3;

type Rule = fn(&Recipe, &Kept, &Kept) -> Option<Comparison>;
const RULES: [Rule; 4] = [of_verdicts, of_calls, of_json, of_scorer];

/// Returns the worst comparison that the answers allow.
pub(super) fn worst(recipe: &Recipe, answers: &RunAnswers) -> Option<Comparison> {
    let compare = |rule: &Rule| {
        let of = |own: &Kept| rule(recipe, own, &answers.base);
        Comparison::or_if_bad(of(answers.held_out()), || answers.with_trained().and_then(of))
    };
    // Of equal findings, this takes the first.
    RULES.iter().filter_map(compare).rev().max_by_key(|it| it.finding)
}

/// Returns whether all answers together leave doubt, so that more could show a bad result.
pub(super) fn is_open(recipe: &Recipe, answers: &RunAnswers) -> bool {
    let mut found = RULES.iter().filter_map(|rule| rule(recipe, &answers.own, &answers.base));
    found.any(|it| it.finding == Finding::Doubt)
}

/// Returns the name in `eval` of the score that selects the best model.
pub(super) fn selecting(recipe: &Recipe) -> String {
    let metric = eval_metric_name(&recipe.evaluation.best.metric);
    task_metrics().find(|(name, _)| *name == metric).map_or(metric, |(_, own)| own.to_owned())
}

/// Returns whether the answers are to a file of tasks. A run may only watch these, so that they need not improve
/// unless they select the best model.
fn has_own_tasks(recipe: &Recipe) -> bool {
    recipe.evaluation.tasks.as_ref().is_some_and(|it| it.file().is_some())
}

fn trivial(score: &Score<'_>) -> impl Iterator<Item = Baseline> {
    score.baselines().iter().map(|it| Baseline::exact(Untrained::trivial(it.name), it.value))
}

/// Compares the share of right answers, if they are labels or that share selects the best model.
fn of_verdicts(recipe: &Recipe, own: &Kept, base: &Kept) -> Option<Comparison> {
    let analysis = own.scored.analysis();
    let metric = analysis.metric?;
    let is_selecting = Score::named(&own.scored, &selecting(recipe))
        .is_ok_and(|it| [metric.name(), MACRO_F1].contains(&it.name()));
    if !is_selecting && (analysis.labels.is_none() || has_own_tasks(recipe)) {
        return None;
    }
    let tally = |it: &Share| Tally { right: it.right as f64, rows: it.rows as f64 };
    let start = base.scored.analysis().scores.get(&metric).map(tally).unwrap_or_default();
    let score = Score::named(&own.scored, metric.name()).ok()?;
    let baseline = trivial(&score).fold(Baseline::of_start(start), Baseline::or_higher);
    let mut found = Comparison::of(metric.name(), tally(analysis.scores.get(&metric)?), baseline);
    if let Some(labels) = &analysis.labels {
        let finds_one = labels.classes.iter().filter(|it| it.recall > 0.0).count() == 1;
        let rows: usize = labels.classes.iter().map(|it| it.support).sum();
        found.finds_one_class = finds_one && 2 * labels.no_label < rows;
        if finds_one && misses_enough_rows(labels) {
            found.finding = Finding::Bad;
        } else if baseline.source != Untrained::Start {
            found.finding = by_classes(labels, found.finding);
        }
    }
    Some(found)
}

/// Returns whether the classes that a result never finds have enough rows to call the result bad.
fn misses_enough_rows(labels: &Labels) -> bool {
    let classes = &labels.classes;
    let rows: usize = classes.iter().map(|it| it.support).sum();
    let missed: usize = classes.iter().filter(|it| it.recall == 0.0).map(|it| it.support).sum();
    let is_given_to_all = |it: &Class| {
        it.recall == 1.0 && (it.support as f64 / it.precision).round() as usize == rows
    };
    missed >= if classes.iter().any(is_given_to_all) { OTHER_ROWS_MIN } else { MISSED_ROWS_MIN }
}

/// Corrects a finding `by_accuracy`, which says little if one class is large. With labels at 9 to 1, a model that
/// finds the small class can be less accurate than the trivial answer.
fn by_classes(labels: &Labels, by_accuracy: Finding) -> Finding {
    let classes = &labels.classes;
    // Answers that ignore the question have a mean recall of 1 / classes. Small classes decide its noise.
    let count = classes.len() as f64;
    let recall = classes.iter().map(|it| it.recall).sum::<f64>() / count;
    let rows = count * count / classes.iter().map(|it| 1.0 / it.support as f64).sum::<f64>();
    Tally::with_mean(recall, rows).against(1.0 / count).min(by_accuracy)
}

fn of_calls(recipe: &Recipe, own: &Kept, base: &Kept) -> Option<Comparison> {
    let [own, base] = [own, base].map(|kept| {
        let calls = kept.replies.iter().filter(|it| it.expected_tool_calls.is_some());
        Tally::of(calls.filter_map(|it| it.correct).map(f64::from))
    });
    (own.rows > 0.0 && !has_own_tasks(recipe))
        .then(|| Comparison::of("share of right calls", own, Baseline::of_start(base)))
}

/// Returns whether an expected answer is a JSON object or list, perhaps in a code block. A number is only text.
#[must_use]
pub fn is_json_answer(expected: &str) -> bool {
    expected.trim_start().starts_with(['{', '[', '`'])
        && TextMetric::JsonFields.score("", &[expected]).is_ok()
}

/// Returns the F1 of the fields of `answer`; `None` unless the row has a verdict and expects JSON.
fn json_score(row: &Record, answer: &str) -> Option<f64> {
    let is_json = row.expected_tool_calls.is_none() && is_json_answer(row.expected());
    row.correct.filter(|_| is_json)?;
    TextMetric::JsonFields.score(answer, &[row.expected()]).ok().map(|it| it.value)
}

/// Compares by fields if most rows expect JSON, since a good model may get no whole answer right.
fn of_json(recipe: &Recipe, own: &Kept, base: &Kept) -> Option<Comparison> {
    let [tally, start] = [own, base]
        .map(|kept| Tally::of(kept.replies.iter().filter_map(|it| json_score(it, &it.answer))));
    if 2.0 * tally.rows <= own.replies.len() as f64 || has_own_tasks(recipe) {
        return None;
    }
    let mut commonest = Commonest::default();
    own.replies.iter().for_each(|it| commonest.add(it.expected()));
    let commonest = commonest.into_text()?;
    // The row that it is taken from would favour it.
    let source = own.replies.iter().position(|it| it.expected() == commonest);
    let others = own.replies.iter().enumerate().filter(|(at, _)| Some(*at) != source);
    let always = Tally::of(others.filter_map(|(_, it)| json_score(it, &commonest)));
    let trivial = Baseline::exact(Untrained::CommonestAnswer, always.mean());
    Some(Comparison::of("F1 of JSON fields", tally, Baseline::of_start(start).or_higher(trivial)))
}

/// Compares the scorer or reward that selects the best model. Its scale is unknown, so a result that does not beat
/// a baseline is bad unless its interval leaves room for a clear gain.
fn of_scorer(recipe: &Recipe, own: &Kept, base: &Kept) -> Option<Comparison> {
    let name = selecting(recipe);
    let score = Score::named(&own.scored, &name).ok().filter(|it| !it.is_of_verdicts())?;
    let start = Score::named(&base.scored, &name).ok();
    let start = start.map(|it| Baseline::exact(Untrained::Start, it.estimate().value));
    let best = |a: Baseline, b: Baseline| if gain(recipe, b.value, a.value) > 0.0 { b } else { a };
    let (baseline, own) =
        (start.into_iter().chain(trivial(&score)).reduce(best)?, score.estimate());
    let is_unclear =
        |end: Option<f64>| end.is_none_or(|it| is_clearly_better(recipe, it, baseline.value));
    // Where the start already passes every row, a result can only keep that.
    let stays_perfect = baseline.source == Untrained::Start
        && recipe.evaluation.best.greater_is_better
        && own.right == Some(own.rows)
        && baseline.value == own.value
        && trivial(&score).all(|it| it.value < own.value);
    let finding = if stays_perfect || gain(recipe, own.value, baseline.value) > 0.0 {
        Finding::Good
    } else if is_unclear(own.low) || is_unclear(own.high) {
        Finding::Doubt
    } else {
        Finding::Bad
    };
    let tally = Tally::with_mean(own.value, own.rows as f64);
    Some(Comparison::found(finding, score.name(), tally, baseline))
}
