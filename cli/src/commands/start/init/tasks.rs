//! Room for `eval_tasks`, whose questions and answers must fit `max_length` too.

use std::path::PathBuf;

use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::Device;
use fleetune_train::preflight::Preflight;
use fleetune_train::preflight::tools::set_preflight_toolbox;

use crate::Failure;
use crate::recipe::{RecipeOnDisk, ResolvedRecipe};

/// Doubles `length` until the recipe's tasks fit, up to the model's `limit`.
pub(super) fn fitting_length(
    disk: &mut RecipeOnDisk,
    mut length: u64,
    limit: u64,
    tools: Option<&Toolbox>,
) -> Result<u64, Failure> {
    if disk.file.eval_tasks.is_none() {
        return Ok(length);
    }
    let mut preflight = preflight_with(tools);
    let mut check_with = |length| {
        disk.file.max_length = Some(length);
        check(disk, &mut preflight)
    };
    // After this check, only the length can be the cause of an error.
    check_with(limit)?;
    while length < limit && check_with(length).is_err() {
        length = (2 * length).min(limit);
    }
    Ok(length)
}

/// Returns a checker that counts the schemas of `tools`.
pub(super) fn preflight_with(tools: Option<&Toolbox>) -> Preflight {
    let mut preflight = Preflight::default();
    set_preflight_toolbox(&mut preflight, tools.cloned());
    preflight
}

/// Checks a recipe that has tasks as its trainer would.
pub(super) fn check(disk: &RecipeOnDisk, preflight: &mut Preflight) -> Result<(), Failure> {
    if disk.recipe()?.evaluation.tasks.is_some() {
        let order =
            ResolvedRecipe::new(disk, disk.recipe()?)?.order(PathBuf::new(), Device::Cpu)?;
        preflight.without_weights(&order.model);
        preflight.training(&order)?;
    }
    Ok(())
}
