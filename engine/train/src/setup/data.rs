//! Data of a run: rows to learn from, or prompts to answer.

use fleetune_data::{DataStats, Datasets, ModelFormat, PromptSets, Prompts};
use fleetune_shared::recipe::{DataFormat, Objective, Online, PromptStyle};
use fleetune_shared::{BlobHash, ModelSpec, Recipe, TrainOrder, TrainerEvent};

use crate::checkpoint::State;
use crate::{EngineError, Observer, Result, compat};

/// Training and held-out data.
pub(crate) enum TrainingData {
    Rows(Box<Datasets>),
    Prompts(Box<PromptData>),
}

/// Prompts, with the settings of the task that answers them.
pub(crate) struct PromptData {
    pub(crate) online: Online,
    pub(crate) train: Prompts,
    pub(crate) held_out: Option<Prompts>,
}

impl TrainingData {
    /// Reads and tokenises the data. `earlier` is the state of the checkpoint that the run resumes
    /// from.
    pub(super) fn load(
        order: &TrainOrder,
        recipe: &Recipe,
        (spec, format): (&ModelSpec, Option<&ModelFormat>),
        earlier: Option<&State>,
        observer: &mut dyn Observer,
    ) -> Result<Self> {
        let inherited = format.map(|format| recipe.data.inheriting(format.prompting()));
        let settings = inherited.as_ref().unwrap_or(&recipe.data);
        let (files, seed, tokenizer) =
            (&order.data, recipe.seed, format.map(ModelFormat::tokenizer));
        if let Some(online) = recipe.objective.online() {
            let longest = settings.max_length - online.generation.max_completion_length;
            let load = |rules| {
                Ok(PromptSets::load_by(rules, files, settings, longest, tokenizer, spec, seed)?)
            };
            let PromptSets { train, held_out } =
                compat::datasets(load, |sets| sets.train.hash(), earlier, observer)?;
            let (found, needed) = (train.len(), online.generation.prompts());
            if found < needed {
                return Err(EngineError::input(format!(
                    "the data has {found} prompts to train on, and one generation takes {needed}; add prompts, \
                     or lower `per_device_train_batch_size`"
                )));
            }
            return Ok(Self::Prompts(Box::new(PromptData {
                online: online.clone(),
                train,
                held_out,
            })));
        }
        let tokenizer = tokenizer.filter(|_| settings.format != DataFormat::Tokenized);
        let load = |rules| Ok(Datasets::load_by(rules, files, settings, tokenizer, spec, seed)?);
        let Datasets { mut train, mut held_out } =
            compat::datasets(load, |sets| sets.train.hash(), earlier, observer)?;
        if matches!(recipe.objective, Objective::Kto(_)) {
            let rows = recipe.batching.micro_batch;
            train = train.mismatched(rows, settings);
            held_out = held_out.map(|held_out| held_out.mismatched(rows, settings));
        }
        Ok(Self::Rows(Box::new(Datasets { train, held_out })))
    }

    /// Returns the statistics of the training data.
    pub(crate) fn stats(&self) -> DataStats {
        match self {
            Self::Rows(rows) => rows.train.stats,
            Self::Prompts(prompts) => prompts.train.stats,
        }
    }

    /// Returns how the training data asks the model, if it shows that.
    pub(super) fn style(&self) -> Option<PromptStyle> {
        match self {
            Self::Rows(rows) => rows.train.style(),
            Self::Prompts(prompts) => prompts.train.style(),
        }
    }

    /// Returns the columns that rewards get, if the rows are prompts.
    pub(super) fn reward_columns(&self) -> Option<Vec<String>> {
        match self {
            Self::Rows(_) => None,
            Self::Prompts(prompts) => Some(prompts.train.column_names()),
        }
    }

    /// Returns the BLAKE3 hash of the training data.
    pub(crate) fn hash(&self) -> BlobHash {
        match self {
            Self::Rows(rows) => rows.train.hash(),
            Self::Prompts(prompts) => prompts.train.hash(),
        }
    }

    /// Logs the statistics and the notes of the data.
    pub(super) fn describe(&self, recipe: &Recipe, observer: &mut dyn Observer) {
        let mut log = |message| observer.event(TrainerEvent::Log { message });
        let DataStats { rows, tokens, supervised, longest, dropped, truncated, .. } = self.stats();
        let lost = format!("{dropped} dropped, {truncated} truncated");
        let (notes, of_held_out) = match self {
            Self::Rows(sets) => {
                let Datasets { train, held_out } = &**sets;
                log(format!(
                    "{rows} rows, {tokens} tokens, {supervised} of them supervised, longest row {longest}; {lost}"
                ));
                if recipe.data.packing.0.is_some() {
                    let (sequences, space) = (train.len(), train.len() * recipe.data.max_length);
                    let tokens: usize = (0..sequences).map(|i| train.tokens_of(i)).sum();
                    let full = tokens as f64 / space as f64 * 100.0;
                    log(format!("packed into {sequences} sequences, {full:.1} % full"));
                }
                (&train.notes, held_out.as_ref().map(|held_out| &held_out.notes))
            }
            Self::Prompts(prompts) => {
                log(format!("{rows} prompts, {tokens} tokens, longest prompt {longest}; {lost}"));
                (&prompts.train.notes, prompts.held_out.as_ref().map(|held_out| &held_out.notes))
            }
        };
        // Rows held out of one set have the notes of the rows that stay.
        let of_held_out = of_held_out.into_iter().flatten().filter(|note| !notes.contains(note));
        notes.iter().chain(of_held_out).cloned().for_each(log);
    }
}
