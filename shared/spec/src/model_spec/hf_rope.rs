//! Reader of the rotary keys of `config.json`, in the formats of transformers 4 and 5.
//!
//! ```text
//!   5   rope_parameters: {rope_theta, rope_type, …}             same for all blocks
//!       rope_parameters: {full_attention: {…}, sliding_attention: {…}}
//!   4   rope_theta, rope_scaling: {type or rope_type, …}, rope_local_base_freq,
//!       partial_rotary_factor
//! ```

use serde_json::Value;

use super::family::{Family, PartialRotary};
use super::keys::{Keys, positive_number};
use super::{ModelSpecError, RopeScaling};

/// Values of the rotary keys.
pub(super) struct Rope {
    pub(super) theta: f64,
    pub(super) scaling: Option<RopeScaling>,
    pub(super) local_theta: Option<f64>,
    pub(super) partial: f64,
}

pub(super) fn rope_of(keys: Keys<'_>, family: &Family) -> Result<Rope, ModelSpecError> {
    let as_object = |v: &Value| v.as_object().cloned();
    let (object, path) = match keys.optional("rope_parameters", "an object", as_object)? {
        Some(object) => (object, "rope_parameters."),
        None => {
            let object = keys.optional("rope_scaling", "an object or null", as_object)?;
            (object.unwrap_or_default(), "rope_scaling.")
        }
    };
    let outer = Keys { object: &object, path };
    let part = |name| outer.optional(name, "an object", as_object);
    let (full, full_path) = match part("full_attention")? {
        Some(full) => (full, "rope_parameters.full_attention."),
        None => (object.clone(), path),
    };
    let full = Keys { object: &full, path: full_path };

    let theta = match full.optional_number("rope_theta")? {
        Some(theta) => theta,
        None => keys.optional_number("rope_theta")?.unwrap_or(family.rope_theta),
    };
    let mut local_theta = match keys.optional_number("rope_local_base_freq")? {
        Some(theta) if family.rope_local_base_freq.is_some() => Some(theta),
        _ => family.rope_local_base_freq,
    };
    if let Some(object) = part("sliding_attention")? {
        let sliding = Keys { object: &object, path: "rope_parameters.sliding_attention." };
        if scaling_of(keys, sliding)?.is_some() {
            let found = format!("is {}", object.get("rope_type").unwrap_or(&Value::Null));
            return Err(sliding.invalid("rope_type", found, "default"));
        }
        local_theta = sliding.optional_number("rope_theta")?.or(local_theta);
    }
    let partial = match full.optional_number("partial_rotary_factor")? {
        Some(partial) => partial,
        None => keys.optional_number("partial_rotary_factor")?.unwrap_or(1.0),
    };
    let is_proportional = kind_of(full)? == "proportional";
    let meaning = if is_proportional { PartialRotary::Pairs } else { family.partial_rotary };
    if partial > 1.0 || (partial < 1.0 && meaning == PartialRotary::Never) {
        let never = meaning == PartialRotary::Never;
        let expected = if never { "1 for this architecture" } else { "at most 1" };
        return Err(full.invalid("partial_rotary_factor", format!("is {partial}"), expected));
    }
    if is_proportional || (meaning == PartialRotary::Pairs && kind_of(full)? == "default") {
        let factor = full.optional_number("factor")?.unwrap_or(1.0);
        let scaling = Some(RopeScaling::Proportional { fraction: partial, factor });
        return Ok(Rope { theta, scaling, local_theta, partial: 1.0 });
    }
    Ok(Rope { theta, scaling: scaling_of(keys, full)?, local_theta, partial })
}

fn kind_of(rope: Keys<'_>) -> Result<String, ModelSpecError> {
    match rope.text("rope_type")? {
        Some(kind) => Ok(kind),
        None => Ok(rope.text("type")?.unwrap_or_else(|| "default".into())),
    }
}

fn scaling_of(config: Keys<'_>, rope: Keys<'_>) -> Result<Option<RopeScaling>, ModelSpecError> {
    let kind = kind_of(rope)?;
    Ok(match kind.as_str() {
        // In a text, the three axes of M-RoPE have the same position.
        "default" | "mrope" => None,
        "linear" => Some(RopeScaling::Linear { factor: rope.number("factor")? }),
        "llama3" => Some(RopeScaling::Llama3 {
            factor: rope.number("factor")?,
            low_freq_factor: rope.number("low_freq_factor")?,
            high_freq_factor: rope.number("high_freq_factor")?,
            original_max_position_embeddings: rope.count("original_max_position_embeddings")?,
        }),
        "yarn" => Some(yarn_of(config, rope)?),
        // The first Phi-3 release named it `su`.
        "longrope" | "su" => Some(long_rope_of(config, rope)?),
        _ => {
            return Err(rope.invalid(
                "rope_type",
                format!("is \"{}\"", kind.escape_debug()),
                "default, linear, llama3, longrope, yarn or proportional",
            ));
        }
    })
}

fn yarn_of(config: Keys<'_>, rope: Keys<'_>) -> Result<RopeScaling, ModelSpecError> {
    let longest = config.count("max_position_embeddings")?;
    let original = rope.optional_count("original_max_position_embeddings")?.unwrap_or(longest);
    let factor = rope.optional_number("factor")?.unwrap_or(longest as f64 / original as f64);
    let amplitude = |scale: f64| 0.1 * scale * factor.max(1.0).ln() + 1.0;
    let set = |key| Ok::<_, ModelSpecError>(rope.optional_amount(key)?.filter(|it| *it > 0.0));
    let recommended = match (set("mscale")?, set("mscale_all_dim")?) {
        (Some(scale), Some(all)) => amplitude(scale) / amplitude(all),
        _ => RopeScaling::yarn_amplitude(factor),
    };
    Ok(RopeScaling::Yarn {
        factor,
        original_max_position_embeddings: original,
        beta_fast: set("beta_fast")?.unwrap_or(32.0),
        beta_slow: set("beta_slow")?.unwrap_or(1.0),
        truncate: rope.flag("truncate")?.unwrap_or(true),
        attention_factor: rope.optional_number("attention_factor")?.unwrap_or(recommended),
    })
}

/// Reads LongRoPE parameters. The original context length is a key inside or outside of the object;
/// the outer one has precedence, as in transformers.
fn long_rope_of(config: Keys<'_>, rope: Keys<'_>) -> Result<RopeScaling, ModelSpecError> {
    const ORIGINAL: &str = "original_max_position_embeddings";
    let original = match config.optional_count(ORIGINAL)? {
        Some(count) => count,
        None => rope.count(ORIGINAL)?,
    };
    let factor = match rope.optional_number("factor")? {
        Some(factor) => factor,
        None => config.count("max_position_embeddings")? as f64 / original as f64,
    };
    let recommended = (1.0 + factor.max(1.0).ln() / (original as f64).ln()).sqrt();
    Ok(RopeScaling::LongRope {
        short_factor: rope.required("short_factor", NUMBERS, numbers)?,
        long_factor: rope.required("long_factor", NUMBERS, numbers)?,
        original_max_position_embeddings: original,
        attention_factor: rope.optional_number("attention_factor")?.unwrap_or(recommended),
    })
}

const NUMBERS: &str = "a list of positive numbers";

fn numbers(value: &Value) -> Option<Vec<f64>> {
    value.as_array()?.iter().map(positive_number).collect()
}
