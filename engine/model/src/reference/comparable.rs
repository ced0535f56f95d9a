//! Decision whether candle-transformers can run a model, from its configuration alone.

use std::path::Path;

use fleetune_spec::ModelSpec;
use serde_json::{Value, json};

use super::families::{Forward, forward_of};
use crate::Result;
use crate::weights::files::{Layout, Shard, invalid_file, read_json};
use crate::weights::source::spec_of;

/// Model whose logits candle-transformers can compute.
pub struct Comparable {
    /// Its shapes.
    pub spec: ModelSpec,
    /// Configuration of its text part, as candle-transformers reads it.
    pub(super) config: Value,
    pub(super) shards: Vec<Shard>,
    pub(super) forward: Forward,
}

impl Comparable {
    /// Reads the configuration at `path`, which needs no weights.
    ///
    /// # Errors
    /// If the model is quantised, or candle-transformers lacks its family or one of its parts.
    pub fn read(path: &Path) -> Result<Self> {
        let spec = spec_of(path)?;
        let why = "is quantised or a GGUF file; the comparison needs a folder of float weights";
        let Layout::Folder { config, shards } = Layout::of(path)? else {
            return Err(invalid_file(path, why));
        };
        let config = read_json(&config)?;
        let is_fp8 = config["quantization_config"]["quant_method"] == "fp8";
        if spec.stored.is_some()
            || is_fp8
            || fleetune_spec::model_spec::packed::blocks::is_packed_checkpoint(&spec)
        {
            return Err(invalid_file(path, why));
        }
        let text = config
            .get("text_config")
            .filter(|it| it.is_object() && spec.features.wrapper.is_some())
            .cloned();
        let config = in_candle_terms(text.unwrap_or(config), &spec);
        let forward = forward_of(&spec, &config).map_err(|part| {
            let why = format!(
                "candle-transformers lacks {part}, so there is nothing to compare with; \
                 `selftest` without --model checks the device"
            );
            invalid_file(path, &why)
        })?;
        Ok(Self { spec, config, shards, forward })
    }
}

/// Adds the keys that candle-transformers requires and transformers leaves to defaults, and moves
/// those of `rope_parameters` to where transformers 4 has them.
fn in_candle_terms(mut config: Value, spec: &ModelSpec) -> Value {
    let rope = config["rope_parameters"].clone();
    let global = if rope["full_attention"].is_null() { &rope } else { &rope["full_attention"] };
    let is_scaled = global["rope_type"].as_str().is_some_and(|kind| kind != "default");
    let mut layer_types = config["layer_types"].as_array().into_iter().flatten();
    let pattern = layer_types.position(|kind| kind == "full_attention").map(|index| index + 1);
    let is_gemma = config["model_type"].as_str().is_some_and(|name| name.starts_with("gemma"));
    let is_partial = spec.partial_rotary_factor < 1.0 || spec.model_type == "phi";
    let defaults = [
        ("rope_theta", global["rope_theta"].clone()),
        ("rope_theta", json!(spec.rope_theta)),
        ("rope_scaling", if is_scaled { global.clone() } else { Value::Null }),
        ("rope_local_base_freq", rope["sliding_attention"]["rope_theta"].clone()),
        ("head_dim", json!(spec.head_dim)),
        ("num_attention_heads", json!(spec.num_attention_heads)),
        ("num_key_value_heads", json!(spec.num_key_value_heads)),
        ("attention_bias", json!(false)),
        ("hidden_act", if is_gemma { Value::Null } else { json!("silu") }),
        ("use_sliding_window", json!(false)),
        ("max_window_layers", config["num_hidden_layers"].clone()),
        ("sliding_window", config["max_position_embeddings"].clone()),
        ("sliding_window_pattern", json!(pattern)),
        ("partial_rotary_factor", json!(is_partial.then_some(spec.partial_rotary_factor))),
        ("qk_layernorm", json!(false)),
        ("num_experts", config["num_local_experts"].clone()),
        ("layer_types", lfm2_layers(&config, spec)),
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
    config["tie_word_embeddings"] = false.into();
    config
}

/// Returns the `layer_types` that the first LFM2 models give as indices; null for other models.
fn lfm2_layers(config: &Value, spec: &ModelSpec) -> Value {
    let Some(attending) = config["full_attn_idxs"].as_array() else { return Value::Null };
    let kind = |at: usize| if attending.contains(&json!(at)) { "full_attention" } else { "conv" };
    (0..spec.num_hidden_layers).map(kind).collect()
}
