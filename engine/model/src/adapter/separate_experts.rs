//! Adapters of a Qwen3 MoE made with transformers 4, where each expert was a module.

use std::collections::BTreeMap;

use fleetune_compute::tensor::Tensor;

use super::placeholder::{is_placeholder, placeholder};
use super::{Layer, LoraLayer};
use crate::{EngineError, Result};

/// Replaces the layers `experts.N.gate_proj`, `up_proj` and `down_proj` of `count` experts by stacked ones,
/// as PEFT does. Gate and up become one pair of twice the rank, with a block-diagonal B.
///
/// # Errors
/// [`EngineError::input`] if an expert lacks a layer, or differs in shape or scaling.
pub(super) fn stack(layers: &mut BTreeMap<String, Layer>, count: usize) -> Result<()> {
    let kinds: [(&str, &[&str]); 2] =
        [("gate_up_proj", &["gate_proj", "up_proj"]), ("down_proj", &["down_proj"])];
    for (stacked, parts) in kinds {
        let first = format!(".experts.0.{}", parts[0]);
        let parents = layers.keys().filter_map(|module| module.strip_suffix(&first));
        for parent in parents.map(|parent| format!("{parent}.experts")).collect::<Vec<_>>() {
            let mut pairs: Vec<LoraLayer> = Vec::new();
            for expert in 0..count {
                for part in parts {
                    let name = format!("{parent}.{expert}.{part}");
                    match layers.remove(&name) {
                        Some(Layer::Lora(it))
                            if pairs.first().is_none_or(|first| alike(first, &it)) =>
                        {
                            pairs.push(it);
                        }
                        _ => {
                            return Err(EngineError::input(format!(
                                "adapter: `{name}` has no LoRA pair like that of the first expert; all experts \
                                 of a block need the same, for both gate_proj and up_proj"
                            )));
                        }
                    }
                }
            }
            layers.insert(format!("{parent}.{stacked}"), Layer::Lora(joined(&pairs, parts.len())?));
        }
    }
    Ok(())
}

fn alike(a: &LoraLayer, b: &LoraLayer) -> bool {
    (a.a.dims(), a.b.dims(), a.scaling) == (b.a.dims(), b.b.dims(), b.scaling)
}

/// Stacks `pairs`, of which each expert has `parts`.
fn joined(pairs: &[LoraLayer], parts: usize) -> Result<LoraLayer> {
    if is_placeholder(&pairs[0].a) {
        let ((r, inp), out, all) = (pairs[0].a.dims2()?, pairs[0].b.dim(0)?, pairs.len());
        let (a, b) = (placeholder(&[all * r, inp])?, placeholder(&[all * out, parts * r])?);
        return Ok(LoraLayer { a, b, ..pairs[0].clone() });
    }
    let zeros = pairs[0].b.zeros_like()?;
    let padded = |(index, pair): (usize, &LoraLayer)| {
        let block = |part| if part == index % parts { &pair.b } else { &zeros };
        Tensor::cat(&(0..parts).map(block).collect::<Vec<_>>(), 1)
    };
    let a = Tensor::cat(&pairs.iter().map(|pair| &pair.a).collect::<Vec<_>>(), 0)?;
    let b = Tensor::cat(&pairs.iter().enumerate().map(padded).collect::<Result<Vec<_>>>()?, 0)?;
    Ok(LoraLayer { a, b: b.contiguous()?, ..pairs[0].clone() })
}
