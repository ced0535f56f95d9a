//! Conversion of files to stored rows, in blocks of a few hundred rows.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::mem::take;
use std::path::Path;
use std::sync::Arc;

use fleetune_spec::Notice;
use fleetune_spec::recipe::{DataFormat, PromptStyle};
use serde::{Deserialize, Serialize};

use super::cache;
use super::collect::{DataStats, RowCollector, Unread};
use super::encode::Encoder;
use super::expected_columns::ExpectedColumns;
use super::left_out::LeftOut;
use super::parsing::{Parsing, ParsingRules, column_title};
use super::scan::{Extent, Scan};
use super::shorten::{self, Shortener};
use super::source::RowSource;
use super::store::{RowStore, RowWriter};
use super::unmasked::UnmaskedRows;
use crate::class_codes::{Recoding, common_layout, layout_of, trained_layout};
use crate::format::checks::flags::RowFlags;
use crate::format::checks::{RowChecks, Scope};
use crate::format::{AbsentColumns, Parser, Taught};
use crate::reading::{splitting_remedy, takes_all_rows, takes_several_splits};
use crate::rows::options::plain_text_of;
use crate::rows::{self, FileRow, Next, at, bytes_of};
use crate::{BasicError, Result};

/// Maximum number of rows that are tokenised together, and maximum size of their text.
const ROWS_AT_ONCE: usize = 512;
const BYTES_AT_ONCE: usize = 32 << 20;

/// Result of loading files.
pub(crate) struct Loaded {
    /// Rows in order. A pair is two rows.
    pub(crate) store: RowStore,
    pub(crate) note: Note,
}

/// Information about the files that is stored with their rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) stats: DataStats,
    /// Notes for the user.
    pub(crate) notes: Vec<String>,
    /// Number of sequences in each set.
    pub(crate) sets: Vec<u32>,
    /// Number of rows that were read from each file, whether or not they are used.
    pub(crate) file_rows: Vec<u64>,
    /// Whether each row's completion is desirable; empty unless the rows have labels (KTO).
    pub(crate) verdicts: Vec<bool>,
    /// Names of the columns that any prompt has kept.
    #[serde(default)]
    pub(crate) columns: BTreeSet<String>,
    pub(crate) expected: ExpectedColumns,
    /// Way in which the rows ask, if they show one.
    #[serde(default)]
    pub(crate) style: Option<PromptStyle>,
    pub(crate) taught: Taught,
    /// Whether there are both conversations and prompts in plain text.
    pub(crate) is_mixed: bool,
    /// Whether any conversation has tools.
    pub(crate) has_tools: bool,
    pub(crate) left_out: LeftOut,
    pub(crate) unmasked: UnmaskedRows,
    pub(crate) unread: Unread,
    /// Number of rows whose prompt is shortened.
    pub(crate) shortened: u64,
    /// The files, as the places of rows name them.
    paths: Vec<String>,
}

impl Note {
    /// Makes its places name the files of `source`. The cache also serves copies in other folders.
    fn move_to(&mut self, source: RowSource<'_>) {
        let earlier = std::mem::replace(&mut self.paths, paths_of(source));
        let places = self.unread.places_mut().chain(&mut self.unmasked.first);
        for text in self.notes.iter_mut().chain(places) {
            *text = with_paths(text, &earlier, &self.paths);
        }
    }
}

fn paths_of(source: RowSource<'_>) -> Vec<String> {
    source.sets.iter().flatten().map(|path| path.display().to_string()).collect()
}

/// Replaces each of the `earlier` paths in a text with its `present` one. One path can be a part of another.
fn with_paths(mut text: &str, earlier: &[String], present: &[String]) -> String {
    let mut moved = String::new();
    loop {
        let found =
            earlier.iter().zip(present).filter_map(|(old, new)| Some((text.find(old)?, old, new)));
        let Some((start, old, new)) =
            found.min_by_key(|(start, old, _)| (*start, Reverse(old.len())))
        else {
            return moved + text;
        };
        moved.extend([&text[..start], new]);
        text = &text[start + old.len()..];
    }
}

/// Reads, renders and tokenises the files of all sets, or loads their rows from the folder `cache`
/// if an earlier run stored them there. The cache holds no rows of the earliest rules.
pub(crate) fn load(source: RowSource<'_>, cache: Option<&Path>) -> Result<Loaded> {
    let cache = if source.reading.rules().settings().is_cached { cache } else { None };
    let Some(folder) = cache else {
        return tokenise(source, None, None);
    };
    let key = cache::key(source)?;
    let path = folder.join(key.to_string());
    if let Some((store, mut note)) = RowStore::open::<Note>(&path) {
        cache::touch(&path);
        note.move_to(source);
        return Ok(Loaded { store, note });
    }
    let loaded = tokenise(source, Some(&path), None)?;
    if cache::key(source)? != key {
        let _ = std::fs::remove_file(&path);
        return Err(BasicError::machine("the data changed while it was read; start again"));
    }
    cache::trim(folder, &path);
    Ok(loaded)
}

/// Reads files without a cache. Adds unusable rows to `scan` and continues with the next row,
/// until there are more than 20 or a file cannot be read further.
///
/// # Errors
/// If the first problem ends the reading, or if no row is usable.
pub(crate) fn check(source: RowSource<'_>, scan: &mut Scan) -> Result<Loaded> {
    tokenise(source, None, Some(scan))
}

fn tokenise(
    source: RowSource<'_>,
    kept_as: Option<&Path>,
    mut scan: Option<&mut Scan>,
) -> Result<Loaded> {
    let RowSource { sets, settings, tokenizer, spec, reading, order, .. } = source;
    let encoder = tokenizer.map(|t| Encoder::new(t, spec, settings, reading, order)).transpose()?;
    let encoder = encoder.as_ref();
    let has_template = encoder.is_some_and(|e| e.shared.template().is_some());
    let rules = reading.rules();
    let extent = scan.as_ref().map_or(Extent::All, |scan| scan.extent);
    let set_rows_max = extent.rows_max(sets.iter().flatten())?;
    let folder = kept_as.and_then(Path::parent).or_else(|| scan.as_ref()?.folder.as_deref());
    let writer = RowWriter::new(folder)?;
    let problems = scan.as_mut().map(|scan| &mut scan.problems);
    let mut collector = RowCollector::new(settings, encoder, reading, writer, problems);
    let (mut read_of_sets, mut bytes_read, mut cut_set) = (vec![0; sets.len()], 0, None);
    let mut absent = AbsentColumns::of(settings);
    let (mut read, mut ended) = (0_u64, Ok(Next::Row));
    let mut parser = Parser::new(settings, has_template, spec.head_rows(), rules)?
        .with_specials_of(tokenizer)
        .with_tools(source.tools)?;
    parser.call_text = source.call_text();
    let shortener = shortener_of(source)?.map(Arc::new);
    let mut reader = source.options.for_layout(&layout_of(settings)).reader()?;
    let common = common_layout(settings, sets, rules)?;
    let translates = settings.generates || common.is_some();
    let mut known = common.clone().unwrap_or_else(|| layout_of(settings));
    let trained = common.map_or_else(|| trained_layout(settings, sets), Ok)?;
    let parsing_rules = ParsingRules {
        purpose: reading.purpose(settings),
        shortener,
        flags: RowFlags::of(&known, reading.is_prompts()),
        removes_flags: rules.settings().mends_rows && !reading.is_prompts(),
    };
    let mut rows_of_sets = vec![0; sets.len()];
    let mut file_rows = vec![0; sets.iter().flatten().count()];
    let checks = Vec::from_iter((0..sets.len()).map(|set| RowChecks::new(scope_of(source, set))));
    let mut parsing = Parsing::new(parser, parsing_rules, checks);
    let files =
        sets.iter().enumerate().flat_map(|(set, paths)| paths.iter().map(move |p| (set, p)));
    for ((set, path), rows_of_file) in files.zip(&mut file_rows) {
        if cut_set == Some(set) {
            continue;
        }
        let before = collector.stats.rows;
        let read_before = read;
        parsing.begin_file(set, !takes_all_rows(settings, set));
        let parser = &mut parsing.parser;
        let recoding = Recoding::of_file(path, &known)?;
        if translates {
            parser.warnings.extend(recoding.notices(path));
            parser.recoding = recoding;
        } else {
            parser.warnings.extend(recoding.warnings(path));
            known.class_names.clone_from(&trained.class_names);
        }
        // It is lost with a template that does not end.
        let mut held = Some(parsing);
        let (mut waiting, mut bytes_waiting) = (Vec::new(), 0);
        let next = rows::read(&mut reader, path, rules, &mut |row| {
            if set_rows_max == Some(read_of_sets[set]) || extent.ends_after(bytes_read) {
                cut_set = Some(set);
                return Ok(Next::Stop);
            }
            read += 1;
            read_of_sets[set] += 1;
            let row = row.and_then(|row| with_prefix(row, source));
            if let Ok(FileRow { columns, .. }) = &row {
                let bytes: usize = columns.values().map(bytes_of).sum();
                bytes_waiting += bytes;
                bytes_read += bytes;
                absent.see(columns);
            }
            let is_full = waiting.len() + 1 == ROWS_AT_ONCE || bytes_waiting > BYTES_AT_ONCE;
            let ends_block = is_full || row.is_err();
            waiting.push(row);
            if let Some(parsing) = held.take_if(|_| ends_block) {
                let (parsing, lines) = parsing.parse(take(&mut waiting))?;
                (held, bytes_waiting) = (Some(parsing), 0);
                collector.begin(lines)?;
            }
            Ok(if settings.rows_max == Some(read) { Next::Stop } else { Next::Row })
        });
        *rows_of_file = read - read_before;
        let Some(held) = held else {
            collector.encode(Vec::new())?;
            return Err(next.err().unwrap_or_else(|| BasicError::input("a template does not end")));
        };
        let lines;
        (parsing, lines) = held.parse(waiting)?;
        let empty_prompts = &mut parsing.empty_prompts;
        let next = next.and_then(|end| empty_prompts.end_file(*rows_of_file, end).map(|()| end));
        // An error of an earlier row is reported before the error that ended the reading.
        ended = collector.encode(lines).and(next);
        rows_of_sets[set] += (collector.stats.rows - before) as u32;
        match ended {
            Ok(Next::Row) => {}
            // With `max_samples`, a run may never reach the set after one that is cut short.
            Ok(Next::Stop) if settings.rows_max.is_none() => {}
            _ => break,
        }
    }
    let Parsing {
        mut parser, checks, unread, mut unused, empty_prompts, empty_answers: empty, ..
    } = *parsing;
    collector.unread.merge(unread);
    for name in checks.iter().flat_map(RowChecks::split_columns) {
        collector.unread.remove(&column_title(name));
    }
    let expected = take(&mut collector.expected);
    let RowCollector {
        writer,
        stats,
        lost,
        unread,
        remarks,
        unmasked,
        verdicts,
        mut left_out,
        shortened,
        ..
    } = collector;
    if let Some(scan) = scan.as_mut().filter(|_| cut_set.is_some()) {
        scan.is_partial = true;
        scan.is_inconclusive = stats.rows == 0 && ended.is_ok() && scan.problems.is_empty();
    }
    match (ended, scan.map(|scan| &mut scan.problems)) {
        (Ok(_), _) => {}
        (Err(BasicError::Input(why)), Some(problems)) if !problems.is_empty() => problems.push(why),
        (Err(error), _) => return Err(error),
    }
    if let Some(why) = checks.iter().find_map(RowChecks::refusal) {
        return Err(BasicError::Input(why));
    }
    if stats.rows == 0 {
        let names = paths_of(source);
        let why = match (stats.dropped, empty.rows.len()) {
            (0, 0) => format!("); {}", empty_prompts.note().as_deref().unwrap_or("give more data")),
            (0, _) if empty.ties > 0 => format!(
                ", {} whose `chosen` equals `rejected`); pairs need two different completions",
                empty.ties
            ),
            (0, empty) => format!(", {empty} with an empty answer); is the right column read?"),
            (dropped, _) => {
                let is_raw_text = parser.format == DataFormat::Text && !reading.is_prompts();
                let split = if is_raw_text { splitting_remedy(settings) } else { String::new() };
                let remedy = reading.length_remedy();
                let rest = match remarks.dropped_with_images() {
                    Some(length) => format!("; a row has {length}, and {}", length.remedy()),
                    None => format!(" or give more data{split}"),
                };
                format!(", {dropped} dropped); {remedy}{rest}")
            }
        };
        return Err(at(&names.join(", "), format!("no row is left to train on ({read} read{why}")));
    }
    parser.warnings.extend(checks.iter().flat_map(RowChecks::notices));
    let absent = sets.iter().flatten().next().into_iter().flat_map(|first| absent.warnings(first));
    let mut warnings = Vec::from_iter(absent.chain(take(&mut parser.warnings)));
    warnings.extend(plain_text_of(&reader).and_then(|it| it.warning("sample_by:")));
    if shortened > 0 {
        warnings.extend(lower_limit_warning(source));
    }
    let notes = [unread.note(), lost.note(), empty.note(), empty.note_of_ties()]
        .into_iter()
        .flatten()
        .chain(parser.empty_prompts_warning(read).map(|it| it.to_string()))
        .chain(empty_prompts.note().map(|it| Notice::warning(it).to_string()))
        .chain(parser.spellings_note())
        .chain(reader.into_notes())
        .chain(remarks.notes())
        .chain(warnings.iter().map(Notice::to_string))
        .chain(parser.styles().notes(&settings.prompting()))
        .collect();
    let taught = Taught {
        classes: parser.classes.names(),
        single_class: parser.classes.single_class().filter(|_| rules.settings().mends_rows),
        class_names: trained.class_names,
        has_lists: parser.has_list_answers,
        only_answer: if settings.rows_max == Some(read) { parser.classes.only() } else { None },
    };
    let (is_mixed, has_tools) = (parser.styles().are_mixed(), parser.styles().has_tools);
    let (style, columns) = (parser.styles().style(), parser.kept_columns);
    unused.extend(empty.rows);
    unused.sort_unstable();
    left_out.unused = unused;
    let note = Note {
        stats,
        notes,
        sets: rows_of_sets,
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
        paths: paths_of(source),
    };
    Ok(Loaded { store: writer.finish(kept_as, &note)?, note })
}

/// Returns what the checks of the rows of one set must know of a run.
fn scope_of(source: RowSource<'_>, set: usize) -> Scope {
    Scope {
        sees: source.sees(),
        mends_rows: source.reading.rules().settings().mends_rows,
        generates: source.settings.generates,
        chooses_columns: layout_of(source.settings)
            .prompt_template
            .is_some_and(|it| it.contains('{')),
        infers_text: source.settings.format == DataFormat::Auto
            && !source.settings.names_text_field
            && !source.settings.names.columns.contains_key("text"),
        has_text_unit: source.options.sample_by.is_some(),
        takes_several_splits: takes_several_splits(source.settings, set),
    }
}

/// Cuts the text of a row, if the recipe has `prefix_tokens`.
fn with_prefix(mut row: FileRow, source: RowSource<'_>) -> Result<FileRow> {
    if let Some((lengths, tokenizer)) = source.reading.prefix().zip(source.tokenizer) {
        let cut = lengths.cut(&mut row.columns, source.settings, tokenizer);
        cut.map_err(|why| at(&row.place, why))?;
    }
    Ok(row)
}

/// Returns the value of `shorten_prompts_to`, which the settings have in their layout.
fn prompt_tokens_max(source: RowSource<'_>) -> Option<usize> {
    shorten::tokens_max_of(source.settings.inherited.as_deref()?)
}

/// Returns the shortener of the rows. Prompts for the model to answer must also fit their own limit.
fn shortener_of(source: RowSource<'_>) -> Result<Option<Shortener>> {
    let (Some(tokenizer), Some(mut tokens)) = (source.tokenizer, prompt_tokens_max(source)) else {
        return Ok(None);
    };
    if source.reading.is_prompts() {
        tokens = tokens.min(source.settings.max_length);
    }
    Shortener::new(tokenizer, tokens).map(Some)
}

/// Returns a warning if [`shortener_of`] allows fewer tokens than `shorten_prompts_to`.
fn lower_limit_warning(source: RowSource<'_>) -> Option<Notice> {
    let tokens = prompt_tokens_max(source)?;
    (source.reading.is_prompts() && source.settings.max_length < tokens).then(|| {
        Notice::warning(format!(
            "prompts get fewer tokens than the {tokens} of `shorten_prompts_to`; {}",
            source.reading.length_remedy()
        ))
    })
}
