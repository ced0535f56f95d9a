//! The kinds of modules that PEFT's keys can select.

use super::ModuleKind;
use crate::model_spec::{ModuleRole, ModuleSpec};

/// Returns the kind of a module that `target_modules` can select.
pub(super) fn kind_of(module: &ModuleSpec) -> Option<ModuleKind> {
    match module.role {
        ModuleRole::Embedding => Some(ModuleKind::Embedding),
        ModuleRole::Linear => Some(ModuleKind::Linear),
        // Only Gemma 4's router has a linear layer in transformers; the others have a bare weight.
        ModuleRole::Router if module.leaf == "router.proj" => Some(ModuleKind::Linear),
        ModuleRole::Head => Some(ModuleKind::Head),
        _ => None,
    }
}

/// Returns whether `modules_to_save` can select `module`.
pub(super) fn is_savable(module: &ModuleSpec) -> bool {
    matches!(module.role, ModuleRole::Norm { .. } | ModuleRole::Router) || kind_of(module).is_some()
}
