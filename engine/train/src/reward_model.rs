//! Reward models, for rollouts and evaluations.

use std::path::{Path, PathBuf};

use fleetune_compute::memory;
use fleetune_compute::tensor::Tensor;
use fleetune_data::batch::{TokenBatch, TokenRow};
use fleetune_data::{ModelFormat, Prompt, ScoredTexts};
use fleetune_model::adapter::Adapter;
use fleetune_model::score::last_tokens;
use fleetune_model::{AdapterSlot, Model, WholeRewardModel, check_score};
use fleetune_shared::recipe::Online;
use fleetune_shared::{Recipe, RewardInput};

use crate::adapter_source::{AdapterSource, LoadedBase};
use crate::scoring::scored_row;
use crate::step_source::Halt;
use crate::{EngineError, Observer, Result, stored};

/// transformers' name of the layer that replaces the head in a reward model.
pub(crate) const SCORE: &str = "score";

/// Model that scores answers.
pub(crate) enum RewardModel {
    /// Adapter on the policy's base, which reads the policy's tokens.
    Adapter(Box<AdapterSlot>),
    Whole(Box<Whole>),
}

/// Reward model with its own weights, tokenizer and chat template.
pub(crate) struct Whole {
    config: WholeRewardModel,
    model: Model,
    texts: ScoredTexts<'static>,
    max_length: usize,
}

/// Answers in the forms that reward models read.
pub(crate) struct Scorable<'a> {
    pub(crate) answers: &'a [RewardInput],
    /// Their rows in the policy's tokens.
    pub(crate) batches: &'a [TokenBatch],
}

impl RewardModel {
    /// Loads the reward model in `folder` beside `model`, which was loaded from `base`.
    pub(crate) fn load(model: &Model, folder: &Path, base: &Path, recipe: &Recipe) -> Result<Self> {
        let Some(config) = WholeRewardModel::read(folder)? else {
            return Ok(Self::Adapter(Box::new(reward_model(model, folder, base, recipe)?)));
        };
        Ok(Self::Whole(Box::new(Whole {
            texts: own_texts(folder, &config, recipe)?,
            model: config.load_beside(model, folder, recipe.quantization)?,
            max_length: recipe.data.max_length.min(config.spec.max_position_embeddings),
            config,
        })))
    }

    /// Returns the score of each answer. An adapter computes on `base`.
    pub(crate) fn scores(
        &mut self,
        base: &mut Model,
        scorable: &Scorable<'_>,
        observer: &dyn Observer,
    ) -> Result<Vec<f64>, Halt> {
        let mut own = Vec::new();
        if let Self::Whole(whole) = self {
            for answer in scorable.answers {
                own.push(TokenBatch::of(&[whole.row(answer).map_err(Halt::Reward)?]));
            }
        }
        let mut scores = Vec::with_capacity(scorable.answers.len());
        for batch in if own.is_empty() { scorable.batches } else { &own } {
            Halt::if_requested(observer)?;
            scores.extend(self.pass(base, batch)?);
        }
        Ok(scores)
    }

    /// Runs its largest pass, which for an adapter is `largest`.
    pub(crate) fn probe(&mut self, base: &mut Model, largest: &TokenBatch) -> Result<()> {
        let Self::Whole(whole) = self else { return self.pass(base, largest).map(drop) };
        let row = scored_row(vec![0; whole.max_length].into(), whole.max_length);
        self.pass(base, &TokenBatch::of(&[row])).map(drop)
    }

    fn pass(&mut self, base: &mut Model, batch: &TokenBatch) -> Result<Vec<f64>> {
        let rows = last_tokens(batch);
        let scores = match self {
            Self::Adapter(slot) => base.with_slot(slot, |model| model.scores_at(batch, &rows))?,
            Self::Whole(whole) => whole.model.scores_at(batch, &rows)?,
        };
        memory::check()?;
        Ok(scores)
    }
}

impl Whole {
    fn row(&self, answer: &RewardInput) -> Result<TokenRow> {
        let (prompt, columns) = (answer.prompt.clone(), answer.columns.clone());
        let ids = self.texts.own_ids(&Prompt { prompt, columns, ..Prompt::default() }, answer);
        let ids = ids.map_err(|error| EngineError::from(error).at("a whole reward model"))?;
        Ok(scored_row(self.config.scored(&ids).to_vec().into(), self.max_length))
    }
}

/// Prepares the tokenizer and the chat template in `folder` for the prompts of `recipe`.
pub(crate) fn own_texts(
    folder: &Path,
    config: &WholeRewardModel,
    recipe: &Recipe,
) -> Result<ScoredTexts<'static>> {
    let format = ModelFormat::resolve(folder, None, None)?;
    Ok(ScoredTexts::of_other_model(&recipe.data, &format, &config.spec)?)
}

/// Loads the adapter in `folder`, which `task: reward` trained on the model at `base`.
pub(crate) fn reward_model(
    model: &Model,
    folder: &Path,
    base: &Path,
    recipe: &Recipe,
) -> Result<AdapterSlot> {
    let (adapter, score) = scoring_adapter(&LoadedBase { model, path: base }, folder, recipe)?;
    AdapterSlot::new(model, adapter)?.with_score(model, Some(score), 0)
}

/// Refuses the reward models of a recipe whose prompts have images, if it names any.
pub(crate) fn refuse_for_images(online: &Online) -> Result<()> {
    let Some(name) = online.reward_models().next() else { return Ok(()) };
    Err(EngineError::input(format!(
        "reward model {name}: it cannot score prompts with images; use a built-in or `python` reward, \
         or leave the images out"
    )))
}

/// Checks that there is a folder for each reward model of a recipe.
pub(crate) fn check_folders(folders: &[PathBuf], online: &Online) -> Result<()> {
    let (found, expected) = (folders.len(), online.reward_models().count());
    if found == expected {
        return Ok(());
    }
    Err(EngineError::input(format!(
        "`rewards`: the order has the folders of {found} reward models, and its recipe names {expected}"
    )))
}

/// Returns the adapter in `folder` and its score, if they fit `base`.
pub(crate) fn scoring_adapter(
    base: &dyn AdapterSource,
    folder: &Path,
    recipe: &Recipe,
) -> Result<(Adapter, Tensor)> {
    let refuse = |why: &str| {
        Err(EngineError::input(format!(
            "reward model {}: {why}; train an adapter with `task: reward` on the base of this run",
            folder.display()
        )))
    };
    let mut adapter = base.load(folder)?;
    let Some(score) = adapter.take_score() else { return refuse("it has no `score` layer") };
    if let Some(mismatch) = base.base_mismatch(&adapter)?
        && !stored::takes_reward_adapter(recipe, &adapter, base.path())?
    {
        return refuse(&mismatch);
    }
    let fitted = base.expand_token_rows(&mut adapter).and_then(|()| adapter.fit(base.spec()));
    let fitted = fitted.and_then(|spec| check_score(&score, &spec));
    fitted.map_err(|error| error.at(format_args!("reward model {}", folder.display())))?;
    Ok((adapter, score))
}
