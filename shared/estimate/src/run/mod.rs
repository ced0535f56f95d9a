//! Memory of a whole training run. A task that learns from its own answers has more phases and more models
//! than the others:
//!
//! ```text
//!   base, adapters, optimizer ──────────────────────────────────────────────▶ always
//!   rollout ─▶ reward models ─▶ step of the policy ─▶ step of the value model
//!   KV cache   forward only     as in any other task  beside the policy's gradients
//! ```
//!
//! The phases do not overlap, so the peak of a run is that of its largest phase.

mod others;
mod rollout;

use std::borrow::Cow;

use fleetune_shared::recipe::Online;
use fleetune_shared::sample_answers::{answers_validation_rows, validation_limits};
use fleetune_shared::{
    ByteSize, DecodeLimits, Device, Estimate, MemoryPlan, Recipe, sub_batch_tokens,
};

use self::others::OtherModels;
pub use self::rollout::Rollout;
use self::rollout::rollout_limits;
pub(crate) use self::rollout::wave_limits;
use crate::base_size::Base;
use crate::inference::evaluation;
use crate::training::Training;
use crate::{F32, HostMemory, TOKENIZER};

/// Bytes for each token of a generation: its id, text, log-probabilities, value and advantage.
const ANSWER_TOKEN: u64 = 64;

/// Limits below those of a recipe, to which a run on a GPU divides its work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Division {
    /// Tokens of a pass with several rows.
    pub(crate) pass_tokens: Option<usize>,
    /// Answers that a rollout decodes at a time.
    pub(crate) rollout_answers: Option<usize>,
}

/// Run to be estimated. It holds all that does not depend on the plan.
pub(crate) struct Run<'a> {
    pub(crate) policy: Training<'a>,
    /// `None` for a task that generates no answers.
    online: Option<OnlineRun<'a>>,
    /// Memory while the model answers the rows of `eval_tasks`, if there are any.
    answering: Option<Estimate>,
    /// Memory while a loop samples.
    sampling: Option<Rollout>,
    /// All memory of `task: generate`, which has no other phase.
    generating: Option<Estimate>,
}

struct OnlineRun<'a> {
    /// The parts that exist in all phases.
    always: Estimate,
    others: OtherModels<'a>,
    rollout: Rollout,
}

impl<'a> Run<'a> {
    /// Describes a run with the micro-batches and rollouts of its recipe.
    pub(crate) fn new(base: &'a Base<'a>, recipe: &'a Recipe, device: Device) -> Self {
        Self::divided(base, recipe, device, Division::default())
    }

    /// Describes a run within the limits of `division`.
    pub(crate) fn divided(
        base: &'a Base<'a>,
        recipe: &'a Recipe,
        device: Device,
        division: Division,
    ) -> Self {
        let most = division.pass_tokens.or(sub_batch_tokens(recipe, device));
        let mut policy = Training::new(base, Cow::Borrowed(recipe), device, most);
        let answers = answers_validation_rows(recipe);
        let decodes = answers || recipe.kind().is_scripted();
        if decodes && device == Device::Cpu && recipe.objective.online().is_none() {
            // The tokenizer stays, to decode the answers.
            policy.always.runtime.0 += TOKENIZER * base.model.vocab_size as u64;
        }
        if recipe.kind().is_scripted() && device == Device::Cpu {
            // The host holds the gradients from before a batch, or a snapshot that is being loaded.
            policy.always.runtime.0 += F32 * policy.parameters();
        }
        let online = recipe.objective.online().map(|online| {
            let others = OtherModels::of(base, recipe, online, &policy);
            let mut always = others.beside(policy.always);
            if device == Device::Cpu {
                always.runtime.0 += host_bytes(base, recipe, online);
            }
            let limits = rollout_limits(base.model, recipe, online, division.rollout_answers);
            let rollout = Rollout::within(base, recipe, &limits, &policy, always);
            OnlineRun { always, others, rollout }
        });
        let generating = match (&online, recipe.objective.online()) {
            (Some(run), Some(settings)) if recipe.kind().makes_rows() => {
                Some(generation(base, recipe, settings, &run.others, &policy))
            }
            _ => None,
        };
        let sampling = recipe.kind().is_scripted().then(|| Rollout::of_loop(base, recipe, &policy));
        let run = Self { policy, online, answering: None, sampling, generating };
        let answering =
            answers.then(|| run.with_decoder(base, recipe, &validation_limits(recipe, base.model)));
        Self { answering, ..run }
    }

    /// Returns the run with INT8 products in its training passes, if `is_int8`.
    pub(crate) fn with_int8(self, is_int8: bool) -> Self {
        if is_int8 { Self { policy: self.policy.with_int8(), ..self } } else { self }
    }

    /// Returns the estimate at the moment of peak use, with the activations that `plan` keeps.
    pub(crate) fn peak(&self, plan: &MemoryPlan) -> Estimate {
        let training = self.without_rollout(plan);
        self.rollout().map_or(training, |rollout| larger(training, rollout.estimate))
    }

    /// Returns the page-locked memory. A value model has its own optimizer, and shares the rest.
    pub(crate) fn host(&self) -> HostMemory {
        let policy = self.policy.host();
        let value = self.online.as_ref().and_then(|online| online.others.value.as_ref());
        let value = value.map(Training::host).unwrap_or_default();
        HostMemory {
            activations: policy.activations.max(value.activations),
            optimizer: ByteSize(policy.optimizer.0 + value.optimizer.0),
            ..policy
        }
    }

    pub(crate) fn rollout(&self) -> Option<Rollout> {
        let online = self.online.as_ref().filter(|_| self.generating.is_none());
        online.map(|online| online.rollout).or(self.sampling)
    }

    /// Returns the estimate while a decoder with these limits answers.
    pub(crate) fn with_decoder(
        &self,
        base: &Base<'_>,
        recipe: &Recipe,
        limits: &DecodeLimits,
    ) -> Estimate {
        let always = self.online.as_ref().map_or(self.policy.always, |online| online.always);
        Rollout::within(base, recipe, limits, &self.policy, always).estimate
    }

    /// Returns the peak of all phases but the rollout.
    pub(crate) fn without_rollout(&self, plan: &MemoryPlan) -> Estimate {
        let training = || self.answering.into_iter().fold(self.training(plan), larger);
        self.generating.unwrap_or_else(training)
    }

    /// Returns the peak of the phases that generate no answers.
    fn training(&self, plan: &MemoryPlan) -> Estimate {
        let (loading, step) = (self.policy.loading(), self.policy.peak_of_step(plan));
        let Some(OnlineRun { always, others, .. }) = &self.online else {
            return larger(step, loading);
        };
        let Estimate { weights, adapter, optimizer, runtime, .. } = *always;
        // Gradients of one model stay while the other computes.
        let beside = |moment: Estimate, other: Option<&Training<'_>>| {
            let graded = other.map_or(0, Training::parameters);
            let gradients = ByteSize(moment.gradients.0 + F32 * graded);
            Estimate { weights, adapter, optimizer, runtime, gradients, ..moment }
        };
        let value = others.value.as_ref();
        let phases = [
            Some(beside(step, value)),
            value.map(|value| beside(value.peak_of_step(plan), Some(&self.policy))),
            others.scoring.map(|scoring| beside(scoring, None)),
        ];
        phases.into_iter().flatten().fold(Estimate { weights, ..loading }, larger)
    }
}

/// Estimates `task: generate`. Its reward models compute beside the KV cache.
fn generation(
    base: &Base<'_>,
    recipe: &Recipe,
    online: &Online,
    others: &OtherModels<'_>,
    policy: &Training<'_>,
) -> Estimate {
    let device = policy.device();
    let limits = DecodeLimits::for_generation(&online.generation, recipe.data.max_length);
    let mut own = evaluation(base.model, Some(recipe.quantization), device, &limits);
    // The allowance also covers a reward adapter whose rank is higher than assumed.
    if recipe.init_adapter.is_none() && online.reward_adapters() == 0 {
        own.adapter = ByteSize(0);
    }
    let mut all = others.beside(own);
    all.activations.0 += others.scoring.map_or(0, |it| it.activations.0 + it.workspace.0);
    if let Some(tower) = &policy.tower {
        all = tower.beside(all);
        all.adapter.0 += tower.lora.bytes;
        all.activations.0 += tower.decoding(base, &limits);
    }
    if device == Device::Cpu {
        all.runtime.0 += host_bytes(base, recipe, online);
    }
    all
}

fn larger(first: Estimate, second: Estimate) -> Estimate {
    std::cmp::max_by_key(first, second, Estimate::total)
}

/// Returns the bytes of the tokenizer, which decodes answers during the whole run, and of a generation.
fn host_bytes(base: &Base<'_>, recipe: &Recipe, online: &Online) -> u64 {
    let tokens = online.generation.batch * recipe.data.max_length;
    TOKENIZER * base.model.vocab_size as u64 + ANSWER_TOKEN * tokens as u64
}
