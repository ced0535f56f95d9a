//! Rewards that are pure functions of an answer and its row.

pub(crate) mod columns;
pub(crate) mod expression;
mod json;
mod math;
pub mod numeric;
mod pattern;
mod tokens;

use std::fmt;

use fleetune_spec::calls::ExpectedCalls;
use fleetune_spec::labels::Label;
use fleetune_spec::recipe::reward::Builtin;
use fleetune_spec::recipe::settings::scorer::{Scorer, ScorerKind};
use fleetune_spec::{BasicError, RewardInput, RewardRequest, Scores};
use serde_json::Value;

pub use self::columns::named_cell;
use self::expression::Expression;
use self::numeric::Comparison;
use self::pattern::Pattern;
use crate::parts::judged;
use crate::score::failure;

/// Compiled reward. Its error is the cause, without the reward's name.
type Function = Box<dyn Fn(&[RewardInput]) -> Result<Scores, String> + Send + Sync>;

/// Built-in rewards of a recipe, compiled.
pub struct Builtins {
    /// Title and function by index in the recipe; `None` for models, programs and servers.
    functions: Vec<Option<(String, Function)>>,
}

impl Builtins {
    /// Compiles the built-ins among `scorers`.
    ///
    /// # Errors
    /// [`BasicError::Input`] for an invalid schema, expression or regular expression.
    pub fn new(scorers: &[Scorer]) -> Result<Self, BasicError> {
        let functions = scorers.iter().map(|scorer| {
            let ScorerKind::Builtin(builtin) = &scorer.kind else { return Ok(None) };
            let function = compile(builtin).map_err(|cause| failure(&scorer.title(), cause))?;
            Ok(Some((scorer.title(), function)))
        });
        Ok(Self { functions: functions.collect::<Result<_, BasicError>>()? })
    }

    /// Scores each answer by the reward at `index_in_recipe`.
    ///
    /// # Errors
    /// [`BasicError::Input`] if no row has a column that the reward reads, or an expression fails.
    /// [`BasicError::Internal`] if the reward is no built-in.
    pub fn score(
        &self,
        index_in_recipe: usize,
        request: &RewardRequest,
    ) -> Result<Scores, BasicError> {
        let Some(Some((name, function))) = self.functions.get(index_in_recipe) else {
            return Err(BasicError::internal(format!("reward {index_in_recipe} is no built-in")));
        };
        function(&request.answers).map_err(|cause| failure(name, cause))
    }
}

impl fmt::Debug for Builtins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.functions.iter().flatten().map(|(name, _)| name)).finish()
    }
}

fn compile(builtin: &Builtin) -> Result<Function, String> {
    Ok(match builtin.clone() {
        Builtin::ExactMatch { column, extract, ignore_case } => {
            let extract = extract.as_deref().map(Pattern::new).transpose()?;
            let extracts = extract.is_some();
            let of_texts = move |answer: &RewardInput, expected: &str| {
                let text =
                    extract.as_ref().map_or(judged(answer), |p| p.subject(answer)).trim_end();
                let found = extract.as_ref().map_or(Ok(Some(text)), |p| p.extract(text))?;
                let is_equal = found.is_some_and(|found| equal(found, expected, ignore_case));
                Ok(Some(is_equal.into()))
            };
            Box::new(move |answers| {
                columns::require(answers, &column)?;
                let score = |answer: &RewardInput| {
                    let (cell, made) = (columns::cell(answer, &column), first_calls(answer));
                    // A model may be meant to write the JSON text of calls as its reply.
                    let is_text = |it: &Value| it.is_string() && (extracts || made.is_empty());
                    let cell = cell.filter(|it| !is_text(it));
                    match cell.and_then(|it| ExpectedCalls::of(&it, &answer.columns)) {
                        Some(calls) => Ok(Some(calls.are_made(made, answer.reply()).into())),
                        None => best(answer, &column, &of_texts),
                    }
                };
                answers.iter().map(score).collect()
            })
        }
        Builtin::Numeric(numeric) => {
            let comparison = Comparison::new(&numeric)?;
            against(numeric.column, move |answer, expected| {
                Ok(comparison.is_correct(answer, expected)?.map(f64::from))
            })
        }
        Builtin::CosineScaled { numeric, max, correct, wrong } => {
            let comparison = Comparison::new(&numeric)?;
            against(numeric.column, move |answer, expected| {
                let is_correct = comparison.is_correct(answer, expected)?;
                let ends = is_correct.map(|is_correct| if is_correct { correct } else { wrong });
                Ok(ends.map(|ends| tokens::cosine(answer.completion_ids.len(), max, ends)))
            })
        }
        Builtin::Regex(pattern) => {
            let pattern = Pattern::new(&pattern)?;
            each(move |answer| pattern.matches(answer).map(f64::from))
        }
        Builtin::Json { schema, partial } => {
            let schema = schema.as_ref().map(json::compile).transpose()?;
            each(move |answer| Ok(json::score(judged(answer), schema.as_ref(), partial)))
        }
        Builtin::Length { max, soft } => {
            each(move |answer| Ok(tokens::overlong(answer.completion_ids.len(), max, soft)))
        }
        Builtin::Repetition { ngram, penalty } => {
            each(move |answer| Ok(tokens::repetition(&answer.completion_ids, ngram, penalty)))
        }
        Builtin::ThinkFormat => each(|answer| Ok(has_think_format(answer.tagged()).into())),
        Builtin::Expression(source) => {
            let expression = Expression::new(source)?;
            Box::new(move |answers| expression.score(answers))
        }
    })
}

/// Returns a reward that applies to every answer.
fn each(score: impl Fn(&RewardInput) -> Result<f64, String> + Send + Sync + 'static) -> Function {
    Box::new(move |answers| answers.iter().map(|answer| score(answer).map(Some)).collect())
}

/// Returns a reward that compares an answer with the text of a cell.
fn against(
    column: String,
    score: impl Fn(&RewardInput, &str) -> Result<Option<f64>, String> + Send + Sync + 'static,
) -> Function {
    Box::new(move |answers| {
        columns::require(answers, &column)?;
        answers.iter().map(|answer| best(answer, &column, &score)).collect()
    })
}

/// Scores an answer against the text of a cell. A list in the cell holds alternatives, of which the best counts.
fn best(
    answer: &RewardInput,
    column: &str,
    score: &impl Fn(&RewardInput, &str) -> Result<Option<f64>, String>,
) -> Result<Option<f64>, String> {
    let texts = columns::texts(answer, column)?;
    let scores: Result<Scores, _> = texts.iter().map(|text| score(answer, text)).collect();
    Ok(scores?.into_iter().flatten().reduce(f64::max))
}

/// Returns the calls of an answer's first turn. In a run with tools, its last turn is the reply to their results.
fn first_calls(answer: &RewardInput) -> &[Value] {
    let first = answer.episode().and_then(|it| it.messages.first()?["tool_calls"].as_array());
    first.map_or(answer.tool_calls(), Vec::as_slice)
}

fn equal(found: &str, expected: &str, ignore_case: bool) -> bool {
    let in_lower_case = |text: &str| Label::of(&text.to_lowercase());
    Label::of(found) == Label::of(expected)
        || (ignore_case && in_lower_case(found) == in_lower_case(expected))
}

fn has_think_format(text: &str) -> bool {
    let rest = text.strip_prefix("<think>");
    rest.is_some_and(|rest| rest.contains("</think>") && !rest.contains("<think>"))
}
