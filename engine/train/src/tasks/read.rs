//! Tasks from the rows of a file, which `fleetune_data` reads as it reads training data.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_data::chat::call_text::CallText;
use fleetune_data::encoding::empty_prompts::EmptyPrompts;
use fleetune_data::encoding::fewshot::Fewshot;
use fleetune_data::encoding::prompt_id::PromptId;
use fleetune_data::format::checks::splits::SplitColumns;
use fleetune_data::rows::options::FileOptions;
use fleetune_data::sets::mixture::sample;
use fleetune_data::sets::overlap::RowIds;
use fleetune_data::sources::refuse_marked_splits;
use fleetune_data::{BasicError, ModelFormat, Next, RowReader};
use fleetune_model::generate::TextCodec;
use fleetune_shared::recipe::Prompting;
use fleetune_shared::recipe::defaults::EvalDefaults;
use fleetune_shared::recipe::reward::Builtin;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer, ScorerKind};
use fleetune_shared::recipe::settings::text_score::{TextMeasure, TextScore};
use fleetune_shared::recipe::settings::tools::HasTools;
use fleetune_shared::trained_rows::TrainedRows;
use fleetune_shared::{ModelSpec, Notice};

use super::cells::Row;
use super::classes::{ClassList, LabelCounts};
use super::encode::at;
use super::fewshot::read_examples;
use super::item::{Item, Scoring, Texts};
use super::options::{EvalOptions, file_options};
use super::repeats::Repeats;
use super::survey::Survey;
use crate::answering::tools::has_environment;
use crate::{EngineError, Result};

/// File with the rows of an evaluation.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) path: PathBuf,
    pub(super) options: FileOptions,
    /// Number of the first tasks that are read.
    pub(super) limit: usize,
    /// Sorted indices of the tasks among them that are measured; `None` for all.
    pub(super) drawn: Option<Vec<u32>>,
    /// Places in the file of those tasks that are left out, because they were trained on.
    pub(super) trained: BTreeSet<usize>,
    /// Tokens of the blocks in which plain text is measured.
    pub(super) block_tokens: Option<usize>,
}

impl Source {
    /// Returns the first `limit` tasks of a file, each whole.
    pub(super) fn new(path: &Path, options: FileOptions, limit: usize) -> Self {
        Self {
            path: path.into(),
            options,
            limit,
            drawn: None,
            trained: BTreeSet::new(),
            block_tokens: None,
        }
    }

    /// Reads each row with `read` and passes it to `take`. Returns notes about the rows that are
    /// left out.
    pub(super) fn for_each(
        &self,
        mut read: impl FnMut(&Row) -> Result<Item, String>,
        mut take: impl FnMut(Item) -> Result<()>,
    ) -> Result<Vec<String>> {
        let (mut count, mut left_out, mut taken) = (0_usize, BTreeMap::new(), Ok(()));
        let mut files = self.options.reader()?;
        let (mut rows, mut empty_prompts) = (0, EmptyPrompts::default());
        let mut next_position = 0;
        let end = files.for_each_row(&self.path, |row| {
            rows += 1;
            let position = next_position;
            next_position += 1;
            let item = read(&row.columns);
            let item = item.map_err(|why| BasicError::input(format!("{}: {why}", row.place)))?;
            if item.is_unasked {
                empty_prompts.add(&row.place);
            } else if let Some(why) = item.left_out() {
                left_out.entry(why).or_insert((0, row.place)).0 += 1;
            } else if count < self.limit {
                let is_drawn =
                    self.drawn.as_ref().is_none_or(|it| it.binary_search(&(count as u32)).is_ok());
                if is_drawn && !self.trained.contains(&position) {
                    let block_tokens = item.plain_text().and(self.block_tokens);
                    let (place, hash) = (row.place, hash_of(&row.columns));
                    taken = take(Item { place, position, hash, block_tokens, ..item });
                }
                count += 1;
            }
            Ok(if count < self.limit && taken.is_ok() { Next::Row } else { Next::Stop })
        })?;
        taken?;
        empty_prompts.end_file(rows, end)?;
        let note = |(why, (count, first))| {
            format!("rows with {why} are left out: {count} (first: {first})")
        };
        let left_out = left_out.into_iter().map(note).chain(empty_prompts.note());
        let notes: Vec<String> = left_out.chain(files.into_notes()).collect();
        if count == 0 {
            let notes: String = notes.iter().map(|note| format!("; {note}")).collect();
            return Err(EngineError::input(format!("{}: has no rows{notes}", self.path.display())));
        }
        Ok(notes)
    }
}

/// Refuses a row that gets a `warning` for lacking a column of the training, if it would be scored as plain
/// text although it has further columns. One of these is likely to be the missing one.
fn refuse_stray_text(item: &Item, warning: &str) -> Result<(), String> {
    if item.unread.is_empty() || !matches!(item.texts, Some(Texts::Bare(_))) {
        return Ok(());
    }
    Err(format!(
        "{}; to measure plain text, keep only the column `text`",
        Notice::from_line(warning).as_warning().unwrap_or(warning)
    ))
}

/// Returns a comparison that reads the expected answers of `scorer`, if a `column` of its own has them.
fn own_column(scorer: &Scorer) -> Option<TextScore> {
    let column = match &scorer.kind {
        ScorerKind::Judge(judge) => judge.column.clone()?,
        ScorerKind::Builtin(Builtin::ExactMatch { column, .. }) => column.clone(),
        _ => return scorer.text_score().filter(|it| it.column.is_some()).cloned(),
    };
    Some(TextScore { measure: TextMeasure::NormalizedMatch, column: Some(column) })
}

fn hash_of(columns: &Row) -> String {
    let sorted = serde_json::json!(BTreeMap::from_iter(columns));
    format!("{:.16}", blake3::hash(sorted.to_string().as_bytes()).to_hex().as_str())
}

/// The tasks of a file, as one model is asked them. Each pass over them reads the file again, so
/// that memory does not grow with it, and fails if a row has changed.
#[derive(Debug)]
pub struct TaskSet {
    source: Source,
    reader: RowReader,
    scoring: Scoring,
    fewshot: Option<Arc<Fewshot>>,
    has_corrected_examples: bool,
    /// Present if the likeliest class is scored.
    classes: Option<ClassList>,
    pub(super) survey: Survey,
    /// Prompts and images of the rows that give a score.
    pub(super) row_ids: RowIds,
    /// Places of those rows in the file.
    positions: Vec<usize>,
    /// Rows of the file that the weights were trained on, if it has any.
    pub(super) trained_rows: Option<TrainedRows>,
    pub(super) defaults: EvalDefaults,
    limit_follows_answers: bool,
    /// Comparisons with a `column` of their own, whose texts raise the limit like expected answers.
    own_columns: Vec<TextScore>,
    pub(super) repeats: Repeats,
    /// Notes for the user about rows and columns that are not measured.
    notes: Vec<String>,
}

/// Returns the options by which the file of the tasks is read, with the layout of the model's training.
#[must_use]
pub fn file_options_of(tasks: &TaskSet) -> &FileOptions {
    &tasks.source.options
}

impl TaskSet {
    /// Reads a file for a model whose tokenizer is not at hand, to check it before a job is submitted.
    /// `trained` is the way in which the model was asked in training.
    ///
    /// # Errors
    /// [`EngineError::input`] with the line of an invalid row.
    pub fn preview(path: &Path, trained: &Prompting, options: &EvalOptions) -> Result<Self> {
        let prompting = options.request().over(trained);
        Self::read_by(path, RowReader::new(&prompting, true)?, &prompting, options, BTreeSet::new())
    }

    /// Returns the prompts of its rows for a model that keeps the text of calls, each after the place of its row. A
    /// preview cannot tell whether its model does.
    pub(super) fn prompts_as_written(&self) -> Result<Vec<(usize, PromptId)>> {
        let mut found = Vec::new();
        if self.survey.has_calls() {
            let reader = self.reader.clone().with_call_text(CallText::Kept);
            // A row that is invalid as it is written was not learned so.
            let read = |row: &Row| Ok(Item::read(&reader, row, self.scoring).unwrap_or_default());
            self.source.for_each(read, |item| {
                found.extend(item.ids().into_iter().map(|id| (item.position, id)));
                Ok(())
            })?;
        }
        Ok(found)
    }

    /// Reads a file for a `format` that has the options already.
    pub(super) fn read(path: &Path, format: &ModelFormat, options: &EvalOptions) -> Result<Self> {
        Self::read_without(path, format, options, BTreeSet::new())
    }

    /// Does the same, but leaves out the `trained` rows at these places. They count for `limit` and `sample`.
    pub(super) fn read_without(
        path: &Path,
        format: &ModelFormat,
        options: &EvalOptions,
        trained: BTreeSet<usize>,
    ) -> Result<Self> {
        Self::read_by(path, RowReader::of(format)?, format.prompting(), options, trained)
    }

    fn read_by(
        path: &Path,
        rows: RowReader,
        prompting: &Prompting,
        options: &EvalOptions,
        trained: BTreeSet<usize>,
    ) -> Result<Self> {
        if options.refuses_splits {
            refuse_marked_splits(&mut file_options(options).reader()?, path)?;
        }
        let finds_questions = options.defaults().finds_questions_of_pairs;
        let rows = if finds_questions { rows } else { rows.with_standard_questions() };
        // They are training rows, so the class names of the measured file do not apply to them.
        let (fewshot, has_corrected_examples) =
            read_examples(&options.fewshot_rows, &rows, prompting)?;
        let fewshot = fewshot.map(Arc::new);
        let scoring @ Scoring { has_rewards, .. } = options.scoring();
        let mut reader = if has_rewards { rows.for_rewards() } else { rows };
        let of_classes = reader.use_class_names(path)?;
        let limit = options.limit.unwrap_or(usize::MAX);
        let of_file = file_options(options).for_layout(reader.layout());
        let mut source =
            Source { block_tokens: options.block_tokens, ..Source::new(path, of_file, limit) };
        if let Some(wanted) = options.sample {
            let mut all = 0;
            let count = |_: Item| {
                all += 1;
                Ok(())
            };
            source.for_each(|row| Item::read(&reader, row, scoring), count)?;
            source.drawn = Some(sample(all, wanted.get().min(all), None));
        }
        let trained_rows = (!trained.is_empty()).then(|| TrainedRows::at(trained.iter().copied()));
        source.trained = trained;
        let defaults = options.defaults();
        let (mut row_ids, mut positions, mut asked) = (RowIds::default(), Vec::new(), Vec::new());
        let (mut warnings, mut survey) = (BTreeSet::new(), Survey::of(reader.layout()));
        survey.fewshot_bytes = fewshot.as_deref().map_or(0, Fewshot::text_bytes);
        let (mut has_tool_turns, mut splits) = (false, SplitColumns::default());
        let read = |row: &Row| -> Result<Item, String> {
            splits.add(row);
            let (item, warning) = (Item::read(&reader, row, scoring)?, reader.warning(row));
            if let Some(warning) = warning.as_deref().filter(|_| defaults.refuses_stray_text) {
                refuse_stray_text(&item, warning)?;
            }
            warnings.extend(warning);
            Ok(item)
        };
        let own_columns = Vec::from_iter(
            (options.eval_scorers().iter().filter_map(own_column))
                .filter(|_| options.limit_follows_answers),
        );
        let mut add = |mut item: Item| {
            item.own_reference = item.longest_reference(&own_columns);
            if let Some(prompt) = item.prompt_id.filter(|_| item.is_calling_turn) {
                row_ids.push_turn(prompt.written);
            } else if let Some(prompt) = item.prompt_id
                && (has_rewards || item.check_graded().is_ok())
            {
                row_ids.push(prompt, item.images.iter().map(|it| PromptId::of_image(&it.0)));
                positions.push(item.position);
            }
            // The other columns of a row give its environment another state.
            let shared = item.shared_prompt().filter(|_| !has_environment(options));
            asked.extend(shared.map(|prompt| (prompt, survey.rows, item.answer_tokens_max())));
            has_tool_turns |= options.tools().is_some() && item.has_tool_turns();
            survey.add(item);
        };
        let mut notes = source.for_each(read, |row| {
            row.into_turns().into_iter().for_each(&mut add);
            Ok(())
        })?;
        survey.forget_ids_and_splits(&splits);
        if let Some(fault) = survey.unlabelled_fault().filter(|_| defaults.refuses_stray_text) {
            return Err(EngineError::input(fault));
        }
        warnings.extend(survey.warnings.iter().cloned());
        notes.extend(warnings);
        notes.extend(survey.shortened_note());
        notes.extend(of_classes.iter().map(ToString::to_string));
        if !has_rewards {
            notes.extend(survey.notes());
        }
        if options.tools().is_some() && survey.has_loss_rows && !has_tool_turns {
            notes.push(
                "no row has a call, so the loss is higher for a model that calls a tool before it \
                 answers; compare the other scores"
                    .into(),
            );
        }
        let repeats = Repeats::of(asked);
        let mut of_texts = options.eval_scorers().iter().filter_map(|it| it.text_score());
        if repeats.later_rows > 0 && of_texts.any(|it| it.measure.takes_alternatives()) {
            notes.push(format!(
                "rows that repeat a prompt: {} of {}; text scores count each prompt once, against \
                 the references of all its measured rows",
                repeats.later_rows, survey.rows
            ));
        }
        if fewshot.is_some() && !survey.has_questions {
            notes.push(
                Notice::warning("no row has a question, so the few-shot examples are not used")
                    .to_string(),
            );
        }
        let classes = None;
        let mut tasks = Self {
            source,
            reader,
            scoring,
            fewshot,
            has_corrected_examples,
            classes,
            survey,
            row_ids,
            positions,
            trained_rows,
            defaults,
            limit_follows_answers: options.limit_follows_answers,
            own_columns,
            repeats,
            notes,
        };
        if options.likeliest_class {
            let taught = prompting.layout.classes.as_deref().unwrap_or_default();
            let mut counts = LabelCounts::default();
            tasks.for_each_up_to(usize::MAX, |item| {
                counts.add(&item);
                Ok(())
            })?;
            tasks.classes = Some(ClassList::of(&counts, taught)?);
        }
        Ok(tasks)
    }

    /// Disables blocks if each text fits one. Blocks have the end token of training, which would change
    /// the loss of such texts.
    pub(super) fn drop_needless_blocks(
        &mut self,
        codec: &TextCodec,
        spec: &ModelSpec,
    ) -> Result<()> {
        let Some(tokens) = self.source.block_tokens else { return Ok(()) };
        let mut is_cut = false;
        self.for_each(|item| {
            if let Some(text) = item.plain_text().filter(|_| !is_cut) {
                fleetune_shared::progress::advance();
                let blocks = codec.encoder().blocks(text, spec, tokens);
                is_cut = blocks.map_err(EngineError::from).map_err(at(&item))?.len() > 1;
            }
            Ok(())
        })?;
        self.source.block_tokens = is_cut.then_some(tokens);
        Ok(())
    }

    /// Returns the places of the rows with a prompt or an image for which `is_trained` holds.
    pub(super) fn positions_of(&self, is_trained: impl Fn(PromptId) -> bool) -> BTreeSet<usize> {
        let rows = self.positions.iter().zip(self.row_ids.are_trained(is_trained));
        rows.filter_map(|(position, is_trained)| is_trained.then_some(*position)).collect()
    }

    /// Returns whether a row that gives a score is at none of these places.
    pub(super) fn has_rows_besides(&self, positions: &BTreeSet<usize>) -> bool {
        self.positions.iter().any(|it| !positions.contains(it))
    }

    /// Returns the places of the trained rows that are left out.
    pub(super) fn left_out(&self) -> &BTreeSet<usize> {
        &self.source.trained
    }

    /// Returns the number of its rows, with the trained ones that are left out.
    pub(super) fn rows_read(&self) -> usize {
        self.survey.rows_of_file() + self.source.trained.len()
    }

    /// Returns the limit of its rows, if it has that many.
    pub(super) fn reached_limit(&self) -> Option<usize> {
        (self.rows_read() == self.source.limit).then_some(self.source.limit)
    }

    /// Passes the first `limit` rows of the file to `take`, whatever its own limit is.
    pub(super) fn for_each_up_to(
        &self,
        limit: usize,
        take: impl FnMut(Item) -> Result<()>,
    ) -> Result<()> {
        let source = Source { limit, drawn: None, trained: BTreeSet::new(), ..self.source.clone() };
        source.for_each(|row| Item::read(&self.reader, row, self.scoring), take).map(drop)
    }

    /// Passes each task to `take`, in the order of the file.
    pub(super) fn for_each(&self, mut take: impl FnMut(Item) -> Result<()>) -> Result<()> {
        let mut digest = blake3::Hasher::new();
        let mut index = 0;
        let mut hash_and_take = |mut item: Item| {
            if self.repeats.later_rows > 0 {
                item.repeat = item.shared_prompt().and_then(|it| self.repeats.at(index, it));
            }
            item.index = index;
            index += 1;
            digest.update(item.hash.as_bytes());
            let mut item = self.survey.restrict(item);
            item.fewshot.clone_from(&self.fewshot);
            item.limit_follows_answer = self.limit_follows_answers;
            item.own_reference = item.longest_reference(&self.own_columns);
            item.has_corrected_examples = self.has_corrected_examples;
            item.classes = self.classes.as_ref().and_then(|classes| classes.choices_of(&item));
            take(item)
        };
        let take_turns = |row: Item| row.into_turns().into_iter().try_for_each(&mut hash_and_take);
        self.source.for_each(|row| Item::read(&self.reader, row, self.scoring), take_turns)?;
        self.require_rows(digest.finalize())
    }

    /// Returns an error unless its rows are those with the `digest` of another pass.
    pub(super) fn require_rows(&self, digest: blake3::Hash) -> Result<()> {
        if digest == self.survey.digest.finalize() {
            return Ok(());
        }
        let path = self.source.path.display();
        Err(EngineError::input(format!("{path}: changed during the evaluation; run it again")))
    }

    /// Reads all tasks into memory.
    pub(super) fn items(&self) -> Result<Vec<Item>> {
        let mut items = Vec::with_capacity(self.survey.rows);
        self.for_each(|item| {
            items.push(item);
            Ok(())
        })?;
        Ok(items)
    }

    /// Adds warnings to [`Self::notes`].
    pub(super) fn add_warnings(&mut self, warnings: Vec<String>) {
        self.add_notices(warnings.into_iter().map(Notice::warning));
    }

    /// Adds notices to [`Self::notes`].
    pub(super) fn add_notices(&mut self, notices: impl IntoIterator<Item = Notice>) {
        self.notes.extend(notices.into_iter().map(|it| it.to_string()));
    }

    /// Returns whether an expected answer can have more than `limit` tokens for some model.
    #[must_use]
    pub fn may_expect_more_than(&self, limit: usize) -> bool {
        self.survey.answer_tokens_max > limit
    }

    /// Returns whether a `limit` that follows the answers can change a score. The results of tools count as answers.
    #[must_use]
    pub fn may_raise_limit(&self, options: &EvalOptions, limit: usize) -> bool {
        options.tools().is_some() || self.may_expect_more_than(limit)
    }

    /// Returns [`Self::notes`], with the name of the `model` before the warning about the classes of its training.
    #[must_use]
    pub fn notices_for(&self, model: &str) -> Vec<Notice> {
        let untaught = self.survey.untaught_warning();
        let notice = |line: &String| match &untaught {
            Some(it) if it.to_string() == *line => it.reworded(|text| format!("{model}: {text}")),
            _ => Notice::from_line(line),
        };
        self.notes.iter().map(notice).collect()
    }

    /// Returns the notes for the user about its rows.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Returns the metrics that are by-products: the exact match of training rows, or the loss of
    /// graded questions.
    #[must_use]
    pub fn secondary_metrics(&self) -> Vec<&'static str> {
        match self.survey.has_graded_questions {
            false => vec!["exact_match"],
            true if self.survey.has_loss_rows => Vec::new(),
            true => vec!["loss", "perplexity"],
        }
    }

    /// Returns the expected tokens of the longest task, without its images and its generated answer.
    #[must_use]
    pub fn tokens_of_longest(&self) -> u32 {
        self.survey.tokens_max
    }

    /// Checks that each row gives a metric without rewards.
    ///
    /// # Errors
    /// A message with the first row that does not.
    pub fn check_graded(&self) -> Result<(), String> {
        self.survey.ungraded.clone().map_or(Ok(()), Err)
    }
}
