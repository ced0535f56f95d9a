//! The job that evaluates a version on rows that were sent over HTTP. Its answers are for [`super::promotion`].
//!
//! The coordinator reads no rows and gets no code here. So it refuses a version whose test needs tools or images,
//! or depends on how its training has read plain text.

use std::sync::Arc;

use fleetune_card::ModelCard;
use fleetune_card::stages::scored_stage;
use fleetune_estimate::eval_job::MeasuredWeights;
use fleetune_scheduler::registry::prompts::inputs_with_prompts;
use fleetune_scheduler::state::registry::Registry;
use fleetune_shared::model_files::PROMPTING;
use fleetune_shared::recipe::validate::tools::ToolKeys;
use fleetune_shared::recipe::{Packing, RecipeKeys};
use fleetune_shared::registry::{ModelVersion, VersionId};
use fleetune_shared::saved_prompting::SavedPrompting;
use serde_json::{Value, json};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::{Caller, model_card};

/// Returns a version as the weights of an evaluation without its base. `has_scorers` says whether the request
/// names any.
pub(crate) async fn measured_version(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    id: &VersionId,
    has_scorers: bool,
) -> Result<MeasuredWeights, Error> {
    coordinator.node.read_barrier().await?;
    let (version, stored) = coordinator.state(|state| {
        let (_, found) = Registry::of(state).find(&id.clone().into()).map_err(Error::Unready)?;
        let stored = inputs_with_prompts(state, found, |user| caller.is_owner(state, user));
        Ok::<_, Error>((found.clone(), stored))
    })?;
    let stored = stored.ok_or_else(|| {
        Error::Denied(format!(
            "{id} keeps the hashes of another user's prompts, which this route would give to the \
             readers of your job; use `fleetune eval --fleet`"
        ))
    })?;
    let card = model_card::card_of_version(coordinator, version.card.as_ref()).await?;
    let card = card.unwrap_or_default();
    let recipe = RecipeKeys::read(&json!(card.recipe()).to_string())
        .map_err(|why| Error::Invalid(format!("the recipe of {id}: {why}")))?;
    if version.weights.vision.is_some() || has_tools(coordinator, &version, &recipe).await? {
        return Err(Error::Invalid(format!(
            "{id} was trained with tools or images, which this route cannot give it; \
             `fleetune model promote` and `fleetune eval` can"
        )));
    }
    let has_blocks = recipe.packing == Some(true) && Packing(recipe.packing_strategy).splits();
    if recipe.sample_by.is_some() || has_blocks {
        return Err(Error::Invalid(format!(
            "{id} was trained on plain text or in blocks, and this route cannot read a test in the \
             same way; `fleetune eval --fleet` can"
        )));
    }
    if !has_scorers && was_scored(&card) {
        return Err(Error::Invalid(format!(
            "{id} was trained with scorers; name those of the test in `scorers`"
        )));
    }
    Ok(MeasuredWeights {
        stored,
        quantization: version.weights.quantization,
        no_base: version.has_base(),
        may_stream: recipe.layer_offloading == Some(true),
        ..MeasuredWeights::of_model(version.weights.model.clone())
    })
}

/// Returns whether a version keeps tools, its `recipe` names some, or its prompt format has their schemas.
async fn has_tools(
    coordinator: &Arc<Coordinator>,
    version: &ModelVersion,
    recipe: &RecipeKeys,
) -> Result<bool, Error> {
    if version.tools.is_some() || !matches!(ToolKeys::of(recipe).settings(), Ok(None)) {
        return Ok(true);
    }
    let format = version.weights.own_files().iter().find(|it| it.name.as_str() == PROMPTING);
    let Some(file) = format else { return Ok(false) };
    SavedPrompting::has_tool_schemas(&model_card::read(coordinator, file).await?)
        .map_err(|why| Error::Invalid(format!("{PROMPTING}: {why}")))
}

/// Returns whether the training that decides how a result is evaluated has scorers.
fn was_scored(card: &ModelCard) -> bool {
    let scorers = scored_stage(card).unwrap_or(card).recipe().get("scorers");
    scorers.and_then(Value::as_array).is_some_and(|all| !all.is_empty())
}
