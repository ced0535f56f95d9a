//! The models beside the policy: reference, reward models and value model. Each is an adapter on the
//! base, except for whole reward models.

use std::borrow::Cow;

use fleetune_shared::recipe::{Algorithm, Lora, Method, Online};
use fleetune_shared::{ByteSize, Device, Estimate, Recipe};

use crate::TOKENIZER;
use crate::base_size::Base;
use crate::training::Training;

/// Least rank that is allowed for a reward model, on all linear layers. A recipe does not tell its size.
const REWARD_RANK: usize = 16;

pub(super) struct OtherModels<'a> {
    /// Bytes of whole reward models, and of a second copy of the base if the policy changes the first.
    weights: u64,
    /// Bytes of the adapters that are not trained.
    frozen: u64,
    /// Bytes of the tokenizers of whole reward models, where they count.
    tokenizers: u64,
    /// Pass of a reward model over a micro-batch.
    pub(super) scoring: Option<Estimate>,
    /// Value model of PPO.
    pub(super) value: Option<Training<'a>>,
}

impl<'a> OtherModels<'a> {
    pub(super) fn of(
        base: &'a Base<'a>,
        recipe: &Recipe,
        online: &Online,
        policy: &Training<'_>,
    ) -> Self {
        let adapter = |method: Method| {
            let mut recipe = recipe.clone();
            recipe.method = method;
            Training::new(base, Cow::Owned(recipe), policy.device(), policy.sub_batch_tokens)
                .without_logits()
        };
        let of_rank = |r| adapter(Method::Lora(Lora { r, ..Lora::default() }));
        let rewards = online.reward_adapters() as u64;
        let reward = (rewards > 0).then(|| {
            let least = of_rank(REWARD_RANK);
            let is_larger =
                recipe.method.makes_adapter() && policy.parameters() > least.parameters();
            if is_larger { adapter(recipe.method.clone()) } else { least }
        });
        let has_reference = recipe.init_adapter.is_some() && online.algorithm.uses_reference();
        let frozen = u64::from(has_reference) * policy.always.adapter.0
            + reward.as_ref().map_or(0, |reward| rewards * reward.always.adapter.0);
        let mut scoring = reward.as_ref().map(Training::scoring);
        let rank = if let Method::Lora(lora) = &recipe.method { lora.r } else { Lora::default().r };
        let has_value = matches!(online.algorithm, Algorithm::Ppo(_));
        let value = has_value.then(|| reward.unwrap_or_else(|| of_rank(rank)));
        let mut weights = match online.reference_sync {
            // A reference that moves holds all that the policy trains.
            Some(_) => policy.always.weights.0 + policy.host().embedding.0,
            None if changes_base(&recipe.method) && online.needs_other_models() => {
                let tower = policy.tower.as_ref().map_or(0, |tower| tower.weights());
                base.weights(recipe.quantization, |_| false) + tower
            }
            None => 0,
        };
        let mut tokenizers = 0;
        for model in online.reward_models().filter_map(|it| online.whole_reward_models.get(it)) {
            let base = Base::of(model);
            let mut recipe = recipe.clone().with_vision(None).as_run_on(model);
            weights += base.weights(recipe.quantization, |_| false);
            tokenizers +=
                u64::from(policy.device() == Device::Cpu) * TOKENIZER * model.vocab_size as u64;
            (recipe.method, recipe.batching.micro_batch) = (Method::Lora(Lora::default()), 1);
            let pass = Training::new(&base, Cow::Owned(recipe), policy.device(), None)
                .without_logits()
                .scoring();
            scoring = scoring
                .into_iter()
                .chain([pass])
                .max_by_key(|it| it.activations.0 + it.workspace.0);
        }
        Self { weights, frozen, tokenizers, scoring, value }
    }

    /// Returns the lasting parts of the policy together with those of these models.
    pub(super) fn beside(&self, policy: Estimate) -> Estimate {
        let value = self.value.as_ref().map(|value| value.always).unwrap_or_default();
        Estimate {
            weights: ByteSize(policy.weights.0 + self.weights),
            adapter: ByteSize(policy.adapter.0 + self.frozen + value.adapter.0),
            optimizer: ByteSize(policy.optimizer.0 + value.optimizer.0),
            runtime: ByteSize(policy.runtime.0 + self.tokenizers),
            ..policy
        }
    }
}

fn changes_base(method: &Method) -> bool {
    match method {
        Method::Full | Method::Freeze(_) => true,
        Method::Lora(lora) => lora.init.changes_base(),
        Method::Ia3(_) => false,
    }
}
