//! The part of the memory plan that decides on `int8_matmul`.
//!
//! A job is placed by its estimate without the key, so the key costs it no GPU. Each attempt then uses INT8
//! products if its device has them and its memory holds their converted factors. The trainer, the fleet and
//! `estimate` all ask [`Int8Use::within`].

use fleetune_shared::recipe::int8_matmul::Int8Obstacle;
use fleetune_shared::{ByteSize, Device, MemoryPlan, ModelSpec, Recipe};

use crate::base_size::Base;
use crate::run::Run;

/// What `int8_matmul` does in one attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Int8Use {
    /// The recipe does not set the key.
    #[default]
    NotAsked,
    /// Training passes multiply in INT8.
    InEffect,
    /// The recipe sets the key, and the attempt multiplies in floats.
    Unused(Int8Obstacle),
}

impl Int8Use {
    /// Decides for a recipe that offloads and streams as the attempt does. `budget` is `None` for any amount
    /// of memory, and `capability` for the CPU or a recent GPU.
    #[must_use]
    pub fn within(
        model: &ModelSpec,
        recipe: &Recipe,
        (device, capability): (Device, Option<(u32, u32)>),
        budget: Option<ByteSize>,
    ) -> Self {
        if let Some(obstacle) = recipe.int8_obstacle(model, device, capability) {
            return Self::Unused(obstacle);
        }
        let Some(need) = least_with_int8(model, recipe, device) else { return Self::NotAsked };
        match budget {
            Some(budget) if need > budget => Self::Unused(Int8Obstacle::NoRoom),
            _ => Self::InEffect,
        }
    }

    /// Returns whether training passes multiply in INT8.
    #[must_use]
    pub fn is_in_effect(self) -> bool {
        self == Self::InEffect
    }

    /// Returns a sentence if the key has no effect, or none on a part of `model` that has most of its work.
    #[must_use]
    pub fn note(self, model: &ModelSpec) -> Option<String> {
        match self {
            Self::Unused(obstacle) => Some(obstacle.to_string()),
            Self::InEffect if model.features.experts.is_some() => Some(
                "`int8_matmul` has no effect on experts, only on the other linear layers".into(),
            ),
            Self::InEffect | Self::NotAsked => None,
        }
    }
}

/// Returns the least memory with which a run uses INT8 products; `None` if it never does on `device`.
#[must_use]
pub fn least_with_int8(model: &ModelSpec, recipe: &Recipe, device: Device) -> Option<ByteSize> {
    let plan = MemoryPlan::uniform(recipe.gradient_checkpointing);
    let peak = || Run::new(&Base::of(model), recipe, device).with_int8(true).peak(&plan).total();
    recipe.may_use_int8(model, device, None).then(peak)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run_plan::{PlanLimits, RunPlan};
    use crate::{Sizer, estimate_training, known_config};

    const AMPERE: (Device, Option<(u32, u32)>) = (Device::Cuda, Some((8, 6)));

    fn qlora(name: &str, length: usize, keys: &str) -> (ModelSpec, Recipe) {
        let text = format!(
            "model_name_or_path: m\ndataset_name: d\nload_in_4bit: true\ndtype: bfloat16\n\
             max_length: {length}\nper_device_train_batch_size: 1\n{keys}"
        );
        let model = ModelSpec::from_hf_config(&known_config(name).unwrap()).unwrap();
        (model, Recipe::read(&text).unwrap())
    }

    fn with_key(length: usize) -> (ModelSpec, Recipe) {
        qlora("llama-3.1-8b", length, "int8_matmul: true")
    }

    #[test]
    fn the_factors_take_the_place_of_the_dequantised_weight() {
        let added = |length| {
            let (model, recipe) = with_key(length);
            let least = estimate_training(&model, &recipe, Device::Cuda).total();
            least_with_int8(&model, &recipe, Device::Cuda).unwrap().0 - least.0
        };
        assert_eq!(added(2048), 0);
        // The largest product sums over the width of the MLP.
        assert_eq!(added(8192), (8192 + 4096) * (14336 + 4) - 2 * 4096 * 14336);
    }

    #[test]
    fn a_run_that_fits_only_without_the_key_is_planned_as_without_it() {
        let ((model, recipe), (_, plain)) = (with_key(8192), qlora("llama-3.1-8b", 8192, ""));
        let plan = |recipe, budget, capability| {
            let limits = PlanLimits { budget: Some(budget), capability, ..PlanLimits::default() };
            RunPlan::fastest(&model, recipe, Device::Cuda, limits)
        };
        let need = least_with_int8(&model, &recipe, Device::Cuda).unwrap();
        let (less, plenty) = (ByteSize(need.0 - 1), ByteSize(need.0 + (3 << 30)));
        for (budget, capability, obstacle) in
            [(less, AMPERE.1, Int8Obstacle::NoRoom), (plenty, Some((7, 5)), Int8Obstacle::OldGpu)]
        {
            let expected =
                RunPlan { int8: Int8Use::Unused(obstacle), ..plan(&plain, budget, None) };
            assert_eq!(plan(&recipe, budget, capability), expected);
        }
        for budget in [need, plenty] {
            let plan = plan(&recipe, budget, AMPERE.1);
            let held = plan.estimate(&model, &recipe, Device::Cuda).total();
            assert!(plan.int8.is_in_effect() && (need..=budget).contains(&held), "{plan:?}");
        }
    }

    #[test]
    fn a_run_that_may_fit_below_its_estimate_does_not_risk_the_key() {
        let (model, recipe) = with_key(2048);
        let need = estimate_training(&model, &recipe, Device::Cuda).total().0;
        let used = |bytes| Int8Use::within(&model, &recipe, AMPERE, Some(ByteSize(bytes)));
        assert_eq!(
            [need, need - 1].map(used),
            [Int8Use::InEffect, Int8Use::Unused(Int8Obstacle::NoRoom)]
        );
    }

    #[test]
    fn the_useful_memory_has_room_for_the_key_at_a_fixed_level_too() {
        let keys = "int8_matmul: true\ngradient_checkpointing: true";
        let (model, recipe) = qlora("llama-3.1-8b", 8192, keys);
        for device in [Device::Cpu, Device::Cuda] {
            let sizer = Sizer::Fleetune { model: Box::new(model.clone()), device };
            assert_eq!(Some(sizer.useful(&recipe)), least_with_int8(&model, &recipe, device));
            assert!(sizer.useful(&recipe) > sizer.size(&recipe).total());
        }
    }

    #[test]
    fn a_mixture_of_experts_gets_a_note() {
        let note = |name| {
            let (model, recipe) = qlora(name, 512, "int8_matmul: true");
            Int8Use::within(&model, &recipe, AMPERE, None).note(&model)
        };
        assert_eq!(note("llama-3.2-1b"), None);
        assert!(note("gpt-oss-20b").unwrap().contains("no effect on experts"));
    }
}
