//! Data of a recipe, as its run loads it and as a check before the run does.

use std::path::PathBuf;

use fleetune_spec::recipe::DataFormat;
use fleetune_spec::recipe::asking::prompting_of_recipe;
use fleetune_spec::recipe::split::split_seed;
use fleetune_spec::{DataFiles, ModelSpec, Recipe};

use super::dataset::Dataset;
use super::datasets::Datasets;
use super::later_split::{EarlierPrompts, Splitting};
use super::preview::DataCheck;
use super::prompts::PromptSets;
use super::split::Split;
use super::style;
use crate::Result;
use crate::chat::model_format::ModelFormat;
use crate::chat::tokenizer::Tokenizer;
use crate::encoding::scan::{Extent, Scan};
use crate::encoding::source::RowSource;
use crate::reading::Reading;
use crate::rows::options::FileOptions;
use crate::stored::{ResultOrder, RowRules};

/// All that decides the rows of a run.
#[derive(Clone, Copy, Debug)]
pub struct RecipeData<'a> {
    files: &'a DataFiles,
    recipe: &'a Recipe,
    spec: &'a ModelSpec,
    format: Option<&'a ModelFormat>,
    split: Splitting<'a>,
    order: ResultOrder,
}

impl<'a> RecipeData<'a> {
    /// Takes a recipe that is fitted to `spec`, and the format that it resolves to.
    #[must_use]
    pub fn new(
        files: &'a DataFiles,
        recipe: &'a Recipe,
        spec: &'a ModelSpec,
        format: Option<&'a ModelFormat>,
    ) -> Self {
        Self {
            files,
            recipe,
            spec,
            format,
            split: Split::ByTasks.into(),
            order: ResultOrder::ByCalls,
        }
    }

    /// Loads the rows, or the part of them that `inspection` reads.
    ///
    /// # Errors
    /// As [`Datasets::load`]. With an inspection, the message lists several unusable rows.
    pub fn rows(self, rules: RowRules, inspection: Option<&mut Inspection>) -> Result<Datasets> {
        let Self { files, recipe, spec, format, split, order } = self;
        let (reading, own) = Reading::of(recipe, spec, rules);
        let prompting = format.map(|it| prompting_of_recipe(recipe).over(it.prompting()));
        let settings = prompting.map(|it| own.inheriting(&it)).unwrap_or(own);
        let has_text = reading.is_prompts() || settings.format != DataFormat::Tokenized;
        let tokenizer = format.map(ModelFormat::tokenizer).filter(|_| has_text);
        let options = &FileOptions::of_recipe(recipe);
        let source = RowSource {
            sets: &files.sets,
            settings: &settings,
            tokenizer,
            spec,
            reading,
            order,
            options,
            tools: format.and_then(ModelFormat::tools),
        };
        let with_warning = |mut sets: Datasets| {
            sets.train.notes.extend(sets.train.unmasked.warning(recipe));
            sets.train.notes.extend(sets.train.taught.limit_warning().map(|it| it.to_string()));
            if let Some((format, found)) = format.zip(sets.train.style()) {
                sets.train
                    .notes
                    .extend(style::notice(recipe, format, found).map(|it| it.to_string()));
            }
            sets
        };
        let Some(found) = inspection else {
            return Datasets::read(source, split, files, split_seed(recipe)).map(with_warning);
        };
        (found.scan.problems, found.sets, found.notes) = Default::default();
        found.tokenizer = format.map(|format| format.tokenizer().clone());
        found.are_prompts = reading.is_prompts();
        found.block_tokens = options.reads_blocks(&settings).then_some(settings.max_length);
        let loaded =
            Datasets::assemble(source, split, files, split_seed(recipe), |sets, settings| {
                let source = RowSource { sets, settings, ..source };
                let scan = &mut found.scan;
                let (all, sizes) = Dataset::load_unpacked(source, scan)?;
                found.sets.push(all.clone());
                Ok((all, (!scan.is_partial && scan.problems.is_empty()).then_some(sizes)))
            });
        found.scan.refuse_problems(loaded).map(with_warning).inspect(|sets| {
            let all = std::iter::once(&sets.train).chain(&sets.held_out);
            found.notes.extend(all.flat_map(|rows| rows.notes.clone()));
        })
    }

    /// Loads the prompts of a recipe with rewards like [`Self::rows`].
    ///
    /// # Errors
    /// As [`Self::rows`].
    pub fn prompts(
        self,
        rules: RowRules,
        inspection: Option<&mut Inspection>,
    ) -> Result<PromptSets> {
        self.rows(rules, inspection).map(PromptSets::of)
    }

    /// Returns the same data, of which `test_split_size` draws by `split`.
    #[must_use]
    pub fn with_split(self, split: Split) -> Self {
        Self { split: Splitting { rule: split, ..self.split }, ..self }
    }

    /// Returns the same data, whose split follows those of the `earlier` stages.
    #[must_use]
    pub fn after(self, earlier: &'a dyn EarlierPrompts) -> Self {
        Self { split: Splitting { earlier: Some(earlier), ..self.split }, ..self }
    }

    /// Returns the same data, with the results of tools in this `order`.
    #[must_use]
    pub fn with_result_order(self, order: ResultOrder) -> Self {
        Self { order, ..self }
    }
}

/// Record of the last loading of a recipe's data, also of one that failed.
#[derive(Debug, Default)]
pub struct Inspection {
    scan: Scan,
    /// Usable rows of the training files and of the held-out files, in their order.
    sets: Vec<Dataset>,
    are_prompts: bool,
    /// Length of the blocks into which its documents are cut, if they are.
    block_tokens: Option<usize>,
    tokenizer: Option<Tokenizer>,
    /// Notes of the training and held-out rows, after these are split and mixed.
    notes: Vec<String>,
}

impl Inspection {
    /// Creates one that keeps tokens in `folder`, or else among temporary files.
    #[must_use]
    pub fn new(extent: Extent, folder: Option<PathBuf>) -> Self {
        Self { scan: Scan { extent, folder, ..Scan::default() }, ..Self::default() }
    }

    /// Returns whether the extent left rows unread in any loading.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.scan.is_partial
    }

    /// Returns whether the loading failed only for lack of rows that the unread part may have.
    #[must_use]
    pub fn is_inconclusive(&self) -> bool {
        self.scan.is_inconclusive
    }

    /// Returns the usable prompts in the order of their files, if there are any.
    #[must_use]
    pub fn prompts(&self) -> Option<PromptSets> {
        let train = self.sets.first().filter(|_| self.are_prompts)?.clone();
        Some(PromptSets::of(Datasets { train, held_out: self.sets.get(1).cloned() }))
    }

    /// Sums up the rows, with the text of the first `shown`.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn report(&self, shown: usize) -> Result<DataCheck> {
        let problems = self.scan.problems.clone();
        let mut check = DataCheck::of(
            self.sets.iter(),
            problems,
            self.tokenizer.as_ref(),
            shown,
            self.block_tokens,
        )?;
        let notes = &mut check.preview.notes;
        notes.extend(Vec::from_iter(self.notes.iter().filter(|it| !notes.contains(it)).cloned()));
        Ok(check)
    }
}
