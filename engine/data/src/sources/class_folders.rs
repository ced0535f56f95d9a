//! Folders of images without a table, as `imagefolder` of `datasets` reads them: the subfolder of an
//! image is its `label`. Each folder of classes gets a table of its own, so its path names its split.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};

use fleetune_images::internal::{format_names, is_image_file};
use fleetune_spec::internal::image_folder_rows;
use serde_json::json;

use super::folder::DataFolder;
use super::formats::is_data_file;
use super::splits::{is_split_name, is_visible};
use crate::BasicError;
use crate::rows::PLACE_KEY;
use crate::rows::image_columns::FOLDER;

const TABLE: &str = "images.jsonl";
/// Beginnings of the names of files that nobody expects to be rows, in lower case.
const NO_IMAGES: [&str; 5] = ["thumbs.db", "desktop.ini", "readme", "licen", "metadata."];
/// Most extensions in a warning.
const ENDINGS_MAX: usize = 10;

/// The tables of a folder of images. One is written when its path is asked for.
pub(super) struct ClassFolders<'a, F> {
    whole: &'a mut F,
    /// Names of the images of each table.
    tables: BTreeMap<String, Vec<String>>,
    names: Vec<String>,
    /// Folder for the tables.
    written: &'a Path,
}

/// Returns whether a folder has images, and no file of rows.
pub(super) fn has_only_images(names: &[String]) -> bool {
    let is_note = |name: &str| {
        let name = name.rsplit('/').next().unwrap_or(name).to_ascii_lowercase();
        name.ends_with(".txt") && (name.starts_with("licen") || name.starts_with("readme"))
    };
    let mut visible = names.iter().filter(|name| is_visible(name));
    visible.clone().any(|name| is_image_file(name))
        && !visible.any(|name| is_data_file(name) && !is_note(name))
}

/// Returns the name of an image's table, and its class unless its folder is that of a split.
fn table_and_class(image: &str) -> (String, Option<&str>) {
    let mut folders = Vec::from_iter(image.split('/'));
    folders.pop();
    let is_in_split = folders.iter().rev().skip(1).any(|folder| is_split_name(folder));
    let class = folders.pop_if(|last| is_in_split || !is_split_name(last));
    folders.push(TABLE);
    (folders.join("/"), class)
}

/// Returns the folder that a table stands for, which is its name for the user.
pub(super) fn folder_of(table: &str) -> String {
    table.strip_suffix(TABLE).filter(|folder| !folder.is_empty()).unwrap_or("./").to_owned()
}

impl<'a, F: DataFolder> ClassFolders<'a, F> {
    pub(super) fn new(whole: &'a mut F, written: &'a Path) -> Self {
        let mut tables: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for name in whole.names().iter().filter(|name| is_image_file(name) && is_visible(name)) {
            tables.entry(table_and_class(name).0).or_default().push(name.clone());
        }
        let names = tables.keys().cloned().collect();
        Self { whole, tables, names, written }
    }

    /// Returns a warning of the files that are no images, in the `chosen` tables or in classes that
    /// have no table.
    pub(super) fn skipped(&self, chosen: &[String]) -> Option<String> {
        skipped_warning(self.whole.names().iter().map(String::as_str).filter(|name| {
            let (table, class) = table_and_class(name);
            chosen.contains(&table) || (class.is_some() && !self.tables.contains_key(&table))
        }))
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
         images to {}, and move other files away",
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
        for image in self.tables.get(name).into_iter().flatten() {
            let path = std::path::absolute(self.whole.path(image)?).map_err(io)?;
            let root = path.ancestors().nth(image.split('/').count()).unwrap_or(&path);
            let cell = json!({"path": image, FOLDER: root.to_string_lossy()});
            let mut row = json!({"image": cell, PLACE_KEY: image});
            if let (_, Some(class)) = table_and_class(image) {
                row["label"] = class.into();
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
        assert!(warning.starts_with("3 files are left out"), "{warning}");
        assert!(warning.contains("(.jp2, .pgm; first: a/2.pgm)"), "{warning}");
    }

    #[test]
    fn the_last_folder_is_the_class_unless_it_is_the_split() {
        for (image, table, class) in [
            ("1.png", "images.jsonl", None),
            ("cat/1.png", "images.jsonl", Some("cat")),
            ("test/1.png", "test/images.jsonl", None),
            ("data/train/cat/1.png", "data/train/images.jsonl", Some("cat")),
            ("train/test/1.png", "train/images.jsonl", Some("test")),
        ] {
            assert_eq!(table_and_class(image), (table.to_owned(), class));
        }
    }
}
