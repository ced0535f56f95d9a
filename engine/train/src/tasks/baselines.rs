//! Scores of trivial replies by the scorers that compare texts, for the saved completions.

use fleetune_analysis::baseline::{COMMONEST_ANSWER, COPIED_QUESTION};
use fleetune_analysis::commonest::Commonest;
use fleetune_analysis::scores::RowScore;
use fleetune_data::{Markup, Question};
use fleetune_rewards::text_scores::References;
use fleetune_shared::recipe::settings::scorer::Scorer;
use fleetune_shared::recipe::settings::text_score::TextMeasure;
use fleetune_shared::score_rules::Correction;
use serde_json::{Value, json};

use super::encode::at;
use super::item::Item;
use super::read::TaskSet;
use super::references::{ScorerReferences, expected_of};
use crate::scoring::without_reasoning;
use crate::{EngineError, Result};

/// The text scorers of an evaluation, with the reply that its rows expect most often, if one repeats.
pub(super) struct Baselines {
    pub(super) references: Vec<ScorerReferences>,
    commonest: Option<String>,
}

impl Baselines {
    /// Reads the tasks once more if any of `scorers` compares texts.
    pub(super) fn new(tasks: &TaskSet, scorers: &[Scorer], markup: Markup) -> Result<Self> {
        let references = ScorerReferences::read(tasks, scorers, markup)?;
        let mut commonest = Commonest::default();
        if !references.is_empty() {
            tasks.for_each(|item| {
                let expected = without_reasoning(&expected_of(&item), markup);
                let text = expected.get(0).unwrap_or(&expected).as_str().unwrap_or_default().trim();
                if !item.is_calling_turn {
                    commonest.add(text);
                }
                Ok(())
            })?;
        }
        Ok(Self { references, commonest: commonest.into_repeated_text() })
    }

    /// Returns the correction that its scorers have, if any.
    pub(super) fn correction(&self) -> Option<Correction> {
        self.references
            .iter()
            .any(|it| it.has_suited_tokenizer)
            .then_some(Correction::SuitedTokenizer)
    }

    /// Adds `baselines` to the saved completion of `item`, if a scorer has a reference for it.
    /// Those from several rows or a scorer's own `column` are saved as `references`, unless they only
    /// repeat the record's `expected`. `joined_scores` names the scorers with the former.
    pub(super) fn add_to(&self, record: &mut Value, item: &Item, is_first: bool) -> Result<()> {
        let failed = |why: String| at(item)(EngineError::input(why));
        let replies = [
            (COPIED_QUESTION, item.question.as_ref().map(Question::text)),
            (COMMONEST_ANSWER, self.commonest.as_deref()),
        ];
        let shown = record["expected"].as_str().map(|it| it.trim().to_owned());
        let joined = self.references.iter().filter(|it| it.repeat_of(item).is_some());
        let joined = Vec::from_iter(joined.map(|it| &it.name));
        if !joined.is_empty() {
            record["joined_scores"] = json!(joined);
        }
        for scorer in &self.references {
            let ScorerReferences { name, score, .. } = scorer;
            let references = scorer.of(item, is_first)?;
            if (score.column.is_some() || joined.contains(&name))
                && let Some(texts) = references.as_ref().map(References::texts)
                && !matches!(texts[..], [only] if Some(only.trim()) == shown.as_deref())
            {
                record["references"][name] = json!(texts);
            }
            if score.measure == TextMeasure::Similarity {
                continue;
            }
            for (baseline, reply) in replies {
                let Some((references, reply)) = references.as_ref().zip(reply) else { continue };
                let RowScore { value, counts } =
                    references.score(score.measure, reply).map_err(failed)?;
                let entry = &mut record["baselines"][baseline];
                entry["scores"][name] = json!(value);
                if let Some(counts) = counts {
                    entry["score_counts"][name] = json!(counts);
                }
            }
        }
        Ok(())
    }
}
