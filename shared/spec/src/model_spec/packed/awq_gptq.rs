//! Settings of AWQ and GPTQ, as AutoAWQ, AutoGPTQ, Optimum and GPTQModel write them.

use serde_json::Value;

use super::module_names::ModuleNames;
use super::{IntegerScheme, PackedConfig, PackedLayout, Scheme, group_size, require, texts};
use crate::model_spec::ModelSpecError;
use crate::model_spec::keys::{Keys, positive};

/// Defaults of all four libraries.
const USUAL: IntegerScheme =
    IntegerScheme { bits: 4, group: Some(128), symmetric: true, is_permuted: false };
/// Keys that name the arrangement of the tensors, in different versions of the libraries.
const FORMAT_KEYS: [&str; 2] = ["checkpoint_format", "format"];
const DYNAMIC: &str = "dynamic";

pub(super) fn awq(keys: Keys<'_>) -> Result<PackedConfig, ModelSpecError> {
    let is_gemm = |value: &Value| value.as_str().is_some_and(|it| it.eq_ignore_ascii_case("gemm"));
    for key in ["version"].into_iter().chain(FORMAT_KEYS) {
        require(keys, key, only!("\"gemm\""), is_gemm)?;
    }
    require(keys, "backend", only!("another than \"llm-awq\""), |value| value != "llm-awq")?;
    let symmetric = keys.flag("zero_point")? == Some(false);
    read(keys, PackedLayout::Awq, IntegerScheme { symmetric, ..USUAL })
}

pub(super) fn gptq(keys: Keys<'_>) -> Result<PackedConfig, ModelSpecError> {
    let mut is_v2 = false;
    for key in FORMAT_KEYS {
        let read = |value: &Value| match value.as_str()?.to_ascii_lowercase().as_str() {
            "gptq" => Some(false),
            "gptq_v2" => Some(true),
            _ => None,
        };
        is_v2 |= keys.optional(key, only!("\"gptq\" or \"gptq_v2\""), read)? == Some(true);
    }
    require(keys, "is_marlin_format", only!("false"), |value| value == false)?;
    let scheme = IntegerScheme { symmetric: keys.flag("sym")? != Some(false), ..USUAL };
    read(keys, PackedLayout::Gptq { zeros_minus_one: !is_v2 }, scheme)
}

/// Reads the keys that both formats have. `scheme` holds what the keys of only one format say.
fn read(
    keys: Keys<'_>,
    layout: PackedLayout,
    scheme: IntegerScheme,
) -> Result<PackedConfig, ModelSpecError> {
    let is_int32 = |value: &Value| value == "int32" || value == "torch.int32";
    require(keys, "pack_dtype", only!("\"int32\""), is_int32)?;
    require(keys, "rotation", only!("null"), |_| false)?;
    let in_meta = keys.object.get("meta").is_some_and(|meta| meta["static_groups"] == true);
    let has_static_groups = in_meta || keys.is_set("static_groups")?;
    let (is_ordered, mut has_ordered_groups) = (keys.is_set("desc_act")?, false);
    let mut scheme_of = |keys: Keys<'_>, usual: IntegerScheme| {
        let scheme = with_sizes(keys, layout, usual)?;
        // Without groups, the order of quantisation changes no input's scale.
        let orders = keys.flag("desc_act")?.unwrap_or(is_ordered) && scheme.group.is_some();
        has_ordered_groups |= orders;
        Ok::<_, ModelSpecError>(IntegerScheme {
            is_permuted: orders && !has_static_groups,
            ..scheme
        })
    };
    let default = scheme_of(keys, scheme)?;
    let (mut excluded, mut named) = (excluded_by_lists(keys)?, Vec::new());
    let dynamic = keys.nested(DYNAMIC, "quantization_config.dynamic.")?;
    for (pattern, overrides) in dynamic.into_iter().flat_map(|it| it.object) {
        if let Some(pattern) = pattern.strip_prefix("-:") {
            excluded.add_pattern(keys, DYNAMIC, pattern)?;
        } else if let Value::Object(object) = overrides {
            let own = Keys { object, path: "quantization_config.dynamic.*." };
            let symmetric = own.flag("sym")?.unwrap_or(default.symmetric);
            let scheme = scheme_of(own, IntegerScheme { symmetric, ..default })?;
            let mut names = ModuleNames::default();
            names.add_pattern(keys, DYNAMIC, pattern.strip_prefix("+:").unwrap_or(pattern))?;
            named.push((names, Scheme::Integers(scheme)));
        }
    }
    Ok(PackedConfig {
        layout,
        excluded,
        named,
        default: Scheme::Integers(default),
        has_ordered_groups,
    })
}

/// Returns `scheme` with the bits and the group size of `keys`.
fn with_sizes(
    keys: Keys<'_>,
    layout: PackedLayout,
    scheme: IntegerScheme,
) -> Result<IntegerScheme, ModelSpecError> {
    // GPTQModel stores 5 to 7 bits in another layout.
    let (known, expected): (&[usize], _) = match layout {
        PackedLayout::Awq => (&[4], only!("4")),
        _ => (&[2, 3, 4, 8], only!("2, 3, 4 or 8")),
    };
    let bits =
        keys.optional("bits", expected, |value| positive(value).filter(|it| known.contains(it)))?;
    let (bits, group) = (bits.unwrap_or(scheme.bits), group_size(keys, scheme.group)?);
    Ok(IntegerScheme { bits, group, ..scheme })
}

/// Returns the modules that `modules_to_not_convert` has, or `modules_in_block_to_quantize` lacks.
fn excluded_by_lists(keys: Keys<'_>) -> Result<ModuleNames, ModelSpecError> {
    const SKIPPED: &str = "modules_to_not_convert";
    const CHOSEN: &str = "modules_in_block_to_quantize";
    let mut excluded = ModuleNames::default();
    for name in texts(keys, SKIPPED)? {
        // AutoAWQ looks for the text anywhere in a name. transformers also takes it as an expression.
        if name.contains(['*', '\\', '|', '[', '+']) && fancy_regex::Regex::new(&name).is_ok() {
            excluded.add_pattern(keys, SKIPPED, &format!(r"(?:{name})(?:(?<=\.)|\.|$)"))?;
        }
        excluded.add_part(name);
    }
    let read = |value: &Value| serde_json::from_value::<Vec<Vec<String>>>(value.clone()).ok();
    if let Some(lists) = keys.optional(CHOSEN, "lists of module names", read)? {
        let ends = Vec::from_iter(lists.iter().flatten().map(|end| regex::escape(end)));
        excluded.add_pattern(keys, CHOSEN, &format!("(?!.*(?:{})$)", ends.join("|")))?;
    }
    Ok(excluded)
}
