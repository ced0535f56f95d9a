//! A dataset that is ready for training: sequences of stored rows, with statistics about dropped
//! and truncated rows.

use std::collections::BTreeSet;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fleetune_spec::recipe::{
    DataFormat, DataSettings, PackingStrategy, PromptStyle, RowLayout, TruncationMode,
};
use fleetune_spec::{BlobHash, ModelSpec};
use tempfile::NamedTempFile;

use super::origin::Origin;
use super::pack::{self, RowSegment};
use super::sequences::Sequences;
use super::split::Split;
use crate::batch::{IGNORED, Row, TokenBatch, TokenRow};
use crate::chat::tokenizer::Tokenizer;
use crate::class_codes::{common_layout, layout_of};
use crate::encoding::collect::{DataStats, Unread};
use crate::encoding::expected_columns::ExpectedColumns;
use crate::encoding::load::{self, Loaded, Note};
use crate::encoding::prompt_id::PromptId;
use crate::encoding::scan::Scan;
use crate::encoding::source::RowSource;
use crate::encoding::store::RowStore;
use crate::encoding::unmasked::UnmaskedRows;
use crate::format::Taught;
use crate::reading::Reading;
use crate::record::Record;
use crate::rows::options::FileOptions;
use crate::stored::{ResultOrder, RowRules};
use crate::tokens::Tokens;
use crate::{BasicError, Result};

/// Most rows of a run. Row indices and offsets in a row have 32 bits.
pub const ROWS_MAX: usize = u32::MAX as usize;

/// Sequences for training, at least one. The micro-batch size counts sequences. A sequence is one
/// row, a pair of rows, or a packed bin of rows.
#[derive(Clone, Debug)]
pub struct Dataset {
    pub(super) store: Arc<RowStore>,
    sequences: Arc<Sequences>,
    /// Whether each row's completion is desirable; empty unless the rows have labels (KTO).
    verdicts: Arc<Vec<bool>>,
    /// Settings of the mismatched completion that is added to each sequence, if any.
    mismatch: Option<Mismatch>,
    /// `true` if a micro-batch stores the common prompt of a pair only once.
    shares_prompts: bool,
    /// Stored rows for each row of the files: two for a pair, and for a prompt with its record.
    pub(super) rows_per_example: usize,
    /// Names of the columns that any record has; empty unless the rows are prompts.
    pub(crate) columns: Arc<BTreeSet<String>>,
    expected: Arc<ExpectedColumns>,
    style: Option<PromptStyle>,
    /// Whether there are both conversations and prompts in plain text.
    pub(super) is_mixed: bool,
    /// Whether any conversation of the loaded files has tools.
    pub has_tools: bool,
    pub(super) taught: Arc<Taught>,
    pub(super) origin: Arc<Origin>,
    /// Rows of the loaded files that are trained on whole.
    pub(super) unmasked: Arc<UnmaskedRows>,
    /// Parts of the loaded files that are in no prompt.
    unread: Arc<Unread>,
    /// Number of rows of the loaded files whose prompt is shortened.
    pub(super) shortened: u64,
    /// See [`Self::needed_split`].
    pub(super) needed_split: Split,
    pub stats: DataStats,
    /// Notes for the user about the rows, in whole sentences.
    pub notes: Vec<String>,
}

/// Settings for prompts with completions of other rows. KTO estimates from them how far the policy
/// has moved from the reference.
#[derive(Clone, Copy, Debug)]
struct Mismatch {
    /// Number of consecutive sequences that exchange their completions. Each takes that of the
    /// previous one.
    group: usize,
    max_length: usize,
    truncation: TruncationMode,
}

impl Dataset {
    /// Reads, renders and tokenises files. Rows that are already tokenised need no tokenizer.
    ///
    /// # Errors
    /// If the files contain no row, or if a row is damaged, has the wrong layout, is too long
    /// (unless the settings truncate or drop it) or has no token to train on. The message names the
    /// file and line of the first such row.
    pub fn load(
        paths: &[PathBuf],
        settings: &DataSettings,
        tokenizer: Option<&Tokenizer>,
        spec: &ModelSpec,
    ) -> Result<Self> {
        let sets = &[paths.to_vec()];
        let reading = Reading::Examples(RowRules::Current);
        let options = &FileOptions::of_settings(settings);
        let source = RowSource {
            sets,
            settings,
            tokenizer,
            spec,
            reading,
            order: ResultOrder::ByCalls,
            options,
            tools: None,
        };
        Self::load_sets(source, None)?.0.pack(settings)
    }

    /// Loads several sets like [`Self::load`], one after the other and without packing. Also
    /// returns the number of sequences in each set.
    pub(crate) fn load_sets(
        source: RowSource<'_>,
        cache: Option<&Path>,
    ) -> Result<(Self, Vec<u32>)> {
        Self::with_sequences(source, load::load(source, cache)?)
    }

    /// Loads several sets without packing. Adds unusable rows to `scan` instead of ending at the
    /// first one.
    ///
    /// # Errors
    /// If a file cannot be read, or if no row is usable.
    pub(crate) fn load_unpacked(
        source: RowSource<'_>,
        scan: &mut Scan,
    ) -> Result<(Self, Vec<u32>)> {
        Self::with_sequences(source, load::check(source, scan)?)
    }

    /// Packs the rows into bins if the settings require it.
    pub(crate) fn pack(self, settings: &DataSettings) -> Result<Self> {
        match settings.packing.0 {
            None => Ok(self),
            Some(strategy) => self.packed(strategy, settings.max_length),
        }
    }

    /// Returns the sequences with these indices, in this order. Indices can repeat.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub(crate) fn select(&self, sequences: &[u32]) -> Result<Self> {
        let mut picked =
            Self { sequences: Arc::new(self.sequences.select(sequences)), ..self.clone() };
        let DataStats { dropped, truncated, .. } = self.stats;
        picked.stats = DataStats { dropped, truncated, ..DataStats::default() };
        for i in 0..picked.len() {
            let rows = picked.rows(i)?;
            picked.stats.count(&rows);
        }
        Ok(picked)
    }

    /// Returns its notes, without that on unread columns if the one of `earlier` names them all.
    pub(super) fn notes_after(&self, earlier: &Self) -> Vec<String> {
        let mut notes = self.notes.clone();
        if let Some(repeated) = self.unread.note()
            && self.unread.is_within(&earlier.unread)
        {
            notes.retain(|note| *note != repeated);
        }
        notes
    }

    /// Returns the class of each sequence of a dataset as it was loaded, if the settings stratify.
    pub(super) fn classes(&self, settings: &DataSettings) -> Result<Option<Vec<usize>>> {
        settings.stratify_by.as_ref().map(|name| self.origin.classes(name, self.len())).transpose()
    }

    /// Returns whether sequence `i` has a label, and that calls its completion bad.
    pub(super) fn is_undesirable(&self, i: usize) -> bool {
        !self.verdicts.is_empty() && !self.desirable(i)
    }

    /// Returns the prompt of sequence `i` of a dataset that is not packed.
    pub(super) fn prompt_of(&self, i: usize) -> PromptId {
        self.store.prompt_of(self.sequences.get(i)[0].row as usize)
    }

    /// Returns the index of the example to which a stored row belongs.
    fn example_of(&self, row: usize) -> usize {
        self.origin.left_out.example_of_sequence(row / self.rows_per_example)
    }

    /// Copies the rows that the examples were made of to a temporary file of JSON Lines in
    /// `folder`. Leaves out those that `max_length` cuts, and also returns their number.
    ///
    /// # Errors
    /// If no row is whole, or if the files cannot be read again or the copy written.
    pub fn copy_whole_rows(
        &self,
        max_length: usize,
        folder: &Path,
    ) -> Result<(NamedTempFile, usize)> {
        // A truncated row has exactly `max_length` tokens.
        let tokens_max = max_length - usize::from(self.stats.truncated > 0);
        let rows = self.sequences.segments().iter().map(|segment| segment.row as usize);
        let example = |row: usize| self.example_of(row);
        let too_long = rows.clone().filter(|row| {
            self.store.tokens_of(*row) > tokens_max
                || self.origin.left_out.is_partial(example(*row))
        });
        let cut = BTreeSet::from_iter(too_long.map(example));
        let whole = BTreeSet::from_iter(rows.map(example).filter(|it| !cut.contains(it)));
        let Some(last) = whole.last() else {
            let why = format!("no row fits `max_length` {max_length}; raise it");
            return Err(BasicError::input(why));
        };
        let io = |error| BasicError::io(folder, error);
        let mut file = BufWriter::new(NamedTempFile::new_in(folder).map_err(io)?);
        self.origin.for_each_row(last + 1, |index, row, spellings| {
            match whole.contains(&index) {
                true => file.write_all(row.into_json_line(&spellings).as_bytes()).map_err(io),
                false => Ok(()),
            }
        })?;
        Ok((file.into_inner().map_err(|error| io(error.into_error()))?, cut.len()))
    }

    /// Creates a dataset from rows in memory, such as in a test.
    #[must_use]
    pub fn of(rows: &[Row]) -> Self {
        let mut stats = DataStats::default();
        rows.iter().for_each(|row| stats.count(&[row.clone().into()]));
        let store = RowStore::of(rows);
        let sequences = Sequences::single(segments(&store));
        Self {
            store: Arc::new(store),
            sequences: Arc::new(sequences),
            verdicts: Arc::default(),
            mismatch: None,
            shares_prompts: false,
            rows_per_example: 1,
            columns: Arc::default(),
            expected: Arc::default(),
            style: None,
            taught: Arc::default(),
            is_mixed: false,
            has_tools: false,
            origin: Arc::default(),
            unmasked: Arc::default(),
            unread: Arc::default(),
            shortened: 0,
            needed_split: Split::ByRows,
            stats,
            notes: Vec::new(),
        }
    }

    fn with_sequences(source: RowSource<'_>, loaded: Loaded) -> Result<(Self, Vec<u32>)> {
        let RowSource { settings, spec, reading, .. } = source;
        let Loaded { store, note } = loaded;
        let Note {
            stats,
            notes,
            sets,
            file_rows,
            verdicts,
            columns,
            expected,
            style,
            is_mixed,
            has_tools,
            taught,
            left_out,
            unmasked,
            unread,
            shortened,
            ..
        } = note;
        let options = source.options.for_layout(&layout_of(settings));
        let codes = common_layout(settings, source.sets, reading.rules())?;
        let origin = Origin { files: source.sets.concat(), file_rows, options, left_out, codes };
        if store.len() > ROWS_MAX {
            let rows = store.len();
            return Err(BasicError::input(format!(
                "{rows} rows, expected at most {ROWS_MAX}; set `max_samples`"
            )));
        }
        let rows = segments(&store);
        let sequences = match settings.format {
            // Every second row is a record.
            _ if reading.is_prompts() => Sequences::single(rows.into_iter().step_by(2).collect()),
            DataFormat::Preference => Sequences::pairs(rows),
            DataFormat::Kto => {
                let cut = |row: RowSegment| row.truncated(settings.max_length, settings.truncation);
                Sequences::single(rows.into_iter().map(cut).collect())
            }
            _ => Sequences::single(rows),
        };
        let pairs = settings.format == DataFormat::Preference && !reading.is_prompts();
        let dataset = Self {
            store: Arc::new(store),
            sequences: Arc::new(sequences),
            verdicts: Arc::new(verdicts),
            mismatch: None,
            shares_prompts: pairs && spec.shares_prefixes(),
            rows_per_example: if pairs || reading.is_prompts() { 2 } else { 1 },
            columns: Arc::new(columns),
            expected: Arc::new(expected),
            style,
            taught: Arc::new(taught),
            is_mixed,
            has_tools,
            origin: Arc::new(origin),
            unmasked: Arc::new(unmasked),
            unread: Arc::new(unread),
            shortened,
            needed_split: Split::ByRows,
            stats,
            notes,
        };
        Ok((dataset, sets))
    }

    /// Adds to each sequence its prompt with the completion of another sequence, as TRL does for
    /// KTO. Sequences exchange completions in groups of `micro_batch` that are consecutive in the
    /// files. Each takes the completion of the previous one, and the first takes that of the last.
    /// A sequence that is alone in its group takes that of the sequence before it.
    #[must_use]
    pub fn mismatched(mut self, micro_batch: usize, settings: &DataSettings) -> Self {
        let DataSettings { max_length, truncation, .. } = *settings;
        self.mismatch = Some(Mismatch { group: micro_batch.max(1), max_length, truncation });
        self
    }

    /// Returns whether the completion of sequence `i` is desirable.
    #[must_use]
    pub fn desirable(&self, i: usize) -> bool {
        self.sequences.get(i).first().is_some_and(|segment| {
            self.verdicts.get(segment.row as usize).copied().unwrap_or_default()
        })
    }

    /// Packs the rows into sequences of up to `max_length` tokens. A bin without a token to train
    /// on is left out, such as one in the middle of a very long prompt.
    ///
    /// # Errors
    /// If rows cannot be read back, or if a row with images could be split.
    pub fn packed(mut self, strategy: PackingStrategy, max_length: usize) -> Result<Self> {
        if let Some(longest) = self.rows_with_images().map(|row| self.store.tokens_of(row)).max() {
            if strategy == PackingStrategy::Wrapped {
                return Err(BasicError::input(
                    "`packing_strategy: wrapped` splits rows anywhere, and so would part images; \
                     choose `bfd` or `bfd_split`",
                ));
            }
            if longest > max_length {
                return Err(BasicError::input(format!(
                    "a row with images has {longest} tokens and is never split; raise `max_length` \
                     {max_length}"
                )));
            }
        }
        let rows = self.sequences.segments().to_vec();
        let max_length = u32::try_from(max_length).unwrap_or(u32::MAX);
        let mut bins = match strategy {
            PackingStrategy::Bfd => pack::best_fit(rows, max_length),
            PackingStrategy::BfdSplit => pack::best_fit(pack::split(&rows, max_length), max_length),
            PackingStrategy::Wrapped => pack::wrap(&rows, max_length),
        };
        let mut fault = None;
        bins.retain(|bin| {
            self.has_label(bin).unwrap_or_else(|error| {
                fault.get_or_insert(error);
                false
            })
        });
        if let Some(error) = fault {
            return Err(error);
        }
        self.sequences = Arc::new(Sequences::packed(bins));
        Ok(self)
    }

    /// Returns the sequences in blocks of up to `max_length` tokens, and the number of blocks of each.
    /// A block without a token to train on is left out, and a row with images stays whole.
    pub(super) fn in_blocks(mut self, max_length: usize) -> Result<(Self, Vec<u32>)> {
        let (mut blocks, mut counts) = (Vec::new(), Vec::new());
        for row in self.sequences.segments() {
            let is_whole = self.store.has_images(row.row as usize);
            let most = if is_whole { row.tokens } else { max_length as u32 };
            let before = blocks.len();
            for block in pack::split(&[*row], most) {
                if self.has_label(&[block])? {
                    blocks.push(vec![block]);
                }
            }
            counts.push((blocks.len() - before) as u32);
        }
        let all = Vec::from_iter(0..blocks.len() as u32);
        self.sequences = Arc::new(Sequences::packed(blocks));
        Ok((self.select(&all)?, counts))
    }

    /// Iterates over the stored rows with images that the sequences use. They can repeat.
    pub(super) fn rows_with_images(&self) -> impl Iterator<Item = usize> {
        let rows = self.sequences.segments().iter().map(|segment| segment.row as usize);
        rows.filter(|row| self.store.has_images(*row))
    }

    /// Returns whether a bin has a token to train on. Every whole row has one.
    fn has_label(&self, bin: &[RowSegment]) -> Result<bool> {
        let whole = |segment: &RowSegment| {
            segment.tokens as usize == self.store.tokens_of(segment.row as usize)
        };
        if bin.iter().any(whole) {
            return Ok(true);
        }
        for segment in bin {
            if self.read(*segment)?.supervised() > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns how the rows ask the model: `None` for bare text, token ids and rendered prompts.
    #[must_use]
    pub fn style(&self) -> Option<PromptStyle> {
        self.style
    }

    /// Returns whether some row of the loaded files is trained on the token `id`.
    #[must_use]
    pub fn teaches(&self, id: u32) -> bool {
        self.store.teaches(id)
    }

    /// Returns the number of sequences.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sequences.len()
    }

    /// Returns whether there is no sequence.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of tokens in sequence `i`.
    #[must_use]
    pub fn tokens_of(&self, i: usize) -> usize {
        self.sequences.get(i).iter().map(|segment| segment.tokens as usize).sum()
    }

    /// Returns the examples of sequence `i`. They do not attend to each other.
    ///
    /// # Errors
    /// If rows cannot be read back, or have images, which ids cannot hold.
    pub fn sequence(&self, i: usize) -> Result<Vec<Row>> {
        self.rows(i)?.into_iter().map(Tokens::into_text).collect()
    }

    pub(crate) fn rows(&self, i: usize) -> Result<Vec<TokenRow>> {
        let mut rows: Vec<_> = self
            .sequences
            .get(i)
            .iter()
            .map(|segment| self.read(*segment))
            .collect::<Result<_>>()?;
        if let Some(Mismatch { group, max_length, truncation }) = self.mismatch {
            let (own, other) =
                (self.untruncated_row(i)?, self.untruncated_row(partner(i, group, self.len()))?);
            let (prompt, answer) = (own.prompt_len(), other.prompt_len());
            let labels = [&own.labels[..prompt], &other.labels[answer..]].concat();
            let completion = answer..other.input_ids.len();
            let ids = Tokens::concat([own.view().part(0..prompt), other.view().part(completion)]);
            let mut row = ids.map(|input_ids| Row { input_ids, labels });
            if let Some(first) = row.marked.first().map(|marked| marked.start) {
                // The other row's completion loses its end before the prompt loses an image.
                row.truncate(first.saturating_add(max_length), TruncationMode::KeepStart);
            }
            row.truncate(max_length, truncation);
            rows.push(row);
        }
        Ok(rows)
    }

    /// Returns the number of tokens that are computed for sequence `i` in a micro-batch.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn tokens_computed_of(&self, i: usize) -> Result<usize> {
        if self.shares_prompts {
            Ok(self.batch(&[i])?.tokens_computed())
        } else {
            Ok(self.tokens_of(i))
        }
    }

    /// Returns the tokens and the record of sequence `i` of rows that were read as prompts.
    pub(crate) fn with_record(&self, i: usize) -> Result<(TokenRow, Record)> {
        let prompt = self.sequences.get(i)[0];
        Ok((self.read(prompt)?, self.store.record(prompt.row as usize + 1)?))
    }

    /// Returns the column with the expected reply of sequence `i`, if the rows are prompts.
    pub(crate) fn expected_column(&self, i: usize) -> Option<&str> {
        // Every second row is a record.
        self.expected.get(self.sequences.get(i)[0].row as usize / 2)
    }

    /// Returns the first row of sequence `i` without truncation.
    fn untruncated_row(&self, i: usize) -> Result<TokenRow> {
        let row = self.sequences.get(i)[0].row as usize;
        self.store.read(row, 0, self.store.tokens_of(row))
    }

    /// Returns all sequences in order, as [`Self::sequence`] does.
    pub fn iter(&self) -> impl Iterator<Item = Result<Vec<Row>>> {
        (0..self.len()).map(|i| self.sequence(i))
    }

    /// Returns a hash that identifies the sequences.
    #[must_use]
    pub fn hash(&self) -> BlobHash {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.store.hash().0);
        self.sequences.hash_into(&mut hasher);
        hasher.update(&self.verdicts.iter().map(|wanted| u8::from(*wanted)).collect::<Vec<_>>());
        BlobHash(*hasher.finalize().as_bytes())
    }

    fn read(&self, RowSegment { row, start, tokens }: RowSegment) -> Result<TokenRow> {
        self.store.read(row as usize, start as usize, tokens as usize)
    }

    /// Returns the keys by which a result keeps the classes of these rows, and no others. `layout` is that of
    /// the run, with the classes of earlier stages.
    #[must_use]
    pub fn taught_classes(&self, layout: &RowLayout) -> RowLayout {
        self.taught.after(layout)
    }

    /// Returns whether some row of the loaded files has the token `id`, with or without a label.
    #[must_use]
    pub fn has_token(&self, id: u32) -> bool {
        self.store.has_token(id)
    }

    /// Returns the number of rows that were read from each loaded file, before any were held out or
    /// dropped. It is 0 for a file that `max_samples` leaves unread.
    #[must_use]
    pub fn file_rows(&self) -> &[u64] {
        &self.origin.file_rows
    }

    /// Returns the places of a dataset's rows among all rows of its files, ascending from 0.
    #[must_use]
    pub fn file_positions(&self) -> Vec<u64> {
        let stored = self.sequences.segments().iter().map(|segment| segment.row as usize);
        let examples = BTreeSet::from_iter(stored.map(|row| self.example_of(row)));
        let is_among = |row: &u64| {
            self.origin.left_out.example_of_row(*row).is_some_and(|it| examples.contains(&it))
        };
        (0..).filter(is_among).take(examples.len()).collect()
    }

    /// Iterates over the prompts of all rows, with one for a pair. They can repeat.
    pub fn prompt_ids(&self) -> impl Iterator<Item = PromptId> {
        first_rows(self).map(|row| self.store.prompt_of(row))
    }

    /// Returns the rule that a version must know to leave the same training rows.
    #[must_use]
    pub fn needed_split(&self) -> Split {
        self.needed_split
    }

    /// Lets a micro-batch store the prompt of a pair in both of its rows.
    pub fn keep_pairs_whole(&mut self) {
        self.shares_prompts = false;
    }

    /// Returns whether an example trains the prediction at its first position, as plain text does. Reads at most
    /// 1,024 evenly spread sequences.
    pub fn trains_first_prediction(&self) -> Result<bool> {
        for i in (0..self.len()).step_by(self.len().div_ceil(1024).max(1)) {
            if self.rows(i)?.iter().any(|row| row.labels.get(1).is_some_and(|it| *it != IGNORED)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Concatenates sequences to a micro-batch.
    pub fn batch(&self, sequences: &[usize]) -> Result<TokenBatch> {
        let mut rows = Vec::new();
        for i in sequences {
            rows.extend(self.rows(*i)?);
        }
        let mut batch = if self.shares_prompts {
            TokenBatch::from_groups(rows.chunks(2))
        } else {
            TokenBatch::of(&rows)
        };
        batch.held.sequences = sequences.to_vec();
        Ok(batch)
    }
}

/// Iterates over the first stored row of each example. They can repeat.
pub(super) fn first_rows(dataset: &Dataset) -> impl Iterator<Item = usize> {
    let rows = dataset.sequences.segments().iter().map(|segment| segment.row as usize);
    rows.filter(|row| row.is_multiple_of(dataset.rows_per_example))
}

/// Returns the index of the sequence whose completion is added to sequence `i` of `len`.
fn partner(i: usize, group: usize, len: usize) -> usize {
    let start = i / group * group;
    let end = (start + group).min(len);
    match i - start {
        0 if end - start > 1 => end - 1,
        0 => (i + len - 1) % len,
        _ => i - 1,
    }
}

fn segments(store: &RowStore) -> Vec<RowSegment> {
    (0..store.len()).map(|row| RowSegment::whole(row as u32, store.tokens_of(row) as u32)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::IGNORED;

    /// Returns a row whose last `learned` tokens are labelled.
    fn row(first: u32, tokens: u32, learned: u32) -> Row {
        let input_ids: Vec<u32> = (first..first + tokens).collect();
        let label =
            |id: &u32| if *id >= first + tokens - learned { i64::from(*id) } else { IGNORED };
        Row { labels: input_ids.iter().map(label).collect(), input_ids }
    }

    fn examples(dataset: &Dataset) -> Vec<Vec<Vec<u32>>> {
        let ids = |rows: Result<Vec<Row>>| rows.unwrap().into_iter().map(|row| row.input_ids);
        dataset.iter().map(|rows| ids(rows).collect()).collect()
    }

    #[test]
    fn packed_rows_stay_examples_of_their_own() {
        let data = Dataset::of(&[row(10, 3, 2), row(20, 6, 3), row(30, 2, 1)]);
        let packed = data.clone().packed(PackingStrategy::Bfd, 8).unwrap();
        assert_eq!(
            examples(&packed),
            [vec![vec![20, 21, 22, 23, 24, 25], vec![30, 31]], vec![vec![10, 11, 12]]]
        );
        assert_eq!((packed.len(), packed.tokens_of(0), packed.tokens_of(1)), (2, 8, 3));
        assert_ne!(packed.hash(), data.hash());
        let batch = packed.batch(&[0]).unwrap();
        assert_eq!(batch.cu_seqlens, [0, 6, 8]);
        assert_eq!(batch.targets, [IGNORED, IGNORED, 23, 24, 25, IGNORED, 31, IGNORED]);
    }

    #[test]
    fn answers_change_places_within_a_micro_batch() {
        let of = |group, len| -> Vec<usize> { (0..len).map(|i| partner(i, group, len)).collect() };
        assert_eq!(of(4, 4), [3, 0, 1, 2]);
        assert_eq!(of(2, 5), [1, 0, 3, 2, 3]);
        assert_eq!(of(1, 3), [2, 0, 1]);
        assert_eq!(of(4, 1), [0]);
    }

    #[test]
    fn bin_without_labels_is_dropped() {
        let data = Dataset::of(&[row(10, 9, 2)]);
        let split = data.clone().packed(PackingStrategy::BfdSplit, 4).unwrap();
        // The last token is alone in its sequence, so nothing predicts it. The token before it is
        // not the first of its part.
        assert_eq!(examples(&split), [[[14, 15, 16, 17]]]);
        assert_eq!(examples(&data.packed(PackingStrategy::Wrapped, 9).unwrap()).len(), 1);
    }
}
