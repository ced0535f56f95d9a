//! Slices of splits. The rows of a file that a slice cuts are written to a file of their own, so
//! that a fleet gets only those. Their images are written to packs beside that file.

use std::fs::DirBuilder;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Once;

use fleetune_images::image::Image;
use fleetune_images::pack;
use fleetune_spec::input_names::image_pack_extension;
use fleetune_spec::phase::Phase;
use fleetune_spec::progress;
use fleetune_spec::recipe::RowLayout;
use serde_json::{Map, Value};
use tempfile::NamedTempFile;

use super::split_spec::Part;
use super::{Request, temporary_slices};
use crate::class_codes::Recoding;
use crate::encoding::cache;
use crate::rows::features::{stored_class_names, with_class_names};
use crate::rows::image_columns::image_of;
use crate::rows::options::FileOptions;
use crate::rows::{FileRow, Next, RowFiles, at};
use crate::{BasicError, Result};

/// Returns the name and the path of each file with rows of the slice. Files beyond a slice with a
/// fixed end are not fetched.
pub(super) fn cut<E: From<BasicError>>(
    reader: &mut RowFiles,
    fetch: &mut impl FnMut(&mut RowFiles, &str) -> Result<PathBuf, E>,
    names: &[String],
    part: &Part,
    request: &Request<'_>,
) -> Result<Vec<(String, PathBuf)>, E> {
    if part.is_whole() {
        return names.iter().map(|name| Ok((name.clone(), fetch(reader, name)?))).collect();
    }
    let end = part.fixed_end().unwrap_or(u64::MAX);
    let (mut counted, mut rows) = (Vec::new(), 0);
    for name in names {
        if rows >= end {
            break;
        }
        let path = fetch(reader, name)?;
        // One row beyond the end tells that the file is cut.
        let count = count(reader, &path, (end - rows).saturating_add(1))?;
        counted.push((name, path, rows..rows + count));
        rows += count;
    }
    let (slice, mut files) = (part.range(rows), Vec::new());
    for (name, path, own) in counted {
        let shared = slice.start.max(own.start)..slice.end.min(own.end);
        if shared == own && !own.is_empty() {
            files.push((name.clone(), path));
        } else if !shared.is_empty() {
            let within = shared.start - own.start..shared.end - own.start;
            files.push((name.clone(), write(reader, &[path], within, None, request.slices)?.path));
        }
    }
    Ok(files)
}

fn count(reader: &mut RowFiles, path: &Path, rows_max: u64) -> Result<u64> {
    let mut count = 0;
    reader.unopened_rows = u64::MAX;
    reader.for_each_row(path, |_| {
        count += 1;
        progress::advance();
        Ok(if count == rows_max { Next::Stop } else { Next::Row })
    })?;
    Ok(count)
}

/// Returns one file with the rows of all `files`: the only one, or a new one in `folder`. It reads
/// them with `reader`.
///
/// # Errors
/// If a row cannot be read or written.
pub fn joined(reader: &mut RowFiles, files: &[PathBuf], folder: &Path) -> Result<PathBuf> {
    match files {
        [file] => Ok(file.clone()),
        files => write(reader, files, 0..u64::MAX, None, folder).map(|copy| copy.path),
    }
}

/// Returns a copy in `folder` whose classes have the codes of the training with `layout`.
pub(crate) fn recoded(
    path: &Path,
    options: &FileOptions,
    layout: &RowLayout,
    folder: &Path,
) -> Result<PathBuf> {
    let mut reader = options.for_layout(layout).reader()?;
    Ok(write(&mut reader, &[path.to_owned()], 0..u64::MAX, Some(layout), folder)?.path)
}

/// Returns a copy in `folder` with the rows that are `wanted`.
pub(super) fn filtered(
    reader: &mut RowFiles,
    path: PathBuf,
    wanted: &dyn Fn(&Map<String, Value>) -> bool,
    folder: &Path,
) -> Result<PathBuf> {
    Ok(write_wanted(reader, &[path], 0..u64::MAX, wanted, None, folder)?.path)
}

/// Files of a copy of rows.
pub(super) struct Written {
    pub(super) path: PathBuf,
    pub(super) packs: Vec<PathBuf>,
    /// Error of the first row with an image that cannot be used. Its cell in the copy has it too.
    pub(super) fault: Option<BasicError>,
}

/// Writes a range of the rows of `sources` as JSON Lines, each with its place in its file. The same
/// rows give the same name. Classes get the codes of a `trained` layout, or else keep the codes and
/// the names of the first source that stores any.
pub(super) fn write(
    reader: &mut RowFiles,
    sources: &[PathBuf],
    range: Range<u64>,
    trained: Option<&RowLayout>,
    folder: &Path,
) -> Result<Written> {
    write_wanted(reader, sources, range, &|_| true, trained, folder)
}

/// Writes those rows of the range that are `wanted`, like [`write()`].
fn write_wanted(
    reader: &mut RowFiles,
    sources: &[PathBuf],
    range: Range<u64>,
    wanted: &dyn Fn(&Map<String, Value>) -> bool,
    trained: Option<&RowLayout>,
    folder: &Path,
) -> Result<Written> {
    let io = |error| BasicError::io(folder, error);
    let mut file = BufWriter::new(new_file_in(folder).map_err(io)?);
    let (mut hasher, mut row) = (blake3::Hasher::new(), 0_u64);
    let name_of =
        |path: &PathBuf| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut own = RowLayout::default();
    if trained.is_none() {
        let stored = sources.iter().map(|path| stored_class_names(path));
        own.class_names = stored.collect::<Result<Vec<_>>>()?.into_iter().find(|it| !it.is_empty());
    }
    let mut unwritten_names = own.class_names.clone();
    let image_columns = reader.images.clone();
    let mut images = Vec::new();
    let mut fault = None;
    let mut reading: Option<Phase> = None;
    for source in sources {
        reader.unopened_rows = range.start.saturating_sub(row);
        let recoding = Recoding::of(&stored_class_names(source)?, trained.unwrap_or(&own));
        let (full, name) = (source.to_string_lossy(), name_of(source));
        reader.for_each_spelled_row(source, |FileRow { place, mut columns }, spellings| {
            if range.contains(&row) && wanted(&columns) {
                recoding.apply(&mut columns);
                for cell in image_columns.iter().flat_map(|it| it.cells(&columns)) {
                    reading.get_or_insert_with(|| Phase::begin("reading images", 0)).advance();
                    match image_of(cell) {
                        Ok(image) => images.push(image),
                        Err(why) => _ = fault.get_or_insert_with(|| at(&place, why)),
                    }
                }
                let place = place.replacen(&*full, &name, 1);
                let line = FileRow { place, columns }.into_json_line(&spellings);
                let line = with_class_names(line, &unwritten_names.take().unwrap_or_default());
                hasher.update(line.as_bytes());
                file.write_all(line.as_bytes()).map_err(io)?;
            }
            row += 1;
            progress::advance();
            Ok(if row >= range.end { Next::Stop } else { Next::Row })
        })?;
    }
    let name = sources.first().map(name_of).unwrap_or_default();
    let stem: String = name.chars().take_while(|c| *c != '.').take(40).collect();
    let path = folder.join(format!("{stem}-{}.jsonl", &hasher.finalize().to_hex()[..32]));
    let file = file.into_inner().map_err(|error| io(error.into_error()))?;
    file.persist(&path).map_err(|error| io(error.error))?;
    if images.is_empty() {
        cache::trim(folder, &path);
    } else {
        // The packs of one command may exceed the folder's limit, and must not displace each other.
        static TRIMMED: Once = Once::new();
        TRIMMED.call_once(|| cache::trim(folder, &path));
    }
    drop(reading);
    let packs = write_packs(&path, images)?;
    Ok(Written { path, packs, fault })
}

/// Creates a file in `folder`, and the folder if it is missing. Every account can create the folder
/// of [`temporary_slices`], and its owner could replace the rows.
fn new_file_in(folder: &Path) -> io::Result<NamedTempFile> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let file = NamedTempFile::new_in(folder)?;
    if folder == temporary_slices()
        && folder.symlink_metadata()?.uid() != file.as_file().metadata()?.uid()
    {
        let reason = "it belongs to another account; set TMPDIR to a folder of your own";
        return Err(io::Error::new(ErrorKind::PermissionDenied, reason));
    }
    Ok(file)
}

/// Writes the packs beside the rows at `path`, whose name covers their content.
fn write_packs(path: &Path, images: Vec<Image>) -> Result<Vec<PathBuf>> {
    let mut packs = Vec::new();
    let groups = pack::group(images);
    let phase = Phase::begin("packing images", groups.len());
    for (index, group) in groups.iter().enumerate() {
        let to = path.with_extension(image_pack_extension(index));
        let io = |error| BasicError::io(&to, error);
        if to.exists() {
            cache::touch(&to);
        } else {
            let new = NamedTempFile::new_in(path.parent().unwrap_or(path));
            let mut file = BufWriter::new(new.map_err(io)?);
            pack::write(group, &mut file).map_err(BasicError::Input)?;
            let file = file.into_inner().map_err(|error| io(error.into_error()))?;
            file.persist(&to).map_err(|error| io(error.error))?;
        }
        phase.advance();
        packs.push(to);
    }
    Ok(packs)
}
