//! Names of an adapter's tensors in PEFT's files.

use fleetune_spec::AdapterConfig;
use fleetune_spec::recipe::LoraBias;

/// File of the configuration.
pub(super) const CONFIG: &str = "adapter_config.json";
/// Prefix of all keys.
pub(super) const PREFIX: &str = "base_model.model.";

/// Kind of tensor within the adapter of a module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TensorKind {
    A,
    B,
    BBias,
    Magnitude,
    EmbeddingA,
    EmbeddingB,
    Scale,
}

const TENSOR_KINDS: [(TensorKind, &str); 8] = [
    (TensorKind::A, ".lora_A.weight"),
    (TensorKind::B, ".lora_B.weight"),
    (TensorKind::BBias, ".lora_B.bias"),
    (TensorKind::Magnitude, ".lora_magnitude_vector"),
    // Name used by PEFT 0.9.
    (TensorKind::Magnitude, ".lora_magnitude_vector.weight"),
    (TensorKind::EmbeddingA, ".lora_embedding_A"),
    (TensorKind::EmbeddingB, ".lora_embedding_B"),
    (TensorKind::Scale, ".ia3_l"),
];

/// Returns the key of one tensor of `module`'s adapter.
pub(crate) fn key(module: &str, half: TensorKind) -> String {
    let suffix =
        TENSOR_KINDS.iter().find(|(other, _)| *other == half).map_or("", |(_, suffix)| suffix);
    format!("{PREFIX}{module}{suffix}")
}

/// Returns the key of a tensor of the base. PEFT inserts a segment into the names of adapted
/// modules.
pub(crate) fn saved_module_key(name: &str, adapted: bool) -> String {
    match name.rsplit_once('.').filter(|_| adapted) {
        Some((module, tensor)) => format!("{PREFIX}{module}.base_layer.{tensor}"),
        None => format!("{PREFIX}{name}"),
    }
}

/// Meaning of a key in the file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedKey<'a> {
    /// A tensor of the adapter of a module.
    Adapter(&'a str, TensorKind),
    /// A tensor that replaces one of the base, with the base's name.
    SavedModule(String),
    /// A frozen copy of the base's embedding or head, with the base's name. PEFT saves both with an
    /// adapted embedding or a resized vocabulary.
    Copy(String),
    /// A key that does not follow PEFT's format.
    Foreign,
    /// A key of an unsupported kind.
    Unknown,
}

/// Inverts [`key`].
pub(super) fn layer_tensor(key: &str) -> Option<(&str, TensorKind)> {
    let rest = key.strip_prefix(PREFIX)?;
    TENSOR_KINDS.into_iter().find_map(|(half, suffix)| Some((rest.strip_suffix(suffix)?, half)))
}

pub(super) fn parse_key<'a>(key: &'a str, config: &AdapterConfig) -> ParsedKey<'a> {
    let Some(rest) = key.strip_prefix(PREFIX) else { return ParsedKey::Foreign };
    if let Some((module, half)) = layer_tensor(key) {
        return ParsedKey::Adapter(module, half);
    }
    let name = rest.replace(".base_layer.", ".");
    let Some((module, tensor)) = name.rsplit_once('.') else { return ParsedKey::Unknown };
    if config.saves_module(module) || (tensor == "bias" && config.bias != LoraBias::None) {
        return ParsedKey::SavedModule(name);
    }
    let table = module.ends_with("embed_tokens") || module.ends_with("lm_head");
    if table { ParsedKey::Copy(name) } else { ParsedKey::Unknown }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_they_are_written() {
        let config = AdapterConfig {
            modules_to_save: Some(vec!["lm_head".into()]),
            bias: LoraBias::All,
            ..AdapterConfig::default()
        };
        let module = "model.layers.0.self_attn.q_proj";
        for (half, _) in TENSOR_KINDS {
            assert_eq!(parse_key(&key(module, half), &config), ParsedKey::Adapter(module, half));
        }
        for name in ["lm_head.weight", "model.layers.0.self_attn.q_proj.bias"] {
            for adapted in [false, true] {
                let key = saved_module_key(name, adapted);
                assert_eq!(parse_key(&key, &config), ParsedKey::SavedModule(name.into()), "{key}");
            }
        }
        let of = |key| parse_key(key, &config);
        assert_eq!(
            of("base_model.model.model.embed_tokens.base_layer.weight"),
            ParsedKey::Copy("model.embed_tokens.weight".into())
        );
        assert_eq!(of("model.layers.0.self_attn.q_proj.lora_A.weight"), ParsedKey::Foreign);
        assert_eq!(
            of("base_model.model.model.layers.0.self_attn.q_proj.hada_w1_a"),
            ParsedKey::Unknown
        );
    }
}
