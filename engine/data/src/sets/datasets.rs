//! Training and evaluation data of a run, from one or several sets of files.

use std::path::PathBuf;

use fleetune_spec::recipe::{DataSettings, HeldOut};
use fleetune_spec::{DataFiles, ModelSpec, Notice};

use super::dataset::Dataset;
use super::later_split::{LaterSplit, Splitting, pasts};
use super::split::{Regrouping, Split, regroup};
use super::{mixture, overlap};
use crate::chat::tokenizer::Tokenizer;
use crate::class_codes::{Recoding, layout_of};
use crate::encoding::source::RowSource;
use crate::reading::{Reading, of_held_out};
use crate::rows::options::FileOptions;
use crate::sources::{recoded, temporary_slices};
use crate::stored::{ResultOrder, RowRules};
use crate::{BasicError, Result};

/// The two datasets of a run. The notes of the second count the rows that a split has left in both.
#[derive(Clone, Debug)]
pub struct Datasets {
    pub train: Dataset,
    /// Evaluation data, which is never packed.
    pub held_out: Option<Dataset>,
}

/// Rows of several sets, with the number of sequences in each if all rows were read.
type Sets = (Dataset, Option<Vec<u32>>);

impl Datasets {
    /// Loads the files, holds out rows, mixes and packs, in this order. All random choices depend
    /// on `seed`.
    ///
    /// # Errors
    /// Those of [`Dataset::load`], and if no row is left to train on.
    pub fn load(
        files: &DataFiles,
        settings: &DataSettings,
        tokenizer: Option<&Tokenizer>,
        spec: &ModelSpec,
        seed: u64,
    ) -> Result<Self> {
        Self::load_by(RowRules::Current, files, settings, tokenizer, spec, seed)
    }

    /// Loads the files like [`Self::load`], and reads their rows by `rules`.
    ///
    /// # Errors
    /// Those of [`Self::load`].
    pub fn load_by(
        rules: RowRules,
        files: &DataFiles,
        settings: &DataSettings,
        tokenizer: Option<&Tokenizer>,
        spec: &ModelSpec,
        seed: u64,
    ) -> Result<Self> {
        let reading = Reading::Examples(rules);
        let options = &FileOptions::of_settings(settings);
        let source = RowSource {
            sets: &files.sets,
            settings,
            tokenizer,
            spec,
            reading,
            order: ResultOrder::ByCalls,
            options,
            tools: None,
        };
        Self::read(source, Split::ByTasks.into(), files, seed)
    }

    /// Loads the files like [`Self::load`]. Each part of them takes the place of the sets of `source`.
    pub(crate) fn read(
        source: RowSource<'_>,
        split: Splitting<'_>,
        files: &DataFiles,
        seed: u64,
    ) -> Result<Self> {
        let cache = files.cache.as_deref();
        Self::assemble(source, split, files, seed, |sets, settings| {
            let (all, sizes) = Dataset::load_sets(RowSource { sets, settings, ..source }, cache)?;
            Ok((all, Some(sizes)))
        })
    }

    /// Makes the sets of a run from the rows that `load` gives. A part of the training rows is
    /// neither split nor mixed.
    pub(crate) fn assemble(
        source: RowSource<'_>,
        split: Splitting<'_>,
        files: &DataFiles,
        seed: u64,
        mut load: impl FnMut(&[Vec<PathBuf>], &DataSettings) -> Result<Sets>,
    ) -> Result<Self> {
        let RowSource { reading, settings, options, .. } = source;
        // With mixing, the limit applies to the mixed rows.
        let rows_max = settings.rows_max.filter(|_| settings.mixing.is_none());
        let read = DataSettings { rows_max, ..settings.clone() };
        let sets = match &files.former_sets {
            Some(sets) if !reading.rules().settings().reads_splits => sets,
            _ => &files.sets,
        };
        let in_blocks = options.reads_blocks(settings);
        let mut load = |sets: &[Vec<PathBuf>], settings: &DataSettings| {
            let loaded = load(sets, settings)?;
            if in_blocks { as_blocks(loaded, settings.max_length) } else { Ok(loaded) }
        };
        let (all, sizes) = load(sets, &read)?;
        let is_by_rows = in_blocks || !reading.rules().settings().splits_by_prompts;
        let split = if is_by_rows { Splitting { rule: Split::ByRows, ..split } } else { split };
        let (mut train, held) = match sizes {
            Some(sizes) => divide(&all, sizes, settings, split, seed)?,
            None => {
                // A check of the first rows finds a misspelled column too.
                strata(&all.select(&[0])?, settings)?;
                (all.clone(), Held::default())
            }
        };
        let mut held_out = match &settings.held_out {
            HeldOut::Sets(_) => {
                let (paths, notes) = held_out_files(files, options, settings, &all)?;
                let (mut rows, sizes) = load(&[paths], &of_held_out(settings, options))?;
                rows.notes = rows.notes_after(&all);
                rows.notes.extend(notes);
                Some(match settings.held_out_rows_max.filter(|_| sizes.is_some()) {
                    Some(most) => {
                        let (count, classes) = (most.min(rows.len()), rows.classes(settings)?);
                        rows.select(&mixture::sample(rows.len(), count, classes.as_deref()))?
                    }
                    None => rows,
                })
            }
            _ if held.sequences.is_empty() => None,
            _ => Some(within_length(all.select(&held.sequences)?, settings)?),
        };
        if let Some(held_out) = &mut held_out {
            held_out.notes.extend(held.notes());
            let note = if in_blocks || held.sequences.is_empty() {
                // Both sides have blocks of the same documents, or a run sifts `eval_dataset` itself.
                None
            } else if held.regrouping.is_some_and(Regrouping::reports_shared_prompts) {
                overlap::image_note(&train, held_out, reading)
            } else {
                overlap::note(&train, held_out, reading)
            };
            held_out.notes.extend(note);
        }
        train.needed_split = held.regrouping.map_or(Split::ByRows, Regrouping::needed_split);
        let train = train.pack(settings)?;
        Ok(Self { train, held_out })
    }
}

/// Cuts each document of some sets into blocks of `max_length` tokens, which count as rows from then on.
fn as_blocks((all, sizes): Sets, max_length: usize) -> Result<Sets> {
    let (blocks, counts) = all.in_blocks(max_length)?;
    let mut counts = counts.into_iter();
    let size_in_blocks = |documents: u32| counts.by_ref().take(documents as usize).sum();
    Ok((blocks, sizes.map(|sizes| sizes.into_iter().map(size_in_blocks).collect())))
}

/// Cuts held-out texts into blocks if some have kept more than `max_length` tokens for the packing.
fn within_length(rows: Dataset, settings: &DataSettings) -> Result<Dataset> {
    if settings.packing.splits()
        && rows.style().is_none()
        && rows.stats.longest > settings.max_length
    {
        return Ok(rows.in_blocks(settings.max_length)?.0);
    }
    Ok(rows)
}

/// Returns the files of `eval_dataset`, and notes. A file that numbers its classes differently from
/// the `trained` rows is replaced by a copy with their codes.
fn held_out_files(
    files: &DataFiles,
    options: &FileOptions,
    settings: &DataSettings,
    trained: &Dataset,
) -> Result<(Vec<PathBuf>, Vec<String>)> {
    let layout = layout_of(settings);
    let layout = trained.taught_classes(&layout).over(&layout);
    let folder = files.cache.clone().unwrap_or_else(temporary_slices);
    let mut paths = files.held_out.clone();
    let mut notes = Vec::new();
    for path in &mut paths {
        let recoding = Recoding::of_file(path, &layout)?;
        notes.extend(recoding.notices(path).iter().map(ToString::to_string));
        if recoding.changes_rows() {
            *path = recoded(path, options, &layout, &folder)?;
        }
    }
    Ok((paths, notes))
}

/// Returns the class of each training sequence, if `test_split_size` draws from them by class.
fn strata(all: &Dataset, settings: &DataSettings) -> Result<Option<Vec<usize>>> {
    match settings.held_out {
        HeldOut::None | HeldOut::Sets(_) => Ok(None),
        HeldOut::Part(_) | HeldOut::Rows(_) => all.classes(settings),
    }
}

/// Outcome of `test_split_size`.
#[derive(Default)]
pub(super) struct Held {
    sequences: Vec<u32>,
    /// Present if sequences were drawn by prompts.
    regrouping: Option<Regrouping>,
    /// Present if earlier stages have changed the draw.
    of_stages: Option<Notice>,
}

impl Held {
    /// Returns the notes for the user.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let of_draw = self.regrouping.into_iter().flat_map(Regrouping::notices);
        of_draw.chain(self.of_stages.clone()).map(|it| it.to_string())
    }
}

/// Removes the sequences that `test_split_size` draws from `sets`, which number those of `all`.
pub(super) fn hold_out(
    all: &Dataset,
    sets: &mut [Vec<u32>],
    settings: &DataSettings,
    split: Splitting<'_>,
    seed: u64,
) -> Result<Held> {
    let classes = strata(all, settings)?;
    let draw = |rows: &[u32], size: &HeldOut| -> Result<(Vec<bool>, Option<Regrouping>)> {
        let rows = rows.iter().map(|i| *i as usize);
        let classes =
            classes.as_ref().map(|of_all| Vec::from_iter(rows.clone().map(|i| of_all[i])));
        let taken = mixture::draw_held_out(rows.len(), size, classes.as_deref(), seed);
        let mut taken = taken.map_err(|why| BasicError::input(format!("recipe: {why}")))?;
        let mut regrouping = None;
        if split.rule != Split::ByRows && taken.contains(&true) {
            let prompts = Vec::from_iter(rows.map(|i| all.prompt_of(i)));
            regrouping = Some(regroup(&mut taken, &prompts, classes.as_deref(), split.rule, seed));
        }
        Ok((taken, regrouping))
    };
    let (mut taken, mut regrouping) = draw(&sets.concat(), &settings.held_out)?;
    let wanted = taken.iter().filter(|it| **it).count();
    let earlier = split.earlier.filter(|_| wanted > 0);
    let later = earlier.and_then(|earlier| LaterSplit::of(&pasts(all, earlier), wanted));
    if let Some(LaterSplit { kept, new, drawn }) = &later {
        let size = HeldOut::Rows(*drawn as u64);
        let (of_new, outcome) = if *drawn > 0 { draw(new, &size)? } else { (Vec::new(), None) };
        taken.clone_from(kept);
        regrouping = outcome;
        for (row, is_taken) in new.iter().zip(of_new) {
            taken[*row as usize] = is_taken;
        }
    }
    let sequences = mixture::remove(sets, taken);
    let of_stages = later.map(|it| it.notice(sequences.len()));
    Ok(Held { sequences, regrouping, of_stages })
}

/// Returns the mixed training rows of sets with these `sizes`, and the sequences that are held out.
fn divide(
    all: &Dataset,
    sizes: Vec<u32>,
    settings: &DataSettings,
    split: Splitting<'_>,
    seed: u64,
) -> Result<(Dataset, Held)> {
    let mut begin = 0;
    let mut sets: Vec<Vec<u32>> = Vec::with_capacity(sizes.len());
    for size in sizes {
        sets.push((begin..begin + size).collect());
        begin += size;
    }
    if let Some(mixing) = settings.mixing.as_ref().filter(|m| m.probabilities.len() != sets.len()) {
        return Err(BasicError::input(format!(
            "{} datasets, expected {}, one for each of `dataset_probabilities`",
            sets.len(),
            mixing.probabilities.len()
        )));
    }
    let held = hold_out(all, &mut sets, settings, split, seed)?;
    let train = match &settings.mixing {
        None if held.sequences.is_empty() => all.clone(),
        None => all.select(&sets.concat())?,
        Some(mixing) => {
            let mut mixed = mixture::interleave(&sets, mixing, seed);
            let most = settings.rows_max.and_then(|most| usize::try_from(most).ok());
            let is_limited = most.is_some_and(|most| most < mixed.len());
            mixed.truncate(most.unwrap_or(usize::MAX));
            let mut train = all.select(&mixed)?;
            let unused = mixture::unused_notice(&sets, &mixed, is_limited);
            train.notes.extend(unused.map(|it| it.to_string()));
            train
        }
    };
    match sets.iter().position(Vec::is_empty).filter(|_| train.is_empty()) {
        None => Ok((train, held)),
        Some(set) => Err(BasicError::input(format!(
            "data set {} of `dataset_name` has no row left to mix, since all are dropped or held out; \
             leave it out, or choose `stopping_strategy: all_exhausted`",
            set + 1
        ))),
    }
}
