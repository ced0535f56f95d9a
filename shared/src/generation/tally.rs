//! Sums over generated answers.

use std::collections::BTreeMap;

use fleetune_analysis::tool_use::ToolCounts;
use serde::{Deserialize, Serialize};

use super::best::BestAnswers;
use super::pair_counts::PairCounts;
use crate::Notice;

/// Sums over the answers of a batch, a part or a run, whether they are kept or not.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Tally {
    /// Answers that were generated.
    pub answers: u64,
    /// Rows that are written.
    pub kept: u64,
    cut_off: u64,
    /// Tokens of the answers, without their prompts.
    pub tokens: u64,
    rewarded: u64,
    rewards: f64,
    /// Present with `keep: pairs`.
    #[serde(default)]
    pub pairs: Option<PairCounts>,
    /// The answers with the highest rewards.
    #[serde(default)]
    pub best: BestAnswers,
    /// Sums over the answers of a run with tools.
    #[serde(default, skip_serializing_if = "ToolCounts::is_empty")]
    pub tools: ToolCounts,
}

impl Tally {
    /// Counts an answer with this text and this number of tokens.
    pub fn count(&mut self, text: &str, tokens: usize, is_cut_off: bool, reward: Option<f64>) {
        self.answers += 1;
        self.best.offer(reward, text);
        self.cut_off += u64::from(is_cut_off);
        self.tokens += tokens as u64;
        self.rewarded += u64::from(reward.is_some());
        self.rewards += reward.unwrap_or(0.0);
    }

    /// Adds the sums of later prompts.
    pub fn add(&mut self, later: &Self) {
        self.answers += later.answers;
        self.kept += later.kept;
        self.cut_off += later.cut_off;
        self.tokens += later.tokens;
        self.rewarded += later.rewarded;
        self.rewards += later.rewards;
        self.best.add(&later.best);
        self.tools.add(&later.tools);
        if let Some(pairs) = later.pairs {
            self.pairs.get_or_insert_default().add(pairs);
        }
    }

    /// Returns the means, by their names in TRL, and the counts of pairs.
    #[must_use]
    pub fn metrics(&self) -> BTreeMap<String, f64> {
        let sums = [
            ("completions/mean_length", self.tokens as f64, self.answers),
            ("completions/clipped_ratio", self.cut_off as f64, self.answers),
            ("reward", self.rewards, self.rewarded),
        ];
        let known = sums.into_iter().filter(|(.., count)| *count > 0);
        let means = known.map(|(name, sum, count)| (name, sum / count as f64));
        let means = means.chain(self.tools.metrics());
        let counts = self.pairs.into_iter().flat_map(PairCounts::metrics);
        let all = means.chain(counts.map(|(name, count)| (name, count as f64)));
        all.map(|(name, value)| (name.into(), value)).collect()
    }

    /// Returns the last lines in the log of a run whose answers have at most `limit` tokens.
    #[must_use]
    pub fn remarks(&self, limit: usize) -> Vec<String> {
        let Self { answers, cut_off, .. } = self;
        let cut = format!(
            "answers that were cut off at {limit} tokens: {cut_off} of {answers}; \
             `max_completion_length` or --max-new-tokens raises the limit"
        );
        let unpaired = self.pairs.and_then(PairCounts::describe).filter(|_| self.kept > 0);
        let of_tools = self.tools.warning("`max_completion_length`");
        let of_tools = of_tools.map(|text| Notice::warning(text).to_string());
        (*cut_off > 0).then_some(cut).into_iter().chain(unpaired).chain(of_tools).collect()
    }

    /// Returns the error of a run that has kept no row.
    #[must_use]
    pub fn why_none_is_kept(&self) -> String {
        let (answers, best) = (self.answers, self.best.describe());
        match self.pairs.and_then(PairCounts::describe) {
            Some(causes) => format!("no prompt gives a pair; {causes}; {best}"),
            None => format!(
                "none of the {answers} answers reaches `min_reward`; lower it, or raise \
                 `num_generations`; {best}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use fleetune_spec::episode::Episode;

    use super::*;

    #[test]
    fn the_calls_of_all_parts_give_metrics_and_a_warning() {
        let (mut all, mut part) = (Tally::default(), Tally::default());
        assert!(!serde_json::to_string(&part).unwrap().contains("tools"));
        part.tools.count(&Episode { calls: 3, failures: 3, ..Episode::default() });
        all.tools.count(&Episode { calls: 1, ..Episode::default() });
        assert!(all.remarks(9).is_empty());
        all.add(&serde_json::from_str(&serde_json::to_string(&part).unwrap()).unwrap());
        assert_eq!(all.metrics()["tools/call_frequency"], 2.0);
        let remark = Notice::from_line(&all.remarks(9)[0]);
        assert!(remark.as_warning().unwrap().starts_with("75 % of the calls of tools fail"));
    }
}
