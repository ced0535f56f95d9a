//! Reader of `config.json` for architectures that the engine cannot train, which use different key names.

use fleetune_shared::ModelSpecError;
use fleetune_shared::abridge::abridged;
use fleetune_shared::model_spec::{CONFIG, object};
use serde_json::{Map, Value};

use super::SizingSpec;
use super::family::{LLAMA, family_of};

/// Alternative keys of each size, the most common one first.
const HIDDEN: &[&str] = &["hidden_size", "n_embd", "d_model"];
const LAYERS: &[&str] = &["num_hidden_layers", "n_layer", "num_layers", "n_layers"];
const HEADS: &[&str] = &["num_attention_heads", "n_head", "n_heads"];
const KEY_VALUE: &[&str] = &["num_key_value_heads", "num_kv_heads", "n_head_kv"];
const MLP: &[&str] = &["intermediate_size", "n_inner", "ffn_dim", "ffn_hidden_size"];
const VOCAB: &[&str] = &["vocab_size", "n_vocab"];
const POSITIONS: &[&str] = &["max_position_embeddings", "n_positions", "max_seq_len", "seq_length"];
const EXPERTS: &[&str] = &["num_local_experts", "num_experts", "n_routed_experts"];
const EXPERTS_USED: &[&str] = &["num_experts_per_tok", "moe_top_k"];

/// Limits above any known model. Products of values below them do not overflow.
const WIDTH_MAX: u64 = 1 << 20;
const ROWS_MAX: u64 = 1 << 24;
const LAYERS_MAX: u64 = 4096;
const EXPERTS_MAX: u64 = 1024;
const PARAMETERS_MAX: u128 = 1 << 44;

impl SizingSpec {
    /// Reads the Hugging Face `config.json` of any decoder. The sizes of a family that the engine trains
    /// are those of [`Self::of`]. If the file has a `text_config`, the sizes are read from there. An unknown
    /// `model_type` is treated as a Llama, and [`Self::assumed`] is set.
    ///
    /// # Errors
    /// [`ModelSpecError`] if a size is missing, is not a positive integer, contradicts another one
    /// or is above any known model.
    pub fn from_hf_config(text: &str) -> Result<Self, ModelSpecError> {
        let object = object(text)?;
        if let Some(shape) = Self::of_trainable(&object) {
            return Ok(shape);
        }
        let inner = object.get("text_config").and_then(Value::as_object);
        let sizes = Sizes { outer: &object, object: inner.unwrap_or(&object) };
        let model_type = sizes.text("model_type").unwrap_or_default();
        let (family, assumed) = match family_of(&model_type) {
            Some(family) => (family, false),
            None => (LLAMA, true),
        };

        let hidden_size = sizes.required(HIDDEN, WIDTH_MAX)?;
        let num_hidden_layers = sizes.required(LAYERS, LAYERS_MAX)?;
        let num_attention_heads = sizes.required(HEADS, WIDTH_MAX)?;
        // The first Falcon models use multi-query attention: all query heads share one key head.
        let shared = sizes.flag("multi_query") == Some(true)
            && sizes.flag("new_decoder_architecture") != Some(true);
        let num_key_value_heads = match sizes.optional(KEY_VALUE, WIDTH_MAX)? {
            _ if shared => 1,
            Some(heads) => heads,
            None => num_attention_heads,
        };
        let head_dim = match sizes.optional(&["head_dim"], WIDTH_MAX)? {
            Some(width) => width,
            None => (hidden_size / num_attention_heads).max(1),
        };
        let width = match sizes.optional(MLP, WIDTH_MAX)? {
            Some(width) => width,
            // Architectures without a gate omit the key if the width is four times the hidden size.
            None if !family.gated => 4 * hidden_size,
            None => return Err(sizes.missing(MLP)),
        };
        let experts = sizes.optional(EXPERTS, EXPERTS_MAX)?.unwrap_or(1);
        let expert_width = sizes.optional(&["moe_intermediate_size"], WIDTH_MAX)?;
        let max_position_embeddings = sizes.optional(POSITIONS, u64::MAX)?;
        let norms = match sizes.flag("new_decoder_architecture") {
            Some(true) => 2,
            _ => family.norms,
        };
        let shape = Self {
            assumed,
            hidden_size,
            num_hidden_layers,
            num_attention_heads,
            num_key_value_heads,
            head_dim,
            intermediate_size: match expert_width {
                Some(width) if experts > 1 => width,
                _ if family.width_includes_gate => (width / 2).max(1),
                _ => width,
            },
            vocab_size: sizes.required(VOCAB, ROWS_MAX)?,
            max_position_embeddings,
            tie_word_embeddings: sizes.flag("tie_word_embeddings").unwrap_or(family.tied),
            gated: family.gated,
            experts,
            experts_used: sizes.optional(EXPERTS_USED, EXPERTS_MAX)?.unwrap_or(1).min(experts),
            layer_norm: family.layer_norm,
            norms,
            qk_norm: family.qk_norm,
            qkv_bias: family.qkv_bias,
            linear_bias: family.linear_bias,
            fused_qkv: family.fused_qkv,
            fused_gate_up: false,
            position_rows: match max_position_embeddings {
                Some(rows) if family.learned_positions => rows.min(ROWS_MAX),
                _ => 0,
            },
            model_type,
            counted: None,
        };
        shape.validate()
    }

    fn validate(self) -> Result<Self, ModelSpecError> {
        let fail = |why: String| Err(ModelSpecError::Shape { place: CONFIG, why });
        let (heads, kv) = (self.num_attention_heads, self.num_key_value_heads);
        if kv > heads || !heads.is_multiple_of(kv) {
            return fail(format!(
                "num_key_value_heads {kv} does not divide num_attention_heads {heads}"
            ));
        }
        let query = u128::from(heads) * u128::from(self.head_dim);
        if query > u128::from(WIDTH_MAX) {
            return fail(format!(
                "num_attention_heads {heads} × head_dim {} is beyond any known model, expected at most {WIDTH_MAX}",
                self.head_dim
            ));
        }
        let (h, f) = (u128::from(self.hidden_size), u128::from(self.intermediate_size));
        let block = 4 * h * query + 3 * h * f * u128::from(self.experts);
        let tables = h * (2 * u128::from(self.vocab_size) + u128::from(self.position_rows));
        let numbers = tables + u128::from(self.num_hidden_layers) * block;
        if numbers > PARAMETERS_MAX {
            return fail(format!(
                "the sizes give {numbers} parameters, beyond any known model, the file is likely damaged"
            ));
        }
        Ok(self)
    }
}

/// Access to sizes under any of their alternative keys.
struct Sizes<'a> {
    outer: &'a Map<String, Value>,
    object: &'a Map<String, Value>,
}

impl Sizes<'_> {
    fn optional(&self, names: &[&'static str], most: u64) -> Result<Option<u64>, ModelSpecError> {
        let found = |name: &&'static str| match self.object.get(*name) {
            None | Some(Value::Null) => None,
            Some(value) => Some((*name, value)),
        };
        let Some((name, value)) = names.iter().find_map(found) else { return Ok(None) };
        match value.as_u64() {
            Some(size) if (1..=most).contains(&size) => Ok(Some(size)),
            Some(size) if size > 0 => Err(ModelSpecError::Shape {
                place: CONFIG,
                why: format!("{name} {size} is beyond any known model, expected at most {most}"),
            }),
            _ => Err(invalid(name.into(), format!("is {}", abridged(&value.to_string(), 40)))),
        }
    }

    fn required(&self, names: &[&'static str], most: u64) -> Result<u64, ModelSpecError> {
        self.optional(names, most)?.ok_or_else(|| self.missing(names))
    }

    fn missing(&self, names: &[&'static str]) -> ModelSpecError {
        invalid(names.join("` or `"), "is missing".into())
    }

    /// Returns a flag. Flags outside of `text_config` also count, because `text_config` omits
    /// shared values.
    fn flag(&self, name: &str) -> Option<bool> {
        self.object.get(name).or_else(|| self.outer.get(name))?.as_bool()
    }

    fn text(&self, name: &str) -> Option<String> {
        let text = self.object.get(name).or_else(|| self.outer.get(name))?.as_str()?;
        Some(text.chars().filter(|c| !c.is_control()).take(60).collect())
    }
}

fn invalid(key: String, found: String) -> ModelSpecError {
    ModelSpecError::Key { place: CONFIG, key, found, expected: "a positive whole number" }
}
