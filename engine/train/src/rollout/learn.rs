//! Gradients of one optimizer step on sampled answers.

use fleetune_compute::memory;
use fleetune_data::batch::TokenBatch;
use fleetune_data::epoch_order;
use fleetune_model::{DropoutState, Model, PolicyTokens};
use fleetune_shared::recipe::{Algorithm, Sampling};

use super::answer::Answer;
use super::companions::Companions;
use super::context::Context;
use super::passes::{by_answer, value_rows};
use super::prepare::needs_pass;
use crate::answering::seed_of;
use crate::objective::{self, MetricAccumulator, PolicyLoss, StepSize, Targets};
use crate::optim::is_of_tower;
use crate::step_source::Halt;
use crate::{Observer, Result};

/// Metric of the mean difference between the decoder's log-probabilities and the trainer's.
pub(super) const SAMPLING_DIFFERENCE: &str = "sampling/sampling_logp_difference/mean";

/// One optimizer step.
pub(super) struct PolicyStep<'a> {
    context: &'a Context<'a>,
    step: u64,
    answers: Vec<&'a Answer>,
    size: StepSize,
    /// Weight of the entropy bonus.
    entropy_coef: f64,
    /// Whether the policy is the one that sampled the answers.
    is_first: bool,
}

impl<'a> PolicyStep<'a> {
    /// Chooses the answers of `step` from those of its generation. PPO shuffles them for each pass;
    /// groups stay together.
    pub(super) fn new(
        context: &'a Context<'a>,
        all: &'a [Answer],
        step: u64,
        entropy_coef: f64,
    ) -> Self {
        let settings = &context.online.generation;
        let (done, steps) = ((step - 1) % settings.steps(), settings.steps_per_pass() as u64);
        let is_ppo = matches!(context.online.algorithm, Algorithm::Ppo(_));
        let sampling = if is_ppo { Sampling::Random } else { Sampling::Sequential };
        let seed = seed_of([context.recipe.seed, step - done, u64::MAX, u64::MAX]);
        let order = epoch_order(all.len(), sampling, seed, done / steps);
        let own =
            order.chunks(settings.step_answers).nth((done % steps) as usize).unwrap_or_default();
        let answers = Vec::from_iter(own.iter().map(|at| &all[*at]));
        let size = StepSize {
            answers: answers.len() as f64,
            tokens: answers.iter().map(|answer| answer.counted()).sum::<usize>() as f64,
            tokens_mean: all.iter().map(Answer::counted).sum::<usize>() as f64 / steps as f64,
            accumulation: context.recipe.batching.accumulation as f64,
            max_completion_length: settings.max_completion_length as f64,
        };
        Self { context, step, answers, size, entropy_coef, is_first: done == 0 }
    }

    /// Returns the number of its tokens with their prompts, and of those that the loss counts.
    pub(super) fn tokens(&self) -> (usize, usize) {
        (self.answers.iter().map(|answer| answer.length()).sum(), self.size.tokens as usize)
    }

    /// Adds the gradients of the step to policy and value model. Returns its loss without a gradient.
    pub(super) fn learn(
        &self,
        (model, companions): (&mut Model, &mut Companions),
        observer: &dyn Observer,
    ) -> Result<PolicyLoss, Halt> {
        let (context, mut passes) = (self.context, 0..);
        let mut whole = PolicyLoss::default();
        let mut add = |part: PolicyLoss| {
            whole.loss += part.loss;
            whole.bonus += part.bonus;
            whole.metrics.merge(part.metrics);
        };
        for answers in self.answers.chunks(context.limits.answers) {
            let (trained, skipped): (Vec<_>, Vec<_>) =
                answers.iter().partition(|it| needs_pass(context, it));
            add(self.without_pass(&skipped));
            for (pass, micro_batch) in context.limits.split(&trained).into_iter().zip(&mut passes) {
                Halt::if_requested(observer)?;
                model.noise =
                    Some(DropoutState { seed: context.recipe.seed, step: self.step, micro_batch });
                let batch = context.limits.batch(pass);
                add(model.forward_backward_policy(&batch, context.temperature(), |tokens| {
                    let mut part = self.of_pass(pass, &tokens);
                    let gradient = std::mem::take(&mut part.gradient);
                    (part, gradient)
                })?);
                let values = |model: &mut Model| self.learn_values(model, pass, &batch);
                companions.with_value(model, values).transpose()?.into_iter().for_each(&mut add);
                memory::check()?;
            }
        }
        // Optimizers move by their momentum where a gradient is 0, but not where there is none.
        // A tower has none in a step without images.
        let has_images = self.answers.iter().any(|it| !it.prompt.image_runs().is_empty());
        for trainable in model.trainables_mut().filter(|it| has_images || !is_of_tower(it)) {
            trainable.gradient()?;
        }
        Ok(whole)
    }

    fn loss(&self, answers: &[objective::Answer<'_>], targets: &[&Targets]) -> PolicyLoss {
        match &self.context.online.algorithm {
            Algorithm::Grpo(it) => objective::grpo(it, self.entropy_coef, self.size, answers),
            Algorithm::Rloo(it) => objective::rloo(it, self.size, answers),
            Algorithm::OnlineDpo(it) => objective::online_dpo(it, self.size, answers),
            Algorithm::Ppo(it) => objective::ppo_policy(it, self.size, answers, targets),
            Algorithm::Generate => unreachable!("`task: generate` takes no step"),
        }
    }

    /// Returns the loss of the answers of a pass, and how far the decoder was from that pass.
    fn of_pass(&self, pass: &[&Answer], tokens: &PolicyTokens) -> PolicyLoss {
        let [logps, entropies] =
            [&tokens.logps, &tokens.entropies].map(|it| by_answer(pass, it, Answer::counted));
        let answers =
            Vec::from_iter((0..pass.len()).map(|at| pass[at].with(logps[at], entropies[at])));
        let mut loss = self.loss(&answers, &targets(pass));
        if self.is_first && self.context.temperature() == self.context.online.generation.temperature
        {
            let sampled = pass.iter().flat_map(|answer| &answer.sampled_logps);
            for difference in sampled.zip(&tokens.logps).map(|(a, b)| (a - b).abs()) {
                loss.metrics.add(SAMPLING_DIFFERENCE, [difference]);
                loss.metrics.add_to_maximum("sampling/sampling_logp_difference/max", difference);
            }
        }
        loss
    }

    /// Returns loss and metrics of answers without a gradient, from the decoder's values.
    fn without_pass(&self, answers: &[&Answer]) -> PolicyLoss {
        let answers = answers.iter().map(|answer| match answer.masked {
            true => answer.with(&[], &[]),
            false => answer.with(&answer.sampled_logps, &answer.sampled_entropies),
        });
        self.loss(&Vec::from_iter(answers), &[])
    }

    /// Adds the gradients of PPO's value loss to the value model.
    fn learn_values(
        &self,
        model: &mut Model,
        pass: &[&Answer],
        batch: &TokenBatch,
    ) -> Result<PolicyLoss> {
        let Algorithm::Ppo(settings) = &self.context.online.algorithm else {
            return Ok(PolicyLoss::default());
        };
        let positions = self.answers.iter().map(|it| it.targets.values.len()).sum::<usize>() as f64;
        let rows = value_rows(batch, pass, self.context.online.generation.max_completion_length);
        let mut metrics = MetricAccumulator::default();
        let loss = model.forward_backward_scored_at(batch, &rows, |values| {
            Ok(objective::ppo_value(settings, positions, values, &targets(pass), &mut metrics))
        })?;
        Ok(PolicyLoss { loss, metrics, ..PolicyLoss::default() })
    }
}

fn targets<'a>(answers: &[&'a Answer]) -> Vec<&'a Targets> {
    answers.iter().map(|answer| &answer.targets).collect()
}
