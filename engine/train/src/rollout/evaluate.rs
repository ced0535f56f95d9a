//! Rewards of answers to held-out prompts.

use fleetune_data::Prompts;
use fleetune_model::Model;
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::{Algorithm, KlEstimator, eval_metric_name};

use super::answer::Answer;
use super::companions::Companions;
use super::context::Context;
use super::prepare::fill_logps;
use super::report::generation_metrics;
use super::sample::Draw;
use super::score::{Scored, sample_and_score};
use crate::answering::seed_of;
use crate::checkpoint::state::State;
use crate::objective::{MetricAccumulator, kl_estimate};
use crate::step_source::{Halt, Metrics};
use crate::{EngineError, Observer, Result};

/// Answers all `prompts`, and returns the metrics of a generation and the KL divergence from the
/// reference. Every evaluation uses the same random numbers, so that only the model differs.
pub(super) fn evaluate(
    context: &Context<'_>,
    (model, companions): (&mut Model, &mut Companions),
    prompts: &Prompts,
    state: &State,
    observer: &mut dyn Observer,
) -> Result<Metrics, Halt> {
    let (settings, indices) = (&context.online.generation, Vec::from_iter(0..prompts.len()));
    let (group, mut kl) = (settings.group_eval, MetricAccumulator::default());
    let chunks = indices.chunks((settings.batch / group).max(1));
    let (phase, mut all) = (Phase::begin("evaluating", chunks.len()), Vec::new());
    for chunk in chunks {
        let draw = |index: &usize| {
            let seed = seed_of([context.recipe.seed, 0, 0, *index as u64]);
            let expected = prompts.expected_at(*index)?;
            Ok(Draw { prompt: prompts.get(*index)?, expected, seed })
        };
        let draws = chunk.iter().map(draw).collect::<Result<Vec<_>>>()?;
        let mut found =
            sample_and_score(context, (model, companions), (&draws, group), state, observer)?;
        if context.online.algorithm.uses_reference() {
            let mut answers = Vec::from_iter(found.iter_mut().map(|scored| &mut scored.answer));
            fill_logps(context, model, &mut answers, |it| &mut it.old, observer)?;
            let fill = |model: &mut Model| {
                fill_logps(context, model, &mut answers, |it| &mut it.reference, observer)
            };
            companions.with_reference(model, fill).transpose()?;
            answers.iter().for_each(|answer| add_kl(context, answer, &mut kl));
        }
        all.extend(found.into_iter().map(for_metrics));
        phase.advance();
    }
    let metrics = generation_metrics(context, &all, group);
    if !metrics.contains_key("reward") {
        return Err(Halt::Reward(EngineError::input(
            "no reward scored an answer to a validation prompt; try the rewards with `fleetune data check`",
        )));
    }
    Ok(metrics
        .into_iter()
        .chain(kl.means())
        .map(|(name, value)| (eval_metric_name(&name), value))
        .collect())
}

/// Returns an answer with only the parts that its metrics need.
fn for_metrics(scored: Scored) -> Scored {
    let Answer { tokens, results, ended, .. } = scored.answer;
    let answer = Answer { tokens, results, ended, ..Answer::default() };
    Scored { answer, input: Default::default(), ..scored }
}

/// Adds an answer to `kl`, a mean over tokens, and to `objective/kl`, a mean over answers.
fn add_kl(context: &Context<'_>, answer: &Answer, metrics: &mut MetricAccumulator) {
    let estimator = match &context.online.algorithm {
        Algorithm::Grpo(_) => KlEstimator::K3,
        Algorithm::Ppo(ppo) => ppo.kl_estimator,
        Algorithm::Rloo(_) | Algorithm::OnlineDpo(_) | Algorithm::Generate => KlEstimator::K1,
    };
    let each = answer.old.iter().zip(&answer.reference);
    let kl = each.map(|(logp, reference)| kl_estimate(estimator, *logp, *reference));
    metrics.add("objective/kl", [kl.clone().sum()]);
    metrics.add("kl", kl);
}
