//! Format of a run, with the data that it gives.

use std::path::Path;

use fleetune_data::chat::model_format::learnable::LearnableTokens;
use fleetune_data::sets::new_classes::with_new_classes;
use fleetune_data::{
    ChatTemplate, Dataset, FormatFiles, Inspection, ModelFormat, RecipeData, RowRules,
};
use fleetune_rewards::tools::toolbox::Toolbox;
use fleetune_shared::recipe::asking::prompting_of_recipe;
use fleetune_shared::recipe::defaults::EvalDefaults;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::recipe::{DataFormat, Objective, PromptStyle, Prompting};
use fleetune_shared::{ModelSpec, Notice, Recipe, TrainOrder};

use super::data::TrainingData;
use crate::answering::tools::offering;
use crate::checkpoint::state::State;
use crate::reference_survey::ReferenceSurvey;
use crate::trained_prompts::TrainedPrompts;
use crate::{EngineError, Observer, Result, stored};

/// Rules by which a run gets its format.
#[derive(Clone, Copy)]
enum Inheritance {
    Current,
    /// As up to version 0.8, which kept the byte-order mark of `chat_template_path`. So do the ways below.
    MarkedTemplate,
    /// As up to version 0.5, which spelled out every special token in a message. So do the ways below.
    SpelledTokens,
    /// With the opposite `plain_prompts`. Whichever version made the earlier stage, text prompts did
    /// not inherit its chat style in 0.4.0, and did in 0.5.0.
    OtherTextPrompts,
    /// As up to version 0.3, which inherited nothing.
    Nothing,
}

/// Returns the format that a run with `tools` inherits, in which its rows get their schemas.
pub(crate) fn inherited_with(
    order: &TrainOrder,
    tools: Option<&Toolbox>,
) -> Result<Option<ModelFormat>> {
    Ok(inherited(order)?.map(|format| offering(format, tools)))
}

/// Returns the format that a run inherits from its base and its `init_adapter`.
pub(crate) fn inherited(order: &TrainOrder) -> Result<Option<ModelFormat>> {
    Ok(ModelFormat::resolve_if_any(&order.model, order.init_adapter.as_deref(), None)?)
}

/// Resolves the format and reads the data in it. The format is `None` without a usable tokenizer,
/// which only token ids can do without. A run that an earlier version began keeps its format.
/// `inherited` returns [`inherited_with`].
pub(crate) fn with_data(
    order: &TrainOrder,
    (recipe, spec): (&Recipe, &ModelSpec),
    inherited: impl FnMut(&TrainOrder) -> Result<Option<ModelFormat>>,
    earlier: Option<&State>,
    mut inspection: Option<&mut Inspection>,
    observer: &mut dyn Observer,
) -> Result<(Option<ModelFormat>, TrainingData)> {
    let (format, mut data) = with_all_rows(
        order,
        (recipe, spec),
        inherited,
        earlier,
        inspection.as_deref_mut(),
        observer,
    )?;
    if let Some(notice) = data.finish_validation(order, recipe)? {
        observer.notice(notice);
    }
    let is_whole = inspection.is_none_or(|it| !it.is_partial());
    for notice in check_references(recipe, format.as_ref(), &data, is_whole)? {
        observer.notice(notice);
    }
    Ok((format, data))
}

/// Does the reading of [`with_data`]. The held-out rows still include those that are trained on.
pub(crate) fn with_all_rows(
    order: &TrainOrder,
    (recipe, spec): (&Recipe, &ModelSpec),
    mut inherited: impl FnMut(&TrainOrder) -> Result<Option<ModelFormat>>,
    earlier: Option<&State>,
    mut inspection: Option<&mut Inspection>,
    observer: &mut dyn Observer,
) -> Result<(Option<ModelFormat>, TrainingData)> {
    let template = recipe.data.chat_template_path.as_deref().map(Path::new);
    let learned = TrainedPrompts::before_validation(order, recipe)?;
    let load = |rules: Inheritance, observer: &mut dyn Observer| {
        let format = match rules {
            Inheritance::Current | Inheritance::MarkedTemplate | Inheritance::SpelledTokens => {
                resolve(order, recipe, inherited(order), observer)?
            }
            Inheritance::OtherTextPrompts => {
                resolve(order, recipe, inherited(order), observer)?.map(with_other_text_prompts)
            }
            Inheritance::Nothing => {
                Some(ModelFormat::without_inheritance(&order.model, &recipe.data)?)
            }
        };
        let format = match (format, template) {
            (Some(format), Some(path)) if !matches!(rules, Inheritance::Current) => {
                Some(format.with_verbatim_template(path)?)
            }
            (format, _) => format,
        };
        let listing = format.map(|format| {
            with_new_classes(format, (recipe, spec), Some(&learned), |format| {
                let source = RecipeData::new(&order.data, recipe, spec, Some(format));
                source.rows(RowRules::Current, inspection.as_deref_mut())
            })
        });
        let (format, note) = listing.transpose()?.unzip();
        note.flatten().into_iter().for_each(|note| observer.notice(note));
        let mut read = |format: Option<&ModelFormat>| {
            let source = RecipeData::new(&order.data, recipe, spec, format).after(&learned);
            TrainingData::load(source, recipe, earlier, inspection.as_deref_mut(), observer)
        };
        let (format, data) = match (rules, format) {
            (Inheritance::Current | Inheritance::MarkedTemplate, Some(format)) => {
                with_text_tokens(format, (recipe, spec), read)?
            }
            (_, format) => {
                let data = read(format.as_ref())?;
                (format, data)
            }
        };
        let mut of_rows = data.style();
        if let (Objective::Sft(_), TrainingData::Rows(rows), Some(format)) =
            (&recipe.objective, &data, &format)
        {
            of_rows.layout = rows.train.taught_classes(&format.prompting().layout);
        }
        let inherited =
            format.as_ref().and_then(|it| it.prompting().layout.reward_columns.as_ref());
        of_rows.layout.reward_columns = data.reward_columns().or(inherited.map(|_| Vec::new()));
        // The first edition learns the text of calls as it is, and the lack of saved tools tells that.
        let saves_tools = data.has_tools() && recipe.keys().mends_rows();
        let format = format.map(|it| if saves_tools { it.with_tools_of_rows() } else { it });
        let drops_tools = recipe.tools().is_none() && !recipe.keys().passes_tools_on();
        let format = format.map(|it| if drops_tools { it.without_tools() } else { it });
        Ok((format.map(|format| format.with(of_rows).reading_as_saved()), data))
    };
    let message =
        "tokenizer and chat template are read as by the earlier version that began this run";
    let mut former = Vec::from_iter(template.map(|_| Inheritance::MarkedTemplate));
    former.extend([
        Inheritance::SpelledTokens,
        Inheritance::OtherTextPrompts,
        Inheritance::Nothing,
    ]);
    let ways = (Inheritance::Current, &former[..], message);
    stored::data(ways, load, |(_, data)| data.hash(), earlier, observer)
}

/// Reads the data, and returns it with the format in which the special tokens that it teaches are text.
fn with_text_tokens(
    format: ModelFormat,
    (recipe, spec): (&Recipe, &ModelSpec),
    mut read: impl FnMut(Option<&ModelFormat>) -> Result<TrainingData>,
) -> Result<(Option<ModelFormat>, TrainingData)> {
    let mut tokens = LearnableTokens::of(&format, recipe, spec);
    let format = tokens.apply(format);
    let mut data = read(Some(&format))?;
    let untaught =
        tokens.remove_untaught(|id| data.training_rows().is_some_and(|it| it.teaches(id)));
    let format = tokens.apply(format);
    // The result spells an untaught token out in its prompts, so the rows must do that too.
    let occurs = |rows: &Dataset| untaught.iter().any(|id| rows.has_token(*id));
    if data.training_rows().is_some_and(occurs) || data.held_out_rows().is_some_and(occurs) {
        data = read(Some(&format))?;
    }
    Ok((Some(format), data))
}

/// Checks the references of the rewards in all prompts, and returns notices about them. `is_whole`
/// unless rows that were not read may have one.
fn check_references(
    recipe: &Recipe,
    format: Option<&ModelFormat>,
    data: &TrainingData,
    is_whole: bool,
) -> Result<Vec<Notice>> {
    let rewards = recipe.reward_scorers();
    let has_references = rewards.iter().any(|it| it.text_score().is_some());
    let (TrainingData::Prompts(prompts), true) = (data, has_references) else {
        return Ok(Vec::new());
    };
    let template = format.map(|it| ChatTemplate::of(it.tokenizer())).transpose()?.flatten();
    let markup = template.as_ref().map(ChatTemplate::reply_markup).unwrap_or_default();
    let mut survey = ReferenceSurvey::new(rewards, markup);
    survey.add_prompts(&prompts.train, "row")?;
    if is_whole {
        survey.require_references()?;
    }
    if let Some(held_out) = &prompts.held_out {
        survey.add_prompts(held_out, "validation row")?;
    }
    survey.notices(EvalDefaults::of(recipe.keys().edition()))
}

fn with_other_text_prompts(format: ModelFormat) -> ModelFormat {
    let mut prompting = Prompting::default();
    if format.prompting().style == Some(PromptStyle::Chat) {
        prompting.style = Some(PromptStyle::Chat);
        prompting.plain_prompts = !format.prompting().plain_prompts;
    }
    format.with(prompting)
}

fn resolve(
    order: &TrainOrder,
    recipe: &Recipe,
    inherited: Result<Option<ModelFormat>>,
    observer: &mut dyn Observer,
) -> Result<Option<ModelFormat>> {
    let adapter = order.init_adapter.as_deref();
    // Rewards and tasks read the text of answers, even beside rows of token ids.
    let reads_text = recipe.data.format != DataFormat::Tokenized
        || recipe.objective.online().is_some()
        || recipe.evaluation.tasks.is_some();
    let own = inherited.and_then(|it| Ok(it.map(|it| it.with_recipe(&recipe.data)).transpose()?));
    let format = match own {
        Err(error) if !reads_text => {
            let text = format!("only the configuration says which tokens end answers: {error}");
            observer.notice(Notice::warning(text));
            None
        }
        format => format?.map(|it| it.with(prompting_of_recipe(recipe))),
    };
    if let Some((format, adapter)) = format.as_ref().zip(adapter)
        && recipe.keys().adds_tokens()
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
    Ok(format.map(|it| it.with_image_options(&recipe.image_options())).transpose()?)
}

/// Returns the files that keep the format in every checkpoint and in the result.
pub(crate) fn files(format: Option<&ModelFormat>, recipe: &Recipe) -> Result<FormatFiles> {
    let adds_tokens = recipe.keys().adds_tokens();
    let files = format.map(|format| match recipe.vision() {
        Some(_) => format.clone().keeping_image_settings().files(adds_tokens),
        None => format.files(adds_tokens),
    });
    Ok(files.transpose()?.unwrap_or_default())
}
