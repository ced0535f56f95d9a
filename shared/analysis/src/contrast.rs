//! Test of the difference between two models by any score.

use schemars::JsonSchema;
use serde::Serialize;

use crate::answers::{Answers, Row};
use crate::prompts::Prompts;
use crate::score::Score;
use crate::statistics::{Estimate, fisher, mcnemar};

/// P-value from which a difference is within the noise.
pub const SIGNIFICANCE: f64 = 0.05;
const JOINED_ON_ONE_SIDE: &str = "only one side joins the references of a repeated prompt, as \
    versions from 0.6.0 do, so the values are not comparable; evaluate both again";
const CORRECTED_ON_ONE_SIDE: &str = "only one side is scored by the corrected rules of version \
    0.8.0, so the values are not comparable; evaluate both again";

/// Difference between the scores of two models.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Contrast {
    /// Name of the score.
    pub metric: String,
    /// Whether it follows from the verdicts of rows, and not from a scorer or reward.
    pub of_verdicts: bool,
    /// The `value`, `rows`, `right`, `low` and `high` of the first model, as in
    /// [`analysis.metrics`](#error-analysis).
    pub first: Estimate,
    /// [The same](#error-analysis) for the second model.
    pub second: Estimate,
    /// First score less the second, on the paired rows if there are any.
    pub change: f64,
    /// Rows that are scored for both; `null` unless both answered the same rows.
    pub paired: Option<PairedRows>,
    /// `mcnemar`, `fisher` or `permutation`; `null` if no test applies.
    pub test: Option<&'static str>,
    /// Two-sided p-value of that test, or `null`.
    pub p_value: Option<f64>,
    /// Whether the p-value is 0.05 or more, or `null`.
    pub within_noise: Option<bool>,
    /// The finding in words, which start with `metric`.
    pub text: String,
}

/// Numbers of the rows that two models both have scored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct PairedRows {
    /// All of them.
    pub rows: usize,
    /// Those on which the first scores higher.
    pub higher: usize,
    /// Those on which it scores lower.
    pub lower: usize,
}

impl Contrast {
    /// Compares the [`Score::tested_names`] of the score `name`, as far as both have them.
    pub fn usual(own: &Answers, other: &Answers, name: &str) -> Vec<Self> {
        let names = Score::named(own, name).map_or_else(|_| Vec::new(), |it| it.tested_names());
        names.into_iter().filter_map(|name| Self::named(own, other, name)).collect()
    }

    /// Compares the score `name`; `None` unless both have it.
    pub fn named(own: &Answers, other: &Answers, name: &str) -> Option<Self> {
        Some(Self::of(&Score::named(own, name).ok()?, &Score::named(other, name).ok()?, false))
    }

    /// Does the same, but pairs the rows that both have answered even if each has further ones.
    pub fn on_common_rows(own: &Answers, other: &Answers, name: &str) -> Option<Self> {
        Some(Self::of(&Score::named(own, name).ok()?, &Score::named(other, name).ok()?, true))
    }

    /// Returns the two values of the score `name` on the rows that are scored for both; `None` if there are
    /// none, or if different scorers have that name.
    pub fn paired_values(own: &Answers, other: &Answers, name: &str) -> Option<[f64; 2]> {
        let (own, other) = (Score::named(own, name).ok()?, Score::named(other, name).ok()?);
        let is_scored = |(row, partner): &(&Row, &Row)| {
            own.value_of(row).is_some() && other.value_of(partner).is_some()
        };
        let pairs: (Vec<&Row>, Vec<&Row>) =
            own.answers.pairs(other.answers).filter(is_scored).unzip();
        let terms = Score::terms(&[(&own, &pairs.0), (&other, &pairs.1)])?;
        (!pairs.0.is_empty()).then(|| terms.halves())
    }

    /// Returns the finding in words, with the name of a table's `column` for the score.
    pub fn text_for(&self, column: &str) -> String {
        self.text.replacen(&self.metric, column, 1)
    }

    fn of(own: &Score<'_>, other: &Score<'_>, pairs_common_rows: bool) -> Self {
        let first = own.estimate();
        let second = other.estimate();
        let mut count = PairedRows::default();
        let mut common = 0;
        let mut pairs: (Vec<&Row>, Vec<&Row>) = (Vec::new(), Vec::new());
        for (row, partner) in own.answers.pairs(other.answers) {
            common += 1;
            let Some((a, b)) = own.value_of(row).zip(other.value_of(partner)) else { continue };
            count.rows += 1;
            count.higher += usize::from(a > b);
            count.lower += usize::from(a < b);
            pairs.extend([(row, partner)]);
        }
        let PairedRows { rows, higher, lower } = count;
        let has_all_scored = rows == first.rows && rows == second.rows;
        // A scorer may leave out other rows for each model.
        let has_same_rows = [own, other].iter().all(|it| it.answers.rows.len() == common);
        let may_pair = has_same_rows || pairs_common_rows;
        let paired = (has_all_scored || (may_pair && rows > 0)).then_some(count);

        // Two models can make different prompts of the same rows. The fewer prompts count.
        let prompts_of = |side: &[&Row]| Prompts::of(side.iter().map(|row| row.prompt));
        let prompts =
            std::cmp::min_by_key(prompts_of(&pairs.0), prompts_of(&pairs.1), Prompts::count);

        let mut change = first.value - second.value;
        let outcome = match (paired, own.share().zip(other.share())) {
            _ if own.corrects(other) || other.corrects(own) => Err(CORRECTED_ON_ONE_SIDE),
            (Some(_), _) if own.is_joined() != other.is_joined() => Err(JOINED_ON_ONE_SIDE),
            (Some(_), Some(_)) if !prompts.have_repeats() => {
                change = (higher as f64 - lower as f64) / rows as f64;
                Ok(("mcnemar", mcnemar(higher, lower)))
            }
            (None, Some((first, second))) => {
                let (first, second) =
                    (first.in_draws(&own.prompts()), second.in_draws(&other.prompts()));
                Ok(("fisher", fisher(first, second)))
            }
            (Some(_), _) => match Score::terms(&[(own, &pairs.0), (other, &pairs.1)]) {
                Some(terms) => {
                    let (observed, p_value) = terms.permutation_test(&prompts);
                    change = observed;
                    Ok(("permutation", p_value))
                }
                None => Err("different scorers have this name"),
            },
            (None, None) => Err("the models answered different rows"),
        };
        let of_verdicts = own.is_of_verdicts();
        // The file does not say which end of a scorer's scale is the better one.
        let [up, down] = if of_verdicts { ["better", "worse"] } else { ["higher", "lower"] };
        let basis = match paired {
            Some(_) => {
                let (noun, verb) = if rows == 1 { ("row", "is") } else { ("rows", "are") };
                let among = if has_all_scored {
                    String::new()
                } else {
                    format!(" that {verb} scored for both")
                };
                let asked = match prompts.count() {
                    _ if !prompts.have_repeats() => String::new(),
                    1 => " with 1 prompt".into(),
                    count => format!(" with {count} prompts"),
                };
                format!("{up} on {higher} and {down} on {lower} of {rows} {noun}{asked}{among}")
            }
            None => format!("unpaired, {} and {} rows", first.rows, second.rows),
        };
        let metric = own.name().to_owned();
        let text = match outcome {
            Ok((_, p_value)) => finding(&metric, change, &basis, p_value),
            Err(why) => format!("{metric} {change:+.4} is not tested, because {why} ({basis})"),
        };
        let (test, p_value) = outcome.ok().unzip();
        let within_noise = p_value.map(|it| it >= SIGNIFICANCE);
        Self {
            metric,
            of_verdicts,
            first,
            second,
            change,
            paired,
            test,
            p_value,
            within_noise,
            text,
        }
    }
}

/// Puts the result of a test into words. `basis` names its rows.
pub(crate) fn finding(metric: &str, change: f64, basis: &str, p_value: f64) -> String {
    format!(
        "{metric} {change:+.4} is {} the noise ({basis}, p {})",
        if p_value >= SIGNIFICANCE { "within" } else { "beyond" },
        if p_value < 0.001 { "< 0.001".into() } else { format!("= {p_value:.3}") }
    )
}
