//! The references of all rows, which are checked before any completion is generated.

use std::fmt::Display;

use fleetune_analysis::scores::BleuTokenizer;
use fleetune_data::{Markup, Prompts};
use fleetune_rewards::text_scores::References;
use fleetune_shared::Notice;
use fleetune_shared::recipe::defaults::EvalDefaults;
use fleetune_shared::recipe::settings::scorer::{Scorer, ScorerRole};
use fleetune_shared::recipe::settings::text_score::{TextMeasure, TextScore};
use serde_json::{Map, Value};

use crate::scoring::without_reasoning;
use crate::{EngineError, Result};

/// Counts of the references in some rows, for the scorers that compare texts.
pub(crate) struct ReferenceSurvey<'a> {
    found: Vec<Found<'a>>,
    markup: Markup,
    rows: usize,
}

/// Numbers of rows for one scorer.
struct Found<'a> {
    scorer: &'a Scorer,
    score: &'a TextScore,
    /// Those with a reference.
    rows: usize,
    /// Those that suit BLEU's tokenizers `zh` and `char`, if the recipe chooses none.
    chinese: usize,
    unspaced: usize,
}

impl<'a> ReferenceSurvey<'a> {
    /// Returns an empty survey for those `scorers` that compare texts.
    pub(crate) fn new(scorers: impl IntoIterator<Item = &'a Scorer>, markup: Markup) -> Self {
        let found = |scorer: &'a Scorer| {
            Some(Found { scorer, score: scorer.text_score()?, rows: 0, chinese: 0, unspaced: 0 })
        };
        Self { found: scorers.into_iter().filter_map(found).collect(), markup, rows: 0 }
    }

    /// Returns whether any scorer needs it.
    pub(crate) fn is_needed(&self) -> bool {
        !self.found.is_empty()
    }

    /// Adds all `prompts`, which errors call `noun`.
    pub(crate) fn add_prompts(&mut self, prompts: &Prompts, noun: &str) -> Result<()> {
        for i in 0..prompts.len() {
            let place = format!("{noun} {}", i + 1);
            self.add(&prompts.get(i)?.columns, &prompts.expected_at(i)?, &place)?;
        }
        Ok(())
    }

    /// Adds a row with its expected reply.
    ///
    /// # Errors
    /// [`EngineError::input`] if a scorer cannot use its reference.
    pub(crate) fn add(
        &mut self,
        columns: &Map<String, Value>,
        expected: &Value,
        place: &dyn Display,
    ) -> Result<()> {
        let expected = without_reasoning(expected, self.markup);
        self.rows += 1;
        for found in &mut self.found {
            if let Err(why) = found.add(columns, &expected) {
                let title = found.scorer.title();
                return Err(EngineError::input(format!("{place}: {title}: {why}")));
            }
        }
        Ok(())
    }

    /// Refuses a scorer for which no row has a reference.
    pub(crate) fn require_references(&self) -> Result<()> {
        let Some(found) = self.found.iter().find(|it| it.rows == 0) else { return Ok(()) };
        let why = match &found.score.column {
            Some(column) => format!("a value in `{column}`; the option `column` names another"),
            None => "an expected reply; give the rows the column `answer`, or name theirs with \
                     the option `column`"
                .to_owned(),
        };
        let title = found.scorer.title();
        Err(EngineError::input(format!("{title} has no reference, since no row has {why}")))
    }

    /// Returns the tokenizer that the references of a BLEU scorer need, if it names none and `13a` is unsuited.
    pub(crate) fn suited_tokenizer(&self, scorer: &str) -> Option<&'static str> {
        self.found.iter().find(|it| it.scorer.name == scorer)?.suited_tokenizer()
    }

    /// Returns notices about rows without a reference, and about the tokenizer of BLEU.
    ///
    /// # Errors
    /// [`EngineError::input`] for a reward whose tokenizer finds no words. A reward sees no whole file, from
    /// which it could choose another.
    pub(crate) fn notices(&self, defaults: EvalDefaults) -> Result<Vec<Notice>> {
        let mut notices = Vec::new();
        for found in &self.found {
            let (title, rows) = (found.scorer.title(), found.rows);
            if (1..self.rows).contains(&rows) {
                notices.push(Notice::note(format!(
                    "rows without a reference get no score from {title}: {} of {}",
                    self.rows - rows,
                    self.rows
                )));
            }
            let Some(name) = found.suited_tokenizer() else { continue };
            let fact = format!("{title}: most references have no spaces between their words");
            let fault = format!(
                "{fact}, so the default tokenizer takes whole phrases for words; write \
                 `bleu: {{tokenize: {name}}}`"
            );
            notices.push(match found.scorer.role {
                _ if !defaults.suits_bleu_tokenizer => Notice::warning(fault),
                ScorerRole::Metric => Notice::note(format!("{fact}, so it has `tokenize: {name}`")),
                ScorerRole::Reward => return Err(EngineError::input(fault)),
            });
        }
        Ok(notices)
    }
}

impl Found<'_> {
    fn suited_tokenizer(&self) -> Option<&'static str> {
        let name = if self.chinese > self.unspaced { "zh" } else { "char" };
        (2 * (self.chinese + self.unspaced) > self.rows).then_some(name)
    }

    fn add(&mut self, columns: &Map<String, Value>, expected: &Value) -> Result<(), String> {
        let Some(references) = References::of(self.score, columns, expected)? else {
            return Ok(());
        };
        self.rows += 1;
        match (self.score.measure, &references) {
            (TextMeasure::JsonFields, _) => {
                references.score(TextMeasure::JsonFields, "")?;
            }
            (TextMeasure::Bleu { tokenize: None }, References::Texts(texts)) => {
                let suited = BleuTokenizer::suited_to(&texts.join(" "));
                self.chinese += usize::from(suited == BleuTokenizer::Zh);
                self.unspaced += usize::from(suited == BleuTokenizer::Char);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::Recipe;
    use fleetune_shared::recipe::defaults::Edition;
    use fleetune_shared::recipe::settings::scorer::HasScorers;
    use fleetune_shared::recipe::validate::scorers::ScorerList;
    use serde_json::json;

    use super::*;

    /// Returns the notices about rows that expect these texts, or their refusal.
    fn said(entry: &Value, expected: &[&str]) -> String {
        let list = ScorerList::read(vec![entry.clone()]).unwrap();
        let mut survey = ReferenceSurvey::new(list.scorers(), Markup::default());
        let added = expected.iter().try_for_each(|it| survey.add(&Map::new(), &json!(it), &"here"));
        let checked = added.and_then(|()| survey.require_references());
        match checked.and_then(|()| survey.notices(EvalDefaults::of(Edition::NEWEST))) {
            Ok(notices) => notices.iter().map(Notice::to_string).collect(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_reward_that_finds_no_words_is_refused_unless_its_work_is_stored() {
        let keys = "model_name_or_path: m\ndataset_name: d\ntask: grpo\nrewards: [bleu]";
        let recipe = Recipe::read(keys).unwrap();
        let mut survey = ReferenceSurvey::new(recipe.reward_scorers(), Markup::default());
        survey.add(&Map::new(), &json!("今天天气很好"), &"here").unwrap();
        let refusal = survey.notices(EvalDefaults::of(Edition::NEWEST)).unwrap_err().to_string();
        assert!(refusal.contains("write `bleu: {tokenize: zh}`"), "{refusal}");
        assert_eq!(survey.notices(EvalDefaults::of(Edition::FIRST)).unwrap().len(), 1);
    }

    #[test]
    fn missing_and_unsuited_references_are_reported() {
        for (entry, expected, part) in [
            (json!("bleu"), ["今天天气很好", "我们去公园", "Fine."], "has `tokenize: zh`"),
            (json!("bleu"), ["これはペンです", "ありがとう", "はい"], "has `tokenize: char`"),
            (json!("chrf"), ["a", " ", "b"], "no score from scorer `chrf`: 1 of 3"),
            (json!("rouge_l"), ["", " ", ""], "`rougeL` has no reference, since no row has an"),
            (json!({"bleu": "gold"}), ["a", "b", "c"], "no row has a value in `gold`"),
            (json!("json_fields"), ["{}", "[]", "{"], "here: scorer `json_fields`: reference 1"),
        ] {
            let text = said(&entry, &expected);
            assert!(text.contains(part), "{entry}: {text}");
        }
        assert_eq!(said(&json!("bleu"), &["今天天气很好", "It is fine."]), "");
        assert_eq!(said(&json!({"bleu": {"tokenize": "13a"}}), &["今天天气很好"]), "");
    }
}
