//! References in the rows of an evaluation, for the scorers that compare texts.

use std::collections::{HashMap, HashSet};

use fleetune_data::Markup;
use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_rewards::text_scores::References;
use fleetune_shared::Notice;
use fleetune_shared::recipe::settings::scorer::Scorer;
use fleetune_shared::recipe::settings::text_score::{TextMeasure, TextScore};
use serde_json::{Value, json};

use super::encode::at;
use super::item::{Expected, Item, Texts};
use super::read::TaskSet;
use super::repeats::Repeat;
use crate::reference_survey::ReferenceSurvey;
use crate::scoring::without_reasoning;
use crate::{EngineError, Result};

/// The references of one text scorer. The first answered row of a repeated prompt has those of all
/// its rows, and the others have none, so that the prompt counts once.
pub(super) struct ScorerReferences {
    pub(super) name: String,
    pub(super) score: TextScore,
    /// Whether it is BLEU, and its tokenizer follows from the script of the references.
    pub(super) has_suited_tokenizer: bool,
    markup: Markup,
    /// Different texts of each repeated prompt, in the order of the file.
    joined: HashMap<PromptId, Vec<String>>,
    /// Hashes of those texts.
    seen: HashSet<(PromptId, blake3::Hash)>,
}

impl ScorerReferences {
    /// Returns those of each of `scorers` that compares texts. Reads the tasks if prompts repeat.
    pub(super) fn read(tasks: &TaskSet, scorers: &[Scorer], markup: Markup) -> Result<Vec<Self>> {
        let is_open = |it: &&Scorer| tasks.defaults.suits_bleu_tokenizer && it.lacks_tokenizer();
        let survey = survey_of(tasks, scorers.iter().filter(is_open), markup)?;
        let empty = |it: &Scorer| {
            let mut score = it.text_score()?.clone();
            let tokenize = survey.suited_tokenizer(&it.name);
            if tokenize.is_some() {
                score.measure = TextMeasure::Bleu { tokenize };
            }
            Some(Self {
                name: it.name.clone(),
                score,
                has_suited_tokenizer: tokenize.is_some(),
                markup,
                joined: HashMap::new(),
                seen: HashSet::new(),
            })
        };
        let mut all: Vec<Self> = scorers.iter().filter_map(empty).collect();
        if !all.is_empty() && tasks.repeats.later_rows > 0 {
            tasks.for_each(|item| all.iter_mut().try_for_each(|it| it.add(&item)))?;
        }
        Ok(all)
    }

    /// Returns the place of a row among those whose references are joined, if it is one of them.
    pub(super) fn repeat_of(&self, item: &Item) -> Option<Repeat> {
        item.repeat.filter(|_| self.score.measure.takes_alternatives())
    }

    /// Returns what the reply to a row is compared with; `None` if the row gets no score.
    /// `is_first` unless an earlier row got that reply.
    pub(super) fn of(&self, item: &Item, is_first: bool) -> Result<Option<References>> {
        let Some(repeat) = self.repeat_of(item) else { return self.in_row(item) };
        let texts = self.joined.get(&repeat.prompt).filter(|_| is_first);
        Ok(texts.cloned().map(References::Texts))
    }

    fn add(&mut self, item: &Item) -> Result<()> {
        let Some(repeat) = self.repeat_of(item) else { return Ok(()) };
        let Some(References::Texts(own)) = self.in_row(item)? else { return Ok(()) };
        let texts = self.joined.entry(repeat.prompt).or_default();
        for text in own {
            if self.seen.insert((repeat.prompt, blake3::hash(text.as_bytes()))) {
                texts.push(text);
            }
        }
        Ok(())
    }

    fn in_row(&self, item: &Item) -> Result<Option<References>> {
        if item.is_calling_turn {
            return Ok(None);
        }
        let expected = without_reasoning(&expected_of(item), self.markup);
        item.references(&self.score, &expected).map_err(EngineError::input).map_err(at(item))
    }
}

/// Returns the reply that an item expects: a message, a text, a list of accepted answers, or null.
pub(super) fn expected_of(item: &Item) -> Value {
    match (&item.expected, &item.texts) {
        (Some(Expected::Message(message)), _) => message.clone(),
        (Some(Expected::AnyOf(texts)), _) => json!(texts),
        (Some(Expected::Set(set)), _) => set.to_string().into(),
        (None, Some(Texts::Choices { choices, answer, .. })) => json!(choices[*answer]),
        // With rewards, a list gives no verdict.
        (None | Some(Expected::Pattern(_)), _) => {
            item.columns.get("answer").filter(|it| it.is_array()).cloned().unwrap_or_default()
        }
    }
}

/// Checks that the rows have the references that `scorers` need, without a model.
///
/// # Errors
/// A message with the scorer that lacks them, or if the file cannot be read again.
pub fn check_scorable(tasks: &TaskSet, scorers: &[Scorer]) -> Result<()> {
    check_references(tasks, scorers, Markup::default(), true).map(drop)
}

/// Checks the references of all questions, and returns notices about them. `is_whole` unless rows
/// that were not read may have one.
pub(super) fn check_references<'a>(
    tasks: &TaskSet,
    scorers: impl IntoIterator<Item = &'a Scorer>,
    markup: Markup,
    is_whole: bool,
) -> Result<Vec<Notice>> {
    let survey = survey_of(tasks, scorers, markup)?;
    if is_whole {
        survey.require_references()?;
    }
    survey.notices(tasks.defaults)
}

/// Counts the references of all questions. Reads the tasks only if any of `scorers` compares texts.
fn survey_of<'a>(
    tasks: &TaskSet,
    scorers: impl IntoIterator<Item = &'a Scorer>,
    markup: Markup,
) -> Result<ReferenceSurvey<'a>> {
    let mut survey = ReferenceSurvey::new(scorers, markup);
    if !survey.is_needed() {
        return Ok(survey);
    }
    tasks.for_each(|mut item| {
        if item.question.is_none() || item.is_calling_turn {
            return Ok(());
        }
        item.columns.extend(item.expected_column.take());
        survey.add(&item.columns, &expected_of(&item), &item.place)
    })?;
    Ok(survey)
}
