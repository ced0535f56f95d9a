//! Whether the rewards of a run teach anything, and the warnings if they do not.

use fleetune_shared::Scores;
use fleetune_shared::recipe::settings::scorer::Scorer;
use serde::{Deserialize, Serialize};

use crate::objective::has_spread;

/// Metric with the steps in a row that taught nothing. `job show` reports it.
pub(super) const STEPS_WITHOUT_SIGNAL: &str = "steps_without_signal";

/// Generations in a row that teach nothing before the first warning. Each doubling repeats it.
const STRETCH: u64 = 8;
/// Mean difference between a token's log-probabilities in sampling and in training, in nats, above
/// which a run warns. bf16 alone gives about 0.015 with SmolLM2-135M.
const DIFFERENCE_MAX: f64 = 0.05;

/// Scores of one generation.
pub(super) struct Judged {
    pub(super) totals: Scores,
    pub(super) by_reward: Vec<Scores>,
    /// Whether the loss leaves an answer out because it was cut off.
    pub(super) is_cut: Vec<bool>,
    /// Answers that are compared with each other.
    pub(super) group: usize,
}

impl Judged {
    /// Returns why no answer is learned as better or worse than another, if none is.
    fn obstacle(&self) -> Option<Obstacle> {
        let mut groups = self.totals.chunks(self.group).zip(self.is_cut.chunks(self.group));
        if groups.any(|(totals, is_cut)| self.varies(totals) && is_cut.contains(&false)) {
            None
        } else if !self.is_cut.contains(&false) || self.varies(&self.totals) {
            Some(Obstacle::Cut)
        } else if self.totals.iter().all(Option::is_none) {
            Some(Obstacle::Unscored)
        } else {
            Some(Obstacle::Equal)
        }
    }

    fn varies(&self, scores: &[Option<f64>]) -> bool {
        // A single answer of PPO is compared with its value.
        let differs = |group: &[_]| has_spread(group) || matches!(group, [Some(_)]);
        scores.chunks(self.group).any(differs)
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Obstacle {
    Cut,
    Unscored,
    #[default]
    Equal,
}

impl Obstacle {
    fn explained(self) -> &'static str {
        match self {
            Self::Cut => {
                "the answers did not end, and `mask_truncated_completions` left them out; raise \
                 `max_completion_length`, or set `stop`"
            }
            Self::Unscored => {
                "no reward scored an answer; try the rewards with `fleetune data check`"
            }
            Self::Equal => {
                "the compared answers had equal rewards; read the samples to see whether the task \
                 is too hard or solved"
            }
        }
    }
}

/// Counts over the generations of a run, which checkpoints store.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Signal {
    generations: u64,
    /// Generations since the last one that taught something.
    idle: u64,
    /// Reason of the last of these.
    obstacle: Obstacle,
    /// Whether each reward has ever told two answers apart.
    has_varied: Vec<bool>,
    has_drifted: bool,
}

impl Signal {
    /// Counts generation `number`, from 1, and returns whether its warnings are due.
    pub(super) fn add(&mut self, number: u64, judged: &Judged) -> bool {
        // A checkpoint of version 0.3 has no counts, so its generations may have taught something.
        self.has_varied.resize(judged.by_reward.len(), number > 1);
        self.generations = number;
        match judged.obstacle() {
            Some(obstacle) => (self.idle, self.obstacle) = (self.idle + 1, obstacle),
            None => self.idle = 0,
        }
        for (has_varied, scores) in self.has_varied.iter_mut().zip(&judged.by_reward) {
            *has_varied |= judged.varies(scores);
        }
        self.generations == STRETCH || (self.idle >= STRETCH && self.idle.is_power_of_two())
    }

    /// Returns whether there were generations, and none taught anything.
    fn is_absent(&self) -> bool {
        self.idle > 0 && self.idle == self.generations
    }

    /// Returns [`STEPS_WITHOUT_SIGNAL`] after `step`, if these are all steps or a long stretch.
    pub(super) fn idle_steps(&self, step: u64, steps_per_generation: u64) -> Option<u64> {
        let earlier_steps = self.generations.saturating_sub(self.idle) * steps_per_generation;
        (self.is_absent() || self.idle >= STRETCH).then(|| step.saturating_sub(earlier_steps))
    }

    /// Returns what is wrong with the run so far.
    pub(super) fn warnings(&self, rewards: &[Scorer]) -> Vec<String> {
        let why = self.obstacle.explained();
        if self.is_absent() {
            return vec![format!("the model has learned nothing from the rewards: {why}")];
        }
        let stretch = || format!("the last {} generations taught nothing: {why}", self.idle);
        let flat = rewards.iter().zip(&self.has_varied);
        let flat = flat.filter(|(reward, has_varied)| reward.weight != 0.0 && !**has_varied);
        let flat = flat.map(|(Scorer { name, .. }, _)| {
            format!(
                "reward `{name}` gave equal scores to all answers to each prompt, so it has \
                 taught nothing; check it with `fleetune data check`"
            )
        });
        (self.idle >= STRETCH).then(stretch).into_iter().chain(flat).collect()
    }

    /// Returns a warning for the first step whose mean `difference` is too large.
    pub(super) fn drift(&mut self, difference: f64) -> Option<String> {
        (difference > DIFFERENCE_MAX && !std::mem::replace(&mut self.has_drifted, true)).then(|| {
            format!(
                "log-probabilities of sampling and of training differ by {difference:.3} nats a \
                 token, more than {DIFFERENCE_MAX}, and the loss does not correct for it; the \
                 causes are bfloat16, dropout, and answers that pass LongRoPE's first context"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::recipe::reward::Builtin;
    use fleetune_shared::recipe::settings::scorer::{ScorerKind, ScorerRole};

    use super::*;

    const VARIED: [Option<f64>; 4] = [Some(0.0), Some(1.0), Some(1.0), Some(1.0)];
    const EQUAL: [Option<f64>; 4] = [Some(0.0), Some(0.0), Some(1.0), Some(1.0)];

    fn judged(scores: [Option<f64>; 4], is_cut: bool) -> Judged {
        let by_reward = vec![scores.into(), EQUAL.into()];
        Judged { totals: scores.into(), by_reward, is_cut: vec![is_cut; 4], group: 2 }
    }

    fn said(signal: &Signal) -> String {
        let kind = || ScorerKind::Builtin(Builtin::ThinkFormat);
        let rewards = ["a", "b"].map(|name| Scorer {
            name: name.into(),
            weight: 1.0,
            kind: kind(),
            role: ScorerRole::Reward,
        });
        signal.warnings(&rewards).join("\n")
    }

    #[test]
    fn a_run_without_a_signal_names_the_reason() {
        for (scores, is_cut, reason) in [
            (VARIED, true, "did not end"),
            ([None; 4], false, "no reward"),
            (EQUAL, false, "equal"),
        ] {
            let mut signal = Signal::default();
            let due = Vec::from_iter((1..=40).filter(|n| signal.add(*n, &judged(scores, is_cut))));
            assert_eq!(due, [8, 16, 32]);
            assert_eq!(signal.idle_steps(79, 2), Some(79));
            assert!(said(&signal).contains("learned nothing") && said(&signal).contains(reason));
        }
    }

    #[test]
    fn generations_before_a_checkpoint_without_counts_are_not_judged() {
        let mut signal = Signal::default();
        signal.add(100, &judged(EQUAL, false));
        assert_eq!((said(&signal), signal.idle_steps(100, 1)), (String::new(), None));
    }

    #[test]
    fn a_flat_reward_and_a_later_stretch_are_named() {
        let mut signal = Signal::default();
        signal.add(1, &judged(VARIED, false));
        assert!(said(&signal).starts_with("reward `b`"));
        (2..=9).for_each(|n| _ = signal.add(n, &judged(EQUAL, false)));
        assert_eq!(signal.idle_steps(18, 2), Some(16));
        assert!(said(&signal).starts_with("the last 8") && !said(&signal).contains("`a`"));
        assert_eq!([0.01, 0.1, 0.2].map(|it| signal.drift(it).is_some()), [false, true, false]);
    }
}
