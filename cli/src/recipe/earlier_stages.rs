//! Cards of the results that a run on this machine uses, for the card of its own result.

use std::path::Path;

use fleetune_card::ModelCard;
use fleetune_card::reference::{Content, Reference, references};
use fleetune_shared::{Input, InputRole, JobRef, Recipe};

use super::adapter_origin::saved_card;
use super::folders::path_in;
use super::names::result_in;
use crate::Failure;
use crate::context::Context;
use crate::model_card::card_of_job;
use crate::output::sanitize_line;

/// Cards in the order of a recipe's references.
pub(crate) struct EarlierStages(Vec<Option<EarlierStage>>);

struct EarlierStage {
    card: ModelCard,
    /// Files of a job's result, whose name may have moved since the run fetched them.
    files: Option<Content>,
}

impl EarlierStages {
    /// Reads the cards before the run, which may replace their folders. One that cannot be read gets
    /// a warning, and the new card says that its stage is missing. Names are relative to `folder`.
    pub(crate) async fn read(
        context: &Context,
        folder: &Path,
        recipe: &Recipe,
    ) -> Result<Self, Failure> {
        let mut stages = Vec::new();
        for reference in references(recipe, &[]) {
            stages.push(match Box::pin(stage_of(context, folder, &reference)).await {
                Err(Failure::Error(why)) => {
                    context.output.warn(&sanitize_line(&format!(
                        "the model card will lack the stage that made `{}`: {}",
                        reference.name, why.message
                    )));
                    None
                }
                other => other?,
            });
        }
        Ok(Self(stages))
    }

    /// Adds the stages to the card of the run, which has read `inputs`.
    pub(crate) fn add_to(self, card: &mut ModelCard, recipe: &Recipe, inputs: &[Input]) {
        for (reference, stage) in references(recipe, inputs).into_iter().zip(self.0) {
            let Some(stage) = stage else { continue };
            let content = reference.link.content;
            if stage.files.is_none_or(|files| content.is_subset(&files)) {
                card.add_stage(&content, stage.card);
            }
        }
    }
}

async fn stage_of(
    context: &Context,
    folder: &Path,
    Reference { name, link }: &Reference,
) -> Result<Option<EarlierStage>, Failure> {
    let is_rows = link.role == InputRole::Data;
    // Files of rows have no card.
    if is_rows && JobRef::prefixed(name).is_none() {
        return Ok(None);
    }
    let Some(job) = result_in(folder, name)? else {
        let card = saved_card(context, folder, name, &path_in(folder, name)).await?;
        return Ok(card.map(|card| EarlierStage { card, files: None }));
    };
    let client = context.client()?;
    let result =
        if is_rows { job.rows(&client).await? } else { job.weights(&client, None).await? };
    let files = Some(result.artifact.files.iter().map(|file| file.blob).collect());
    Ok(Some(EarlierStage { card: card_of_job(&client, &result).await?, files }))
}
