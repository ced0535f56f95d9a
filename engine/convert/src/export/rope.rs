//! Scaling of rotary positions in a GGUF file: metadata keys, and tensors of factors.

use fleetune_shared::{ModelSpec, RopeScaling};

use super::file::Value;

/// Factor that stops a pair from turning.
const STILL: f32 = 1e30;
/// Ends of YaRN's ramp in llama.cpp, as `(beta_fast, beta_slow)`. Only `mistral3` reads others.
const YARN_BETAS: (f64, f64) = (32.0, 1.0);

/// Returns the keys of the scaling, without the architecture's prefix.
pub(super) fn keys(spec: &ModelSpec) -> Vec<(&'static str, Value)> {
    let kind = |name: &str| ("rope.scaling.type", Value::Text(name.into()));
    let context = |tokens| ("rope.scaling.original_context_length", Value::count(tokens));
    let number = |key, value: f64| (key, Value::F32(value as f32));
    let mut keys = match spec.rope_scaling {
        Some(RopeScaling::Linear { factor }) => {
            vec![kind("linear"), number("rope.scaling.factor", factor)]
        }
        Some(RopeScaling::LongRope {
            original_max_position_embeddings: original,
            attention_factor,
            ..
        }) => {
            let amplitude = number("rope.scaling.attn_factor", attention_factor);
            vec![kind("longrope"), context(original), amplitude]
        }
        Some(RopeScaling::Yarn {
            factor,
            original_max_position_embeddings: original,
            beta_fast,
            beta_slow,
            attention_factor,
            ..
        }) => {
            let mut keys =
                vec![kind("yarn"), number("rope.scaling.factor", factor), context(original)];
            let correction = yarn_correction(factor, attention_factor);
            keys.extend(correction.map(|it| number("rope.scaling.attn_factor", it)));
            if spec.gguf_architecture() == "mistral3" {
                // llama.cpp reads the first two keys, Ollama the others.
                let growth = spec.features.attention.query_growth.map_or(0.0, |(beta, _)| beta);
                let mscale = if attention_factor == 1.0 { 1.0 } else { 0.0 };
                keys.extend([
                    number("rope.scaling.yarn_beta_fast", beta_fast),
                    number("rope.scaling.yarn_beta_slow", beta_slow),
                    number("rope.scaling.beta_fast", beta_fast),
                    number("rope.scaling.beta_slow", beta_slow),
                    number("rope.scaling.mscale", mscale),
                    number("rope.scaling.mscale_all_dim", mscale),
                    number("rope.scaling_beta", growth),
                ]);
            }
            keys
        }
        // The tensor `rope_freqs.weight` contains the scaling.
        Some(RopeScaling::Llama3 { .. } | RopeScaling::Proportional { .. }) | None => Vec::new(),
    };
    if let Some((beta, every)) = spec.features.attention.query_growth {
        keys.push(number("attention.temperature_scale", beta));
        if !keys.iter().any(|(key, _)| *key == context(every).0) {
            keys.push(context(every));
        }
    }
    keys
}

/// Returns the factor on the amplitude that llama.cpp derives from YaRN's `factor`, unless it is 1.
pub(super) fn yarn_correction(factor: f64, attention_factor: f64) -> Option<f64> {
    let correction = attention_factor / RopeScaling::yarn_amplitude(factor);
    ((correction - 1.0).abs() > 1e-6).then_some(correction)
}

/// Returns whether llama.cpp's ramp of YaRN gives other frequencies. It always rounds the ends.
pub(super) fn has_other_ramp(spec: &ModelSpec) -> bool {
    let mut there = spec.clone();
    let Some(RopeScaling::Yarn { beta_fast, beta_slow, truncate, .. }) = &mut there.rope_scaling
    else {
        return false;
    };
    *truncate = true;
    if spec.gguf_architecture() != "mistral3" {
        (*beta_fast, *beta_slow) = YARN_BETAS;
    }
    there.frequencies().inverse != spec.frequencies().inverse
}

/// Returns the tensors with the divisors of the frequencies.
pub(super) fn factors(spec: &ModelSpec) -> Vec<(&'static str, Vec<f32>)> {
    let narrow = |factors: &[f64]| factors.iter().map(|x| *x as f32).collect();
    match &spec.rope_scaling {
        Some(RopeScaling::Llama3 { .. } | RopeScaling::Proportional { .. }) => {
            let head_dim = spec.features.attention.full_heads.map_or(spec.head_dim, |it| it.0);
            let scaled = ModelSpec { head_dim, ..spec.clone() };
            let plain = ModelSpec { rope_scaling: None, ..scaled.clone() };
            let (plain, scaled) = (plain.frequencies().inverse, scaled.frequencies().inverse);
            let factors = plain.iter().zip(&scaled).map(|(p, s)| (p / s).min(STILL));
            vec![("rope_freqs.weight", factors.collect())]
        }
        Some(RopeScaling::LongRope { short_factor, long_factor, .. }) => vec![
            ("rope_factors_short.weight", narrow(short_factor)),
            ("rope_factors_long.weight", narrow(long_factor)),
        ],
        _ => Vec::new(),
    }
}
