//! Choice of a preference pair among the answers to one prompt.

use fleetune_data::Reply;
use fleetune_shared::generation::PairCounts;

/// Source of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The model wrote it to its end.
    Ended,
    /// The model reached the limit of its tokens. It can only be rejected.
    CutOff,
    /// The model reached that limit after a prefix, whose text need not end. It can also be chosen.
    Continued,
    /// The row expects it. It can only be chosen.
    Expected,
}

impl Source {
    /// Returns whether the answer has no end.
    pub(super) fn is_cut(self) -> bool {
        matches!(self, Self::CutOff | Self::Continued)
    }
}

/// An answer that may become a half of a pair.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) reply: &'a Reply,
    pub(super) source: Source,
    pub(super) reward: Option<f64>,
}

impl Candidate<'_> {
    /// Returns whether it has a reward, and training can read it. A chat template would close
    /// reasoning or a call that was cut off.
    fn is_usable(&self) -> bool {
        let calls = self.reply.tool_calls();
        let has_text = !self.reply.content.trim().is_empty();
        let has_calls = !calls.is_empty() && !self.source.is_cut();
        let is_valid = calls.iter().all(|call| !call["function"]["arguments"].is_string());
        self.reward.is_some() && is_valid && (has_text || has_calls)
    }

    fn says_same_as(&self, other: &Self) -> bool {
        self.reply.content.trim() == other.reply.content.trim()
            && self.reply.reasoning == other.reply.reasoning
            && self.reply.calls == other.reply.calls
    }
}

/// Reason why a prompt gives no pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unpaired {
    EqualRewards,
    BelowMinReward,
    Unusable,
}

/// Returns the indices of the chosen and the rejected answer. Among equal rewards, the first counts.
pub(super) fn choose(
    all: &[Candidate<'_>],
    min_reward: Option<f64>,
) -> Result<[usize; 2], Unpaired> {
    let usable = Vec::from_iter((0..all.len()).filter(|at| all[*at].is_usable()));
    let ended = usable.iter().copied().filter(|at| all[*at].source != Source::CutOff);
    let best = ended.reduce(|best, at| if all[at].reward > all[best].reward { at } else { best });
    let best = best.ok_or(Unpaired::Unusable)?;
    let chosen = &all[best];
    if chosen.reward < min_reward {
        return Err(Unpaired::BelowMinReward);
    }
    if usable.len() < 2 {
        return Err(Unpaired::Unusable);
    }
    let is_worse = |it: &Candidate<'_>| {
        it.source != Source::Expected && it.reward < chosen.reward && !it.says_same_as(chosen)
    };
    let worse = usable.iter().copied().filter(|at| is_worse(&all[*at]));
    let worst =
        worse.reduce(|worst, at| if all[at].reward < all[worst].reward { at } else { worst });
    Ok([best, worst.ok_or(Unpaired::EqualRewards)?])
}

/// Counts a prompt, by the source of its chosen answer.
pub(super) fn count(counts: &mut PairCounts, outcome: Result<Source, Unpaired>) {
    match outcome {
        Ok(source) => counts.expected_chosen += u64::from(source == Source::Expected),
        Err(Unpaired::EqualRewards) => counts.equal_rewards += 1,
        Err(Unpaired::BelowMinReward) => counts.below_min_reward += 1,
        Err(Unpaired::Unusable) => counts.unusable += 1,
    }
}

#[cfg(test)]
mod tests {
    use fleetune_data::Markup;
    use serde_json::json;

    use super::Source::{CutOff, Ended, Expected};
    use super::*;

    fn outcome(
        answers: &[(&str, Source, Option<f64>)],
        min_reward: Option<f64>,
    ) -> Result<[usize; 2], Unpaired> {
        let replies = Vec::from_iter(answers.iter().map(|it| Reply::plain(it.0)));
        let all = answers.iter().zip(&replies);
        let all = all.map(|(&(_, source, reward), reply)| Candidate { reply, source, reward });
        choose(&Vec::from_iter(all), min_reward)
    }

    #[test]
    fn the_best_that_ended_is_chosen_and_the_worst_sample_rejected() {
        let [bad, good] = [("a", Ended, Some(0.0)), ("b", Ended, Some(1.0))];
        let right = ("c", Expected, Some(1.0));
        assert_eq!(outcome(&[bad, good, bad, good], None), Ok([1, 0]));
        assert_eq!(outcome(&[bad, good], Some(1.0)), Ok([1, 0]));
        assert_eq!(outcome(&[bad, good], Some(2.0)), Err(Unpaired::BelowMinReward));
        assert_eq!(outcome(&[bad, bad, right], None), Ok([2, 0]));
        assert_eq!(outcome(&[bad, good, right], None), Ok([1, 0]));
        assert_eq!(outcome(&[("c", CutOff, Some(2.0)), good, bad], None), Ok([1, 2]));
        assert_eq!(outcome(&[("c", CutOff, Some(-1.0)), good, bad], None), Ok([1, 0]));
        for other in [("c", Ended, Some(1.0)), ("c", Expected, Some(0.0)), ("b", CutOff, Some(0.0))]
        {
            assert_eq!(outcome(&[good, other], None), Err(Unpaired::EqualRewards), "{other:?}");
        }
        for other in [("c", Ended, None), (" ", Ended, Some(0.0)), ("", CutOff, Some(0.0))] {
            assert_eq!(outcome(&[good, other], None), Err(Unpaired::Unusable), "{other:?}");
        }
    }

    #[test]
    fn a_call_is_usable_if_it_is_whole() {
        let is_usable = |arguments: &str, source: Source| {
            let call = json!({"function": {"name": "f", "arguments": arguments}});
            let message = json!({"role": "assistant", "content": "", "tool_calls": [call]});
            let reply = Reply::of_message(&message, Markup::default());
            Candidate { reply: &reply, source, reward: Some(0.0) }.is_usable()
        };
        assert!(is_usable("{}", Ended) && !is_usable("{}", CutOff) && !is_usable("{", Ended));
    }
}
