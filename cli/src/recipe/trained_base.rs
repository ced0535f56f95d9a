//! How the training of an adapter held its base and read its text, for commands that use the adapter.

use std::path::Path;

use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_scheduler::state::jobs::defaults::storage_after_merge;
use fleetune_shared::job_kind::JobKind;
use fleetune_shared::recipe::{FourBit, FourBitType, Quantization, RecipeKeys};
use fleetune_shared::registry::tensors_of_role;
use fleetune_shared::view::JobView;
use fleetune_shared::{InputRole, MergeOnto, Recipe};

use super::adapter_origin::recipe_of_adapter;
use super::folders::path_in;
use super::names::{result_in, version_in};
use super::quantized_training::QuantizedTraining;
use super::text_reading::TextReading;
use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::output::sanitize_line;

fn training(context: &Context, name: &Path, folder: &Path) -> Result<Option<RecipeKeys>, Failure> {
    let name = name.to_string_lossy();
    let recipe = block_on_to_the_end(recipe_of_adapter(context, Path::new(""), &name, folder))?;
    // The card of combined adapters has no recipe.
    Ok(recipe.filter(|it| it.model_name_or_path.is_some()))
}

/// Returns the base weights that the adapter `name`, whose files are in `folder`, was trained on.
/// Fails if nothing records its recipe, or if a merge cannot reproduce them.
pub(crate) fn weights_of_training(
    context: &Context,
    name: &Path,
    folder: &Path,
) -> Result<MergeOnto, Failure> {
    let refused = |why: &str| Failure::new("input", format!("{}: {why}", name.display()));
    let recipe = training(context, name, folder)?.ok_or_else(|| {
        refused(
            "cannot tell how its training quantised the base, because no job, model card or \
             checkpoint records its recipe",
        )
        .hint("for QLoRA, give `--onto dequantized-4bit` and the --bnb-4bit flags of its training")
    })?;
    merge_target(recipe).ok_or_else(|| {
        refused("it was trained on 8-bit weights, which a merge cannot reproduce")
            .hint("leave out --onto")
    })
}

/// Returns `None` for 8-bit weights.
fn merge_target(recipe: RecipeKeys) -> Option<MergeOnto> {
    match QuantizedTraining::of(recipe).map(|it| it.storage) {
        Some(Quantization::FourBit(FourBit { kind, double, .. })) => {
            Some(MergeOnto::Dequantized4bit { fp4: kind == FourBitType::Fp4, double })
        }
        Some(_) => None,
        None => Some(MergeOnto::AsStored),
    }
}

/// Returns the training whose adapter a `merge` has read, if the user may read it.
pub(super) async fn merged_training(
    client: &Client,
    merge: &JobView,
) -> Result<Option<JobView>, Failure> {
    Ok(JobView::merged_training(client.readable_jobs(merge.parents()).await?))
}

/// How a training held its base.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrainedBase {
    /// `None` if it did not quantise the base.
    pub(crate) storage: Option<Quantization>,
    /// Whether it had `layer_offloading`.
    pub(crate) may_stream: bool,
    pub(crate) text: TextReading,
}

impl TrainedBase {
    /// Returns that of the training behind the adapter or merged model `name`; the default if nothing
    /// records it. A download from the hub has no record.
    pub(crate) fn of_name(context: &Context, name: &Path) -> Result<Self, Failure> {
        let (here, text) = (Path::new(""), name.to_string_lossy());
        let Some(result) = result_in(here, &text)? else {
            let (folder, version) =
                (path_in(here, &text), block_on_to_the_end(version_in(context, here, &text))?);
            let is_recorded = folder.is_dir() || version.is_some();
            let recipe = if is_recorded { training(context, name, &folder)? } else { None };
            let trained = recipe.map(Self::of).unwrap_or_default();
            let storage = version.map_or(trained.storage, |it| it.version.weights.quantization);
            return Ok(Self { storage, ..trained });
        };
        block_on_to_the_end(Box::pin(async {
            let client = context.client()?;
            Self::of_job(&client, &result.weights(&client, None).await?.job).await
        }))
    }

    /// Returns that of the training behind the weights of a job.
    pub(crate) async fn of_job(client: &Client, job: &JobView) -> Result<Self, Failure> {
        if job.kind() != JobKind::Merge {
            return Ok(Self::of(RecipeKeys::read(&job.recipe_json)?));
        }
        let Some(training) = merged_training(client, job).await? else {
            return Box::pin(Self::of_merged_version(client, job)).await;
        };
        let recipe = Recipe::read(&training.recipe_json)?;
        let storage = storage_after_merge(recipe.quantization, &training.model);
        let of_keys = Self::of(recipe.keys().clone());
        Ok(Self { storage: Some(storage).filter(|it| it.quantizes()), ..of_keys })
    }

    /// Returns the trained base of the registered adapter that a job has merged; the default if there is none.
    async fn of_merged_version(client: &Client, merge: &JobView) -> Result<Self, Failure> {
        let tensors = tensors_of_role(&merge.inputs, InputRole::Adapter);
        let found = Models(client).with_files(tensors).await?;
        let how = found.and_then(|it| it.version.weights.quantization);
        Ok(Self {
            storage: how.map(|how| storage_after_merge(how, &merge.model)),
            ..Self::default()
        })
    }

    /// Says why the training behind `name` cannot be read, and returns the default. No score may depend on that.
    pub(crate) fn unknown(context: &Context, name: &str, why: &str) -> Self {
        context.output.note(&sanitize_line(&format!(
            "{name}: cannot tell how it was trained, so only --quantization quantises its base: {why}"
        )));
        Self::default()
    }

    /// Explains a `failure` to read the training behind `name`, whose storage is needed.
    pub(crate) fn without_storage(name: &str, failure: Failure) -> Failure {
        failure
            .reworded(|why| {
                format!("cannot tell how the training of {name} stored its base: {why}")
            })
            .hint("say it with --quantization, such as `as-stored` or `nf4`")
    }

    /// Does the same if its way of reading plain text is needed.
    pub(crate) fn without_text(name: &str, failure: Failure) -> Failure {
        failure
            .reworded(|why| {
                format!("cannot tell how the training of {name} read plain text: {why}")
            })
            .hint("say it with --sample-by and --block-tokens")
    }

    fn of(recipe: RecipeKeys) -> Self {
        let (may_stream, text) = (recipe.layer_offloading == Some(true), TextReading::of(&recipe));
        Self { storage: QuantizedTraining::of(recipe).map(|it| it.storage), may_stream, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_takes_its_quantisation_from_the_recipe() {
        let four_bit = |fp4, double| Some(MergeOnto::Dequantized4bit { fp4, double });
        for (keys, expected) in [
            ("r: 4", Some(MergeOnto::AsStored)),
            ("load_in_4bit: true\nbnb_4bit_use_double_quant: true", four_bit(false, true)),
            ("load_in_4bit: true\nbnb_4bit_quant_type: fp4", four_bit(true, false)),
            ("load_in_8bit: true", None),
        ] {
            assert_eq!(merge_target(RecipeKeys::read(keys).unwrap()), expected, "{keys}");
        }
    }
}
