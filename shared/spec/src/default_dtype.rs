//! Data type of a recipe that names none: bf16 on a GPU, f32 on the CPU.
//!
//! The choice is written into the recipe before a run begins. A run therefore keeps its data type
//! when it resumes on another device, and a stored recipe without one always means f32.

use fleetune_basics::Device;

use crate::recipe::{Dtype, Method, Quantization, Recipe, RecipeError, RecipeKeys};
use crate::{GpuOffer, ModelSpec, Requirements};

impl RecipeKeys {
    /// Returns whether the recipe sets its data type.
    #[must_use]
    pub fn names_dtype(&self) -> bool {
        self.dtype.is_some() || self.compute_dtype.is_some()
    }
}

impl Recipe {
    /// Returns the recipe for a new run on `device`, fitted to `model`. PiSSA and OLoRA get f32
    /// weights, also from a quantised file, because they change them.
    ///
    /// # Errors
    /// As [`Self::fit_model`].
    pub fn with_default_dtype(
        self,
        model: &ModelSpec,
        device: Device,
    ) -> Result<Self, RecipeError> {
        let needs_f32 = matches!(&self.method, Method::Lora(lora) if lora.init.changes_base());
        let is_quantised =
            matches!(self.quantization, Quantization::AsStored { .. }) && model.stored.is_some();
        let file = self.keys().clone();
        let bf16 = Some(Dtype::Bfloat16);
        let file = match (needs_f32, is_quantised, device) {
            _ if file.names_dtype() => return self.fit_model(model),
            (true, true, _) => RecipeKeys { dtype: Some(Dtype::Float32), ..file },
            (true, false, _) | (false, _, Device::Cpu) => return self.fit_model(model),
            (false, true, Device::Cuda) => RecipeKeys { compute_dtype: bf16, ..file },
            (false, false, Device::Cuda) => RecipeKeys { dtype: bf16, ..file },
        };
        Self::try_from(file)?.fit_model(model)
    }
}

impl Requirements {
    /// Returns the device whose data type a job with these requirements gets in a fleet: a GPU if
    /// one of the offers that meet them is one.
    #[must_use]
    pub fn device_among<'a, O: GpuOffer + 'a>(
        &self,
        offers: impl IntoIterator<Item = &'a O>,
    ) -> Device {
        let is_gpu = |offer: &O| offer.gpu().device == Device::Cuda && self.unmet(offer).is_none();
        if offers.into_iter().any(is_gpu) { Device::Cuda } else { Device::Cpu }
    }
}

#[cfg(test)]
mod tests {
    use fleetune_basics::{ByteSize, Gpu};

    use super::*;
    use crate::StoredWeights;
    use crate::requirements::Labelled;

    fn chosen(keys: &str, stored: Option<StoredWeights>, device: Device) -> Recipe {
        let config = r#"{"model_type": "llama", "hidden_size": 64, "intermediate_size": 128,
            "num_hidden_layers": 2, "num_attention_heads": 4, "vocab_size": 100,
            "max_position_embeddings": 128, "rms_norm_eps": 1e-5}"#;
        let model = ModelSpec { stored, ..ModelSpec::from_hf_config(config).unwrap() };
        let recipe = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"));
        recipe.unwrap().with_default_dtype(&model, device).unwrap()
    }

    #[test]
    fn a_gpu_computes_in_bf16_unless_the_recipe_or_its_method_needs_f32() {
        for keys in ["", "use_peft: false", "load_in_4bit: true", "load_in_8bit: true"] {
            assert!(chosen(keys, None, Device::Cuda).quantization.computes_in_bf16(), "{keys}");
            assert!(!chosen(keys, None, Device::Cpu).keys().names_dtype(), "{keys}");
        }
        for keys in ["dtype: float32", "compute_dtype: float32", "init_lora_weights: pissa"] {
            assert!(!chosen(keys, None, Device::Cuda).quantization.computes_in_bf16(), "{keys}");
        }
    }

    #[test]
    fn a_quantised_file_stays_quantised_on_a_gpu() {
        let recipe = chosen("", Some(StoredWeights::Blocks { bytes: 1 }), Device::Cuda);
        assert_eq!(recipe.quantization, Quantization::AsStored { bfloat16: true });
        let stored: Recipe = serde_json::from_str(&recipe.canonical_json()).unwrap();
        assert_eq!(stored.quantization, recipe.quantization);
        let blocks = Some(StoredWeights::Blocks { bytes: 1 });
        let pissa = chosen("init_lora_weights: pissa", blocks, Device::Cpu);
        assert_eq!(pissa.quantization, Quantization::Float32);
    }

    #[test]
    fn only_gpus_that_meet_the_requirements_count() {
        let offer = |name: &str, device| {
            let (name, vram_bytes_total) = (name.into(), ByteSize(1 << 30));
            Labelled(Gpu { name, vram_bytes_total, compute_capability: None, device }, [].into())
        };
        let offers = [offer("declared", Device::Cpu), offer("RTX 3080", Device::Cuda)];
        assert_eq!(Requirements::default().device_among(&offers), Device::Cuda);
        let declared = Requirements { gpu: Some("declared".into()), ..Requirements::default() };
        assert_eq!(declared.device_among(&offers), Device::Cpu);
    }
}
