//! Rules of `int8_matmul`, which the engine, the estimates and the scheduler share.

use fleetune_basics::{Device, TensorCores};

use super::{Objective, Quantization, Recipe};
use crate::{ModelSpec, StoredWeights};

/// Returns whether a GPU of this compute capability has the kernels for INT8 products.
fn has_int8_kernels(capability: (u32, u32)) -> bool {
    // They give and take bf16. Only older GPUs differ by their name.
    TensorCores::of(capability, "") == Some(TensorCores::Bf16)
}

/// Reason why `int8_matmul: true` has no effect. It prints as a sentence for the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Int8Obstacle {
    /// The task is neither SFT nor an offline preference method.
    #[error("`int8_matmul` has no effect outside SFT and the offline preference methods")]
    Task,
    /// The base's own weights are trained.
    #[error("`int8_matmul` has no effect without an adapter")]
    NoAdapter,
    /// The base is in bitsandbytes' 8-bit format.
    #[error("`int8_matmul` has no effect on an 8-bit base")]
    EightBitBase,
    /// A GPU computes in f32.
    #[error("`int8_matmul` has no effect on a GPU that computes in float32")]
    Float32,
    /// The GPU lacks the kernels.
    #[error("`int8_matmul` has no effect on a GPU below compute capability 8.0")]
    OldGpu,
    /// The run fits only without the converted factors. A memory plan decides this.
    #[error("`int8_matmul` has no effect, because the run's memory has no room for it")]
    NoRoom,
}

impl Recipe {
    /// Returns whether the recipe has `int8_matmul: true`.
    pub fn asks_for_int8(&self) -> bool {
        self.keys().int8_matmul == Some(true)
    }

    /// Returns why the recipe's `int8_matmul: true` has no effect on `device`, whatever its memory;
    /// `None` if the key has an effect or is not set. A GPU of unknown `capability` counts as recent.
    pub fn int8_obstacle(
        &self,
        model: &ModelSpec,
        device: Device,
        capability: Option<(u32, u32)>,
    ) -> Option<Int8Obstacle> {
        let is_stored_in_8_bits = model.stored == Some(StoredWeights::EightBit)
            && matches!(self.quantization, Quantization::AsStored { .. });
        let of_device = match device {
            _ if is_stored_in_8_bits => Some(Int8Obstacle::EightBitBase),
            Device::Cpu => None,
            Device::Cuda if capability.is_some_and(|it| !has_int8_kernels(it)) => {
                Some(Int8Obstacle::OldGpu)
            }
            Device::Cuda => {
                (!self.quantization.computes_in_bf16()).then_some(Int8Obstacle::Float32)
            }
        };
        obstacle_of_keys(self).or(of_device).filter(|_| self.asks_for_int8())
    }

    /// Returns whether a run on `device` uses INT8 products, if its memory has room for them.
    pub fn may_use_int8(
        &self,
        model: &ModelSpec,
        device: Device,
        capability: Option<(u32, u32)>,
    ) -> bool {
        self.asks_for_int8() && self.int8_obstacle(model, device, capability).is_none()
    }
}

/// Returns the obstacle that holds for each model and device.
pub(super) fn obstacle_of_keys(recipe: &Recipe) -> Option<Int8Obstacle> {
    let is_other_task = recipe.kind().is_scripted()
        || recipe.kind().makes_rows()
        || matches!(recipe.objective, Objective::Reward(_) | Objective::Online(_));
    match recipe.quantization {
        _ if is_other_task => Some(Int8Obstacle::Task),
        _ if !recipe.method.makes_adapter() => Some(Int8Obstacle::NoAdapter),
        Quantization::EightBit { .. } => Some(Int8Obstacle::EightBitBase),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::Int8Obstacle::{EightBitBase, Float32, NoAdapter, OldGpu, Task};
    use super::*;
    use crate::recipe::keys::Key;

    fn recipe(keys: &str) -> Recipe {
        Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}")).unwrap()
    }

    fn model(stored: Option<StoredWeights>) -> ModelSpec {
        let config = r#"{"model_type": "llama", "hidden_size": 64, "intermediate_size": 128,
            "num_hidden_layers": 2, "num_attention_heads": 4, "vocab_size": 100,
            "max_position_embeddings": 128, "rms_norm_eps": 1e-5}"#;
        ModelSpec { stored, ..ModelSpec::from_hf_config(config).unwrap() }
    }

    #[test]
    fn the_key_is_accepted_where_it_has_no_effect_and_the_reason_is_named() {
        let (ampere, turing) = ((Device::Cuda, Some((8, 0))), (Device::Cuda, Some((7, 5))));
        let cpu = (Device::Cpu, Some((6, 1)));
        for (keys, (device, capability), expected) in [
            ("dtype: bfloat16", ampere, None),
            ("dtype: bfloat16\nload_in_4bit: true\ntask: dpo", (Device::Cuda, None), None),
            ("peft_type: ia3\ntask: kto", cpu, None),
            ("dtype: float32", ampere, Some(Float32)),
            ("dtype: bfloat16", turing, Some(OldGpu)),
            ("load_in_8bit: true", cpu, Some(EightBitBase)),
            ("use_peft: false", turing, Some(NoAdapter)),
            ("task: reward", cpu, Some(Task)),
            ("task: grpo\nrewards: [exact_match]", cpu, Some(Task)),
        ] {
            let with = recipe(&format!("{keys}\nint8_matmul: true"));
            assert_eq!(with.int8_obstacle(&model(None), device, capability), expected, "{keys}");
            assert_eq!(with.may_use_int8(&model(None), device, capability), expected.is_none());
            let without = recipe(keys);
            assert_eq!(without.int8_obstacle(&model(None), device, capability), None, "{keys}");
            assert!(!without.may_use_int8(&model(None), device, capability), "{keys}");
        }
        let stored = model(Some(StoredWeights::EightBit));
        let fitted = recipe("int8_matmul: true").fit_model(&stored).unwrap();
        assert_eq!(fitted.int8_obstacle(&stored, Device::Cpu, None), Some(EightBitBase));
    }

    #[test]
    fn two_runs_differ_in_the_key_only_where_it_can_have_an_effect() {
        let key = Key::all().find(|key| key.name() == "int8_matmul").unwrap();
        for (keys, value, differs) in
            [("", true, true), ("", false, false), ("use_peft: false", true, false)]
        {
            let (then, now) = (recipe(keys), recipe(&format!("{keys}\nint8_matmul: {value}")));
            assert_eq!(key.differs(&then, &now), differs, "{keys} {value}");
            assert_eq!(now.keys().check_resumes(then.keys(), None).is_err(), differs);
        }
    }
}
