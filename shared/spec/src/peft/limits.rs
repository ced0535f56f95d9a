//! Options that a module does not support.

use super::resolve::is_bypassed;
use super::{AdaptedModule, AdapterConfig, ModuleKind, TargetError};
use crate::ModelSpec;
use crate::recipe::{LoraInit, PeftType};

impl AdapterConfig {
    /// Checks that PEFT and the engine support this adapter on `module`. `is_parameter` tells whether
    /// `target_parameters` selects it.
    pub(super) fn supports(
        &self,
        model: &ModelSpec,
        module: &AdaptedModule,
        is_parameter: bool,
    ) -> Result<(), TargetError> {
        let (name, init) = (self.spelling.spell(&module.name), self.init_lora_weights);
        let is_lora = self.peft_type == PeftType::Lora;
        if is_lora && !is_parameter && is_bypassed(model, &name) {
            let expected = "no out_proj of a Mamba layer, which PEFT refuses; leave it out";
            return Err(TargetError::new(
                "target_modules",
                format!("a match of `{name}`"),
                expected,
            ));
        }
        if module.kind == ModuleKind::Embedding && model.features.normed_embedding {
            let expected = "no embedding of this model, because PEFT would add the adapter after its \
                            norm and merge it before; name it in `modules_to_save`";
            return Err(TargetError::new(
                "target_modules",
                format!("a match of `{name}`"),
                expected,
            ));
        }
        if !is_parameter && module.kind != ModuleKind::Embedding {
            return Ok(());
        }
        // Embeddings and parameters take plain LoRA only.
        let (key, found, expected) = match init {
            _ if !is_lora => ("target_modules", name.clone(), "linear layers"),
            _ if self.use_dora => ("use_dora", "true".into(), "false"),
            _ if self.lora_bias => ("lora_bias", "true".into(), "false"),
            _ if is_parameter && self.lora_dropout > 0.0 => {
                ("lora_dropout", self.lora_dropout.to_string(), "0")
            }
            LoraInit::Default | LoraInit::NonZero | LoraInit::Gaussian => return Ok(()),
            _ => ("init_lora_weights", serde_json::Value::from(init).to_string(), "true"),
        };
        let advice = if is_parameter {
            " as a parameter; or adapt only linear layers, such as `target_modules: [q_proj, k_proj, v_proj, \
             o_proj]` without `target_parameters`"
        } else {
            ""
        };
        Err(TargetError::new(key, found, format!("{expected} where `{name}` is adapted{advice}")))
    }
}
