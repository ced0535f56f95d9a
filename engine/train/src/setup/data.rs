//! Data of a run: rows to learn from, or prompts to answer.

use std::collections::HashSet;

use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_data::sets::images::prompts_have_images;
use fleetune_data::sets::overlap::{Overlap, RowIds, new_rows, trained_ids};
use fleetune_data::sets::split::Split;
use fleetune_data::sets::style::{prompts_have_tools, style_of_prompts, style_of_rows};
use fleetune_data::stored::ResultOrder;
use fleetune_data::{
    DataStats, Dataset, Datasets, Inspection, PromptSets, Prompts, RecipeData, RowRules,
};
use fleetune_shared::recipe::defaults::EvalDefaults;
use fleetune_shared::recipe::{HeldOut, Objective, Online, Prompting};
use fleetune_shared::{BlobHash, Notice, Recipe, TrainOrder, TrainerEvent};

use crate::checkpoint::state::State;
use crate::reward_model::refuse_for_images;
use crate::trained_prompts::TrainedPrompts;
use crate::{EngineError, Observer, Result, stored};

/// Training and held-out data.
pub(crate) enum TrainingData {
    Rows(Box<Datasets>),
    Prompts(Box<PromptData>),
    /// No data: a loop gets its rows with its commands.
    Commands,
}

/// Prompts, with the settings of the task that answers them.
pub(crate) struct PromptData {
    pub(crate) online: Online,
    pub(crate) train: Prompts,
    pub(crate) held_out: Option<Prompts>,
}

impl PromptData {
    /// Returns the tokens of the longest prompt, held-out ones included.
    pub(crate) fn longest(&self) -> usize {
        self.held_out.iter().map(|it| it.stats.longest).fold(self.train.stats.longest, usize::max)
    }
}

impl TrainingData {
    /// Reads and tokenises the data. `earlier` is the state of the checkpoint that the run resumes
    /// from.
    pub(super) fn load(
        source: RecipeData<'_>,
        recipe: &Recipe,
        earlier: Option<&State>,
        mut inspection: Option<&mut Inspection>,
        observer: &mut dyn Observer,
    ) -> Result<Self> {
        if recipe.kind().is_scripted() {
            return Ok(Self::Commands);
        }
        let mut read = |(rules, order): (RowRules, ResultOrder), split: Split| -> Result<Self> {
            let source = source.with_split(split).with_result_order(order);
            let inspection = inspection.as_deref_mut();
            if let Some(online) = recipe.objective.online().cloned() {
                let PromptSets { train, held_out } = source.prompts(rules, inspection)?;
                if std::iter::once(&train).chain(&held_out).any(prompts_have_images) {
                    refuse_for_images(&online)?;
                }
                return Ok(Self::Prompts(Box::new(PromptData { online, train, held_out })));
            }
            let Datasets { mut train, held_out } = source.rows(rules, inspection)?;
            if matches!(recipe.objective, Objective::Kto(_)) {
                train = train.mismatched(recipe.batching.micro_batch, &recipe.data);
            }
            Ok(Self::Rows(Box::new(Datasets { train, held_out })))
        };
        let is_split = matches!(recipe.data.held_out, HeldOut::Part(_) | HeldOut::Rows(_));
        let current = (RowRules::Current, ResultOrder::ByCalls);
        let load = |rules: (RowRules, ResultOrder), observer: &mut dyn Observer| {
            if !is_split || rules != current {
                return read(rules, Split::ByRows);
            }
            let message = "`test_split_size` holds out the same rows as the earlier version that began this run";
            let former = [Split::ByPrompts, Split::ByRows, Split::AlwaysByPrompts];
            let ways = (Split::ByTasks, &former[..], message);
            let read_split = |split: Split, _: &mut dyn Observer| read(rules, split);
            stored::data(ways, read_split, Self::hash, earlier, observer)
        };
        let former = RowRules::of_releases();
        let message = "rows are rendered as by the earlier version that began this run";
        stored::data((current, &former, message), load, Self::hash, earlier, observer)
    }

    /// Makes the validation set of the held-out rows, and returns a notice about those that are trained on.
    pub(super) fn finish_validation(
        &mut self,
        order: &TrainOrder,
        recipe: &Recipe,
    ) -> Result<Option<Notice>> {
        let notice = self.leave_out_trained(order, recipe)?;
        if let (Self::Rows(rows), Objective::Kto(_)) = (self, &recipe.objective) {
            let mismatched = |it: Dataset| it.mismatched(recipe.batching.micro_batch, &recipe.data);
            rows.held_out = rows.held_out.take().map(mismatched);
        }
        Ok(notice)
    }

    /// Removes the held-out rows that this run or an earlier stage trains on, unless no other row remains.
    fn leave_out_trained(&mut self, order: &TrainOrder, recipe: &Recipe) -> Result<Option<Notice>> {
        let Some(ids) = self.held_out_rows().map(RowIds::of) else { return Ok(None) };
        let (earlier, _) = TrainedPrompts::before(order, recipe)?;
        // A split keeps prompts apart where it can, and reports where it cannot.
        let is_split = !matches!(recipe.data.held_out, HeldOut::Sets(_));
        let own = if is_split { HashSet::new() } else { ids.among(self.trained_ids()) };
        let is_trained = |id: PromptId| own.contains(&id) || earlier.has(id);
        let overlap = Overlap::by(&ids, is_trained);
        let are_left_out = overlap.leaves_new_rows()
            && EvalDefaults::of(recipe.keys().edition()).leaves_out_trained_rows;
        if are_left_out {
            let are_trained = &ids.are_trained(is_trained);
            match self {
                Self::Rows(rows) => {
                    let new = rows.held_out.as_ref().map(|it| new_rows(it, are_trained));
                    rows.held_out = new.transpose()?;
                }
                Self::Prompts(prompts) => {
                    let new = prompts.held_out.as_ref().map(|it| it.without(are_trained));
                    prompts.held_out = new.transpose()?;
                }
                Self::Commands => {}
            }
        }
        let stage = if own.is_empty() { "in an earlier stage: " } else { "" };
        let notice = overlap.notice("validation rows", are_left_out);
        Ok(notice.map(|it| it.reworded(|text| format!("{stage}{text}"))))
    }

    /// Lets both rows of each pair compute their prompt.
    pub(super) fn keep_pairs_whole(&mut self) {
        if let Self::Rows(rows) = self {
            std::iter::once(&mut rows.train)
                .chain(&mut rows.held_out)
                .for_each(Dataset::keep_pairs_whole);
        }
    }

    /// Checks that there are prompts for one generation of `recipe`, if it samples answers.
    pub(crate) fn check_count(&self, recipe: &Recipe) -> Result<()> {
        let (Self::Prompts(prompts), Some(online)) = (self, recipe.objective.online()) else {
            return Ok(());
        };
        let (found, needed) = (prompts.train.len(), online.generation.prompts());
        if found >= needed || !recipe.kind().trains() {
            return Ok(());
        }
        let key = match recipe.keys().generation_batch_size {
            Some(_) => "generation_batch_size",
            None => "per_device_train_batch_size",
        };
        Err(EngineError::input(format!(
            "the data has {found} prompts to train on, and one generation takes {needed}; add prompts, \
             or lower `{key}`"
        )))
    }

    /// Returns the rows or prompts that are trained on.
    pub(crate) fn training_rows(&self) -> Option<&Dataset> {
        match self {
            Self::Rows(rows) => Some(&rows.train),
            Self::Prompts(prompts) => Some(prompts.train.rows()),
            Self::Commands => None,
        }
    }

    /// Returns the held-out rows or prompts.
    pub(crate) fn held_out_rows(&self) -> Option<&Dataset> {
        match self {
            Self::Rows(rows) => rows.held_out.as_ref(),
            Self::Prompts(prompts) => prompts.held_out.as_ref().map(Prompts::rows),
            Self::Commands => None,
        }
    }

    /// Iterates over the prompts and images that are trained on. They can repeat.
    pub(super) fn trained_ids(&self) -> impl Iterator<Item = PromptId> {
        self.training_rows().into_iter().flat_map(trained_ids)
    }

    /// Returns the rule that a version must know to leave the same training rows.
    pub(crate) fn needed_split(&self) -> Split {
        self.training_rows().map_or(Split::ByRows, Dataset::needed_split)
    }

    /// Returns the statistics of the training data.
    pub(crate) fn stats(&self) -> DataStats {
        match self {
            Self::Rows(rows) => rows.train.stats,
            Self::Prompts(prompts) => prompts.train.stats,
            Self::Commands => DataStats::default(),
        }
    }

    /// Returns the rows that were read from each file of `dataset_name`, and then of `eval_dataset`.
    pub(crate) fn file_rows(&self, recipe: &Recipe) -> Vec<u64> {
        // Rows that a split holds out are from the training files.
        let has_own_files = matches!(recipe.data.held_out, HeldOut::Sets(_));
        let held_out = self.held_out_rows().filter(|_| has_own_files);
        self.training_rows()
            .into_iter()
            .chain(held_out)
            .flat_map(Dataset::file_rows)
            .copied()
            .collect()
    }

    /// Returns the statistics of the held-out data, if there is any.
    pub(crate) fn held_out_stats(&self) -> Option<DataStats> {
        match self {
            Self::Rows(rows) => rows.held_out.as_ref().map(|it| it.stats),
            Self::Prompts(prompts) => prompts.held_out.as_ref().map(|it| it.stats),
            Self::Commands => None,
        }
    }

    /// Returns how the training data asks the model, if it shows that.
    pub(super) fn style(&self) -> Prompting {
        match self {
            Self::Rows(rows) => style_of_rows(&rows.train),
            Self::Prompts(prompts) => style_of_prompts(&prompts.train),
            Self::Commands => Prompting::default(),
        }
    }

    /// Returns whether any conversation of the training data has tools.
    pub(super) fn has_tools(&self) -> bool {
        match self {
            Self::Rows(rows) => rows.train.has_tools,
            Self::Prompts(prompts) => prompts_have_tools(&prompts.train),
            Self::Commands => false,
        }
    }

    /// Returns the columns that rewards get, if the rows are prompts.
    pub(super) fn reward_columns(&self) -> Option<Vec<String>> {
        match self {
            Self::Rows(_) | Self::Commands => None,
            Self::Prompts(prompts) => Some(prompts.train.column_names()),
        }
    }

    /// Returns the BLAKE3 hash of the training data.
    pub(crate) fn hash(&self) -> BlobHash {
        match self {
            Self::Rows(rows) => rows.train.hash(),
            Self::Prompts(prompts) => prompts.train.hash(),
            Self::Commands => BlobHash([0; 32]),
        }
    }

    /// Logs the statistics and the notes of the data.
    pub(crate) fn describe(&self, recipe: &Recipe, observer: &mut dyn Observer) {
        let mut log = |message| observer.event(TrainerEvent::Log { message });
        let DataStats { rows, tokens, supervised, longest, dropped, truncated, .. } = self.stats();
        let plural = if rows == 1 { "" } else { "s" };
        let lost = format!("{dropped} dropped, {truncated} truncated");
        let (notes, of_held_out) = match self {
            Self::Commands => return,
            Self::Rows(sets) => {
                let Datasets { train, held_out } = &**sets;
                log(format!(
                    "{rows} row{plural}, {tokens} tokens, {supervised} of them supervised, longest row {longest}; {lost}"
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
                log(format!(
                    "{rows} prompt{plural}, {tokens} tokens, longest prompt {longest}; {lost}"
                ));
                (&prompts.train.notes, prompts.held_out.as_ref().map(|held_out| &held_out.notes))
            }
        };
        // Rows held out of one set have the notes of the rows that stay.
        let of_held_out = of_held_out.into_iter().flatten().filter(|note| !notes.contains(note));
        notes.iter().chain(of_held_out).for_each(|line| observer.notice(Notice::from_line(line)));
    }
}
