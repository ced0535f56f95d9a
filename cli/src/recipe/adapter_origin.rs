//! The training that made an adapter, as its job, its registered version or its folder records it.

use std::path::Path;

use fleetune_card::{ModelCard, Source};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_train::checkpoint;
use fleetune_train::checkpoint::state::State;
use serde_json::json;

use super::names::{result_in, version_in};
use crate::Failure;
use crate::context::Context;
use crate::fleet::hash_of;
use crate::model_card::{card_of_job, card_of_version, read_card};

/// Returns the card of the registered version `name`, or else the card in `folder`. The name is relative
/// to `recipe_folder`.
pub(crate) async fn saved_card(
    context: &Context,
    recipe_folder: &Path,
    name: &str,
    folder: &Path,
) -> Result<Option<ModelCard>, Failure> {
    match version_in(context, recipe_folder, name).await? {
        Some(version) => Box::pin(card_of_version(&context.client()?, &version)).await,
        None if folder.is_dir() => read_card(folder),
        None => Ok(None),
    }
}

/// Returns what is known of the adapter `name`, whose files are in `folder`.
pub(crate) async fn card_of_adapter(
    context: &Context,
    name: &Path,
    folder: &Path,
) -> Result<ModelCard, Failure> {
    if let Some(job) = result_in(Path::new(""), &name.to_string_lossy())? {
        let client = context.client()?;
        let (weights, here) = (
            job.weights(&client, None).await?,
            hash_of(&folder.join("adapter_model.safetensors"))?,
        );
        // The name may stand for newer weights by now.
        if weights.artifact.files.iter().any(|file| Some(file.blob) == here) {
            return card_of_job(&client, &weights).await;
        }
    } else if let Some(card) =
        saved_card(context, Path::new(""), &name.to_string_lossy(), folder).await?
    {
        return Ok(card);
    }
    Ok(match fleetune_model::adapter::config_of(folder)?.base_model_name_or_path {
        Some(base) if Path::new(&base).exists() => {
            ModelCard::default().with_base(Source::path(&base))
        }
        Some(base) => ModelCard::default().with_base(Source::model(&base)),
        None => ModelCard::default(),
    })
}

/// Returns the recipe that trained the adapter `name`, whose files are in `folder`; `None` if
/// nothing records it. The name is relative to `recipe_folder`.
pub(super) async fn recipe_of_adapter(
    context: &Context,
    recipe_folder: &Path,
    name: &str,
    folder: &Path,
) -> Result<Option<RecipeKeys>, Failure> {
    if let Some(result) = result_in(recipe_folder, name)? {
        let job = Box::pin(result.weights(&context.client()?, None)).await?.job;
        return Ok(Some(RecipeKeys::read(&job.recipe_json)?));
    }
    if let Some(card) = saved_card(context, recipe_folder, name, folder).await? {
        return RecipeKeys::read(&json!(card.recipe()).to_string()).map(Some).map_err(|why| {
            Failure::new("input", format!("{name}: the recipe of its model card: {why}"))
                .hint("set `load_in_4bit` to true or false, so that the model card is not needed")
        });
    }
    let state = checkpoint::exists(folder).then(|| State::read(folder)).transpose()?;
    Ok(state.map(|state| state.recipe))
}
