//! GRPO (arXiv 2402.03300) and the other losses of TRL's `GRPOTrainer`.
//!
//! | loss | of a token, with ratio `r` and advantage `A` | divided by |
//! |---|---|---|
//! | `grpo` | `−min(r·A, clip(r)·A)` | its answer's tokens, and the answers |
//! | `dapo`, arXiv 2503.14476 | the same | the tokens of a step |
//! | `bnpo` | the same | the tokens of its micro-batch, and the micro-batches |
//! | `dr_grpo`, arXiv 2503.20783 | the same | the answers, and `max_completion_length` |
//! | `luspo` | the same | the answers |
//! | `cispo`, arXiv 2506.13585 | `−min(r, ε↑)·A·ln π`, with a constant `r` | as `dapo` |
//! | `sapo`, arXiv 2511.20347 | `−4σ(τ(r − 1))/τ·A` | as `grpo` |
//! | `vespo` | `−φ·A·ln π`, with a constant weight `φ` of the answer | as `dapo` |

use fleetune_shared::recipe::{Grpo, GrpoLoss, ImportanceSampling};

use super::answer::indicator;
use super::clipping::Clipping;
use super::logistic::sigmoid;
use super::statistics::quantile;
use super::{Answer, MetricAccumulator, PolicyLoss, StepSize};

/// Metric with the mean entropy of the tokens that have a policy loss.
pub const TRAINED_ENTROPY: &str = "entropy_trained";

/// Returns the share of `answers` in the loss of their step. They must be a whole micro-batch for
/// `bnpo` and with `top_entropy_quantile`. `entropy_coef` is the present weight of the bonus.
#[must_use]
pub fn grpo(
    settings: &Grpo,
    entropy_coef: f64,
    size: StepSize,
    answers: &[Answer<'_>],
) -> PolicyLoss {
    let entropies = || answers.iter().flat_map(|answer| answer.entropies).copied();
    let (threshold, bonus_tokens) = if settings.top_entropy_quantile < 1.0 {
        let threshold = quantile(entropies().collect(), 1.0 - settings.top_entropy_quantile);
        let kept = entropies().filter(|entropy| Some(*entropy) >= threshold).count();
        (threshold, kept as f64 * size.accumulation)
    } else {
        (None, size.tokens)
    };
    let kept = |entropy: f64| indicator(Some(entropy) >= threshold);
    let tokens = entropies().count() as f64;

    let mut result = PolicyLoss::default();
    for answer in answers {
        let divisor = match settings.loss {
            GrpoLoss::Grpo | GrpoLoss::Sapo => answer.length() * size.answers,
            GrpoLoss::Bnpo => tokens * size.accumulation,
            GrpoLoss::DrGrpo => size.answers * size.max_completion_length,
            GrpoLoss::Luspo => size.answers,
            GrpoLoss::Dapo | GrpoLoss::Cispo | GrpoLoss::Vespo => size.tokens_mean,
        };
        let mut terms = policy_terms(settings, answer, &kept, &mut result.metrics);
        if settings.beta != 0.0 {
            for (token, (loss, derivative)) in terms.iter_mut().enumerate() {
                let (kl, dkl) = kl_term(settings, answer, token);
                result.metrics.add("kl", [kl]);
                *loss += settings.beta * kl;
                *derivative += settings.beta * dkl;
            }
        }
        result.loss += terms.iter().map(|(loss, _)| loss / divisor).sum::<f64>();
        result.gradient.logps.extend(terms.iter().map(|(_, derivative)| derivative / divisor));
    }
    result.metrics.add("entropy", entropies());
    if settings.adaptive_entropy.is_some() {
        result.metrics.add(TRAINED_ENTROPY, entropies().filter(|entropy| kept(*entropy) > 0.0));
    }
    if entropy_coef != 0.0 {
        let weight = |entropy: f64| entropy_coef * kept(entropy) / bonus_tokens;
        result.gradient.entropies = entropies().map(|entropy| -weight(entropy)).collect();
        result.bonus = entropies().map(|entropy| weight(entropy) * entropy).sum();
        result.loss -= result.bonus;
    }
    result
}

/// Returns each token's policy loss, and the derivative of their sum by its log-probability. `kept`
/// is 1 for the entropy of a token that has a loss, and 0 otherwise.
fn policy_terms(
    settings: &Grpo,
    answer: &Answer<'_>,
    kept: &dyn Fn(f64) -> f64,
    metrics: &mut MetricAccumulator,
) -> Vec<(f64, f64)> {
    let (advantage, mean) = (answer.advantage, answer.log_ratios().sum::<f64>() / answer.length());
    let ratios: Vec<f64> = match settings.level {
        ImportanceSampling::Token => answer.log_ratios().map(f64::exp).collect(),
        ImportanceSampling::Sequence => vec![mean.exp()],
    };
    let each = ratios.iter().cycle().zip(answer.logps);
    let weighted = |weight: f64, logp: f64| (-weight * advantage * logp, -weight * advantage);
    let mut terms: Vec<(f64, f64)> = match settings.loss {
        GrpoLoss::Cispo => {
            let is_clipped = |ratio: &f64| *ratio > settings.epsilon_high && advantage > 0.0;
            metrics.add("cispo_clip_ratio", ratios.iter().map(is_clipped).map(indicator));
            each.map(|(ratio, logp)| weighted(ratio.min(settings.epsilon_high), *logp)).collect()
        }
        GrpoLoss::Vespo => {
            let weight = vespo_weight(settings, answer);
            metrics.add("vespo/phi_seq_mean", [weight]);
            each.map(|(_, logp)| weighted(weight, *logp)).collect()
        }
        GrpoLoss::Sapo => {
            let temperature = settings.sapo_temperatures[usize::from(advantage <= 0.0)];
            let gated = |ratio: f64| {
                let gate = sigmoid(temperature * (ratio - 1.0));
                (
                    -4.0 * gate / temperature * advantage,
                    -4.0 * gate * (1.0 - gate) * ratio * advantage,
                )
            };
            each.map(|(ratio, _)| gated(*ratio)).collect()
        }
        GrpoLoss::Dapo | GrpoLoss::Grpo | GrpoLoss::Bnpo | GrpoLoss::DrGrpo | GrpoLoss::Luspo => {
            let bounds = Clipping::around_one(settings.epsilon, settings.epsilon_high);
            let bounds = Clipping { cap: settings.delta.unwrap_or(bounds.cap), ..bounds };
            bounds.record(metrics, &ratios, advantage);
            each.map(|(ratio, _)| bounds.loss(*ratio, advantage)).collect()
        }
    };
    let is_off_policy =
        advantage < 0.0 && settings.off_policy_mask_threshold.is_some_and(|most| -mean > most);
    for ((loss, derivative), entropy) in terms.iter_mut().zip(answer.entropies) {
        let mask = if is_off_policy { 0.0 } else { kept(*entropy) };
        (*loss, *derivative) = (*loss * mask, *derivative * mask);
    }
    let ratio_is_constant = matches!(settings.loss, GrpoLoss::Cispo | GrpoLoss::Vespo);
    if settings.level == ImportanceSampling::Sequence && !ratio_is_constant {
        // All tokens have the same share in the answer's ratio.
        let shared = terms.iter().map(|(_, derivative)| derivative).sum::<f64>() / answer.length();
        terms.iter_mut().for_each(|(_, derivative)| *derivative = shared);
    }
    terms
}

/// Returns `φ = exp(λ + k ln w − λw)` for the product `w` of an answer's ratios.
fn vespo_weight(settings: &Grpo, answer: &Answer<'_>) -> f64 {
    let sum: f64 = answer.log_ratios().map(|log_ratio| log_ratio.clamp(-20.0, 20.0)).sum();
    let log_product = sum.clamp(1e-8f64.ln(), 20.0);
    let (k, lambda) = settings.vespo[usize::from(answer.advantage < 0.0)];
    (lambda + k * log_product - lambda * log_product.exp()).exp()
}

/// Returns a token's estimate k3 of the KL divergence, and its derivative by the log-probability.
fn kl_term(settings: &Grpo, answer: &Answer<'_>, token: usize) -> (f64, f64) {
    let gap = answer.reference[token] - answer.logps[token];
    let kl = gap.exp_m1() - gap;
    if !settings.use_bias_correction_kl {
        return (kl, -gap.exp_m1());
    }
    let ratio = answer.log_ratio(token).exp();
    (kl * ratio, -ratio * gap)
}
