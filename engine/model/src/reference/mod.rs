//! Logits of a model by candle-transformers, an implementation that shares no code with the layers
//! of this crate.

pub mod comparable;
mod families;

use std::collections::HashMap;
use std::path::Path;

use candle_core::{DType, Device, Tensor};
use candle_nn::VarBuilder;
use fleetune_spec::ModelSpec;
use fleetune_spec::phase::Phase;
use serde_json::Value;

use self::comparable::Comparable;
use crate::weights::source::{EMBEDDING, HEAD};
use crate::{EngineError, Result};

/// Returns `count` fixed tokens for a comparison of logits. They are spread over the vocabulary,
/// because the lowest ids are often control tokens.
#[must_use]
pub fn prompt(spec: &ModelSpec, count: usize) -> Vec<u32> {
    (1..=count).map(|i| (i * 7919 % spec.head_rows()) as u32).collect()
}

/// Returns the logits of the token after `tokens`, `[V]`, computed in f32 on the CPU. Holds the
/// whole model in f32.
///
/// # Errors
/// [`EngineError::input`] unless `path` is a safetensors folder without quantised weights whose
/// configuration candle-transformers can read.
pub fn next_logits(path: &Path, tokens: &[u32]) -> Result<Vec<f32>> {
    let Comparable { spec, config, shards, forward } = Comparable::read(path)?;
    let _phase = Phase::begin("computing with candle-transformers", 0);
    let logits = || {
        let mut tensors = HashMap::new();
        for shard in &shards {
            for (name, tensor) in candle_core::safetensors::load(&shard.path, &Device::Cpu)? {
                let is_wrapped = spec.features.wrapper.is_some();
                let name = if is_wrapped { spec.canonical_name(&name) } else { Some(name) };
                if let Some(name) = name {
                    tensors.insert(name, tensor.to_dtype(DType::F32)?);
                }
            }
        }
        if let (true, Some(table)) = (spec.tie_word_embeddings, tensors.get(EMBEDDING).cloned()) {
            tensors.insert(HEAD.into(), table);
        }
        for (name, tensor) in &mut tensors {
            *tensor = with_multipliers(name, tensor, &config)?;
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

/// Moves the factors that candle-transformers ignores into the weights: Gemma's
/// `query_pre_attn_scalar`, and Granite's multipliers.
fn with_multipliers(name: &str, tensor: &Tensor, config: &Value) -> candle_core::Result<Tensor> {
    let number = |key: &str| config[key].as_f64().unwrap_or(1.0);
    let head = number("head_dim");
    let of_gemma = (head / config["query_pre_attn_scalar"].as_f64().unwrap_or(head)).sqrt();
    let module = name.rsplit('.').nth(1).unwrap_or_default();
    match (config["model_type"].as_str().unwrap_or_default(), module) {
        ("gemma2", "q_proj") => tensor * of_gemma,
        // The norm multiplies by one plus its weight.
        ("gemma3_text", "q_norm") => tensor.affine(of_gemma, of_gemma - 1.0),
        ("granite", "embed_tokens") => tensor * number("embedding_multiplier"),
        ("granite", "q_proj") => tensor * (number("attention_multiplier") * head.sqrt()),
        ("granite", "o_proj" | "down_proj") => tensor * number("residual_multiplier"),
        ("granite", "lm_head") => tensor / number("logits_scaling"),
        _ => Ok(tensor.clone()),
    }
}
