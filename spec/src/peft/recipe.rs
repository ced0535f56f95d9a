//! Configuration of a new adapter from the settings of a recipe.

use super::AdapterConfig;
use crate::ModelSpec;
use crate::recipe::{Ia3, Lora, Method, OneOrManyLayers, PeftType, TargetModules, Targets};

impl AdapterConfig {
    /// Returns the configuration of the adapter that `method` trains on `model`; `None` if it
    /// trains no adapter. `base` is the name that the user gave for the model.
    #[must_use]
    pub fn of(method: &Method, model: &ModelSpec, base: &str) -> Option<Self> {
        let own = match method {
            Method::Full | Method::Freeze(_) => return None,
            Method::Lora(lora) => Self::from_lora(lora, model),
            Method::Ia3(ia3) => Self::from_ia3(ia3, model),
        };
        Some(Self {
            task_type: Some("CAUSAL_LM".into()),
            base_model_name_or_path: Some(base.to_owned()),
            inference_mode: true,
            ..own
        })
    }

    fn from_lora(lora: &Lora, model: &ModelSpec) -> Self {
        let ranks = lora.rank_pattern.iter().map(|(pattern, r)| (pattern.clone(), *r as usize));
        Self {
            target_modules: to_peft(&lora.target_modules, model),
            exclude_modules: lora.exclude_modules.as_ref().map(|targets| to_peft(targets, model)),
            modules_to_save: list(&lora.modules_to_save),
            r: lora.r,
            lora_alpha: lora.lora_alpha,
            lora_dropout: lora.dropout,
            use_rslora: lora.use_rslora,
            use_dora: lora.use_dora,
            bias: lora.bias,
            lora_bias: lora.lora_bias,
            init_lora_weights: lora.init,
            rank_pattern: ranks.collect(),
            alpha_pattern: lora.alpha_pattern.clone(),
            layers_to_transform: lora.layers_to_transform.clone().map(OneOrManyLayers::Many),
            ..Self::default()
        }
    }

    fn from_ia3(ia3: &Ia3, model: &ModelSpec) -> Self {
        // Defaults of PEFT, which has none for fused layers.
        let first = match model.model_type.as_str() {
            "llama" | "mistral" => "k_proj",
            _ => "q_proj",
        };
        let names =
            |names: &[&str]| Targets::Names(names.iter().map(|name| (*name).to_owned()).collect());
        let chosen: &[&str] = if model.fused_projections {
            &["qkv_proj", "down_proj"]
        } else {
            &[first, "v_proj", "down_proj"]
        };
        let targets = ia3.target_modules.clone().unwrap_or(names(chosen));
        let feedforward = ia3.feedforward_modules.clone().unwrap_or(names(&["down_proj"]));
        Self {
            peft_type: PeftType::Ia3,
            target_modules: to_peft(&targets, model),
            feedforward_modules: Some(to_peft(&feedforward, model)),
            modules_to_save: list(&ia3.modules_to_save),
            ..Self::default()
        }
    }
}

/// Converts the selection to PEFT's form. `all-linear` is expanded to names, as in PEFT, so that it
/// can be combined with `layers_to_transform`.
fn to_peft(targets: &Targets, model: &ModelSpec) -> TargetModules {
    match targets {
        Targets::AllLinear => {
            let names = model.linear_names().into_iter().map(str::to_owned);
            TargetModules::Names(names.collect())
        }
        Targets::Names(names) => TargetModules::Names(names.clone()),
        Targets::Regex(pattern) => TargetModules::Word(pattern.clone()),
    }
}

fn list(names: &[String]) -> Option<Vec<String>> {
    (!names.is_empty()).then(|| names.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Recipe;

    #[test]
    fn patterns_keep_their_order_from_the_recipe_to_the_adapter() {
        let text = "model_name_or_path: m\ndataset_name: d\n\
                    rank_pattern: {z_proj: 4, a_proj: 2}\nalpha_pattern: {y_proj: 4, b_proj: 2}";
        let recipe = Recipe::read(text).unwrap();
        // The trainer receives the recipe in this form.
        let recipe = Recipe::read(&recipe.canonical_json()).unwrap();
        let Method::Lora(lora) = &recipe.method else { panic!("no LoRA") };
        let model = ModelSpec::from_hf_config(
            r#"{"model_type":"llama","hidden_size":64,"intermediate_size":160,"num_hidden_layers":2,
            "num_attention_heads":4,"vocab_size":512,"max_position_embeddings":512,"rms_norm_eps":1e-5}"#,
        );
        let json = AdapterConfig::from_lora(lora, &model.unwrap()).to_json();
        assert_eq!(json["rank_pattern"].to_string(), r#"{"z_proj":4,"a_proj":2}"#);
        assert_eq!(json["alpha_pattern"].to_string(), r#"{"y_proj":4,"b_proj":2}"#);
    }
}
