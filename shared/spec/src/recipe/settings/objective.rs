//! Training objectives.

use super::super::enums::FDivergence;
use super::online::Online;

/// Training objective.
#[derive(Clone, Debug, PartialEq)]
pub enum Objective {
    /// Likelihood of labelled tokens.
    Sft(SupervisedFineTuning),
    /// Pairs of completions, compared with a reference model.
    Dpo(Dpo),
    /// Single completions, desirable or undesirable, compared with a reference model.
    Kto(Kto),
    /// Odds ratio of pairs, added to the likelihood of the chosen completion.
    Orpo {
        /// Weight of the odds ratio (λ of arXiv 2403.07691).
        beta: f64,
        /// Whether dropout is disabled.
        disable_dropout: bool,
    },
    /// Pairs of completions without a reference model, including SimPO.
    Cpo(Cpo),
    /// Scalar reward for whole completions.
    Reward(RewardModelling),
    /// Rewards for the model's own answers.
    Online(Box<Online>),
}

impl Objective {
    /// Returns the settings of a task in which the model learns from its own answers.
    #[must_use]
    pub fn online(&self) -> Option<&Online> {
        match self {
            Self::Online(online) => Some(online),
            _ => None,
        }
    }

    /// Returns whether dropout is disabled, regardless of the adapter's settings.
    #[must_use]
    pub fn disables_dropout(&self) -> bool {
        match self {
            Self::Sft(_) => false,
            Self::Dpo(dpo) => dpo.disable_dropout,
            Self::Kto(kto) => kto.disable_dropout,
            Self::Orpo { disable_dropout, .. } => *disable_dropout,
            Self::Cpo(cpo) => cpo.disable_dropout,
            Self::Reward(reward) => reward.disable_dropout,
            Self::Online(online) => online.disable_dropout,
        }
    }

    /// Returns whether the loss of a row depends on other rows of its micro-batch.
    #[must_use]
    pub fn couples_rows(&self) -> bool {
        let of_all = |(loss, _): &(DpoLoss, f64)| {
            matches!(loss, DpoLoss::Sft | DpoLoss::Aot | DpoLoss::AotUnpaired)
        };
        match self {
            Self::Sft(_) | Self::Reward(_) => false,
            Self::Dpo(dpo) => dpo.rpo_alpha.is_some() || dpo.losses.iter().any(of_all),
            Self::Cpo(cpo) => cpo.alpha != 0.0,
            Self::Kto(_) | Self::Orpo { .. } => true,
            Self::Online(online) => online.couples_rows(),
        }
    }

    /// Returns the number of completions per data row that are trained together.
    #[must_use]
    pub fn completions_per_row(&self) -> usize {
        match self {
            Self::Sft(_) | Self::Kto(_) => 1,
            Self::Dpo(_) | Self::Orpo { .. } | Self::Cpo(_) | Self::Reward(_) => 2,
            Self::Online(online) => online.algorithm.answers_per_row(),
        }
    }
}

/// Supervised fine-tuning.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SupervisedFineTuning {
    /// Probability mass of each label that is spread over the vocabulary.
    pub label_smoothing: f64,
}

/// DPO and related losses, as in TRL's `DPOConfig`.
#[derive(Clone, Debug, PartialEq)]
pub struct Dpo {
    /// Losses and their weights; at least one.
    pub losses: Vec<(DpoLoss, f64)>,
    /// Strength of the regularisation towards the reference model.
    pub beta: f64,
    /// Assumed fraction of wrong labels.
    pub label_smoothing: f64,
    /// Divergence between policy and reference model.
    pub f_divergence: FDivergence,
    /// The α of [`FDivergence::AlphaDivergence`].
    pub f_alpha: f64,
    /// Weight of the tokens by which one completion is longer than the other (LD-DPO).
    pub ld_alpha: Option<f64>,
    /// Whether pairs are weighted by the policy's confidence.
    pub use_weighting: bool,
    /// Temperature of [`DpoLoss::Discopop`].
    pub discopop_tau: f64,
    /// Weight of the chosen completion's likelihood.
    pub rpo_alpha: Option<f64>,
    /// Whether the reference log-probabilities are computed once, before training.
    pub precompute_reference: bool,
    /// Whether dropout is disabled.
    pub disable_dropout: bool,
}

/// Loss on the log-ratios of two completions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "TRL's names; the objective gives each its formula")]
pub enum DpoLoss {
    Sigmoid,
    Hinge,
    Ipo,
    Robust,
    ExoPair,
    NcaPair,
    BcoPair,
    SppoHard,
    Aot,
    AotUnpaired,
    ApoZero,
    ApoDown,
    Discopop,
    Sft,
    SigmoidNorm,
}

impl DpoLoss {
    /// All losses by their names in TRL.
    pub const ALL: [(&str, Self); 15] = [
        ("sigmoid", Self::Sigmoid),
        ("hinge", Self::Hinge),
        ("ipo", Self::Ipo),
        ("robust", Self::Robust),
        ("exo_pair", Self::ExoPair),
        ("nca_pair", Self::NcaPair),
        ("bco_pair", Self::BcoPair),
        ("sppo_hard", Self::SppoHard),
        ("aot", Self::Aot),
        ("aot_unpaired", Self::AotUnpaired),
        ("apo_zero", Self::ApoZero),
        ("apo_down", Self::ApoDown),
        ("discopop", Self::Discopop),
        ("sft", Self::Sft),
        ("sigmoid_norm", Self::SigmoidNorm),
    ];
}

/// KTO, as in TRL's `KTOConfig`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Kto {
    /// Loss function.
    pub loss: KtoLoss,
    /// Strength of the regularisation towards the reference model.
    pub beta: f64,
    /// Weight of desirable completions.
    pub desirable_weight: f64,
    /// Weight of undesirable completions.
    pub undesirable_weight: f64,
    /// Whether the reference log-probabilities are computed once, before training.
    pub precompute_reference: bool,
    /// Whether dropout is disabled.
    pub disable_dropout: bool,
}

/// Loss on the log-ratio of one completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KtoLoss {
    /// KTO, arXiv 2402.01306.
    Kto,
    /// APO-zero, which does not estimate the KL divergence, arXiv 2408.06266.
    ApoZeroUnpaired,
}

impl KtoLoss {
    /// All losses by their names in TRL.
    pub const ALL: [(&str, Self); 2] =
        [("kto", Self::Kto), ("apo_zero_unpaired", Self::ApoZeroUnpaired)];
}

/// CPO and SimPO, as in TRL's `CPOConfig`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cpo {
    /// Loss function.
    pub loss: CpoLoss,
    /// Scale of the difference between log-probabilities.
    pub beta: f64,
    /// Assumed fraction of wrong labels.
    pub label_smoothing: f64,
    /// Weight of the chosen completion's likelihood.
    pub alpha: f64,
    /// Target reward margin of SimPO.
    pub simpo_gamma: f64,
    /// Whether dropout is disabled.
    pub disable_dropout: bool,
}

/// Loss on the difference between two completions' log-probabilities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "TRL's names; the objective gives each its formula")]
pub enum CpoLoss {
    Sigmoid,
    Hinge,
    Ipo,
    Simpo,
}

impl CpoLoss {
    /// All losses by their names in TRL.
    pub const ALL: [(&str, Self); 4] = [
        ("sigmoid", Self::Sigmoid),
        ("hinge", Self::Hinge),
        ("ipo", Self::Ipo),
        ("simpo", Self::Simpo),
    ];
}

/// Reward modelling, as in TRL's `RewardConfig`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RewardModelling {
    /// Weight of the term that moves the mean reward towards zero.
    pub center_rewards_coefficient: Option<f64>,
    /// Whether dropout is disabled.
    pub disable_dropout: bool,
}
