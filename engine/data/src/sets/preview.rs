//! Check and preview of a dataset before training: unusable rows, lengths, and the text of rows in
//! segments that are trained on or not.

use std::ops::Range;
use std::path::PathBuf;

use fleetune_spec::recipe::asking::prompting_of_recipe;
use fleetune_spec::recipe::defaults::EvalDefaults;
use fleetune_spec::recipe::split::split_seed;
use fleetune_spec::recipe::{DataSettings, HeldOut};
use fleetune_spec::vision::Size;
use fleetune_spec::{ModelSpec, TrainOrder};

use super::dataset::Dataset;
use super::datasets::{Datasets, hold_out};
use super::images::{ImageCounts, resized_size};
use super::later_split::{EarlierPrompts, Splitting};
use super::new_classes::with_new_classes;
use super::overlap::{Overlap, RowIds, trained_ids};
use super::prompts::Prompts;
use super::row_count::has_more_rows;
use super::split::Split;
use crate::batch::{IGNORED, Row, TokenRow};
use crate::chat::model_format::ModelFormat;
use crate::chat::model_format::learnable::LearnableTokens;
use crate::chat::tokenizer::Tokenizer;
use crate::encoding::collect::DataStats;
use crate::encoding::scan::{Extent, Scan};
use crate::encoding::source::RowSource;
use crate::reading::{Reading, of_held_out};
use crate::rows::options::FileOptions;
use crate::stored::{ResultOrder, RowRules};
use crate::{BasicError, Result};

/// A contiguous part of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Text, including special tokens. An image reads like `<image>×64 (512×512 pixels)`, with its
    /// tokens and its size after resizing.
    pub text: String,
    /// `true` if the segment is trained on.
    pub supervised: bool,
}

/// A row as the model receives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowPreview {
    /// Number of tokens.
    pub tokens: usize,
    /// Number of tokens that are trained on.
    pub supervised: usize,
    /// Text, split where trained and untrained tokens meet.
    pub segments: Vec<Segment>,
}

/// The first rows of a dataset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preview {
    /// Rows of each sequence. A packed sequence has several rows, a pair has two.
    pub sequences: Vec<Vec<RowPreview>>,
    /// Notes for the user about the rows, such as turns that cannot be trained on.
    pub notes: Vec<String>,
}

/// Returns a preview of the first `count` rows that a training order keeps for a model with `spec`. It
/// reads as many rows as the check of a submission. `tools` has the schemas of the recipe's tools. If
/// `count` covers all rows, it leaves out those for validation, whose draw follows the `earlier` stages.
///
/// # Errors
/// Those of [`Dataset::load`], and if rows other than prompts have no tokenizer to give their text.
pub fn preview_with_tools(
    order: &TrainOrder,
    spec: &ModelSpec,
    count: u64,
    tools: &[serde_json::Value],
    earlier: &dyn EarlierPrompts,
) -> Result<Preview> {
    let (settings, tokenizer, reading) = open(order, spec, None, Some(earlier))?;
    let options = &FileOptions::of_recipe(&order.recipe);
    let sets = order.data.sets.as_slice();
    let tokenizer = tokenizer.as_ref();
    let source = RowSource {
        sets,
        settings: &settings,
        tokenizer,
        spec,
        reading,
        order: ResultOrder::ByCalls,
        options,
        tools: Some(tools).filter(|it| !it.is_empty()),
    };
    let wanted = usize::try_from(count.max(1)).unwrap_or(usize::MAX);
    let mut scan = Scan { extent: Extent::FirstRows, ..Scan::default() };
    let mut loaded = Dataset::load_unpacked(source, &mut scan);
    let are_too_few = loaded.as_ref().is_ok_and(|(rows, _)| rows.len() < wanted);
    if scan.is_inconclusive || (scan.is_partial && are_too_few) {
        scan = Scan { extent: Extent::Bounded, ..Scan::default() };
        loaded = Dataset::load_unpacked(source, &mut scan);
    }
    let mut dataset = scan.refuse_problems(loaded)?.0;
    let draws_rows = matches!(settings.held_out, HeldOut::Part(_) | HeldOut::Rows(_))
        && !options.reads_blocks(&settings);
    // The draw depends on all rows.
    if draws_rows
        && !scan.is_partial
        && !has_more_rows(&order.data, &order.recipe, count, Extent::All)?
    {
        let split = Splitting { rule: Split::ByTasks, earlier: Some(earlier) };
        dataset = without_validation(&dataset, &settings, split, split_seed(&order.recipe))?;
    }
    let first = Vec::from_iter(0..dataset.len().min(wanted) as u32);
    let mut dataset = dataset.select(&first)?.pack(&settings)?;
    dataset.notes.extend(dataset.unmasked.warning(&order.recipe));
    // One document has many blocks.
    let shown = if options.reads_blocks(&settings) { wanted } else { usize::MAX };
    let sequences = (0..dataset.len().min(shown)).map(|i| previews(&dataset.rows(i)?, tokenizer));
    Ok(Preview { sequences: sequences.collect::<Result<_>>()?, notes: dataset.notes })
}

/// Returns `all` rows of a run but those that `test_split_size` draws.
fn without_validation(
    all: &Dataset,
    settings: &DataSettings,
    split: Splitting<'_>,
    seed: u64,
) -> Result<Dataset> {
    let mut trained = [Vec::from_iter(0..all.len() as u32)];
    hold_out(all, &mut trained, settings, split, seed)?;
    let mut rows = all.select(&trained[0])?;
    let (held, all) = (all.len() - rows.len(), all.len());
    rows.notes
        .push(format!("rows that are held out for validation are not shown: {held} of {all}"));
    Ok(rows)
}

/// Result of reading a data set without training.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataCheck {
    /// Totals of the usable rows.
    pub stats: DataStats,
    /// Lengths of the usable rows in tokens, in ascending order. A pair counts once.
    pub lengths: Vec<usize>,
    /// Unusable rows, each with its file, line and reason. Reading ends at the twenty-first.
    pub problems: Vec<String>,
    /// First usable rows.
    pub preview: Preview,
}

impl DataCheck {
    /// Sums up unpacked sets, with the text of the first `shown` rows.
    pub(super) fn of<'a>(
        sets: impl Iterator<Item = &'a Dataset>,
        problems: Vec<String>,
        tokenizer: Option<&Tokenizer>,
        shown: usize,
        block_tokens: Option<usize>,
    ) -> Result<Self> {
        let mut preview = Preview { sequences: Vec::new(), notes: Vec::new() };
        let (mut stats, mut lengths) = (DataStats::default(), Vec::new());
        let mut earlier = None;
        for dataset in sets {
            let blocks =
                block_tokens.map(|tokens| dataset.clone().in_blocks(tokens)).transpose()?;
            let rows = blocks.as_ref().map_or(dataset, |(blocks, _)| blocks);
            stats.add(&rows.stats);
            lengths.extend((0..rows.len()).map(|i| rows.tokens_of(i)));
            for i in 0..rows.len().min(shown - preview.sequences.len()) {
                preview.sequences.push(previews(&rows.rows(i)?, tokenizer)?);
            }
            preview.notes.extend(match earlier.replace(dataset) {
                Some(earlier) => dataset.notes_after(earlier),
                None => dataset.notes.clone(),
            });
        }
        lengths.sort_unstable();
        Ok(Self { stats, lengths, problems, preview })
    }
}

/// Check of data, with what a choice of its lengths needs.
#[derive(Clone, Debug)]
pub struct Measured {
    pub check: DataCheck,
    /// Tokens after the prompt, in ascending order, of the rows that have a prompt of text.
    pub answer_lengths: Vec<usize>,
    /// Number of rows whose prompt is shortened.
    pub shortened: u64,
    pub images: Option<ImageCounts>,
    /// One for each training prompt of a task that samples its answers.
    pub expected: Vec<ExpectedReply>,
}

/// Reply that a prompt expects.
#[derive(Clone, Debug)]
pub struct ExpectedReply {
    /// Column in which rewards get the reply.
    pub column: Option<String>,
    /// As [`Prompts::expected_at`] returns it.
    pub reply: serde_json::Value,
}

/// Checks up to `rows_max` rows of an order, previews the first row, and measures the answers.
/// `tools` has the schemas of the recipe's tools.
pub fn measure_rows(
    order: &TrainOrder,
    spec: &ModelSpec,
    rows_max: u64,
    tools: &[serde_json::Value],
) -> Result<Measured> {
    let (check, sets) = check_sets(order, spec, Some(rows_max), 1, tools)?;
    let (answer_lengths, expected) = (Vec::new(), Vec::new());
    let mut measured = Measured { check, answer_lengths, shortened: 0, images: None, expected };
    let Some(Datasets { train, held_out }) = sets else { return Ok(measured) };
    for dataset in std::iter::once(&train).chain(&held_out) {
        measured.shortened += dataset.shortened;
        if dataset.style().is_none() {
            continue;
        }
        for i in 0..dataset.len() {
            let longest = dataset.rows(i)?.iter().filter_map(|row| answer_length(row)).max();
            measured.answer_lengths.extend(longest);
        }
    }
    measured.images = ImageCounts::of(std::iter::once(&train).chain(&held_out))?;
    measured.answer_lengths.sort_unstable();
    if order.recipe.objective.online().is_some() {
        let prompts = Prompts::of(train);
        for i in 0..prompts.len() {
            let column = prompts.rows.expected_column(i).map(str::to_owned);
            measured.expected.push(ExpectedReply { column, reply: prompts.expected_at(i)? });
        }
    }
    Ok(measured)
}

/// Returns the number of tokens from the beginning of a row's last answer, if a prompt precedes it.
fn answer_length(row: &Row) -> Option<usize> {
    let learned = row.labels.iter().rposition(|label| *label != IGNORED)?;
    let masked = row.labels[..learned].iter().rposition(|label| *label == IGNORED)?;
    Some(row.labels.len() - masked - 1)
}

/// Reads up to `rows_max` rows of the training and evaluation data of an order. Returns the text of the
/// first `shown` rows, and the usable rows if there are any.
fn check_sets(
    order: &TrainOrder,
    spec: &ModelSpec,
    rows_max: Option<u64>,
    shown: usize,
    tools: &[serde_json::Value],
) -> Result<(DataCheck, Option<Datasets>)> {
    let (settings, tokenizer, reading) = open(order, spec, rows_max, None)?;
    let options = &FileOptions::of_recipe(&order.recipe);
    let mut scan = Scan::default();
    let mut load = |sets: &[Vec<PathBuf>], settings: &DataSettings| {
        let before = scan.problems.len();
        let source = RowSource {
            sets,
            settings,
            tokenizer: tokenizer.as_ref(),
            spec,
            reading,
            order: ResultOrder::ByCalls,
            options,
            tools: Some(tools).filter(|it| !it.is_empty()),
        };
        match Dataset::load_unpacked(source, &mut scan) {
            // The problems say why no row is left.
            Err(BasicError::Input(_)) if scan.problems.len() > before => Ok(None),
            dataset => dataset.map(|(rows, _)| Some(rows)),
        }
    };
    let train = load(&order.data.sets, &settings)?;
    let held_out = match (&train, order.data.held_out.as_slice()) {
        (None, _) | (_, []) => None,
        // `max_samples` limits the training rows only.
        (_, files) => {
            load(&[files.to_vec()], &DataSettings { rows_max, ..of_held_out(&settings, options) })?
        }
    };
    let sets = train.iter().chain(&held_out);
    let block_tokens = options.reads_blocks(&settings).then_some(settings.max_length);
    let mut check = DataCheck::of(sets, scan.problems, tokenizer.as_ref(), shown, block_tokens)?;
    if let Some(train) = &train
        && (held_out.is_some() || rows_max.is_none() && check.problems.is_empty())
    {
        let mut trained = [(0..train.len() as u32).collect::<Vec<_>>()];
        let held = hold_out(
            train,
            &mut trained,
            &settings,
            Split::ByTasks.into(),
            split_seed(&order.recipe),
        )?;
        let notes = &mut check.preview.notes;
        notes.extend(held.notes());
        if let Some(rows) = &held_out {
            let overlap = Overlap::of(&RowIds::of(rows), trained_ids(train));
            let leaves_out =
                EvalDefaults::of(order.recipe.keys().edition()).leaves_out_trained_rows;
            let notice = overlap.notice("validation rows", leaves_out && overlap.leaves_new_rows());
            notes.extend(notice.map(|it| it.to_string()));
        }
    }
    Ok((check, train.map(|train| Datasets { train, held_out })))
}

/// Returns the settings of an order, limited to `rows_max` rows, the tokenizer and the use of the rows.
fn open(
    order: &TrainOrder,
    spec: &ModelSpec,
    rows_max: Option<u64>,
    earlier: Option<&dyn EarlierPrompts>,
) -> Result<(DataSettings, Option<Tokenizer>, Reading)> {
    let recipe = order.recipe.clone().fit_model(spec);
    let recipe = recipe.map_err(|e| BasicError::input(e.to_string()))?;
    let (reading, mut settings) = Reading::of(&recipe, spec, RowRules::Current);
    // With mixing, a run reads all rows and limits the mixed ones.
    settings.rows_max.take_if(|_| reading.is_prompts() && recipe.data.mixing.is_some());
    let all_rows = settings.clone();
    settings.rows_max = settings.rows_max.into_iter().chain(rows_max).min();
    let (base, adapter) = (&order.model, order.init_adapter.as_deref());
    let format = match reading {
        Reading::Examples(_) => Some(ModelFormat::resolve(base, adapter, Some(&settings))?),
        Reading::Prompts(..) => ModelFormat::for_rows(base, adapter, &settings)?,
    };
    let Some(format) = format else { return Ok((settings, None, reading)) };
    let format = format.with_image_options(&recipe.image_options())?;
    let prompting = |format: &ModelFormat| prompting_of_recipe(&recipe).over(format.prompting());
    let (format, _) = with_new_classes(format, (&recipe, spec), earlier, |format| {
        let source = RowSource {
            sets: &order.data.sets,
            settings: &all_rows.inheriting(&prompting(format)),
            tokenizer: Some(format.tokenizer()),
            spec,
            reading,
            order: ResultOrder::ByCalls,
            options: &FileOptions::of_recipe(&recipe),
            tools: None,
        };
        let mut scan = Scan { extent: Extent::FirstRows, ..Scan::default() };
        Dataset::load_unpacked(source, &mut scan)
            .map(|(train, _)| Datasets { train, held_out: None })
    })?;
    // Rows beyond those that are read may teach any of them.
    let format = LearnableTokens::of(&format, &recipe, spec).apply(format);
    Ok((settings.inheriting(&prompting(&format)), Some(format.tokenizer().clone()), reading))
}

/// Returns the text of rows, or without a tokenizer their ids.
fn previews(rows: &[TokenRow], tokenizer: Option<&Tokenizer>) -> Result<Vec<RowPreview>> {
    let row = |row: &TokenRow| {
        let segments = match tokenizer {
            Some(tokenizer) => segments(row, tokenizer)?,
            None => vec![Segment { text: format!("{:?}", row.input_ids), supervised: false }],
        };
        Ok(RowPreview { tokens: row.input_ids.len(), supervised: row.supervised(), segments })
    };
    rows.iter().map(row).collect()
}

/// Splits a row where trained and untrained tokens meet. The first token is never predicted, so it
/// is never trained on.
///
/// # Errors
/// If the tokens cannot be decoded.
pub fn preview(row: &Row, tokenizer: &Tokenizer) -> Result<Vec<Segment>> {
    segments(&row.clone().into(), tokenizer)
}

fn segments(row: &TokenRow, tokenizer: &Tokenizer) -> Result<Vec<Segment>> {
    let learned = |i: usize| i > 0 && row.labels[i] != IGNORED;
    let mut segments = Vec::new();
    let mut start = 0;
    for end in 1..=row.input_ids.len() {
        if end == row.input_ids.len() || learned(end) != learned(start) {
            let text = text_of(row, start..end, tokenizer)?;
            segments.push(Segment { text, supervised: learned(start) });
            start = end;
        }
    }
    Ok(segments)
}

/// Decodes the tokens at `indices`. A count replaces those from the first to the last of each image.
fn text_of(row: &TokenRow, indices: Range<usize>, tokenizer: &Tokenizer) -> Result<String> {
    let ids = &row.input_ids[indices.clone()];
    let mut text = String::new();
    let mut shown = 0;
    for run in row.images_within(&indices).image_runs() {
        if run.first_row == 0 {
            let token = run.image.processor().image_token();
            let count = run.image.layout().tokens();
            let Size { width, height } = resized_size(&run.image);
            text += &tokenizer.decode(&ids[shown..run.tokens.start])?;
            text += &format!("{token}×{count} ({width}×{height} pixels)");
        }
        shown = run.tokens.end;
    }
    Ok(text + &tokenizer.decode(&ids[shown..])?)
}
