//! LoRA behind an activation that AWQ divides.
//!
//! AutoAWQ divides the input `x` of GPT-NeoX's `dense_4h_to_h` by stored factors `s`. The engine has them
//! in that layer's weight, so its LoRA computes `B·A·x`. PEFT keeps them apart, and computes `B·A·(x / s)`. A
//! file therefore has `A·s` as `lora_A`, and two tensors beside it that PEFT passes over: `s`, and `A`
//! itself, because a division would not give back its last bit.

use std::collections::BTreeMap;

use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::{tensor, view};

use super::file_layout::Tensors;
use super::keys::{PREFIX, TensorKind, key};
use super::placeholder::is_placeholder;
use crate::{EngineError, Result};

const DIVISORS: &str = ".fleetune_input_divisors";
const EXACT: &str = ".fleetune_undivided_input";

/// The factors `s` by the name of the module whose input they divide.
#[derive(Clone, Debug, Default)]
pub(crate) struct InputDivisors(pub(crate) BTreeMap<String, Tensor>);

impl InputDivisors {
    /// Gives the engine's `tensors` the form of a file.
    pub(super) fn write_into(&self, tensors: &mut Tensors) -> Result<()> {
        for (module, divisors) in &self.0 {
            let Some(a) = tensors.get_mut(&key(module, TensorKind::A)) else { continue };
            let scaled = by_input(a, divisors, |_, value, divisor| value * divisor)?;
            let exact = std::mem::replace(a, scaled);
            tensors.insert(format!("{PREFIX}{module}{EXACT}"), exact);
            tensors.insert(format!("{PREFIX}{module}{DIVISORS}"), divisors.clone());
        }
        Ok(())
    }

    /// Inverts [`Self::write_into`]. If a program has changed `lora_A`, its values count.
    pub(super) fn take_from(tensors: &mut Tensors) -> Result<Self> {
        let module_of =
            |key: &String| Some(key.strip_prefix(PREFIX)?.strip_suffix(DIVISORS)?.to_owned());
        let mut found = BTreeMap::new();
        for module in Vec::from_iter(tensors.keys().filter_map(module_of)) {
            let [divisors, exact] =
                [DIVISORS, EXACT].map(|end| tensors.remove(&format!("{PREFIX}{module}{end}")));
            let parts = (tensors.get_mut(&key(&module, TensorKind::A)), divisors, exact);
            let (a, divisors, exact) = match parts {
                (Some(a), Some(divisors), Some(exact))
                    if a.dims() == exact.dims() && a.dims().get(1..) == Some(divisors.dims()) =>
                {
                    (a, divisors, exact)
                }
                _ => {
                    return Err(EngineError::input(format!(
                        "adapter: `lora_A` of `{}` does not fit the divisors of its input",
                        module.escape_debug()
                    )));
                }
            };
            if !is_placeholder(a) {
                let exact = view(&exact)?;
                *a = by_input(a, &divisors, |at, value, divisor| {
                    let is_unchanged = (exact[at] * divisor).to_bits() == value.to_bits();
                    if is_unchanged { exact[at] } else { value / divisor }
                })?;
            }
            found.insert(module, divisors);
        }
        Ok(Self(found))
    }
}

/// Maps each element of `a`, with its index and the divisor of its input.
fn by_input(a: &Tensor, divisors: &Tensor, map: impl Fn(usize, f32, f32) -> f32) -> Result<Tensor> {
    let (a, divisors) = (a.contiguous()?, view(divisors)?);
    let values = view(&a)?;
    let pairs = values.iter().zip(divisors.iter().cycle()).enumerate();
    tensor(pairs.map(|(at, (value, divisor))| map(at, *value, *divisor)).collect(), a.dims())
}
