//! Configuration of a new adapter from the settings of a recipe.

use super::resolve::all_linear;
use super::targets::ends_with;
use super::text_name::TextName;
use super::{AdapterConfig, Spelling};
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
        let mut config = Self {
            task_type: Some("CAUSAL_LM".into()),
            base_model_name_or_path: Some(base.to_owned()),
            inference_mode: true,
            spelling: Spelling::of(model),
            ..own
        };
        TextName::of(model).read_config(&mut config);
        // Added tokens put this name into the list, whatever the model is.
        let leaf = config.embedding_leaf();
        let saved = config.modules_to_save.iter_mut().flatten();
        saved.filter(|name| *name == "embed_tokens").for_each(|name| name.clone_from(&leaf));
        Some(config)
    }

    fn from_lora(lora: &Lora, model: &ModelSpec) -> Self {
        let selected = |targets| to_peft(targets, model, PeftType::Lora);
        let ranks = lora.rank_pattern.iter().map(|(pattern, r)| (pattern.clone(), *r as usize));
        Self {
            target_modules: selected(&lora.target_modules),
            exclude_modules: lora.exclude_modules.as_ref().map(selected),
            target_parameters: list(&lora.target_parameters),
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
        // Defaults of PEFT. For other models they are the layers with the same jobs.
        let first = match model.model_type.as_str() {
            "llama" | "mistral" => "k_proj",
            _ => "q_proj",
        };
        let linears = model.linear_names();
        let present = |names: &[&str]| -> Vec<String> {
            names
                .iter()
                .filter(|name| linears.iter().any(|it| ends_with(name, it)))
                .map(|name| (*name).to_owned())
                .collect()
        };
        let mut down =
            present(&["down_proj", "w2", "output_linear", "mlp.c_proj", "dense_4h_to_h", "fc2"]);
        let attention = present(&["qkv_proj", "c_attn", "query_key_value", first, "v_proj"]);
        let usual = [attention, down.clone()].concat();
        let targets = ia3.target_modules.clone().unwrap_or(Targets::Names(usual));
        // PEFT refuses feed-forward modules that are no targets.
        if let Targets::Names(names) = &targets {
            down.retain(|down| names.iter().any(|name| name.ends_with(down)));
        }
        let feedforward = ia3.feedforward_modules.clone().unwrap_or(Targets::Names(down));
        Self {
            peft_type: PeftType::Ia3,
            target_modules: to_peft(&targets, model, PeftType::Ia3),
            feedforward_modules: Some(to_peft(&feedforward, model, PeftType::Ia3)),
            modules_to_save: list(&ia3.modules_to_save),
            ..Self::default()
        }
    }
}

/// Converts the selection to PEFT's form. `all-linear` is expanded to names, as in PEFT, so that it
/// can be combined with `layers_to_transform`.
fn to_peft(targets: &Targets, model: &ModelSpec, kind: PeftType) -> TargetModules {
    match targets {
        Targets::AllLinear => TargetModules::Names(all_linear(model, kind)),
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
    fn adapters_of_gpt2_select_the_layers_that_peft_does() {
        let model = ModelSpec::from_hf_config(r#"{"model_type": "gpt2", "n_layer": 2}"#).unwrap();
        let (h, saved) = (768, "target_modules: [c_attn]\nr: 1\nmodules_to_save: [ln_f]");
        for (keys, parameters) in [
            ("r: 1", 2 * 16 * h),
            ("r: 1\ntarget_modules: transformer.h.1.*c_proj", 7 * h),
            ("peft_type: IA3", 2 * 7 * h),
            (saved, 10 * h),
            (format!("{saved}\nbias: all").as_str(), (10 + 2 * 11) * h),
        ] {
            let recipe =
                Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}")).unwrap();
            let config = AdapterConfig::of(&recipe.method, &model, "m").unwrap();
            assert_eq!(config.layout(&model).unwrap().parameters, parameters, "{keys}");
        }
        let (mlp, attention) = model.feed_forward_and_mixer_targets();
        assert_eq!(mlp, ["mlp.c_proj", "c_fc"]);
        assert_eq!(attention, ["c_attn", "attn.c_proj"]);
    }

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
