//! Recipe keys that each job stores itself, because similar jobs differ in them. Estimates and
//! placement do not depend on their exact values.

use fleetune_shared::Recipe;
use fleetune_shared::recipe::RecipeKeys;
use serde::{Deserialize, Serialize};

/// Value of a hyperparameter in a common recipe.
const PLACEHOLDER: f64 = 0.5;

macro_rules! hyperparameters {
    ($($key:ident)*) => {
        /// Recipe key with a real number. Snapshots contain these names, so none may be removed.
        #[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
        #[expect(non_camel_case_types, reason = "the variants are the keys of a recipe")]
        enum Hyperparameter {
            $($key),*
        }

        impl Hyperparameter {
            const ALL: &[Self] = &[$(Self::$key),*];

            fn of(self, file: &mut RecipeKeys) -> &mut Option<f64> {
                match self {
                    $(Self::$key => &mut file.$key),*
                }
            }
        }
    };
}

hyperparameters! {
    learning_rate embedding_lr loraplus_lr_ratio warmup_ratio num_train_epochs
    weight_decay adam_beta1 adam_beta2 adam_epsilon sgd_momentum max_grad_norm
    lora_alpha lora_dropout neftune_noise_alpha label_smoothing_factor router_aux_loss_coef
    beta label_smoothing ld_alpha rpo_alpha cpo_alpha simpo_gamma
    desirable_weight undesirable_weight
    temperature top_p min_p repetition_penalty epsilon epsilon_high entropy_coef
    kl_coef cliprange cliprange_value vf_coef gamma lam
}

/// Values that were taken out of a recipe.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct OwnKeys {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seed: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warmup_steps: Option<u64>,
    hyperparameters: Box<[(Hyperparameter, f64)]>,
}

impl OwnKeys {
    /// Takes the own values out of a recipe, and leaves the common recipe.
    pub(crate) fn take_from(recipe: &mut Recipe) -> Self {
        let mut file = recipe.keys().clone();
        let take = |key: &Hyperparameter| {
            // 0 and 1 switch features off, such as dropout or `top_p`, which can change the memory.
            let value = key.of(&mut file).as_mut().filter(|it| **it > 0.0 && **it != 1.0)?;
            Some((*key, std::mem::replace(value, PLACEHOLDER)))
        };
        let own = Self {
            hyperparameters: Hyperparameter::ALL.iter().filter_map(take).collect(),
            name: file.name.take(),
            priority: file.priority.take(),
            seed: file.seed.take(),
            warmup_steps: file.warmup_steps.take(),
        };
        // A recipe that has no meaning with placeholders stays whole.
        let Ok(common) = file.into_accepted() else { return Self::default() };
        *recipe = common;
        own
    }

    /// Returns `num_train_epochs`, if it was taken out.
    pub(super) fn epochs(&self) -> Option<f64> {
        let mut all = self.hyperparameters.iter();
        all.find(|(key, _)| *key == Hyperparameter::num_train_epochs).map(|(_, value)| *value)
    }

    /// Returns the recipe from which [`Self::take_from`] made `self` and `common`.
    pub(super) fn join(&self, common: &Recipe) -> Recipe {
        let mut file = common.keys().clone();
        for (key, value) in &self.hyperparameters {
            *key.of(&mut file) = Some(*value);
        }
        file.name = self.name.clone().or(file.name);
        file.priority = self.priority.or(file.priority);
        file.seed = self.seed.or(file.seed);
        file.warmup_steps = self.warmup_steps.or(file.warmup_steps);
        file.into_accepted().expect("the same keys were a recipe before")
    }
}

#[cfg(test)]
mod tests {
    use fleetune_estimate::estimate_training;
    use fleetune_shared::{Device, ModelSpec};

    use super::*;
    use crate::calibration::EstimateKey;

    #[test]
    fn a_common_recipe_has_the_same_estimate_and_joins_to_the_original() {
        let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":96,
            "num_hidden_layers":1,"num_attention_heads":4,"vocab_size":512,
            "max_position_embeddings":2048,"rms_norm_eps":1e-5}"#;
        let model = ModelSpec::from_hf_config(config).unwrap();
        let sized = |recipe: &Recipe| {
            let estimate = estimate_training(&model, recipe, Device::Cuda);
            (estimate, EstimateKey::for_training(recipe, &model))
        };
        let online =
            ["grpo", "ppo"].map(|task| format!("task: {task}\nrewards: [{{expression: '1'}}]"));
        let offline = ["optim: sgd", "task: dpo", "task: kto", "task: cpo"].map(str::to_owned);
        for keys in online.iter().chain(&offline) {
            let text = format!("model_name_or_path: m\ndataset_name: d\n{keys}");
            let file = Recipe::read(&text).unwrap().keys().clone();
            let (name, priority, seed) = (Some("n".to_owned()), Some(2), Some(7));
            let file = RecipeKeys { name, priority, seed, warmup_steps: Some(3), ..file };
            for (key, value) in Hyperparameter::ALL.iter().flat_map(|k| [(k, 0.0), (k, 0.01)]) {
                let mut file = file.clone();
                *key.of(&mut file) = Some(value);
                let recipe = file.into_accepted().unwrap();
                let mut common = recipe.clone();
                let own = OwnKeys::take_from(&mut common);
                assert_eq!(own.hyperparameters.len(), usize::from(value > 0.0), "{keys}: {key:?}");
                assert_eq!(sized(&common), sized(&recipe), "{keys}: {key:?} {value}");
                assert_eq!(own.join(&common), recipe);
            }
        }
    }
}
