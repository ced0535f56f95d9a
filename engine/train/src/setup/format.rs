//! Format of a run, with the data that it gives.

use fleetune_data::{FormatFiles, ModelFormat};
use fleetune_shared::recipe::{DataFormat, Objective, PromptStyle, Prompting};
use fleetune_shared::{FailureKind, ModelSpec, Recipe, TrainOrder, TrainerEvent};

use super::data::TrainingData;
use crate::checkpoint::State;
use crate::{EngineError, Observer, Result};

/// Resolves the format and reads the data in it. The format is `None` without a usable tokenizer,
/// which only token ids can do without. A run that an earlier version began keeps its format.
pub(super) fn with_data(
    order: &TrainOrder,
    (recipe, spec): (&Recipe, &ModelSpec),
    earlier: Option<&State>,
    observer: &mut dyn Observer,
) -> Result<(Option<ModelFormat>, TrainingData)> {
    let load = |format: Option<ModelFormat>, observer: &mut dyn Observer| {
        let data = TrainingData::load(order, recipe, (spec, format.as_ref()), earlier, observer)?;
        let mut of_rows = Prompting::default();
        // Preferences in plain text only refine a chat model, which stays one.
        let teaches_style = matches!(recipe.objective, Objective::Sft(_) | Objective::Online(_))
            || format
                .as_ref()
                .is_none_or(|format| format.prompting().style != Some(PromptStyle::Chat));
        of_rows.style = data.style().filter(|_| teaches_style);
        let inherited =
            format.as_ref().and_then(|it| it.prompting().layout.reward_columns.as_ref());
        of_rows.layout.reward_columns = data.reward_columns().or(inherited.map(|_| Vec::new()));
        Ok((format.map(|format| format.with(of_rows)), data))
    };
    let current = resolve(order, recipe, observer).and_then(|format| load(format, observer));
    let Some(earlier) = earlier else { return current };
    // A fault of the machine does not show that the data differs.
    let is_final = |loaded: &Result<(_, TrainingData)>| match loaded {
        Ok((_, data)) => data.hash() == earlier.data,
        Err(error) => error.kind() != FailureKind::Input,
    };
    if is_final(&current) {
        return current;
    }
    let released = ModelFormat::as_released(&order.model, &recipe.data).map_err(EngineError::from);
    let released = released.and_then(|format| load(Some(format), observer));
    if !is_final(&released) {
        return current;
    }
    let message =
        "tokenizer and chat template are read as by the earlier version that began this run";
    released.inspect(|_| observer.event(TrainerEvent::Log { message: message.into() }))
}

fn resolve(
    order: &TrainOrder,
    recipe: &Recipe,
    observer: &mut dyn Observer,
) -> Result<Option<ModelFormat>> {
    let adapter = order.init_adapter.as_deref();
    // Rewards and tasks read the text of answers, even beside rows of token ids.
    let reads_text = recipe.data.format != DataFormat::Tokenized
        || recipe.objective.online().is_some()
        || recipe.evaluation.tasks.is_some();
    let format = match ModelFormat::resolve_if_any(&order.model, adapter, Some(&recipe.data)) {
        Err(error) if !reads_text => {
            let message =
                format!("warning: only the configuration says which tokens end answers: {error}");
            observer.event(TrainerEvent::Log { message });
            None
        }
        format => format?,
    };
    if let Some((format, adapter)) = format.as_ref().zip(adapter)
        && recipe.file().adds_tokens()
        && !format
            .tokenizer()
            .has_tokens_of(ModelFormat::resolve(&order.model, None, None)?.tokenizer())
    {
        return Err(EngineError::input(format!(
            "init_adapter {}: its tokenizer has other tokens than the recipe adds; add the same ones, \
             or merge it into its base (`fleetune merge`) and train the merged model",
            adapter.display()
        )));
    }
    Ok(format)
}

/// Returns the files that keep the format in every checkpoint and in the result.
pub(super) fn files(format: Option<&ModelFormat>, recipe: &Recipe) -> Result<FormatFiles> {
    let files = format.map(|format| format.files(recipe.file().adds_tokens()));
    Ok(files.transpose()?.unwrap_or_default())
}
