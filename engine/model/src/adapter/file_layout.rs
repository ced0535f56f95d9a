//! Conversion of an adapter's tensors between the engine's keys and layouts and those of PEFT's files.
//!
//! | | engine | file |
//! |---|---|---|
//! | path | `model.layers` | by [`Spelling`] and [`TextName`] |
//! | experts' last layer | `experts.down_proj.lora_A` | `experts.lora_A` |
//! | their first layer, if both are adapted | `experts.gate_up_proj.lora_A` | `experts.base_layer.lora_A` |
//! | experts' B | `[E·out, r]` | `[out, r·E]`, experts varying fastest |

use std::collections::BTreeMap;

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::{tensor, view};
use fleetune_spec::AdapterConfig;
use fleetune_spec::peft::text_name::TextName;
use fleetune_spec::peft::{AdapterShape, AdapterTargets, Spelling};

use super::keys::{PREFIX, TensorKind, key};
use super::placeholder::{is_placeholder, placeholder};
use crate::Result;

/// Tensors by their keys.
pub(crate) type Tensors = BTreeMap<String, Tensor>;

const LAST_LAYER: &str = "down_proj";
/// Part that PEFT inserts for the inner one of two adapted parameters of a module.
const INNER: &str = "base_layer";

/// Returns whether `module` is one layer of all experts.
pub(super) fn is_experts(module: &str) -> bool {
    module.rsplit('.').nth(1) == Some("experts")
}

/// Returns the name of the weight of an adapted module, which `target_parameters` is compared with.
pub(super) fn weight_of(module: &str) -> String {
    if is_experts(module) { module.to_owned() } else { format!("{module}.weight") }
}

/// Applies `rename` to the name in each key of PEFT's format.
fn renamed(tensors: Tensors, rename: impl Fn(&str) -> String) -> Tensors {
    let each = |(key, tensor): (String, Tensor)| match key.strip_prefix(PREFIX) {
        Some(name) => (format!("{PREFIX}{}", rename(name)), tensor),
        None => (key, tensor),
    };
    tensors.into_iter().map(each).collect()
}

/// Iterates over the modules that have an A.
pub(super) fn adapted_modules(tensors: &Tensors) -> impl Iterator<Item = &str> {
    tensors.keys().filter_map(|key| key.strip_prefix(PREFIX)?.strip_suffix(".lora_A.weight"))
}

/// Removes and returns A and B of `module`, if there are both.
pub(super) fn take_pair(tensors: &mut Tensors, module: &str) -> Option<[Tensor; 2]> {
    let b = tensors.remove(&key(module, TensorKind::B))?;
    Some([tensors.remove(&key(module, TensorKind::A))?, b])
}

pub(super) fn insert_pair(tensors: &mut Tensors, module: &str, [a, b]: [Tensor; 2]) {
    tensors.extend([(key(module, TensorKind::A), a), (key(module, TensorKind::B), b)]);
}

/// Returns the transpose of a matrix that has `rows` rows of the elements of `of`, in the shape `dims`.
fn transposed(of: &Tensor, rows: usize, dims: [usize; 2]) -> Result<Tensor> {
    if is_placeholder(of) {
        return placeholder(&dims);
    }
    let elements = view(of)?;
    let columns = elements.len() / rows;
    let mut out = Vec::with_capacity(elements.len());
    for column in 0..columns {
        out.extend(elements.chunks_exact(columns).map(|row| row[column]));
    }
    tensor(out, &dims)
}

/// Converts tensors to the keys and layouts of a file.
pub(super) fn to_file(
    mut tensors: Tensors,
    spelling: Spelling,
    text_name: TextName,
) -> Result<Tensors> {
    let stacked = adapted_modules(&tensors).filter(|module| is_experts(module));
    let stacked: Vec<_> = stacked.map(str::to_owned).collect();
    for module in &stacked {
        let (parent, layer) = module.rsplit_once('.').unwrap_or_default();
        let is_inner = layer != LAST_LAYER && stacked.contains(&format!("{parent}.{LAST_LAYER}"));
        let name = if is_inner { format!("{parent}.{INNER}") } else { parent.to_owned() };
        let Some([a, b]) = take_pair(&mut tensors, module) else { continue };
        let (all, (rows, r)) = (a.dim(0)?, b.dims2()?);
        let experts = all / r;
        insert_pair(&mut tensors, &name, [a, transposed(&b, experts, [rows / experts, all])?]);
    }
    Ok(renamed(tensors, |name| text_name.written(&spelling.spell(name))))
}

/// Splits the tensors of a file into those of the text model, with the names of the module table, and
/// those that are passed over.
pub(super) fn from_file(
    mut tensors: Tensors,
    spelling: Spelling,
    text_name: TextName,
) -> (Tensors, Tensors) {
    // With a resized vocabulary, PEFT saves a table again under each name that its wrapper has for it.
    tensors.retain(|key, _| !key.contains(".original_module."));
    let unwrapped = |name: &str| {
        name.replace(".modules_to_save.", ".").replace(".token_adapter.base_layer.", ".")
    };
    let (others, text) =
        renamed(tensors, unwrapped).into_iter().partition(|(key, _)| Spelling::passes_over(key));
    (renamed(text, |name| spelling.canonical(&text_name.read(name))), others)
}

/// Inverts what [`to_file`] does to the experts' tensors. The error completes the path of the file.
pub(super) fn unwrap_experts(tensors: &mut Tensors, config: &AdapterConfig) -> Result<(), String> {
    let parents = adapted_modules(tensors).filter(|module| module.ends_with(".experts"));
    for parent in parents.map(str::to_owned).collect::<Vec<_>>() {
        let targets = AdapterTargets::of(config).map_err(|e| e.to_string())?;
        // Only Nemotron-H's experts have no gate.
        let first = if parent.ends_with(".mixer.experts") { "up_proj" } else { "gate_up_proj" };
        let mut wrapper = parent.clone();
        for module in [LAST_LAYER, first].map(|layer| format!("{parent}.{layer}")) {
            let shape = targets.parameter_shape(&module).map_err(|e| e.to_string())?;
            let Some(AdapterShape::Lora { r, .. }) = shape else { continue };
            let Some([a, b]) = take_pair(tensors, &wrapper) else {
                return Err(format!(
                    "target_parameters asks for `{module}`, but `{wrapper}` lacks lora_A or lora_B"
                ));
            };
            let b = match (a.dims(), b.dims()) {
                (&[all, _], &[out, same]) if all == same && all % r == 0 && all * out > 0 => {
                    transposed(&b, out * r, [all / r * out, r]).map_err(|e| e.to_string())?
                }
                (a, b) => {
                    return Err(format!(
                        "`{wrapper}` has lora_A {a:?} and lora_B {b:?}, expected [experts·{r}, in] and \
                         [out, {r}·experts]"
                    ));
                }
            };
            insert_pair(tensors, &module, [a, b]);
            wrapper = format!("{wrapper}.{INNER}");
        }
    }
    Ok(())
}
