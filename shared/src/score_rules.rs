//! The rules by which the scores of a result were measured.
//!
//! A result with scores of tasks records the corrections that have changed them. The record is one of
//! a few texts, so its hash tells which, and nobody reads the file. No later version may write these
//! texts differently. A result without the record is from before all corrections.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use fleetune_spec::input_names::EvalFile;
use fleetune_spec::recipe::settings::scorer::Scorer;
use serde::Serialize;
use serde_json::json;

use crate::conditions::{Aspect, Condition, Conditions, differences};
use crate::inputs::{InputKind, JobInputs};
use crate::{Artifact, BlobHash, TrainSummary};

/// Rule that gives other scores than earlier versions do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Correction {
    /// A training row counts although its answer exceeds the token limit.
    LongAnswers,
    /// A class or a choice has the tokens that training gives it.
    RenderedChoices,
    /// The answer of a few-shot example has the white space that training gives it.
    RenderedExamples,
    /// BLEU has another tokenizer than `13a` without naming it. It comes with version 0.9.0, and is a
    /// [condition of the scorer](ScoreRules::has_suited_tokenizer).
    SuitedTokenizer,
    /// The loss of a chat covers the earlier answers that its template rewrites. It comes with version
    /// 0.9.0, and is a [condition of its own](ScoreRules::turns).
    EarlierTurns,
}

impl Correction {
    const ALL: [Self; 5] = [
        Self::LongAnswers,
        Self::RenderedChoices,
        Self::RenderedExamples,
        Self::SuitedTokenizer,
        Self::EarlierTurns,
    ];

    /// Returns whether it is of version 0.8.0 and can change a score, by its name in `fleetune eval`.
    #[must_use]
    pub fn changes(self, score: &str) -> bool {
        match self {
            Self::LongAnswers => matches!(score, "exact_match" | "macro_f1"),
            Self::RenderedChoices => matches!(score, "acc" | "acc_norm"),
            Self::RenderedExamples => true,
            Self::SuitedTokenizer | Self::EarlierTurns => false,
        }
    }

    /// Returns whether it can concern an evaluation with these inputs. Classes and examples are options.
    fn may_concern(self, inputs: JobInputs<'_>) -> bool {
        let has_options = inputs.has(InputKind::Eval(EvalFile::Options));
        match self {
            Self::LongAnswers | Self::SuitedTokenizer | Self::EarlierTurns => true,
            Self::RenderedChoices => has_options || inputs.has(InputKind::ImagePack),
            Self::RenderedExamples => has_options,
        }
    }
}

/// Returns whether an evaluation job is from before the corrections, and one of them may change a score in its
/// `summary`. Only a new evaluation can tell, so such a job is not reused.
#[must_use]
pub fn may_be_outdated(inputs: JobInputs<'_>, result: &Artifact, summary: &TrainSummary) -> bool {
    let may_change = |it: &Correction| {
        it.may_concern(inputs) && summary.results.keys().any(|score| it.changes(score))
    };
    ScoreRules::of(Some(result)) == ScoreRules::Earlier && Correction::ALL.iter().any(may_change)
}

/// Rules of the scores of one result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScoreRules {
    /// Those of the versions before 0.8.0.
    Earlier,
    /// The present ones, with the corrections that concern its rows.
    Corrected(BTreeSet<Correction>),
    /// It has no files, or those of a later version.
    Unknown,
}

impl ScoreRules {
    /// Name of the record.
    pub const FILE: &str = Artifact::SCORE_RULES;

    /// Returns the record of a result with these corrections.
    #[must_use]
    pub fn record(corrections: &BTreeSet<Correction>) -> String {
        format!("{}\n", json!({"corrections": corrections}))
    }

    /// Returns those of the result or checkpoint that a job has `saved`.
    #[must_use]
    pub fn of(saved: Option<&Artifact>) -> Self {
        static RECORDS: LazyLock<Vec<(BlobHash, BTreeSet<Correction>)>> = LazyLock::new(|| {
            let record = |bits: usize| {
                let chosen = (0..).zip(Correction::ALL).filter(|(at, _)| (bits >> at) & 1 == 1);
                let set = chosen.map(|(_, correction)| correction).collect();
                (BlobHash(blake3::hash(ScoreRules::record(&set).as_bytes()).into()), set)
            };
            (0..1 << Correction::ALL.len()).map(record).collect()
        });
        let Some(saved) = saved else { return Self::Unknown };
        let Some(file) = saved.file(Self::FILE) else { return Self::Earlier };
        let known = RECORDS.iter().find(|(hash, _)| *hash == file.blob);
        known.map_or(Self::Unknown, |(_, set)| Self::Corrected(set.clone()))
    }

    /// Returns whether a `scorer` has had the tokenizer that suits its references. `None` unless it is
    /// BLEU without `tokenize`, and the rules are known.
    #[must_use]
    pub fn has_suited_tokenizer(&self, scorer: &Scorer) -> Option<bool> {
        let is_suited =
            matches!(self, Self::Corrected(all) if all.contains(&Correction::SuitedTokenizer));
        (scorer.lacks_tokenizer() && *self != Self::Unknown).then_some(is_suited)
    }

    /// Returns the condition of a score, by its name in `fleetune eval`: whether it is corrected. One
    /// that no correction has changed agrees with both.
    #[must_use]
    pub fn condition(&self, score: &str) -> Condition {
        Condition::exactly(match self {
            Self::Earlier => Some(false.into()),
            Self::Corrected(all) => all.iter().any(|it| it.changes(score)).then(|| true.into()),
            Self::Unknown => None,
        })
    }

    /// Returns the condition of a score on the turns of chats that it covers.
    #[must_use]
    pub fn turns(&self, score: &str) -> Condition {
        let has_earlier =
            matches!(self, Self::Corrected(all) if all.contains(&Correction::EarlierTurns));
        let is_known = matches!(score, "loss" | "perplexity") && *self != Self::Unknown;
        let name = if has_earlier { "in rows of their own" } else { "in one row" };
        Condition::exactly(is_known.then(|| name.into()))
    }

    /// Names the value of [`Self::condition`].
    #[must_use]
    pub fn name(is_corrected: bool) -> &'static str {
        if is_corrected { "corrected by 0.8.0" } else { "scored before 0.8.0" }
    }
}

/// Names the rules of a score with the conditions `own`, if those of the `other` differ.
#[must_use]
pub fn rules_beside(own: &Conditions, other: &Conditions) -> Option<&'static str> {
    let found = differences(&[own, other]).into_iter().find(|it| it.aspect == Aspect::Rules)?;
    found.values[0].as_ref()?.as_bool().map(ScoreRules::name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_a_record_tells_the_scores_that_are_corrected() {
        let rules = |name: &str, text: &str| {
            let blob = blake3::hash(text.as_bytes()).to_string();
            let files = [json!({"name": name, "blob": blob, "bytes": text.len()})];
            let saved = json!({"kind": "report", "step": 0, "files": files});
            ScoreRules::of(Some(&serde_json::from_value(saved).unwrap()))
        };
        let corrected = |rules: ScoreRules| {
            json!(["exact_match", "acc_norm", "loss"].map(|score| rules.condition(score).exact))
        };
        let of_record = |list: &str| {
            corrected(rules(ScoreRules::FILE, &format!("{{\"corrections\":[{list}]}}\n")))
        };
        assert_eq!(corrected(rules("results.json", "{}")), json!([false, false, false]));
        assert_eq!(of_record(r#""long_answers""#), json!([true, null, null]));
        assert_eq!(of_record(r#""long_answers","rendered_choices""#), json!([true, true, null]));
        assert_eq!(of_record(r#""rendered_examples""#), json!([true, true, true]));
        assert_eq!(of_record(""), json!([null, null, null]));
        assert_eq!(rules(ScoreRules::FILE, "later"), ScoreRules::Unknown);
    }

    #[test]
    fn rows_for_earlier_turns_give_another_loss() {
        let new = ScoreRules::Corrected([Correction::EarlierTurns].into());
        let old = ScoreRules::Corrected(BTreeSet::new());
        assert_ne!(new.turns("loss").exact, old.turns("loss").exact);
        assert_eq!(new.turns("exact_match").exact, None);
    }

    #[test]
    fn an_earlier_evaluation_is_outdated_only_if_a_correction_can_concern_it() {
        let is_outdated = |input: &str, result: &str, score: &str| {
            let file = |name| json!({"name": name, "blob": BlobHash([1; 32]), "bytes": 1});
            let file_of_input = serde_json::from_value(file(input)).unwrap();
            let inputs = [crate::Input { role: crate::InputRole::Data, file: file_of_input }];
            let result = json!({"kind": "report", "step": 0, "files": [file(result)]});
            let results = [(score.to_owned(), 0.5)].into();
            let summary = TrainSummary { results, ..TrainSummary::default() };
            may_be_outdated(JobInputs(&inputs), &serde_json::from_value(result).unwrap(), &summary)
        };
        for (input, expected) in [
            ("a.csv", [true, false, false]),
            ("a.0.imagepack", [true, true, false]),
            ("eval_options.json", [true; 3]),
        ] {
            let of =
                |result| ["exact_match", "acc", "loss"].map(|it| is_outdated(input, result, it));
            assert_eq!(
                [of("results.json"), of(ScoreRules::FILE)],
                [expected, [false; 3]],
                "{input}"
            );
        }
    }
}
