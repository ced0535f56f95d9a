//! Images of a file's rows, which become content references: `{"blake3": HEX, "path": as written}`.
//!
//! | a cell | its image |
//! |---|---|
//! | a path, or `{"path": …}` | that file, relative to `image_folder` or else to the file of the rows |
//! | a `data:` URL, or `{"url": …}` | its bytes; no other URL is fetched |
//! | bytes, or `{"bytes": …, "path": …}` | these bytes |
//! | a content reference | the image in a pack beside the file of the rows, or else at its path |

use std::cell::{Cell, OnceCell};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use fleetune_images::image::Image;
use fleetune_images::known;
use fleetune_spec::abridge::abridged;
use fleetune_spec::input_names::is_image_pack;
use fleetune_spec::limits::ROW_IMAGES_MAX;
use serde_json::{Map, Value, json};
use tokenizers::NormalizedString;

use super::image_columns::{FAULT, FOLDER, HASH, ImageColumns, image_of, source_of};
use crate::file::is_of_finder;
use crate::literal::parse_literal;
use crate::values::{abbreviate, is_blank};

/// Start of a text that is an image.
pub(crate) const DATA_URL: &str = "data:image/";
/// Most characters of a path or URL in a message.
const NAME_CHARS_MAX: usize = 100;
/// Names of the setting for the folder of images, in a message.
const KEY: &str = "`image_folder` (`eval --image-folder`)";

/// Reader of the images of one file.
pub(super) struct ImageReader<'a> {
    columns: ImageColumns,
    file: &'a Path,
    /// Folder that paths are relative to.
    pub(super) base: PathBuf,
    /// Whether the file is the table of a folder of images.
    is_metadata: bool,
    /// Number of the next rows whose images stay as they are written.
    unopened: Cell<u64>,
    /// Outcome of adding the packs beside the file, once a row has needed them.
    packs: OnceCell<Result<(), String>>,
}

/// Meaning of the bytes in a value of Parquet or Arrow.
#[derive(Clone, Copy)]
pub(super) enum Binary<'a> {
    /// They are no image.
    Other,
    /// Those under the key of an image are one.
    Messages(&'a ImageReader<'a>),
    Images(&'a ImageReader<'a>),
}

impl<'a> Binary<'a> {
    /// Returns the meaning in each of the columns with these names.
    pub(super) fn of_columns(reader: Option<&'a ImageReader<'a>>, names: &[String]) -> Vec<Self> {
        let Some(reader) = reader else { return vec![Self::Other; names.len()] };
        let takes_usual = reader.columns.takes_usual(names.iter());
        let meaning = |name: &String| {
            if reader.columns.rank(name, takes_usual).is_some() {
                Self::Images(reader)
            } else if reader.columns.has_messages(name, takes_usual) {
                Self::Messages(reader)
            } else {
                Self::Other
            }
        };
        names.iter().map(meaning).collect()
    }

    /// Returns the meaning under a key of an object.
    pub(super) fn of_key(self, key: &str) -> Self {
        match self {
            Self::Messages(reader) if matches!(key, "image" | "bytes") => Self::Images(reader),
            other => other,
        }
    }

    /// Returns the cell for bytes that are an image. Old writers store paths as bytes too.
    pub(super) fn cell(self, bytes: &[u8]) -> Option<Value> {
        let Self::Images(reader) = self else { return None };
        if !bytes.contains(&0) && str::from_utf8(bytes).is_ok() {
            return None;
        }
        if reader.unopened.get() > 0 {
            return Some(true.into());
        }
        Some(known::add_bytes(bytes).map_or_else(|why| fault(&why), |image| image.to_cell(None)))
    }
}

impl<'a> ImageReader<'a> {
    pub(super) fn new(
        columns: ImageColumns,
        file: &'a Path,
        image_folder: Option<&str>,
        unopened: u64,
    ) -> Self {
        let own = folder_of(file);
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        Self {
            columns,
            file,
            base: image_folder.map_or_else(|| own.to_owned(), |it| own.join(it)),
            is_metadata: name.to_ascii_lowercase().starts_with("metadata."),
            unopened: Cell::new(unopened),
            packs: OnceCell::new(),
        }
    }

    /// Replaces the images of the next row by content references, or by what is wrong with them.
    pub(super) fn resolve(&self, row: &mut Map<String, Value>) {
        if self.is_metadata {
            self.columns.rename_file_names(row);
        }
        if let Some(name) = self.columns.of_row(row).cloned() {
            let cell = self.column(row[&name].take());
            row[&name] = cell;
        }
        let takes_usual = self.columns.takes_usual(row.keys());
        for (name, cell) in row.iter_mut() {
            // A `completion` that only looks like messages is what the model should write.
            let is_answer = cell.is_string() && name == "completion";
            if !is_answer && self.columns.has_messages(name, takes_usual) {
                self.messages(cell);
            }
        }
        self.unopened.set(self.unopened.get().saturating_sub(1));
    }

    fn column(&self, cell: Value) -> Value {
        match nested(&cell).unwrap_or(cell) {
            Value::Array(all) if all.len() > ROW_IMAGES_MAX => {
                fault(&format!("{} images, expected at most {ROW_IMAGES_MAX}", all.len()))
            }
            // Column stores pad lists with nulls.
            Value::Array(all) => {
                all.iter().filter(|it| !is_blank(it)).map(|it| self.cell(it)).collect()
            }
            one => self.cell(&one),
        }
    }

    /// Resolves the parts of a message or of a list of them, also in a text. Returns whether any is an
    /// image.
    fn messages(&self, cell: &mut Value) -> bool {
        if cell.as_str().is_some_and(|text| text.contains("image"))
            && let Some(mut parsed) = nested(cell)
            && self.messages(&mut parsed)
        {
            *cell = parsed;
            return true;
        }
        let mut has_image = false;
        match cell {
            Value::Array(all) => all.iter_mut().for_each(|one| has_image |= self.messages(one)),
            Value::Object(message) => {
                let keys = message.keys().filter(|key| self.columns.has_parts(message, key));
                let keys = Vec::from_iter(keys.cloned());
                let contents = message.iter_mut().filter(|(key, _)| keys.contains(key));
                for part in contents.filter_map(|(_, content)| content.as_array_mut()).flatten() {
                    if let Some(image) = source_of(part).map(|source| self.cell(source)) {
                        let text = part.get_mut("text").map(Value::take);
                        *part = json!({"type": "image", "image": image});
                        if let Some(text @ Value::String(_)) = text {
                            part["text"] = text;
                        }
                        has_image = true;
                    }
                }
            }
            _ => {}
        }
        has_image
    }

    fn cell(&self, cell: &Value) -> Value {
        if self.unopened.get() > 0 || cell[FAULT].is_string() {
            return cell.clone();
        }
        self.reference(cell).unwrap_or_else(|why| fault(&why))
    }

    fn reference(&self, cell: &Value) -> Result<Value, String> {
        let path = cell["path"].as_str();
        if cell[HASH].is_string() {
            return self.referenced(cell, path).map(|image| image.to_cell(path));
        }
        match &cell["bytes"] {
            Value::Null => {}
            Value::String(base64) => {
                let image = embedded(&format!("{DATA_URL}png;base64,{base64}"));
                let image = image.map_err(|why| format!("its `bytes` are no image: {why}"))?;
                return Ok(image.to_cell(path));
            }
            stored => return image_of(stored).map(|image| image.to_cell(path)),
        }
        let Some(text) = cell.as_str().or(path).or_else(|| cell["url"].as_str()) else {
            return Err(format!("is {}, expected a path or a `data:` URL", abbreviate(cell)));
        };
        if text.trim_start().starts_with("data:") {
            return embedded(text.trim()).map(|image| image.to_cell(None));
        }
        if let Some(folder) = cell[FOLDER].as_str() {
            // The path comes from a folder's listing, and is also the place of its row.
            return open(Path::new(folder), text).map(|image| image.to_cell(Some(text)));
        }
        let path = as_meant(&self.base, text);
        self.at_path(&path).map(|image| image.to_cell(Some(&path)))
    }

    /// Opens the image at a path that a row has. An error names the path.
    fn at_path(&self, written: &str) -> Result<Image, String> {
        open(&self.base, written).map_err(|why| {
            let name = abridged(written, NAME_CHARS_MAX);
            if why != known::MISSING || Path::new(written).is_absolute() {
                format!("`{name}`: {why}")
            } else if self.base == folder_of(self.file) {
                format!("`{name}`: {why}; paths are relative to the file of the rows, or to {KEY}")
            } else {
                let base = self.base.display();
                format!("`{name}`: {why} in {base}; {KEY} is relative to the file of the rows")
            }
        })
    }

    fn referenced(&self, cell: &Value, path: Option<&str>) -> Result<Image, String> {
        if let Ok(image) = Image::of_cell(cell) {
            return Ok(image);
        }
        self.packs.get_or_init(|| self.add_packs()).clone()?;
        if let Some(path) = path
            && Image::of_cell(cell).is_err()
            && !known::is_confined()
            && self.base.join(path).exists()
        {
            self.at_path(path)?;
        }
        Image::of_cell(cell).map_err(|_| {
            let name = path.map_or_else(|| abbreviate(&cell[HASH]), |path| format!("`{path}`"));
            format!(
                "no file beside the rows has the content of the image {name}; put the rows into \
                 the folder of the file that they were made from"
            )
        })
    }

    /// Adds the packs beside the file whose names, up to the first dot, begin its own.
    fn add_packs(&self) -> Result<(), String> {
        let own = self.file.file_name().unwrap_or_default().to_string_lossy();
        let failed = |error: std::io::Error| format!("{}: {error}", folder_of(self.file).display());
        for entry in std::fs::read_dir(folder_of(self.file)).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let stem = name.split('.').next().unwrap_or_default();
            if is_image_pack(&name) && own.starts_with(stem) && !is_of_finder(&entry.path()) {
                known::add_pack(&entry.path())?;
            }
        }
        Ok(())
    }
}

/// Returns the folder of a file, which is `.` for a bare name.
pub(crate) fn folder_of(file: &Path) -> &Path {
    file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn fault(why: &str) -> Value {
    json!({FAULT: why})
}

/// Parses a text that holds a list or an object.
fn nested(cell: &Value) -> Option<Value> {
    let text = cell.as_str().filter(|text| text.trim_start().starts_with(['[', '{']))?;
    parse_literal(text).ok()
}

fn embedded(url: &str) -> Result<Image, String> {
    known::add_bytes(&Image::of_data_url(url)?.bytes()?)
}

/// Returns a path without the space and the quotation marks around it, and with slashes for the
/// backslashes of Windows, unless a file has the name as it is written.
fn as_meant(folder: &Path, written: &str) -> String {
    let meant = written.trim().trim_matches('"').replace('\\', "/");
    if known::is_confined() {
        return meant;
    }
    if meant != written && folder.join(written).is_file() {
        return written.to_owned();
    }
    other_form(folder, &meant).unwrap_or(meant)
}

/// Returns a path in NFC or NFD, if nothing has its own name and only one of these forms exists. macOS
/// often stores accents decomposed. A broken link or a file that cannot be reached keeps its error.
fn other_form(folder: &Path, path: &str) -> Option<String> {
    let is_absent = |path: &str| {
        folder.join(path).symlink_metadata().is_err_and(|it| it.kind() == ErrorKind::NotFound)
    };
    if path.is_ascii() || !is_absent(path) {
        return None;
    }
    let composed = NormalizedString::from(path).nfc().get().to_owned();
    let decomposed = NormalizedString::from(path).nfd().get().to_owned();
    match (is_absent(&composed), is_absent(&decomposed)) {
        (false, is_alone) if is_alone || composed == decomposed => Some(composed),
        (true, false) => Some(decomposed),
        _ => None,
    }
}

fn open(folder: &Path, written: &str) -> Result<Image, String> {
    let path = written.strip_prefix("file://").unwrap_or(written);
    if path.contains("://") {
        Err("no URL is fetched; download the image, and give its path".into())
    } else if known::is_confined() {
        Err("a job opens no path; `fleetune submit` sends the images with it if the model has a \
             vision tower"
            .into())
    } else {
        known::add_file(&folder.join(path))
    }
}
