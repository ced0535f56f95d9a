//! Warning for a recipe without tools that continues a model which was trained with some.

use std::path::Path;

use fleetune_shared::Notice;
use fleetune_shared::recipe::FinetuningTask::{Grpo, Rloo, Sft};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::validate::tools::ToolKeys;

use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::recipe::OwnTools;

/// Returns the warning for the recipe with these `keys`, unless they name tools or their task has none.
pub(super) fn notice(context: &Context, keys: &RecipeKeys) -> Result<Option<Notice>, Failure> {
    let may_lack_tools = matches!(keys.task.unwrap_or_default(), Sft | Grpo | Rloo)
        && !ToolKeys::of(keys).names_tools();
    let name = keys.init_adapter.as_ref().or(keys.model_name_or_path.as_ref());
    let Some(name) = name.filter(|_| may_lack_tools) else { return Ok(None) };
    let found = OwnTools::find(context, Path::new(""), name, Some(Path::new(name)));
    Ok(block_on_to_the_end(Box::pin(found))?.map(|own| {
        let flags = own.flags().unwrap_or_else(|| "--tools".into());
        Notice::warning(format!(
            "{name} was trained with tools, and the recipe has none, so its lengths leave out their \
             schemas; add {flags} (paths are relative to the recipe of that training), or --no-tools"
        ))
    }))
}
