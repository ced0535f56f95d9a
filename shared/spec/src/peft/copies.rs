//! Tensors of a base that an adapter trains in full.

use super::AdapterConfig;
use crate::model_spec::HEAD_MODULE;
use crate::recipe::{LoraBias, Objective};

/// PEFT's `task_type` of a reward model.
const CLASSIFIER: &str = "SEQ_CLS";

/// Returns whether an adapter belongs to a model with a score in place of its head.
pub fn is_classifier(config: &AdapterConfig) -> bool {
    config.task_type.as_deref() == Some(CLASSIFIER)
}

/// Returns `config` with the `task_type` that it has after training for `objective`.
pub fn with_task_type(mut config: AdapterConfig, objective: &Objective) -> AdapterConfig {
    if matches!(objective, Objective::Reward(_)) {
        config.task_type = Some(CLASSIFIER.into());
    }
    // PEFT's auto classes need a task, which an `init_adapter` may lack.
    config.task_type.get_or_insert_with(|| "CAUSAL_LM".into());
    config
}

/// Returns the key that makes an adapter train a copy of the tensor `name`. `is_adapted` tells
/// whether a module has a layer of the adapter.
pub fn copying_key(
    config: &AdapterConfig,
    name: &str,
    is_adapted: impl FnOnce(&str) -> bool,
) -> Option<&'static str> {
    let (module, tensor) = name.rsplit_once('.').unwrap_or((name, ""));
    match (tensor, config.bias) {
        // transformers' classifiers have no such head, so PEFT saves no bias of it.
        ("bias", _) if module == HEAD_MODULE && is_classifier(config) => None,
        _ if config.saves_module(module) => Some("modules_to_save"),
        ("bias", LoraBias::All) => Some("bias"),
        ("bias", LoraBias::LoraOnly) => is_adapted(module).then_some("bias"),
        _ => None,
    }
}
