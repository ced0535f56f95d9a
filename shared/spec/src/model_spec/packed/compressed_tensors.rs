//! Settings of compressed-tensors, which llm-compressor writes. Activations and the KV cache are never
//! quantised here, so their schemes are not read.

use serde_json::Value;

use super::module_names::ModuleNames;
use super::{Int4Scheme, PackedConfig, PackedLayout, Scheme, group_size, require, texts};
use crate::model_spec::ModelSpecError;
use crate::model_spec::keys::Keys;

const GROUPS: &str = "config_groups";
const GROUP_PATH: &str = "quantization_config.config_groups.*.";
const WEIGHTS_PATH: &str = "quantization_config.config_groups.*.weights.";
/// The target that stands for all linear layers.
const LINEAR: &str = "Linear";

pub(super) fn read(keys: Keys<'_>) -> Result<PackedConfig, ModelSpecError> {
    let is_dense = |value: &Value| value["format"].is_null() || value["format"] == "dense";
    require(keys, "sparsity_config", only!("the format \"dense\""), is_dense)?;
    let is_empty = |value: &Value| value.as_object().is_some_and(|it| it.is_empty());
    require(keys, "moe_sparsity_config", only!("null"), is_empty)?;
    require(keys, "transform_config", only!("no transform of activations"), is_in_weights)?;
    let mut config = PackedConfig {
        layout: PackedLayout::CompressedTensors,
        excluded: module_names(keys, "ignore")?,
        named: Vec::new(),
        default: Scheme::Floats,
        has_ordered_groups: false,
    };
    let groups = keys.required(GROUPS, "an object of objects", |value| {
        value.as_object()?.values().map(|it| it.as_object().cloned()).collect::<Option<Vec<_>>>()
    })?;
    for object in &groups {
        let group = Keys { object, path: GROUP_PATH };
        let Some(weights) = group.nested("weights", WEIGHTS_PATH)? else { continue };
        let scheme = scheme_of(weights)?;
        check_format(if group.text("format")?.is_some() { group } else { keys }, scheme)?;
        if texts(group, "targets")?.iter().any(|target| target == LINEAR) {
            config.default = scheme;
        }
        config.named.push((module_names(group, "targets")?, scheme));
    }
    Ok(config)
}

/// Returns whether all transforms of a `transform_config` are already multiplied into the weights.
fn is_in_weights(transforms: &Value) -> bool {
    let groups = transforms[GROUPS].as_object().into_iter().flat_map(|it| it.values());
    let mut uses = groups.filter_map(|group| group["apply"].as_array()).flatten();
    uses.all(|it| it["location"] == "weight_input" || it["location"] == "weight_output")
}

/// Reads a list of whole names, and of expressions that begin with `re:`.
fn module_names(keys: Keys<'_>, key: &str) -> Result<ModuleNames, ModelSpecError> {
    let mut names = ModuleNames::default();
    for name in texts(keys, key)? {
        match name.strip_prefix("re:") {
            Some(pattern) => names.add_pattern(keys, key, pattern)?,
            None => names.add_name(name),
        }
    }
    Ok(names)
}

fn scheme_of(weights: Keys<'_>) -> Result<Scheme, ModelSpecError> {
    let read = |value: &Value| ["int", "float"].into_iter().find(|it| value == *it);
    let is_float = weights.optional("type", only!("\"int\" or \"float\""), read)? == Some("float");
    let bits = if is_float { 8 } else { 4 };
    let expected = only!("4 with the type \"int\", or 8 with \"float\"");
    weights.required("num_bits", expected, |value| (value == bits).then_some(()))?;
    let keeps_groups = |value: &Value| value == false || value == "weight" || value == "static";
    let expected = only!("\"weight\" or null, since it permutes the groups");
    require(weights, "actorder", expected, keeps_groups)?;
    if is_float {
        return fp8_block(weights).map(Scheme::Fp8);
    }
    let has_rows = |value: &Value| value == "group" || value == "channel";
    require(weights, "strategy", only!("\"group\" or \"channel\""), has_rows)?;
    let symmetric = weights.flag("symmetric")? != Some(false);
    Ok(Scheme::Int4(Int4Scheme { group: group_size(weights, None)?, symmetric }))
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

/// Checks the `format` in which the weights of `scheme` are saved.
fn check_format(keys: Keys<'_>, scheme: Scheme) -> Result<(), ModelSpecError> {
    let (formats, expected): (&[&str], _) = match scheme {
        Scheme::Fp8(_) => (&["float-quantized", "naive-quantized"], only!("\"float-quantized\"")),
        Scheme::Int4(_) | Scheme::Floats => (&["pack-quantized"], only!("\"pack-quantized\"")),
    };
    keys.required("format", expected, |value| formats.contains(&value.as_str()?).then_some(()))
}
