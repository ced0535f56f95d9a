//! The weights that are evaluated on rows that were sent over HTTP. The answers of a version are for
//! [`super::promotion`].
//!
//! The coordinator reads no rows and gets no code here. So it refuses weights whose test needs tools or images,
//! or depends on how their training has read plain text.

use std::sync::Arc;

use fleetune_card::ModelCard;
use fleetune_card::stages::scored_stage;
use fleetune_estimate::eval_job::MeasuredWeights;
use fleetune_scheduler::registry::prompts::inputs_with_prompts;
use fleetune_scheduler::state::registry::Registry;
use fleetune_shared::model_files::PROMPTING;
use fleetune_shared::recipe::validate::tools::ToolKeys;
use fleetune_shared::recipe::{Packing, RecipeKeys};
use fleetune_shared::registry::VersionId;
use fleetune_shared::saved_prompting::SavedPrompting;
use fleetune_shared::view::JobView;
use fleetune_shared::{Artifact, ArtifactFile};
use serde_json::{Value, json};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::Caller;
use crate::requests::model_card::{self, TestScores};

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
    let training = Training {
        name: id.to_string(),
        card: &card,
        files: version.weights.own_files(),
        keeps_tools_or_tower: version.weights.vision.is_some() || version.tools.is_some(),
    };
    let recipe = training.testable_recipe(coordinator, has_scorers).await?;
    Ok(MeasuredWeights {
        stored,
        quantization: version.weights.quantization,
        no_base: version.has_base(),
        may_stream: recipe.layer_offloading == Some(true),
        ..MeasuredWeights::of_model(version.weights.model.clone())
    })
}

/// Returns the result of a `job` that the caller may read, after a read barrier. `has_scorers` is as for a
/// version.
pub(crate) async fn testable_result<'a>(
    coordinator: &Arc<Coordinator>,
    caller: &Caller,
    job: &'a JobView,
    has_scorers: bool,
) -> Result<&'a Artifact, Error> {
    let name = format!("job {}", job.id);
    if job.files_removed_ms.is_some() {
        return Err(Error::Invalid(format!("the files of {name} were removed")));
    }
    let Some(result) = job.artifact.as_ref().filter(|_| job.kind().trains()) else {
        return Err(Error::Invalid(format!("{name} is no training with a result")));
    };
    let recipe = RecipeKeys::read(&job.recipe_json)
        .map_err(|why| Error::Invalid(format!("the recipe of {name}: {why}")))?;
    let keeps_tools_or_tower = recipe.vision.is_some();
    let card = model_card::card(coordinator, caller, job, result, TestScores::LeftOut).await?;
    let training = Training { name, card: &card, files: &result.files, keeps_tools_or_tower };
    training.testable_recipe(coordinator, has_scorers).await?;
    Ok(result)
}

/// Facts about the training of some weights.
struct Training<'a> {
    /// Name of the weights in messages.
    name: String,
    card: &'a ModelCard,
    /// Files of the weights, without those of a base.
    files: &'a [ArtifactFile],
    keeps_tools_or_tower: bool,
}

impl Training<'_> {
    /// Returns the recipe of the training, or an error if a test needs more than rows and built-in scorers.
    async fn testable_recipe(
        &self,
        coordinator: &Arc<Coordinator>,
        has_scorers: bool,
    ) -> Result<RecipeKeys, Error> {
        let name = &self.name;
        let recipe = RecipeKeys::read(&json!(self.card.recipe()).to_string())
            .map_err(|why| Error::Invalid(format!("the recipe of {name}: {why}")))?;
        let has_blocks = recipe.packing == Some(true) && Packing(recipe.packing_strategy).splits();
        let why = if self.keeps_tools_or_tower || self.has_tools(coordinator, &recipe).await? {
            "with tools or images, which this route cannot give it; `fleetune model promote` and \
             `fleetune eval` can"
        } else if recipe.sample_by.is_some() || has_blocks {
            "on plain text or in blocks, and this route cannot read a test in the same way; \
             `fleetune eval --fleet` can"
        } else if !has_scorers && was_scored(self.card) {
            "with scorers; name those of the test in `scorers`"
        } else {
            return Ok(recipe);
        };
        Err(Error::Invalid(format!("{name} was trained {why}")))
    }

    /// Returns whether the `recipe` names tools, or the saved prompt format has their schemas.
    async fn has_tools(
        &self,
        coordinator: &Arc<Coordinator>,
        recipe: &RecipeKeys,
    ) -> Result<bool, Error> {
        if !matches!(ToolKeys::of(recipe).settings(), Ok(None)) {
            return Ok(true);
        }
        let format = self.files.iter().find(|it| it.name.as_str() == PROMPTING);
        let Some(file) = format else { return Ok(false) };
        SavedPrompting::has_tool_schemas(&model_card::read(coordinator, file).await?)
            .map_err(|why| Error::Invalid(format!("{PROMPTING}: {why}")))
    }
}

/// Returns whether the training that decides how a result is evaluated has scorers.
fn was_scored(card: &ModelCard) -> bool {
    let scorers = scored_stage(card).unwrap_or(card).recipe().get("scorers");
    scorers.and_then(Value::as_array).is_some_and(|all| !all.is_empty())
}
