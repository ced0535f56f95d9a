//! Check of a training order. The rows come last, because they take longest.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_data::{Dataset, Preview};
use fleetune_model::{EMBEDDING, HEAD, head_warning, selected_tensors};
use fleetune_shared::model_spec::HEAD_MODULE;
use fleetune_shared::recipe::settings::scorer::HasScorers;
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::recipe::{HeldOut, Method, Objective};
use fleetune_shared::{Device, ModelSpec, Notice, TrainOrder};

use super::headers::Headers;
use super::images::ImageChecks;
use super::memo::Memo;
use super::notes::Notes;
use super::outline::Outline;
use super::rows::{RowChecks, Run};
use crate::answering::tools::rewards_of_rollouts;
use crate::checkpoint::state::State;
use crate::checkpoint::{self, Inputs};
use crate::dataset_steps::DatasetSteps;
use crate::encoder_folders::{encoder_folders, reward_model_folders};
use crate::encoder_scorer::EncoderScorer;
use crate::evaluate::check_metric;
use crate::generation::Rows;
use crate::objective_runner::ObjectiveRunner;
use crate::resume::checkpoint_of;
use crate::reward_check::{RewardCheck, noise_warnings};
use crate::rollout::Rollouts;
use crate::setup::base::hash_of_models;
use crate::setup::dropout::dropout_note;
use crate::setup::method::{Planned, plan};
use crate::setup::{TrainingData, fitted_recipe};
use crate::{EngineError, Result};

/// Training order that passed the preflight.
#[derive(Clone, Debug)]
pub struct Checked(Arc<Findings>);

#[derive(Debug)]
struct Findings {
    notices: Vec<Notice>,
    /// The notices as text, which [`Checked::notes`] lends.
    lines: Vec<String>,
    reward_warnings: Vec<String>,
    image_warnings: Vec<String>,
    /// Trials of the built-in rewards, and of the built-in scorers.
    checks: [Option<RewardCheck>; 2],
    preview: Preview,
    outline: Outline,
    /// Present for `task: generate`, whose outline has rows and no model.
    generated: Option<Rows>,
    is_partial: bool,
    steps_total: Option<u64>,
    row_tokens: Option<f64>,
    validation_rows: Option<Vec<u64>>,
}

impl Checked {
    /// Returns the notes and warnings for the user.
    #[must_use]
    pub fn notices(&self) -> &[Notice] {
        &self.0.notices
    }

    /// Returns [`Self::notices`] as labelled lines.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.0.lines
    }

    /// Returns those of the notes that are about rewards and scorers. The log of the run lacks them.
    #[must_use]
    pub fn reward_warnings(&self) -> &[String] {
        &self.0.reward_warnings
    }

    /// Returns the first rows, unless none that was read is kept.
    #[must_use]
    pub fn preview(&self) -> Option<&Preview> {
        Some(&self.0.preview).filter(|preview| !preview.sequences.is_empty())
    }

    /// Writes the result without its weights, so that a later stage can be checked against it.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub fn write_outline(&self, folder: &Path) -> Result<()> {
        match &self.0.generated {
            Some(rows) => rows.write_outline(folder, self.0.is_partial),
            None => self.0.outline.write(folder),
        }
    }

    /// Returns whether the check has read only the first rows.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.0.is_partial
    }

    /// Returns the most tokens of a row that `task: generate` writes for the prompts that were read.
    #[must_use]
    pub fn generated_tokens_max(&self) -> Option<usize> {
        self.0.generated.as_ref().map(Rows::tokens_max)
    }

    /// Returns the optimizer steps of a training, if the check has read all its rows.
    #[must_use]
    pub fn steps_total(&self) -> Option<u64> {
        self.0.steps_total
    }

    /// Returns the mean tokens of the training rows that the check has read.
    #[must_use]
    pub fn row_tokens(&self) -> Option<f64> {
        self.0.row_tokens
    }

    /// Returns the places of the validation rows in their files, if the check has read all rows.
    #[must_use]
    pub fn validation_rows(&self) -> Option<&[u64]> {
        self.0.validation_rows.as_deref()
    }

    /// Returns the trials of the built-in rewards and of the built-in scorers, with their made-up answers.
    #[must_use]
    pub fn checks(&self) -> [Option<RewardCheck>; 2] {
        self.0.checks.clone()
    }

    /// Returns the labelled warnings that the log of the run lacks: those about rewards, scorers and images.
    #[must_use]
    pub fn unlogged_warnings(&self) -> Vec<String> {
        [self.reward_warnings(), self.0.image_warnings.as_slice()].concat()
    }
}

/// Whether a base never learned to write a token, by the rows that end with it.
pub(super) type UntrainedEnds = Memo<bool, 32>;

pub(super) fn check(
    order: &TrainOrder,
    headers: &mut Headers,
    reader: &mut RowChecks,
    images: &mut ImageChecks,
    untrained: &mut UntrainedEnds,
) -> Result<Checked> {
    let mut notes = Notes::default();
    let base = headers.base_of(order)?;
    let resumed = resumed(order, &mut notes)?;
    let trains = order.recipe.kind().trains();
    let answering = if trains { None } else { order.init_adapter.as_deref() };
    let (how, allows_other_base) =
        (order.recipe.quantization, order.recipe.keys().allows_other_base());
    let vocab_size = base.answering_with(answering, how, allows_other_base)?.vocab_size;
    let spec = &ModelSpec { vocab_size, ..base.spec.clone() };
    let earlier = resumed.as_ref().map(|(_, state)| state);
    let recipe = &fitted_recipe(order, spec, earlier, &mut notes)?;
    let check_resumable = |model: Option<_>, data: Option<_>| {
        let Some((folder, earlier)) = &resumed else { return Ok(()) };
        let (model, data) = (model.unwrap_or(earlier.model), data.unwrap_or(earlier.data));
        let now = State::new(recipe.keys(), earlier.steps_total, model, data);
        now.check_resumes(earlier, folder, Some(spec))
    };
    let mut models = order.reward_models.iter().chain([&order.model]);
    let has_models = earlier.is_some() && !models.any(|folder| base.weightless.contains(folder));
    check_resumable(has_models.then(|| hash_of_models(order, spec)).transpose()?, None)?;

    notes.0.extend(head_warning(&order.model, spec)?.map(Notice::note));
    notes.0.extend(dropout_note(&order.model, recipe)?);
    let planned = if trains { plan(&base, order, recipe, &mut notes)? } else { None };
    if let Some(planned) = planned.as_ref().filter(|it| it.config.init_lora_weights.changes_base())
    {
        // A recipe can get its data type after this check.
        let typed = recipe.clone().with_default_dtype(spec, Device::Cpu);
        let typed = typed.map_err(|error| EngineError::input(error.to_string()))?;
        base.check_precision(&planned.adapter, typed.quantization, true)?;
    }
    EncoderScorer::all(recipe.all_scorers(), &encoder_folders(order))?;
    base.check_reward_models(reward_model_folders(order), Some(recipe), recipe.quantization)?;
    let mut adapters = order.reward_models.iter().chain(&order.init_adapter);
    if let Some((folder, earlier)) = &resumed
        && !adapters.any(|folder| base.weightless.contains(folder))
    {
        Inputs::of(order, None)?.check_resumes(order, (folder, &earlier.recipe), |then| {
            base.files.as_ref().map_or(Ok(true), |files| then.may_match(files))
        })?;
    }

    if trains && recipe.objective.online().is_some() {
        rewards_of_rollouts(recipe, reader.tools.as_ref())?;
    }
    let run = Run { order, recipe, spec, earlier };
    let rows = reader.check(run, &mut notes)?;
    let image_warnings = Vec::from_iter(images.training(order, spec)?.iter().map(Notice::warning));
    let checks = [reader.rewards(run, &rows)?, reader.scorers(run, &rows)?];
    let warnings =
        checks.iter().flatten().flat_map(RewardCheck::warnings).chain(noise_warnings(recipe));
    let reward_warnings = Vec::from_iter(warnings.map(Notice::warning));
    notes.0.extend_from_slice(&reward_warnings);
    notes.0.extend_from_slice(&image_warnings);
    let (mut format, mut stop_ids, mut generated) = Default::default();
    if let Ok(loaded) = &rows.loaded {
        let lacks_schemas = recipe.tools().is_some() && reader.tools.is_none();
        let comparable = earlier.filter(|_| !rows.is_partial && !lacks_schemas);
        check_resumable(None, comparable.map(|_| loaded.data.hash()))?;
        if let TrainingData::Rows(sets) = &loaded.data
            && recipe.data.held_out != HeldOut::None
        {
            check_metric(
                &recipe.evaluation,
                &ObjectiveRunner::new(&recipe.objective, &sets.train)?,
            )?;
        }
        if let Some(files) = &base.files
            && !trains_head(&recipe.method, planned.as_ref(), spec)?
        {
            let cannot_learn = |id: u32, reserved: &[u32]| {
                untrained.get((&rows.key, id), || files.cannot_learn(id, reserved))
            };
            loaded.ends.check_learnable(cannot_learn, spec, &recipe.method, &mut notes)?;
        }
        if recipe.kind().makes_rows() {
            let format = loaded.format.as_ref();
            generated = Some(Rows::new(recipe, format, &loaded.data, reader.tools.as_ref())?);
        }
        (format, stop_ids) = (Arc::clone(&loaded.format_files), loaded.ends.ids());
    }
    let steps_total = match rows.loaded.as_ref().map(|loaded| &loaded.data) {
        _ if rows.is_partial || !trains => None,
        Ok(TrainingData::Rows(sets)) => Some(DatasetSteps::steps_total(recipe, &sets.train)),
        Ok(TrainingData::Prompts(prompts)) => Some(Rollouts::steps_total(recipe, prompts)),
        Ok(TrainingData::Commands) | Err(_) => None,
    };
    let whole = rows.loaded.as_ref().ok().filter(|_| !rows.is_partial);
    let validation_rows = whole.and_then(|it| it.data.held_out_rows()).map(Dataset::file_positions);
    let (base, adapter) = (order.model.clone(), planned.map(|planned| planned.config));
    let scores = matches!(recipe.objective, Objective::Reward(_));
    let outline = Outline { base, spec: spec.clone(), adapter, scores, format, stop_ids };
    Ok(Checked(Arc::new(Findings {
        lines: notes.0.iter().map(Notice::to_string).collect(),
        notices: notes.0,
        reward_warnings: reward_warnings.iter().map(Notice::to_string).collect(),
        image_warnings: image_warnings.iter().map(Notice::to_string).collect(),
        checks,
        preview: rows.report.preview.clone(),
        outline,
        generated,
        is_partial: rows.is_partial,
        steps_total,
        row_tokens: rows.loaded.as_ref().ok().and_then(|it| it.data.stats().row_tokens()),
        validation_rows,
    })))
}

/// Returns the checkpoint that an order resumes, with its state. One that it names is not verified,
/// since its weights may be elsewhere.
fn resumed(order: &TrainOrder, notes: &mut Notes) -> Result<Option<(PathBuf, State)>> {
    let folder = match &order.resume_from {
        Some(folder) if !checkpoint::exists(folder) => checkpoint_of(order, notes)?,
        named => named.clone(),
    };
    folder.map(|folder| State::read(&folder).map(|state| (folder, state))).transpose()
}

fn trains_head(method: &Method, planned: Option<&Planned>, spec: &ModelSpec) -> Result<bool> {
    let head = if spec.tie_word_embeddings { EMBEDDING } else { HEAD };
    Ok(match (planned, method) {
        (Some(it), _) => {
            it.adapter.layer(HEAD_MODULE).is_some() || it.config.saves_module(HEAD_MODULE)
        }
        (None, Method::Freeze(freeze)) => {
            selected_tensors(spec, freeze)?.iter().any(|it| it.0 == head)
        }
        (None, _) => true,
    })
}
