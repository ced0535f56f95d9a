//! Rows that the names of a folder's files imply: each image with its caption file, or with the class
//! that its folder names. They form tables, whose paths name their splits.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use fleetune_images::formats::is_image_file;

use super::formats::is_data_file;
use super::splits::{is_split_name, is_visible};

/// File name of each table.
pub(super) const TABLE: &str = "images.jsonl";

/// The visible files of a folder with images, by their use.
#[derive(Debug, Default)]
pub(super) struct ImageListing {
    /// Names of the images of each table.
    pub(super) tables: BTreeMap<String, Vec<String>>,
    /// Caption file of each image; empty unless at least half of them have one.
    pub(super) captions: HashMap<String, String>,
    /// Images that are in no table, because they lack a caption file.
    pub(super) uncaptioned: Vec<String>,
    /// Text files that are neither captions nor notes such as a licence.
    pub(super) texts: Vec<String>,
    /// Folders whose subfolders are classes, even one with the name of a split.
    of_classes: HashSet<String>,
}

impl ImageListing {
    /// Returns `None` for a folder without images, or with files of rows other than text files.
    /// The folders of the splits that a user has `asked` for are no classes.
    pub(super) fn of(names: &[String], asked: &str) -> Option<Self> {
        let visible = names.iter().map(String::as_str).filter(|name| is_visible(name));
        let images = Vec::from_iter(visible.clone().filter(|name| is_image_file(name)));
        let captions = captions_of(&images, visible.clone());
        // Downloaders put a JSON file beside each image and its caption.
        let stems: HashSet<&str> =
            images.iter().filter(|_| !captions.is_empty()).map(|it| stem(it)).collect();
        let others = visible.filter(|it| is_data_file(it) && !stems.contains(stem(it)));
        let texts = Vec::from_iter(others.filter(|it| !is_note(it)).map(str::to_owned));
        if images.is_empty() || !texts.iter().all(|name| has_extension(name, "txt")) {
            return None;
        }
        let of_classes = parents_of_classes(&images, asked);
        let mut listing = Self { captions, texts, of_classes, ..Self::default() };
        for image in images {
            if listing.captions.is_empty() || listing.captions.contains_key(image) {
                let (table, _) = listing.table_and_class(image);
                listing.tables.entry(table).or_default().push(image.to_owned());
            } else {
                listing.uncaptioned.push(image.to_owned());
            }
        }
        Some(listing)
    }

    /// Returns the number of images in the tables.
    pub(super) fn rows(&self) -> usize {
        self.tables.values().map(Vec::len).sum()
    }

    /// Returns whether the folder can also be read as a corpus of text files.
    pub(super) fn has_text(&self) -> bool {
        !self.texts.is_empty() || !self.captions.is_empty()
    }

    /// Returns a folder of `table` that is taken for a class only because of the folders beside it.
    pub(super) fn guessed_class(&self, table: &str) -> Option<&str> {
        let images = self.tables.get(table).filter(|_| !table.split('/').any(is_split_name))?;
        let image =
            images.iter().find(|it| self.table_and_class(it).1.is_some_and(is_split_name))?;
        Some(parent_and_name(image).0)
    }

    /// Returns whether the images are the data, and not the figures of a corpus: beside text files, they
    /// must be more, and have captions or several classes.
    pub(super) fn is_data(&self) -> bool {
        let has_classes = |images: &Vec<String>| {
            let classes = images.iter().filter_map(|it| self.table_and_class(it).1);
            BTreeSet::from_iter(classes).len() > 1
        };
        self.texts.is_empty()
            || (self.rows() > self.texts.len()
                && (!self.captions.is_empty() || self.tables.values().any(has_classes)))
    }

    /// Returns the name of a file's table, and its class unless its folder is that of a split. Images
    /// with captions have no classes.
    pub(super) fn table_and_class<'a>(&self, name: &'a str) -> (String, Option<&'a str>) {
        let mut folders = Vec::from_iter(name.split('/'));
        folders.pop();
        let class = if self.captions.is_empty() {
            let is_class = folders.iter().rev().skip(1).any(|folder| is_split_name(folder))
                || self.of_classes.contains(parent_and_name(parent_and_name(name).0).0);
            folders.pop_if(|last| is_class || !is_split_name(last))
        } else {
            let last_split = folders.iter().rposition(|folder| mentions_split(folder));
            folders.truncate(last_split.map_or(0, |at| at + 1));
            None
        };
        folders.push(TABLE);
        (folders.join("/"), class)
    }
}

/// Returns the caption file of each image that has one, if several and at least half of them do.
fn captions_of<'a>(
    images: &[&str],
    names: impl Iterator<Item = &'a str>,
) -> HashMap<String, String> {
    let files: HashMap<&str, &str> =
        names.filter(|name| has_extension(name, "txt")).map(|name| (stem(name), name)).collect();
    let pairs = images.iter().filter_map(|image| Some((*image, *files.get(stem(image))?)));
    let pairs: HashMap<String, String> =
        pairs.map(|(image, file)| (image.to_owned(), file.to_owned())).collect();
    if pairs.len() > 1 && 2 * pairs.len() >= images.len() { pairs } else { HashMap::new() }
}

/// Returns the folders in which at most half of the subfolders with images mention a split, and none
/// is `asked` for. `train` is also asked for by default, so it does not count.
fn parents_of_classes(images: &[&str], asked: &str) -> HashSet<String> {
    let folders = BTreeSet::from_iter(images.iter().map(|image| parent_and_name(image).0));
    let mut of_splits = HashSet::new();
    let mut balances: HashMap<&str, i64> = HashMap::new();
    for (parent, name) in folders.into_iter().filter(|it| !it.is_empty()).map(parent_and_name) {
        *balances.entry(parent).or_default() += if mentions_split(name) { -1 } else { 1 };
        if name != "train" && is_split_name(name) && asked.contains(name) {
            of_splits.insert(parent);
        }
    }
    balances.retain(|parent, _| !of_splits.contains(parent));
    balances.into_iter().filter(|(_, it)| *it >= 0).map(|(parent, _)| parent.to_owned()).collect()
}

fn mentions_split(folder: &str) -> bool {
    folder.split(|c: char| !c.is_alphabetic()).any(is_split_name)
}

fn is_note(name: &str) -> bool {
    let name = parent_and_name(name).1.to_ascii_lowercase();
    has_extension(&name, "txt") && (name.starts_with("licen") || name.starts_with("readme"))
}

fn parent_and_name(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

fn stem(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(stem, _)| stem)
}

fn has_extension(name: &str, wanted: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, own)| own.eq_ignore_ascii_case(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(names: &str) -> Option<ImageListing> {
        ImageListing::of(&Vec::from_iter(names.split(' ').map(str::to_owned)), "train")
    }

    #[test]
    fn a_split_that_is_asked_for_is_no_class() {
        let names = ["test/1.png", "extra/1.png"].map(String::from);
        let class = |asked| ImageListing::of(&names, asked).unwrap().table_and_class(&names[0]).1;
        assert_eq!(["train", "test[:1]"].map(class), [Some("test"), None]);
    }

    #[test]
    fn the_last_folder_is_the_class_unless_it_is_among_splits() {
        for (names, folder, class) in [
            ("1.png", "", None),
            ("cat/1.png", "", Some("cat")),
            ("test/1.png logo.png", "test/", None),
            ("data/train/cat/1.png", "data/train/", Some("cat")),
            ("train/test/1.png", "train/", Some("test")),
            ("train/1.png bus/1.png car/1.png", "", Some("train")),
            ("a/valid/1.png a/invalid/1.png", "a/", Some("valid")),
            ("train/1.png test1/1.png", "train/", None),
            ("train/1.png test/1.png extra/1.png", "train/", None),
            ("test/1.png train/cat/1.png train/dog/1.png", "test/", None),
            ("val2/a/1.png val2/a/1.txt b/1.png b/1.txt", "val2/", None),
        ] {
            let found = listing(names).unwrap().table_and_class(names.split(' ').next().unwrap());
            assert_eq!(found, (format!("{folder}{TABLE}"), class), "{names}");
        }
    }

    #[test]
    fn a_corpus_with_figures_stays_text() {
        for (names, is_data) in [
            ("1.png LICENSE.txt", true),
            ("cat/1.png dog/1.png classes.txt", true),
            ("1.png 1.txt 1.json 2.png 2.TXT 2.json", true),
            ("1.png 1.txt 2.png 2.txt metadata.csv", false),
            ("book.png book.txt", false),
            ("figures/1.png figures/2.png train.txt", false),
            ("a/1.png b/1.png a.txt b.txt", false),
        ] {
            assert_eq!(listing(names).is_some_and(|it| it.is_data()), is_data, "{names}");
        }
    }
}
