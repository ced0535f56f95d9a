//! Scores of trivial replies by the scorers that compare texts, for the saved completions.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use fleetune_analysis::internal::{COMMONEST_ANSWER, COPIED_QUESTION, RowScore};
use fleetune_data::{Markup, Question};
use fleetune_rewards::internal::References;
use fleetune_shared::internal::{Scorer, TextMeasure};
use serde_json::{Value, json};

use super::encode::at;
use super::item::Item;
use super::read::TaskSet;
use super::references::{ScorerReferences, expected_of};
use crate::scoring::without_reasoning;
use crate::{EngineError, Result};

/// Finds the commonest text, whatever their order. Of equally common ones it takes that which sorts first.
#[derive(Default)]
struct Commonest {
    /// Counts by hash, so that only the leading text is in memory.
    counts: BTreeMap<u64, u32>,
    leader: Option<(u32, Reverse<String>)>,
}

impl Commonest {
    fn add(&mut self, text: &str) {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(text);
        let count = self.counts.entry(hash).or_default();
        *count += 1;
        self.leader = self.leader.take().max(Some((*count, Reverse(text.to_owned()))));
    }

    fn into_text(self) -> Option<String> {
        self.leader.map(|(_, Reverse(text))| text)
    }
}

/// The text scorers of an evaluation, with the reply that its rows expect most often.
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
                if !text.is_empty() {
                    commonest.add(text);
                }
                Ok(())
            })?;
        }
        Ok(Self { references, commonest: commonest.into_text() })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commonest_text_does_not_depend_on_the_order() {
        for (mut texts, expected) in [(["b", "a", "d", "c"], "a"), (["c", "a", "c", "b"], "c")] {
            for _ in 0..4 {
                texts.rotate_left(1);
                let mut commonest = Commonest::default();
                for text in texts {
                    commonest.add(text);
                }
                assert_eq!(commonest.into_text().as_deref(), Some(expected), "{texts:?}");
            }
        }
    }
}
