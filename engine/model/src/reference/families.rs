//! Families that candle-transformers also has.
//!
//! Its Gemma 4 is left out, which lacks the per-layer embeddings and has Gemma 3's norms. Its Granite
//! lacks the multipliers, so that family runs as Llama with scaled weights.

use candle_core::{DType, Device, Result, Tensor};
use candle_nn::VarBuilder;
use candle_transformers::models::granitemoehybrid::{
    GraniteMoeHybrid, GraniteMoeHybridCache, GraniteMoeHybridConfig,
};
use candle_transformers::models::smol::smollm3;
use candle_transformers::models::{
    gemma, gemma2, gemma3, lfm2, llama, mistral, olmo2, phi, phi3, qwen2, qwen3, qwen3_moe,
};
use fleetune_spec::ModelSpec;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Function from a configuration, weights and tokens `[1, T]` to the logits after the last token.
pub(super) type Forward = fn(&Value, VarBuilder<'_>, &Tensor) -> Result<Tensor>;

/// Returns the function for a model, or else names the part that candle-transformers lacks.
pub(super) fn forward_of(spec: &ModelSpec, config: &Value) -> std::result::Result<Forward, String> {
    let family = spec.model_type.as_str();
    let forward: Forward = match family {
        "llama" | "granite" => llama_logits,
        "gemma3_text" => gemma3_logits,
        "granitemoehybrid" => granite_hybrid_logits,
        "lfm2" => lfm2_logits,
        "mistral" => |c, w, ids| mistral::Model::new(&read(c)?, w)?.forward(ids, 0),
        // Without images, multimodal RoPE is the usual one.
        "qwen2" | "qwen2_5_vl_text" => {
            |c, w, ids| qwen2::ModelForCausalLM::new(&read(c)?, w)?.forward(ids, 0)
        }
        "qwen3" | "qwen3_vl_text" => {
            |c, w, ids| qwen3::ModelForCausalLM::new(&read(c)?, w)?.forward(ids, 0)
        }
        "qwen3_moe" => |c, w, ids| qwen3_moe::ModelForCausalLM::new(&read(c)?, w)?.forward(ids, 0),
        "smollm3" => |c, w, ids| smollm3::ModelForCausalLM::new(&read(c)?, w)?.forward(ids, 0),
        "olmo2" => |c, w, ids| olmo2::Model::new(&read(c)?, w)?.forward(ids, 0),
        "phi" => |c, w, ids| phi::Model::new(&read(c)?, w)?.forward(ids),
        "phi3" => |c, w, ids| phi3::Model::new(&read(c)?, w)?.forward(ids, 0),
        "gemma" => |c, w, ids| gemma::Model::new(false, &read(c)?, w)?.forward(ids, 0),
        "gemma2" => |c, w, ids| gemma2::Model::new(false, &read(c)?, w)?.forward(ids, 0),
        _ => return Err(format!("the family `{family}`")),
    };
    match missing_part(spec, config) {
        Some(part) => Err(format!("`{family}` with {part}")),
        None => Ok(forward),
    }
}

/// Names a part of a model that candle-transformers would ignore, or fail on after loading.
///
/// It also ignores Llama's biases and the RoPE scaling of a text-only Gemma 3. Releases compare
/// those models, so they are not refused.
fn missing_part(spec: &ModelSpec, config: &Value) -> Option<&'static str> {
    let attends = |kind: &Value| matches!(kind.as_str(), Some("attention" | "full_attention"));
    let only_attends = config["layer_types"].as_array().is_some_and(|it| it.iter().all(attends));
    Some(match spec.model_type.as_str() {
        "granitemoehybrid" if !only_attends => "Mamba layers",
        "granitemoehybrid" if config["num_local_experts"] != 0 => "experts",
        "granitemoehybrid" if config["position_embedding_type"] != "rope" => "no RoPE",
        "granitemoehybrid" if !spec.tie_word_embeddings => "an untied head",
        "granite" | "granitemoehybrid" if spec.attention_bias || spec.mlp_bias => "biases",
        "llama" | "granite" if spec.head_dim * spec.num_attention_heads != spec.hidden_size => {
            "a `head_dim` of its own"
        }
        "lfm2" if config["conv_bias"] == true => "`conv_bias`",
        "qwen3_moe" if !config["mlp_only_layers"][0].is_null() => "`mlp_only_layers`",
        "gemma3_text" if spec.rope_scaling.is_some() && spec.features.wrapper.is_some() => {
            "RoPE scaling"
        }
        _ => return None,
    })
}

fn read<T: DeserializeOwned>(config: &Value) -> Result<T> {
    T::deserialize(config).map_err(candle_core::Error::msg)
}

fn llama_logits(config: &Value, weights: VarBuilder<'_>, tokens: &Tensor) -> Result<Tensor> {
    let config = read::<llama::LlamaConfig>(config)?.into_config(false);
    let mut cache = llama::Cache::new(false, DType::F32, &config, &Device::Cpu)?;
    llama::Llama::load(weights, &config)?.forward(tokens, 0, &mut cache)
}

fn gemma3_logits(config: &Value, weights: VarBuilder<'_>, tokens: &Tensor) -> Result<Tensor> {
    // Its cache of keys and values takes only one token at a time.
    let mut model = gemma3::Model::new(false, &read(config)?, weights)?;
    let mut next = |at| model.forward(&tokens.narrow(1, at, 1)?, at);
    (1..tokens.dim(1)?).fold(next(0), |before, at| before.and_then(|_| next(at)))
}

fn granite_hybrid_logits(
    config: &Value,
    weights: VarBuilder<'_>,
    tokens: &Tensor,
) -> Result<Tensor> {
    let mut config = config.clone();
    // That means attention in all layers, which transformers 5 spells differently.
    config["layer_types"] = Value::Array(Vec::new());
    let config = read::<GraniteMoeHybridConfig>(&config)?.into_config(false);
    let mut cache = GraniteMoeHybridCache::new(false, DType::F32, &config, &Device::Cpu)?;
    GraniteMoeHybrid::load(weights, &config)?.forward(tokens, 0, &mut cache)
}

fn lfm2_logits(config: &Value, weights: VarBuilder<'_>, tokens: &Tensor) -> Result<Tensor> {
    let mut config = read::<lfm2::Lfm2Config>(config)?.into_config(false);
    // It derives this size by another rule than transformers.
    config.intermediate_size =
        weights.get_unchecked("model.layers.0.feed_forward.w1.weight")?.dim(0)?;
    let mut cache = lfm2::Cache::new(false, DType::F32, &config, &Device::Cpu)?;
    lfm2::Model::new(&config, weights)?.forward(tokens, 0, &mut cache)
}
