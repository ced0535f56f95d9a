//! Selection of the files of a data set: a file, a pattern, a folder, or a repository of the hub.
//! Splits are those that `load_dataset` of Hugging Face's `datasets` 5 finds, and those of `marks`.
//!
//! ```text
//!   names ─▶ card's `configs` │ `save_to_disk` │ words in paths ─▶ Splits
//!   "train[:10%]+test" ─▶ parts ─▶ their files ─▶ slices cut out ─▶ Selection
//! ```

mod card;
pub mod class_folders;
mod class_names;
pub(crate) mod folder;
pub mod formats;
pub mod image_check;
mod image_listing;
pub mod image_search;
pub mod images;
pub mod layout;
mod marks;
mod saved;
mod slice;
pub(crate) mod split_spec;
mod splits;
mod stored;
mod subset;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use fleetune_images::formats::is_image_file;

use class_folders::{ClassFolders, Content, folder_of};
pub use class_names::{ClassNames, class_names};
pub use folder::{DataFolder, LocalFolder};
pub use formats::is_data_file;
use formats::is_markdown;
use marks::SplitColumn;
pub use marks::refuse_marked_splits;
pub use slice::joined;
pub(crate) use slice::recoded;
pub use split_spec::SplitSpec;
use splits::Splits;
pub use stored::released_files;
pub use subset::Subset;

use crate::format::checks::splits::split_named;
use crate::rows::RowFiles;
use crate::rows::options::MarkedSplits;
use crate::{BasicError, Result};

/// Rows of a data set that are asked for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Wanted {
    /// A split with slices and sums, as [`SplitSpec`] reads it.
    Split(String),
    /// The split that is meant for evaluation, beside this training split.
    HeldOut { training: String },
    /// The test split, or else another held-out one. A validation split may have chosen the weights.
    Test,
}

impl Wanted {
    /// Returns the split that is named. The selection refuses a malformed one.
    fn spec(&self) -> Option<SplitSpec> {
        let Self::Split(text) = self else { return None };
        SplitSpec::parse(text).ok()
    }

    /// Returns whether only `all` and its slices are named, so that no mark of a split matters.
    fn is_all(&self) -> bool {
        self.spec().is_some_and(|spec| spec.parts.iter().all(|part| part.split == "all"))
    }

    /// See [`SplitSpec::training_end`].
    fn training_end(&self) -> Option<u64> {
        self.spec()?.training_end()
    }
}

/// Request for rows of a data set.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// Name of the data set in messages.
    pub title: &'a str,
    /// Configuration of the data set's card, or a subfolder.
    pub config: Option<&'a str>,
    pub wanted: &'a Wanted,
    /// Folder for the rows of slices.
    pub slices: &'a Path,
}

/// Files of a data set that hold the wanted rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Files to read, in order. A file that a slice cuts is replaced by one with those rows.
    pub files: Vec<PathBuf>,
    /// The split as it was understood.
    pub split: String,
    /// Names of the data set's files that have the rows, or of its folders of images.
    pub chosen: Vec<String>,
    /// Names of its other files of rows.
    pub left_out: Vec<String>,
    /// Whether held-out rows were wanted, and the data set has no split for them.
    pub lacks_held_out: bool,
    /// Warnings for the user.
    pub notes: Vec<String>,
}

/// Chooses the files of a data set, and fetches only those.
///
/// # Errors
/// Those of `folder`; if the configuration or split does not exist; if a slice has no row.
pub fn select<F: DataFolder>(folder: &mut F, request: &Request<'_>) -> Result<Selection, F::Error> {
    select_with(&mut RowFiles::default(), folder, request)
}

/// Chooses files like [`select`], and reads those of a slice with `reader`.
///
/// # Errors
/// As [`select`].
pub fn select_with<F: DataFolder>(
    reader: &mut RowFiles,
    folder: &mut F,
    request: &Request<'_>,
) -> Result<Selection, F::Error> {
    let split = match request.wanted {
        Wanted::Split(split) | Wanted::HeldOut { training: split } => split.as_str(),
        Wanted::Test => "train",
    };
    match Content::of(reader, folder, split)? {
        Content::Images(listing) => {
            let tables = &mut ClassFolders::new(folder, *listing, request.slices);
            let mut selection = select_tables(reader, tables, request, false)?;
            selection.notes.extend(tables.warnings(&selection.chosen));
            for name in selection.chosen.iter_mut().chain(&mut selection.left_out) {
                *name = folder_of(name);
            }
            Ok(selection)
        }
        Content::Files(warning) => {
            let mut selection = select_tables(reader, folder, request, true)?;
            selection.notes.extend(warning);
            Ok(selection)
        }
    }
}

/// Selects from the tables of a folder. Those that Fleetune writes for images have no column of splits.
fn select_tables<F: DataFolder>(
    reader: &mut RowFiles,
    folder: &mut F,
    request: &Request<'_>,
    may_have_split_column: bool,
) -> Result<Selection, F::Error> {
    let refuse = |why: String| BasicError::input(format!("{}: {why}", request.title));
    let mut selection = Selection::default();
    let fixed = match folder.is_one_split() {
        true => Some(Splits::whole(folder.names().to_vec())),
        false => saved::splits(folder, request.title)?,
    };
    let mut splits = if let Some(fixed) = fixed {
        // Held-out rows are often a file beside a data set with configurations.
        if request.config.is_some() && matches!(request.wanted, Wanted::Split(_)) {
            selection.notes.push(
                "this data set has no configurations, so `dataset_config` has no effect on it"
                    .into(),
            );
        }
        fixed
    } else {
        let configs = card::configs(folder, request.title)?;
        card::splits(&configs, folder.names(), request.config, &mut selection.notes)
            .map_err(refuse)?
    };
    let mut column = None;
    let is_joined = matches!(reader.marked_splits, MarkedSplits::Ignored | MarkedSplits::Joined);
    if !is_joined && !request.wanted.is_all() {
        let joined = (reader.marked_splits == MarkedSplits::Refused).then(|| splits.clone());
        splits.separate_held_out();
        if let Some(names) = splits.only_files().filter(|_| may_have_split_column) {
            column = SplitColumn::find(reader, folder, names, request.wanted.training_end())?;
        }
        if joined.is_some_and(|it| it != splits || column.is_some()) {
            let why = "a column or the names of its files mark rows for validation or test, which the \
                       recipe's `defaults_edition` takes for training rows; remove that key, or name \
                       the split `all`";
            return Err(refuse(why.into()).into());
        }
    }
    let splits = column.as_ref().map_or(splits, Splits::by_column);
    selection.split = match request.wanted {
        Wanted::Split(text) => text.clone(),
        Wanted::HeldOut { training } => {
            let training = SplitSpec::parse(training).map_err(refuse)?.parts.remove(0).split;
            let held_out = splits.held_out(&training);
            selection.lacks_held_out = held_out.is_none() && !folder.is_one_split();
            held_out.or_else(|| splits.only()).unwrap_or(training)
        }
        Wanted::Test => {
            let test = splits.test();
            selection.lacks_held_out = test.is_none() && !folder.is_one_split();
            test.or_else(|| splits.only()).unwrap_or_else(|| "train".into())
        }
    };
    let spec = SplitSpec::parse(&selection.split).map_err(refuse)?;
    splits.check_sum(&spec).map_err(refuse)?;
    let pictures = Vec::from_iter(folder.names().iter().filter(|it| is_image_file(it)).cloned());
    for part in &spec.parts {
        let names = splits.files(&part.split).map_err(refuse)?;
        let marked = column.as_ref().zip(split_named(&part.split));
        if let Some((column, split)) = marked {
            reader.note(column.note(request.title, split).to_string());
        }
        let mut fetch = |reader: &mut RowFiles, name: &str| -> Result<PathBuf, F::Error> {
            let path = images::fetch(reader, folder, name, &pictures)?;
            let Some((column, split)) = marked else { return Ok(path) };
            Ok(slice::filtered(
                reader,
                path,
                &|row| column.split_of(row) == Some(split),
                request.slices,
            )?)
        };
        for (name, path) in slice::cut(reader, &mut fetch, &names, part, request)? {
            selection.chosen.push(name);
            selection.files.push(path);
        }
    }
    if selection.files.is_empty() {
        return Err(refuse(format!("the slice `{}` has no row", selection.split)).into());
    }
    let chosen: BTreeSet<&String> = selection.chosen.iter().collect();
    let others = folder.names().iter().filter(|name| is_data_file(name) || is_markdown(name));
    let others = others.filter(|name| !chosen.contains(name));
    selection.left_out = others.cloned().collect();
    Ok(selection)
}

/// Returns the folder for slices where there is no cache folder.
#[must_use]
pub fn temporary_slices() -> PathBuf {
    std::env::temp_dir().join("fleetune-slices")
}

/// Returns the files of a path: the file itself, the files in a folder that belong to the split, or
/// the matches of a pattern with `*`, `?` or `[…]`. Slices are kept in the temporary folder.
///
/// # Errors
/// As [`LocalFolder::open`] and [`select`].
pub fn files_of(path: &Path, config: Option<&str>, split: &str) -> Result<Vec<PathBuf>> {
    let (title, wanted) = (path.to_string_lossy(), Wanted::Split(split.to_owned()));
    let slices = temporary_slices();
    let request = Request { title: &title, config, wanted: &wanted, slices: &slices };
    Ok(select(&mut LocalFolder::open(path)?, &request)?.files)
}
