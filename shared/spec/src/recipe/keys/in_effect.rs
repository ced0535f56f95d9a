//! Parts of a validated recipe that the table reads. Each is `None` where it has no effect.

use serde::Serialize;
use serde_json::{Value, json};

use crate::recipe::{
    AdamW, Algorithm, Cpo, CpoLoss, Dpo, DpoLoss, Dtype, Duration, EvalStrategy, Evaluation,
    FourBit, Generation, Grpo, GrpoLoss, Kto, KtoLoss, Lora, LoraInit, Method, MomentDtype,
    Objective, Online, OptimName, OverLength, Ppo, Quantization, Recipe, RewardScaling, Rloo,
    ScheduleName, Targets, TruncationMode, Warmup,
};

/// Converts a setting to JSON, or to `None` if it is switched off.
pub(super) fn value(setting: &impl Serialize) -> Option<Value> {
    Some(json!(setting)).filter(|value| !value.is_null())
}

/// Returns a list or map unless it is empty.
pub(super) fn filled(setting: &impl Serialize) -> Option<Value> {
    value(setting).filter(|value| *value != json!([]) && *value != json!({}))
}

/// Returns the only item of a list, or else the list.
pub(super) fn one_or_many(items: &[impl Serialize]) -> Value {
    if let [one] = items { json!(one) } else { json!(items) }
}

/// Evaluates to the content of a variant, or to `None` for the other variants.
macro_rules! content {
    ($value:expr, $variant:path) => {
        if let $variant(content) = $value { Some(content) } else { None }
    };
}

fn word<T: PartialEq>(words: &[(&'static str, T)], meaning: &T) -> Option<&'static str> {
    words.iter().find(|(_, it)| it == meaning).map(|(word, _)| *word)
}

/// Validated recipe, as the rows see it.
#[derive(Clone, Copy)]
pub(super) struct Run<'a>(pub(super) &'a Recipe);

impl std::ops::Deref for Run<'_> {
    type Target = Recipe;
    fn deref(&self) -> &Recipe {
        self.0
    }
}

impl Run<'_> {
    pub(super) fn truncation(&self) -> Option<TruncationMode> {
        (self.data.over_length == OverLength::Truncate).then_some(self.data.truncation)
    }

    pub(super) fn answer_limit(&self) -> Option<Value> {
        let tokens = self.evaluation.tasks.as_ref()?.max_new_tokens;
        Some(if self.limit_follows_answers() {
            json!(format!("{tokens} or more"))
        } else {
            json!(tokens)
        })
    }

    pub(super) fn lora(&self) -> Option<&Lora> {
        content!(&self.method, Method::Lora)
    }

    pub(super) fn lora_init(&self) -> Option<LoraInit> {
        Some(self.lora()?.init).filter(|init| self.init_adapter.is_none() || init.changes_base())
    }

    pub(super) fn target_modules(&self) -> Option<Value> {
        match self.lora().map(|lora| &lora.target_modules) {
            Some(Targets::AllLinear) => value(&"all-linear"),
            _ => value(&self.keys().target_modules),
        }
    }

    /// Returns a key that freezes the tower or its projector, unless it states what would happen anyway.
    pub(super) fn freezes(&self, written: Option<bool>) -> Option<bool> {
        written.filter(|is_frozen| !is_frozen || self.init_adapter.is_some())
    }

    /// Returns the data type of the base, unless that is left to its file.
    pub(super) fn dtype(&self) -> Option<Dtype> {
        let is_as_stored = matches!(self.quantization, Quantization::AsStored { .. });
        (!is_as_stored).then_some(self.quantization.activations())
    }

    pub(super) fn four_bit(&self) -> Option<FourBit> {
        content!(self.quantization, Quantization::FourBit)
    }

    pub(super) fn steps(&self) -> Option<u64> {
        content!(self.duration, Duration::Steps)
    }

    pub(super) fn epochs(&self) -> Option<f64> {
        content!(self.duration, Duration::Epochs)
    }

    /// Returns the warm-up in steps and as a ratio. Only one of length 0 has both.
    pub(super) fn warmup(&self) -> (Option<u64>, Option<f64>) {
        match self.schedule.warmup {
            _ if self.schedule.name == ScheduleName::Constant => (None, None),
            Warmup::Steps(0) | Warmup::Ratio(0.0) => (Some(0), Some(0.0)),
            Warmup::Steps(steps) => (Some(steps), None),
            Warmup::Ratio(ratio) => (None, Some(ratio)),
        }
    }

    pub(super) fn optim_args(&self) -> Option<String> {
        let [first, second] = self.optim.moments.map(|dtype| match dtype {
            MomentDtype::Float32 => "float32",
            MomentDtype::Bfloat16 => "bfloat16",
        });
        (self.optim.name == OptimName::AdamwAnyprecision)
            .then(|| format!("momentum_dtype={first},variance_dtype={second}"))
    }

    /// Returns the settings of an optimizer that has two decay rates.
    pub(super) fn betas(&self) -> Option<AdamW> {
        (!matches!(self.optim.name, OptimName::Sgd | OptimName::Adafactor))
            .then_some(self.optim.adam)
    }

    pub(super) fn adam(&self) -> Option<AdamW> {
        self.betas()
            .filter(|_| !matches!(self.optim.name, OptimName::Lion32bit | OptimName::Lion8bit))
    }

    /// Returns `embedding_lr`, unless the recipe alone shows that no embedding is trained.
    pub(super) fn embedding_lr(&self) -> Option<f64> {
        let is_in_blocks = |lora: &Lora| match &lora.target_modules {
            _ if !lora.modules_to_save.is_empty() || self.init_adapter.is_some() => false,
            Targets::AllLinear => true,
            Targets::Names(names) => names.iter().all(|name| name.ends_with("_proj")),
            Targets::Regex(_) => false,
        };
        self.optim.embedding_lr.filter(|_| !self.lora().is_some_and(is_in_blocks))
    }

    pub(super) fn evaluated(&self) -> Option<&Evaluation> {
        Some(&self.evaluation).filter(|it| it.strategy != EvalStrategy::No || it.on_start)
    }

    pub(super) fn dpo(&self) -> Option<&Dpo> {
        content!(&self.objective, Objective::Dpo)
    }

    /// Returns the settings of DPO if it has one of these losses.
    pub(super) fn dpo_with(&self, losses: &[DpoLoss]) -> Option<&Dpo> {
        self.dpo().filter(|dpo| dpo.losses.iter().any(|(loss, _)| losses.contains(loss)))
    }

    pub(super) fn kto(&self) -> Option<&Kto> {
        content!(&self.objective, Objective::Kto)
    }

    pub(super) fn cpo(&self) -> Option<&Cpo> {
        content!(&self.objective, Objective::Cpo)
    }

    pub(super) fn smoothing_of_tokens(&self) -> Option<f64> {
        Some(content!(&self.objective, Objective::Sft)?.label_smoothing)
    }

    pub(super) fn smoothing_of_pairs(&self) -> Option<f64> {
        use DpoLoss::{Aot, AotUnpaired, ExoPair, Robust, Sigmoid};
        let dpo = self.dpo_with(&[Sigmoid, Robust, ExoPair, Aot, AotUnpaired]);
        let cpo = self.cpo().filter(|cpo| matches!(cpo.loss, CpoLoss::Sigmoid | CpoLoss::Simpo));
        dpo.map(|it| it.label_smoothing).or(cpo.map(|it| it.label_smoothing))
    }

    pub(super) fn precomputes_reference(&self) -> Option<bool> {
        let of_dpo = self.dpo().map(|it| it.precompute_reference);
        of_dpo.or(self.kto().map(|it| it.precompute_reference))
    }

    pub(super) fn loss_type(&self) -> Option<Value> {
        value(&match &self.objective {
            Objective::Dpo(dpo) => {
                let names = dpo.losses.iter().map(|(loss, _)| word(&DpoLoss::ALL, loss));
                return Some(one_or_many(&names.collect::<Vec<_>>()));
            }
            Objective::Kto(kto) => word(&KtoLoss::ALL, &kto.loss),
            Objective::Cpo(cpo) => word(&CpoLoss::ALL, &cpo.loss),
            Objective::Online(online) => match &online.algorithm {
                Algorithm::Grpo(grpo) => word(&GrpoLoss::ALL, &grpo.loss),
                Algorithm::OnlineDpo(dpo) => Some(if dpo.ipo { "ipo" } else { "sigmoid" }),
                Algorithm::Rloo(_) | Algorithm::Ppo(_) | Algorithm::Generate => None,
            },
            Objective::Sft(_) | Objective::Orpo { .. } | Objective::Reward(_) => None,
        })
    }

    pub(super) fn beta(&self) -> Option<f64> {
        match &self.objective {
            Objective::Dpo(Dpo { beta, .. })
            | Objective::Kto(Kto { beta, .. })
            | Objective::Cpo(Cpo { beta, .. })
            | Objective::Orpo { beta, .. } => Some(*beta),
            Objective::Online(online) => match &online.algorithm {
                Algorithm::Grpo(Grpo { beta, .. }) | Algorithm::Rloo(Rloo { beta, .. }) => {
                    Some(*beta)
                }
                Algorithm::OnlineDpo(dpo) => Some(dpo.beta),
                Algorithm::Ppo(_) | Algorithm::Generate => None,
            },
            Objective::Sft(_) | Objective::Reward(_) => None,
        }
    }

    pub(super) fn online(&self) -> Option<&Online> {
        self.objective.online()
    }

    pub(super) fn generation(&self) -> Option<&Generation> {
        Some(&self.online()?.generation)
    }

    pub(super) fn grpo(&self) -> Option<&Grpo> {
        content!(&self.online()?.algorithm, Algorithm::Grpo)
    }

    pub(super) fn grpo_with(&self, loss: GrpoLoss) -> Option<&Grpo> {
        self.grpo().filter(|grpo| grpo.loss == loss)
    }

    /// Returns the settings of GRPO if its loss clips the ratio on both sides.
    pub(super) fn clipped_grpo(&self) -> Option<&Grpo> {
        self.grpo()
            .filter(|it| !matches!(it.loss, GrpoLoss::Cispo | GrpoLoss::Sapo | GrpoLoss::Vespo))
    }

    pub(super) fn epsilon(&self) -> Option<f64> {
        self.clipped_grpo().map(|it| it.epsilon).or(self.rloo().map(|it| it.epsilon))
    }

    pub(super) fn epsilon_high(&self) -> Option<f64> {
        let grpo = self.clipped_grpo().or(self.grpo_with(GrpoLoss::Cispo));
        grpo.map(|it| it.epsilon_high).or(self.rloo().map(|it| it.epsilon_high))
    }

    pub(super) fn scale_rewards(&self) -> Option<&'static str> {
        Some(match self.grpo()?.scaling {
            RewardScaling::Group => "group",
            RewardScaling::Batch => "batch",
            RewardScaling::None => "none",
        })
    }

    pub(super) fn rloo(&self) -> Option<&Rloo> {
        content!(&self.online()?.algorithm, Algorithm::Rloo)
    }

    pub(super) fn ppo(&self) -> Option<&Ppo> {
        content!(&self.online()?.algorithm, Algorithm::Ppo)
    }
}
