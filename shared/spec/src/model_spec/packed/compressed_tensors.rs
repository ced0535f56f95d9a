//! Settings of compressed-tensors, which llm-compressor writes. Activations and the KV cache are never
//! quantised here, so their schemes are not read.

use serde_json::Value;

use super::module_names::ModuleNames;
use super::{IntegerScheme, PackedConfig, PackedLayout, Scheme, group_size, require, texts};
use crate::model_spec::ModelSpecError;
use crate::model_spec::keys::{Keys, positive};

const GROUPS: &str = "config_groups";
const GROUP_PATH: &str = "quantization_config.config_groups.*.";
const WEIGHTS_PATH: &str = "quantization_config.config_groups.*.weights.";
/// The target that stands for all linear layers.
const LINEAR: &str = "Linear";
const TARGETS: &str = "targets";
/// Start of a target that is a regular expression.
const EXPRESSION: &str = "re:";

pub(super) fn read(keys: Keys<'_>) -> Result<PackedConfig, ModelSpecError> {
    let is_dense = |value: &Value| value["format"].is_null() || value["format"] == "dense";
    require(keys, "sparsity_config", only!("the format \"dense\""), is_dense)?;
    let is_empty = |value: &Value| value.as_object().is_some_and(|it| it.is_empty());
    require(keys, "moe_sparsity_config", only!("null"), is_empty)?;
    require(keys, "transform_config", only!("no transform of activations"), is_in_weights)?;
    let mut config = PackedConfig {
        layout: PackedLayout::CompressedTensors,
        excluded: module_names(keys, "ignore", texts(keys, "ignore")?)?,
        named: Vec::new(),
        default: Scheme::Floats,
        has_ordered_groups: false,
    };
    let groups = keys.required(GROUPS, "an object of objects", |value| {
        value.as_object()?.values().map(|it| it.as_object().cloned()).collect::<Option<Vec<_>>>()
    })?;
    let (mut default, mut expressions) = (None, Vec::new());
    // As in the library's `match_targets`, a whole name comes before an expression, and the expressions
    // come in alphabetical order. Of two groups with the same target, the later one counts.
    for object in groups.iter().rev() {
        let group = Keys { object, path: GROUP_PATH };
        let Some(weights) = group.nested("weights", WEIGHTS_PATH)? else { continue };
        let with_format = if group.text("format")?.is_some() { group } else { keys };
        let scheme = as_saved(with_format, scheme_of(weights)?)?;
        let (own, names): (Vec<_>, Vec<_>) =
            texts(group, TARGETS)?.into_iter().partition(|it| it.starts_with(EXPRESSION));
        default = default.or(names.iter().any(|name| name == LINEAR).then_some(scheme));
        config.named.push((module_names(group, TARGETS, names)?, scheme));
        for expression in own {
            let names = module_names(group, TARGETS, vec![expression.clone()])?;
            expressions.push((expression, (names, scheme)));
        }
    }
    expressions.sort_by(|a, b| a.0.cmp(&b.0));
    config.named.extend(expressions.into_iter().map(|(_, named)| named));
    Ok(PackedConfig { default: default.unwrap_or(Scheme::Floats), ..config })
}

/// Returns whether all transforms of a `transform_config` are already multiplied into the weights.
fn is_in_weights(transforms: &Value) -> bool {
    let groups = transforms[GROUPS].as_object().into_iter().flat_map(|it| it.values());
    let mut uses = groups.filter_map(|group| group["apply"].as_array()).flatten();
    uses.all(|it| it["location"] == "weight_input" || it["location"] == "weight_output")
}

/// Reads `entries`, the whole names and expressions at `key`.
fn module_names(
    keys: Keys<'_>,
    key: &str,
    entries: Vec<String>,
) -> Result<ModuleNames, ModelSpecError> {
    let mut names = ModuleNames::default();
    for name in entries {
        match name.strip_prefix(EXPRESSION) {
            Some(pattern) => names.add_pattern(keys, key, pattern)?,
            None => names.add_name(name),
        }
    }
    Ok(names)
}

fn scheme_of(weights: Keys<'_>) -> Result<Scheme, ModelSpecError> {
    let read = |value: &Value| ["int", "float"].into_iter().find(|it| value == *it);
    let is_float = weights.optional("type", only!("\"int\" or \"float\""), read)? == Some("float");
    let expected = only!("1 to 8 with the type \"int\", or 8 with \"float\"");
    let known = if is_float { 8..=8 } else { 1..=8 };
    let bits = weights
        .required("num_bits", expected, |it| positive(it).filter(|it| known.contains(it)))?;
    let permutes = |value: &Value| match value.as_str() {
        Some("weight" | "static") => Some(false),
        Some("group" | "dynamic") => Some(true),
        _ => value.as_bool(),
    };
    let read = |value: &Value| permutes(value).filter(|permutes| !(*permutes && is_float));
    let expected = only!("\"weight\" or null, or \"group\" with integers");
    let is_permuted = weights.optional("actorder", expected, read)? == Some(true);
    if is_float {
        return fp8_block(weights).map(Scheme::Fp8);
    }
    let has_rows = |value: &Value| value == "group" || value == "channel";
    require(weights, "strategy", only!("\"group\" or \"channel\""), has_rows)?;
    let (group, symmetric) =
        (group_size(weights, None)?, weights.flag("symmetric")? != Some(false));
    Ok(Scheme::Integers(IntegerScheme { bits, group, symmetric, is_permuted }))
}

fn fp8_block(weights: Keys<'_>) -> Result<Option<[usize; 2]>, ModelSpecError> {
    require(weights, "symmetric", only!("true for FP8"), |value| value == true)?;
    match weights.text("strategy")?.as_deref() {
        None | Some("tensor" | "channel") => Ok(None),
        Some("group") => Ok(Some([1, weights.count("group_size")?])),
        Some("block") => {
            let read = |value: &Value| serde_json::from_value::<[usize; 2]>(value.clone()).ok();
            let read = |value: &Value| read(value).filter(|block| !block.contains(&0));
            weights.required("block_structure", "two positive whole numbers", read).map(Some)
        }
        Some(other) => {
            let expected = only!("\"tensor\", \"channel\", \"group\" or \"block\"");
            Err(weights.invalid("strategy", format!("is {other:?}"), expected))
        }
    }
}

/// Returns `scheme` for weights that are saved in the `format` of `keys`.
fn as_saved(keys: Keys<'_>, scheme: Scheme) -> Result<Scheme, ModelSpecError> {
    let saved = |value: &Value| match (scheme, value.as_str()?) {
        (Scheme::Fp8(_), "float-quantized" | "naive-quantized")
        | (Scheme::Integers(_), "pack-quantized") => Some(scheme),
        // Each code has a byte of its own.
        (Scheme::Integers(it), "int-quantized" | "naive-quantized") => {
            Some(Scheme::Integers(IntegerScheme { bits: 8, ..it }))
        }
        _ => None,
    };
    let expected = match scheme {
        Scheme::Fp8(_) => only!("\"float-quantized\""),
        _ => only!("\"pack-quantized\" or \"int-quantized\""),
    };
    keys.required("format", expected, saved)
}
