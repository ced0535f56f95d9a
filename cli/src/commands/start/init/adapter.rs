//! Recipe that continues an adapter, with the base, the rank and the format of that.

use std::path::Path;

use fleetune_shared::Device;
use fleetune_shared::recipe::PeftType;
use fleetune_shared::registry::ModelRef;
use fleetune_train::continued_size::ContinuedSize;

use super::draft::Draft;
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::recipe::{RecipeOnDisk, ResolvedRecipe, absolute_name, names_adapter};

const MODEL: &str = "model_name_or_path";

/// Returns the draft's model if it is an adapter. It may ask the hub.
pub(super) fn named_as_model(context: &Context, draft: &Draft) -> Result<Option<String>, Failure> {
    let name = draft.written()?.model_name_or_path.unwrap_or_default();
    let is_adapter = !draft.is_given(&[MODEL, "init_adapter"])
        && block_on_to_the_end(names_adapter(context, &name))?;
    Ok(is_adapter.then_some(name))
}

/// Replaces the draft's model by the `init_adapter` of this name.
pub(super) fn continue_from(draft: &mut Draft, name: &str) {
    draft.remove(MODEL);
    draft.put("init_adapter", name, "training continues it, in its prompt format");
}

/// Adds the base and the rank of `init_adapter`, and its other keys that decide the memory on `device`.
pub(super) fn describe(
    draft: &mut Draft,
    run: &ResolvedRecipe,
    device: Device,
) -> Result<(), Failure> {
    let Some(adapter) = &run.init_adapter else { return Ok(()) };
    if draft.written()?.model_name_or_path.is_none() {
        draft.put(MODEL, run.recipe.model.clone(), "the adapter's base");
    }
    let config = fleetune_model::adapter::config_of(adapter)?;
    for (key, value) in ContinuedSize::of(&run.sizer(device), &run.recipe, adapter).missing {
        draft.put(&key, value, "as in the adapter");
    }
    if config.peft_type == PeftType::Lora {
        draft.put("r", config.r, "the adapter's rank");
    }
    Ok(())
}

/// Makes a local base's path absolute, since its name is relative to the adapter's recipe. Leaves the
/// key out if the base is not at that path, or is a version's; `init_adapter` then provides it.
pub(super) fn locate_base(draft: &mut Draft, disk: &RecipeOnDisk) -> Result<(), Failure> {
    // A version names its base without a revision, so only its files identify that.
    if disk.file.init_adapter.as_deref().and_then(ModelRef::prefixed).is_some() {
        draft.remove(MODEL);
        return Ok(());
    }
    let name = disk.file.model_name_or_path.as_deref().unwrap_or_default();
    let here = std::env::current_dir().map_err(|it| Failure::io(Path::new("."), &it))?;
    let absolute = absolute_name(&here, name);
    let path = Path::new(&absolute);
    if !path.is_absolute() {
        return Ok(());
    }
    match (path.canonicalize(), disk.resolve(name).canonicalize()) {
        (Ok(named), Ok(found)) if named == found => {
            draft.put(MODEL, absolute.as_str(), "the adapter's base");
        }
        _ => draft.remove(MODEL),
    }
    Ok(())
}
