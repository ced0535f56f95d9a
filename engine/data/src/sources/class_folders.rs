//! Folders of images without a table. An image's `caption` is the text file with its name, or else its
//! `label` is its subfolder, as in `imagefolder` of `datasets`.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};

use fleetune_images::formats::{format_names, is_image_file};
use fleetune_spec::input_names::image_folder_rows;
use serde_json::json;

use super::folder::DataFolder;
use super::formats::is_data_file;
use super::image_listing::{ImageListing, TABLE};
use super::splits::is_visible;
use crate::rows::image_columns::FOLDER;
use crate::rows::options::FileOptions;
use crate::rows::{Next, PLACE_KEY, ROW_BYTES_MAX, RowFiles};
use crate::{BasicError, file};

/// Beginnings of the names of files that nobody expects to be rows, in lower case.
const NO_IMAGES: [&str; 5] = ["thumbs.db", "desktop.ini", "readme", "licen", "metadata."];
/// Most extensions in a warning.
const ENDINGS_MAX: usize = 10;
/// Most text files that are opened to see whether one is a table.
const OPENED_MAX: usize = 20;

/// The tables of a folder of images. One is written when its path is asked for.
pub(super) struct ClassFolders<'a, F> {
    whole: &'a mut F,
    listing: ImageListing,
    names: Vec<String>,
    /// First caption file that has coordinates instead of words.
    with_boxes: Option<String>,
    /// Folder for the tables.
    written: &'a Path,
}

/// Source of a folder's rows.
pub(super) enum Content {
    Images(Box<ImageListing>),
    /// Files of rows, and a warning if they cannot name the images beside them.
    Files(Option<String>),
}

impl Content {
    /// Decides by the names of the files, and by the first row of text files beside many images.
    /// Without `image_folder`, text files stay the rows: recipes and checkpoints of releases rely on it.
    pub(super) fn of<F: DataFolder>(
        reader: &RowFiles,
        folder: &mut F,
        split: &str,
    ) -> Result<Self, F::Error> {
        let listing =
            if folder.is_one_split() { None } else { ImageListing::of(folder.names(), split) };
        let Some(listing) = listing else { return Ok(Self::Files(None)) };
        let (is_data, images) = (listing.is_data(), listing.rows());
        if !is_data && (images == 1 || 2 * images <= listing.texts.len()) {
            return Ok(Self::Files(None));
        }
        for name in listing.texts.iter().take(OPENED_MAX) {
            if is_table(reader, &folder.path(name)?)? {
                return Ok(Self::Files(None));
            }
        }
        if is_data && (reader.image_folder.is_some() || !listing.has_text()) {
            return Ok(Self::Images(Box::new(listing)));
        }
        let remedy = if is_data {
            "add `--set image_folder=.`, or `--image-folder .` to `eval`"
        } else {
            "give each a caption in a .txt file with its name, or move the text files away"
        };
        Ok(Self::Files(Some(format!(
            "its text files are the rows, and {images} images are left out; to use the images, \
             {remedy}"
        ))))
    }
}

/// Returns whether `image_folder` makes the images of a folder its rows, in place of its text files.
///
/// # Errors
/// If a text file cannot be read.
pub fn needs_image_folder<F: DataFolder>(folder: &mut F) -> Result<bool, F::Error> {
    let options = FileOptions { image_folder: Some(".".into()), ..FileOptions::default() };
    Ok(matches!(Content::of(&options.reader()?, folder, "")?, Content::Images(it) if it.has_text()))
}

/// Returns whether a text is like a label file of YOLO: a class and at least four coordinates.
fn has_boxes(text: &str) -> bool {
    let mut words = text.split_whitespace();
    words.clone().count() > 4 && text.contains('.') && words.all(|it| it.parse::<f64>().is_ok())
}

/// Returns whether a text file has columns, which can name images.
fn is_table(reader: &RowFiles, path: &Path) -> Result<bool, BasicError> {
    let mut has_columns = false;
    let read = reader.with_same_encoding().for_each_row(path, |row| {
        has_columns = row.columns.keys().any(|name| name != "text");
        Ok(Next::Stop)
    });
    match read {
        // A file without a first row, such as an empty one, is left out with a warning.
        Ok(_) | Err(BasicError::Input(_)) => Ok(has_columns),
        Err(error) => Err(error),
    }
}

/// Returns the folder that a table stands for, which is its name for the user.
pub(super) fn folder_of(table: &str) -> String {
    table.strip_suffix(TABLE).filter(|folder| !folder.is_empty()).unwrap_or("./").to_owned()
}

impl<'a, F: DataFolder> ClassFolders<'a, F> {
    pub(super) fn new(whole: &'a mut F, listing: ImageListing, written: &'a Path) -> Self {
        let names = listing.tables.keys().cloned().collect();
        Self { whole, listing, names, with_boxes: None, written }
    }

    /// Returns warnings of guesses and of files that give no row. Unknown formats count only in the
    /// `chosen` tables, or in classes that have no table.
    pub(super) fn warnings(&self, chosen: &[String]) -> Vec<String> {
        let ImageListing { tables, uncaptioned, texts, .. } = &self.listing;
        let unknown = self.whole.names().iter().map(String::as_str).filter(|name| {
            let (table, class) = self.listing.table_and_class(name);
            chosen.contains(&table) || (class.is_some() && !tables.contains_key(&table))
        });
        let of_images = uncaptioned.first().map(|first| {
            format!(
                "images without a caption are left out ({}; first: {first}); give each a .txt file \
                 with its name",
                uncaptioned.len()
            )
        });
        let of_texts = texts.first().map(|first| {
            format!(
                "its images are the rows, and other text files are left out ({}; first: {first}); to \
                 read these instead, name them, as in FOLDER/*.txt",
                texts.len()
            )
        });
        let of_class = chosen.iter().find_map(|it| self.listing.guessed_class(it)).map(|folder| {
            format!(
                "`{folder}` is read as a class, like the folders beside it; if it is a split, name \
                 FOLDER/{folder} as the data"
            )
        });
        let of_boxes = self.with_boxes.as_ref().map(|first| {
            format!(
                "its text files are read as captions, but {first} has only numbers, like YOLO's \
                 boxes; to learn other answers, write rows with `image`, `question` and `answer`"
            )
        });
        [skipped_warning(unknown), of_images, of_texts, of_class, of_boxes]
            .into_iter()
            .flatten()
            .collect()
    }
}

/// Returns a warning of those files that are neither images, nor hidden, nor about the images.
fn skipped_warning<'a>(names: impl Iterator<Item = &'a str>) -> Option<String> {
    let (mut count, mut first, mut endings) = (0_usize, None, BTreeSet::new());
    for name in names.filter(|it| is_visible(it) && !is_image_file(it) && !is_data_file(it)) {
        let file = name.rsplit('/').next().unwrap_or(name).to_ascii_lowercase();
        if NO_IMAGES.iter().any(|start| file.starts_with(*start)) {
            continue;
        }
        count += 1;
        first = first.or(Some(name));
        let ending = file.rsplit_once('.').map(|(_, ending)| format!(".{ending}"));
        endings.insert(ending.unwrap_or_else(|| "none".to_owned()));
    }
    let first = first?;
    let endings = Vec::from_iter(endings.into_iter().take(ENDINGS_MAX)).join(", ");
    let files = if count == 1 { "file is" } else { "files are" };
    Some(format!(
        "{count} {files} left out because of the extension ({endings}; first: {first}); convert \
         images to {}, name a file of rows as the data, and move other files away",
        format_names()
    ))
}

impl<F: DataFolder> DataFolder for ClassFolders<'_, F> {
    type Error = F::Error;

    fn names(&self) -> &[String] {
        &self.names
    }

    fn path(&mut self, name: &str) -> Result<PathBuf, F::Error> {
        let written = self.written;
        let io = |error| BasicError::io(written, error);
        let mut lines = String::new();
        for image in self.listing.tables.get(name).into_iter().flatten() {
            let path = std::path::absolute(self.whole.path(image)?).map_err(io)?;
            let root = path.ancestors().nth(image.split('/').count()).unwrap_or(&path);
            let cell = json!({"path": image, FOLDER: root.to_string_lossy()});
            let mut row = json!({"image": cell, PLACE_KEY: image});
            if let (_, Some(class)) = self.listing.table_and_class(image) {
                row["label"] = class.into();
            }
            if let Some(caption) = self.listing.captions.get(image) {
                let text = file::read_text(&self.whole.path(caption)?, ROW_BYTES_MAX)?;
                let text = text.trim();
                if self.with_boxes.is_none() && has_boxes(text) {
                    self.with_boxes = Some(caption.clone());
                }
                row["caption"] = text.replace("\r\n", "\n").into();
            }
            lines += &format!("{row}\n");
        }
        let hash = blake3::hash(lines.as_bytes()).to_hex();
        let path = written.join(image_folder_rows(&hash[..32]));
        std::fs::create_dir_all(written).map_err(io)?;
        let mut file = tempfile::NamedTempFile::new_in(written).map_err(io)?;
        file.write_all(lines.as_bytes()).map_err(io)?;
        file.persist(&path).map_err(|error| io(error.error))?;
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_unknown_formats_are_counted() {
        let quiet = ["a/1.PNG", "a/.DS_Store", "a/Thumbs.db", "README.md", "metadata.csv"];
        assert_eq!(skipped_warning(quiet.into_iter()), None);
        let all = quiet.into_iter().chain(["a/2.pgm", "b/3.JP2", "b/4.pgm"]);
        let warning = skipped_warning(all).unwrap();
        assert!(warning.contains("name a file of rows as the data"), "{warning}");
        assert!(warning.starts_with("3 files are left out"), "{warning}");
        assert!(warning.contains("(.jp2, .pgm; first: a/2.pgm)"), "{warning}");
    }
}
