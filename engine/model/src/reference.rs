//! Logits of a model by candle-transformers, an implementation that shares no code with the layers
//! of this crate.

use std::collections::HashMap;
use std::path::Path;

use candle_core::{DType, Device, Tensor};
use candle_nn::VarBuilder;
use candle_transformers::models::{gemma, gemma2, gemma3, llama, mistral, phi3, qwen2, qwen3};
use fleetune_spec::ModelSpec;
use fleetune_spec::phase::Phase;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::weights::files::{Layout, invalid_file, read_json};
use crate::weights::source::{EMBEDDING, HEAD, spec_of};
use crate::{EngineError, Result};

/// Returns `count` fixed tokens for a comparison of logits. They are spread over the vocabulary,
/// because the lowest ids are often control tokens.
#[must_use]
pub fn prompt(spec: &ModelSpec, count: usize) -> Vec<u32> {
    (1..=count).map(|i| (i * 7919 % spec.vocab_size) as u32).collect()
}

/// Returns the logits of the token after `tokens`, `[V]`, computed in f32 on the CPU. Holds the
/// whole model in f32.
///
/// # Errors
/// [`EngineError::input`] unless `path` is a safetensors folder without quantised weights whose
/// configuration candle-transformers can read.
pub fn next_logits(path: &Path, tokens: &[u32]) -> Result<Vec<f32>> {
    let spec = spec_of(path)?;
    let why = "is quantised or a GGUF file; the comparison needs a folder of float weights";
    let Layout::Folder { config, shards } = Layout::of(path)? else {
        return Err(invalid_file(path, why));
    };
    let config = read_json(&config)?;
    if spec.stored.is_some() || config["quantization_config"]["quant_method"] == "fp8" {
        return Err(invalid_file(path, why));
    }
    let _phase = Phase::begin("computing with candle-transformers", 0);
    let mut config = in_candle_terms(config, spec.head_dim);
    config["tie_word_embeddings"] = false.into();
    let logits = || {
        let mut tensors = HashMap::new();
        for shard in &shards {
            for (name, tensor) in candle_core::safetensors::load(&shard.path, &Device::Cpu)? {
                let tensor = with_query_scale(&name, tensor.to_dtype(DType::F32)?, &config)?;
                tensors.insert(name, tensor);
            }
        }
        if let (true, Some(table)) = (spec.tie_word_embeddings, tensors.get(EMBEDDING).cloned()) {
            tensors.insert(HEAD.into(), table);
        }
        let weights = VarBuilder::from_tensors(tensors, DType::F32, &Device::Cpu);
        let tokens = Tensor::new(tokens, &Device::Cpu)?.unsqueeze(0)?;
        forward(&config, weights, &tokens)?.flatten_all()?.to_vec1()
    };
    logits().map_err(|error| {
        EngineError::input(format!(
            "{}: candle-transformers cannot run it: {error}",
            path.display()
        ))
    })
}

/// Moves Gemma's `query_pre_attn_scalar`, which candle-transformers ignores, into the last weight
/// that scales the queries.
fn with_query_scale(name: &str, tensor: Tensor, config: &Value) -> candle_core::Result<Tensor> {
    let scalars = config["head_dim"].as_f64().zip(config["query_pre_attn_scalar"].as_f64());
    let Some(factor) = scalars.map(|(head, scalar)| (head / scalar).sqrt()) else {
        return Ok(tensor);
    };
    match config["model_type"].as_str() {
        Some("gemma2") if name.contains(".q_proj.") => tensor * factor,
        // The norm multiplies by one plus its weight.
        Some("gemma3_text") if name.contains(".q_norm.") => tensor.affine(factor, factor - 1.0),
        _ => Ok(tensor),
    }
}

/// Adds the keys that candle-transformers requires and transformers leaves to defaults, and moves
/// those of `rope_parameters` to where transformers 4 has them.
fn in_candle_terms(mut config: Value, head_dim: usize) -> Value {
    let rope = config["rope_parameters"].clone();
    let global = if rope["full_attention"].is_null() { &rope } else { &rope["full_attention"] };
    let is_scaled = global["rope_type"].as_str().is_some_and(|kind| kind != "default");
    let mut layer_types = config["layer_types"].as_array().into_iter().flatten();
    let pattern = layer_types.position(|kind| kind == "full_attention").map(|index| index + 1);
    let is_gemma = config["model_type"].as_str().is_some_and(|name| name.starts_with("gemma"));
    let defaults = [
        ("rope_theta", global["rope_theta"].clone()),
        ("rope_theta", json!(10_000.0)),
        ("rope_scaling", if is_scaled { global.clone() } else { Value::Null }),
        ("rope_local_base_freq", rope["sliding_attention"]["rope_theta"].clone()),
        ("head_dim", json!(head_dim)),
        ("num_key_value_heads", config["num_attention_heads"].clone()),
        ("attention_bias", json!(false)),
        ("hidden_act", if is_gemma { Value::Null } else { json!("silu") }),
        ("use_sliding_window", json!(false)),
        ("max_window_layers", config["num_hidden_layers"].clone()),
        ("sliding_window", config["max_position_embeddings"].clone()),
        ("sliding_window_pattern", json!(pattern)),
    ];
    for (key, value) in defaults {
        if config[key].is_null() {
            config[key] = value;
        }
    }
    if config["rope_scaling"].is_object() && config["rope_scaling"]["type"].is_null() {
        config["rope_scaling"]["type"] = config["rope_scaling"]["rope_type"].clone();
    }
    if is_gemma {
        // Published configurations of Gemma name the exact GELU, but the model uses the other.
        (config["hidden_act"], config["hidden_activation"]) =
            (Value::Null, json!("gelu_pytorch_tanh"));
    }
    // The logits do not depend on it, and some families accept only one id.
    config["eos_token_id"] = Value::Null;
    config
}

fn forward(
    config: &Value,
    weights: VarBuilder<'_>,
    tokens: &Tensor,
) -> candle_core::Result<Tensor> {
    fn read<T: DeserializeOwned>(config: &Value) -> candle_core::Result<T> {
        T::deserialize(config).map_err(candle_core::Error::msg)
    }
    match config["model_type"].as_str().unwrap_or_default() {
        "llama" => {
            let config = read::<llama::LlamaConfig>(config)?.into_config(false);
            let mut cache = llama::Cache::new(false, DType::F32, &config, &Device::Cpu)?;
            llama::Llama::load(weights, &config)?.forward(tokens, 0, &mut cache)
        }
        "mistral" => mistral::Model::new(&read(config)?, weights)?.forward(tokens, 0),
        "qwen2" => qwen2::ModelForCausalLM::new(&read(config)?, weights)?.forward(tokens, 0),
        "qwen3" => qwen3::ModelForCausalLM::new(&read(config)?, weights)?.forward(tokens, 0),
        "phi3" => phi3::Model::new(&read(config)?, weights)?.forward(tokens, 0),
        "gemma" => gemma::Model::new(false, &read(config)?, weights)?.forward(tokens, 0),
        "gemma2" => gemma2::Model::new(false, &read(config)?, weights)?.forward(tokens, 0),
        "gemma3_text" => {
            // Its cache of keys and values takes only one token at a time.
            let mut model = gemma3::Model::new(false, &read(config)?, weights)?;
            let mut next = |at| model.forward(&tokens.narrow(1, at, 1)?, at);
            (1..tokens.dim(1)?).fold(next(0), |before, at| before.and_then(|_| next(at)))
        }
        other => candle_core::bail!("it has no family `{}`", other.escape_debug()),
    }
}
