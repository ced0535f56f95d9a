//! A model's use of its tools: the counts, the four metrics, their line for people, and their warning.

use std::collections::BTreeMap;
use std::fmt;

use fleetune_spec::episode::Episode;
use serde::{Deserialize, Serialize};

/// Names of the metrics, in the order of the fields of [`ToolUse`].
const METRICS: [&str; 4] =
    ["tools/call_frequency", "tools/failure_frequency", "tools/turns", "tools/unanswered_ratio"];
/// Share of the calls or of the completions above which their faults get a warning.
const FAULTS_MAX: f64 = 0.5;

/// Returns whether a metric, with or without `eval_`, describes the use of tools. Such a metric is no score.
#[must_use]
pub fn is_tool_metric(name: &str) -> bool {
    METRICS.contains(&name.strip_prefix("eval_").unwrap_or(name))
}

/// Sums over episodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ToolCounts {
    pub(crate) episodes: usize,
    pub(crate) calls: usize,
    pub(crate) failures: usize,
    pub(crate) turns: usize,
    /// Episodes whose last calls got no results.
    pub(crate) unanswered: usize,
}

impl ToolCounts {
    /// Counts one episode.
    pub fn count(&mut self, episode: &Episode) {
        self.add(&Self {
            episodes: 1,
            calls: episode.calls,
            failures: episode.failures,
            turns: episode.turns(),
            unanswered: episode.unanswered.is_some().into(),
        });
    }

    /// Adds the sums of other episodes. The numbers may come from a damaged file, so the sums saturate.
    pub fn add(&mut self, other: &Self) {
        self.episodes = self.episodes.saturating_add(other.episodes);
        self.calls = self.calls.saturating_add(other.calls);
        self.failures = self.failures.saturating_add(other.failures);
        self.turns = self.turns.saturating_add(other.turns);
        self.unanswered = self.unanswered.saturating_add(other.unanswered);
    }

    /// Returns whether no episode was counted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.episodes == 0
    }

    /// Returns the means; `None` without episodes.
    #[must_use]
    pub fn means(&self) -> Option<ToolUse> {
        let mean = |sum: usize| sum as f64 / self.episodes as f64;
        (!self.is_empty()).then(|| ToolUse {
            calls: mean(self.calls),
            failed_share: self.failures as f64 / self.calls.max(1) as f64,
            turns: mean(self.turns),
            unanswered_share: mean(self.unanswered),
        })
    }

    /// Iterates over the four metrics with their names. There are none without episodes.
    pub fn metrics(&self) -> impl Iterator<Item = (&'static str, f64)> + use<> {
        let values = |it: ToolUse| [it.calls, it.failed_share, it.turns, it.unanswered_share];
        METRICS.into_iter().zip(self.means().into_iter().flat_map(values))
    }

    /// Returns [`ToolUse::warning`].
    #[must_use]
    pub fn warning(&self, limit: &str) -> Option<String> {
        self.means()?.warning(limit)
    }
}

/// Means over episodes. They are displayed as in `1.2 calls per completion, 3 % failed`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ToolUse {
    calls: f64,
    failed_share: f64,
    turns: f64,
    unanswered_share: f64,
}

impl ToolUse {
    /// First half of the warning about a model that [makes no calls](Self::makes_no_calls).
    pub const NO_CALLS: &str = "the model was given tools, but never calls one";

    /// Reads the metrics that `value_of` gives for the names without `eval_`; `None` unless it has all.
    pub fn read(value_of: impl Fn(&str) -> Option<f64>) -> Option<Self> {
        let [calls, failed_share, turns, unanswered_share] = METRICS.map(value_of);
        Some(Self {
            calls: calls?,
            failed_share: failed_share?,
            turns: turns?,
            unanswered_share: unanswered_share?,
        })
    }

    /// Reads the metrics of a step, an evaluation or a generation.
    #[must_use]
    pub fn of(metrics: &BTreeMap<String, f64>) -> Option<Self> {
        Self::read(|name| metrics.get(name).copied())
    }

    /// Reads the metrics of a validation, whose names begin with `eval_`.
    #[must_use]
    pub fn of_validation(metrics: &BTreeMap<String, f64>) -> Option<Self> {
        Self::read(|name| metrics.get(&format!("eval_{name}")).copied())
    }

    /// Returns the means over batches with equal numbers of episodes; `None` without any.
    #[must_use]
    pub fn mean(batches: &[Self]) -> Option<Self> {
        let mean =
            |of: fn(&Self) -> f64| batches.iter().map(of).sum::<f64>() / batches.len() as f64;
        let (calls, failures) = (mean(|it| it.calls), mean(|it| it.calls * it.failed_share));
        (!batches.is_empty()).then(|| Self {
            calls,
            failed_share: if calls > 0.0 { failures / calls } else { 0.0 },
            turns: mean(|it| it.turns),
            unanswered_share: mean(|it| it.unanswered_share),
        })
    }

    /// Returns whether the model has written no call. A call beyond a limit is written, but need not be counted.
    #[must_use]
    pub fn makes_no_calls(&self) -> bool {
        self.calls == 0.0 && self.unanswered_share == 0.0
    }

    /// Returns a fault with its remedy: the model never calls a tool, most calls fail, or a limit ends most
    /// completions. `limit` names the key or flag with the token limit.
    #[must_use]
    pub fn warning(&self, limit: &str) -> Option<String> {
        if self.makes_no_calls() {
            Some(format!(
                "{}; train with `task: sft` on conversations with calls first, and use that result",
                Self::NO_CALLS
            ))
        } else if self.failed_share > FAULTS_MAX {
            Some(format!(
                "{} of the calls of tools fail; read the errors in the conversations, and mend the \
                 tool, or train with `task: sft` on conversations with right calls",
                percent(self.failed_share)
            ))
        } else if self.unanswered_share > FAULTS_MAX {
            Some(format!(
                "{} of the completions reach a limit before the model has replied; raise \
                 `max_tool_calling_iterations` or {limit}, which includes the results, or let the \
                 tools return less",
                percent(self.unanswered_share)
            ))
        } else {
            None
        }
    }
}

impl fmt::Display for ToolUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failed = percent(self.failed_share);
        match self.calls {
            0.0 => f.write_str("no calls")?,
            ..0.1 => write!(f, "under 0.1 calls per completion, {failed} failed")?,
            calls => write!(f, "{calls:.1} calls per completion, {failed} failed")?,
        }
        if self.unanswered_share > 0.0 {
            write!(f, ", {} of completions ended by a limit", percent(self.unanswered_share))?;
        }
        Ok(())
    }
}

/// Formats a share in whole percent. Only 0 becomes `0 %`.
fn percent(share: f64) -> String {
    if share > 0.0 && share < 0.01 { "under 1 %".into() } else { format!("{:.0} %", 100.0 * share) }
}

#[cfg(test)]
mod tests {
    use fleetune_spec::episode::Unanswered;
    use fleetune_spec::recipe::known_metrics::KnownMetric;
    use serde_json::json;

    use super::*;

    fn counts(calls: usize, failures: usize, unanswered: usize) -> ToolCounts {
        ToolCounts { episodes: 200, calls, failures, turns: 300, unanswered }
    }

    #[test]
    fn episodes_give_the_four_metrics_that_the_manual_lists() {
        let turn = json!({"role": "assistant"});
        let messages = vec![turn.clone(), json!({"role": "tool"}), turn.clone()];
        let unanswered = Some(Unanswered::Length);
        let mut counts = ToolCounts::default();
        assert_eq!(counts.metrics().count(), 0);
        counts.count(&Episode {
            messages,
            calls: 4,
            failures: 1,
            unanswered,
            ..Episode::default()
        });
        counts.count(&Episode { messages: vec![turn], ..Episode::default() });
        assert_eq!(Vec::from_iter(counts.metrics().map(|it| it.1)), [2.0, 0.25, 1.5, 0.5]);
        let metrics = counts.metrics().map(|(name, value)| (format!("eval_{name}"), value));
        let metrics = BTreeMap::from_iter(metrics);
        assert_eq!(ToolUse::of_validation(&metrics), counts.means());
        assert_eq!(ToolUse::of(&metrics), None);
        for name in metrics.keys() {
            assert!(is_tool_metric(name) && KnownMetric::named(name).is_some());
        }
    }

    #[test]
    fn a_rare_call_or_failure_is_not_rounded_away() {
        for (counts, line) in [
            (counts(240, 7, 0), "1.2 calls per completion, 3 % failed"),
            (counts(0, 0, 0), "no calls"),
            (counts(2, 0, 0), "under 0.1 calls per completion, 0 % failed"),
            (
                counts(400, 1, 50),
                "2.0 calls per completion, under 1 % failed, 25 % of completions ended by a limit",
            ),
        ] {
            assert_eq!(counts.means().unwrap().to_string(), line);
        }
    }

    #[test]
    fn only_a_fault_of_most_calls_or_completions_gets_a_warning() {
        assert_eq!(ToolCounts::default().warning("`limit`"), None);
        assert_eq!(counts(200, 100, 100).warning("`limit`"), None);
        for (counts, part) in [
            (counts(0, 0, 0), "never calls one; train with `task: sft`"),
            (counts(200, 150, 200), "75 % of the calls of tools fail"),
            (counts(0, 0, 120), "60 % of the completions reach a limit"),
            (counts(200, 0, 120), "`max_tool_calling_iterations` or `limit`,"),
        ] {
            let warning = counts.warning("`limit`").unwrap();
            assert!(warning.contains(part), "{warning}");
        }
    }

    #[test]
    fn the_mean_of_batches_weights_failures_by_calls() {
        let batches = [counts(300, 0, 0), counts(100, 100, 0)].map(|it| it.means().unwrap());
        assert_eq!(ToolUse::mean(&batches), counts(200, 50, 0).means());
        assert_eq!(ToolUse::mean(&[]), None);
    }
}
