//! Options that say how files are written.

use std::path::Path;

use fleetune_spec::Recipe;
use fleetune_spec::recipe::sample_by::SampleBy;
use fleetune_spec::recipe::{DataSettings, FinetuningTask, RecipeKeys, RowLayout};

use super::image_columns::ImageColumns;
use super::running_text::PlainText;
use super::{Next, RowFiles, may_be_plain_text, stored};
use crate::Result;

/// Options for reading files. What they leave open is detected for each file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FileOptions {
    /// Name of the character encoding of text files.
    pub encoding: Option<String>,
    /// Whether the encoding is guessed from the bytes, as in work that a release up to 0.8.0 began.
    pub guesses_encoding: bool,
    /// Treatment of the rows that a column or a name such as `testset.csv` holds out.
    pub marked_splits: MarkedSplits,
    /// Whether quotation marks enclose the cells of CSV files.
    pub quoting: Option<bool>,
    /// Whether a table that clearly quotes no cells is still read with quoting if it can be, as in work that
    /// a release up to 0.8.0 began.
    pub keeps_joined_rows: bool,
    /// Part of a file of plain text that is a row.
    pub sample_by: Option<SampleBy>,
    /// Columns with images.
    pub images: ImageColumns,
    /// Folder that the paths of images are relative to: absolute, or relative to the file of the rows.
    pub image_folder: Option<String>,
}

/// Treatment of the splits within what `datasets` reads as one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MarkedSplits {
    /// They are splits like any other.
    #[default]
    Separated,
    /// They stay in `train`, because a generation that names no split answers all rows.
    Ignored,
    /// They stay in `train`, as in work that a release up to 0.8.0 began.
    Joined,
    /// They are refused, because the recipe of such work would train on them.
    Refused,
}

impl FileOptions {
    /// Returns the options of a recipe.
    #[must_use]
    pub fn of(keys: &RecipeKeys) -> Self {
        Self {
            encoding: keys.dataset_encoding.clone(),
            guesses_encoding: keys.guesses_encoding(),
            marked_splits: match answers_all_rows(keys) {
                true => MarkedSplits::Ignored,
                false => keys.default_since(2, MarkedSplits::Separated, MarkedSplits::Joined),
            },
            quoting: keys.dataset_quoting,
            keeps_joined_rows: keys.keeps_joined_rows(),
            sample_by: keys.sample_by,
            images: ImageColumns::of_keys(keys),
            image_folder: keys.image_folder.clone(),
        }
    }

    /// Returns those that `settings` hold.
    pub(crate) fn of_settings(settings: &DataSettings) -> Self {
        Self { encoding: settings.encoding.clone(), ..Self::default() }
    }

    /// Returns those of a validated recipe, whose `data` a program may have changed.
    pub(crate) fn of_recipe(recipe: &Recipe) -> Self {
        Self { encoding: recipe.data.encoding.clone(), ..Self::of(recipe.keys()) }
    }

    /// Returns them for rows that a layout reads, which can be an inherited one.
    #[must_use]
    pub fn for_layout(&self, layout: &RowLayout) -> Self {
        Self { images: ImageColumns::of(layout), ..self.clone() }
    }

    /// Returns whether the rows are documents that `settings` split. Their blocks are then held out
    /// and mixed, since a book is a single row.
    #[must_use]
    pub fn reads_blocks(&self, settings: &DataSettings) -> bool {
        self.sample_by == Some(SampleBy::Document)
            && settings.packing.splits()
            && settings.stratify_by.is_none()
    }

    /// Returns the options of new work, without the guess of encodings. They refuse the test rows that stored
    /// work would join.
    #[must_use]
    pub fn without_guess(&self) -> Self {
        let marked_splits = match self.marked_splits {
            MarkedSplits::Joined => MarkedSplits::Refused,
            other => other,
        };
        Self { guesses_encoding: false, marked_splits, ..self.clone() }
    }

    /// Checks a new file for work that guesses encodings, so that only stored files get the guess.
    ///
    /// # Errors
    /// The errors of a reader without the guess, if the guess would apply to the file.
    pub fn refuse_guess(&self, path: &Path) -> Result<()> {
        if self.encoding.is_none() && stored::encoding::guess(path)?.is_some() {
            // The reader accepts a file whose first bytes show its encoding.
            self.without_guess().reader()?.for_each_row(path, |_| Ok(Next::Row))?;
        }
        Ok(())
    }

    /// Returns a reader that applies them.
    ///
    /// # Errors
    /// As [`RowFiles::new`].
    pub fn reader(&self) -> Result<RowFiles> {
        let images = Some(self.images.clone());
        Ok(RowFiles {
            guesses_encoding: self.guesses_encoding,
            marked_splits: self.marked_splits,
            quoting: self.quoting,
            keeps_joined_rows: self.keeps_joined_rows,
            sample_by: self.sample_by,
            images,
            image_folder: self.image_folder.as_deref().map(with_home),
            ..RowFiles::new(self.encoding.as_deref())?
        })
    }
}

/// Returns whether a recipe generates answers, and names no split of its data.
fn answers_all_rows(keys: &RecipeKeys) -> bool {
    let mut names = keys.dataset_name.iter().flat_map(|names| names.to_vec());
    keys.task == Some(FinetuningTask::Generate)
        && keys.dataset_split.is_none()
        && !names.any(|name| name.contains('#'))
}

/// Replaces a leading `~` of a path by the home folder.
fn with_home(path: &str) -> String {
    match Path::new(path).strip_prefix("~").ok().zip(std::env::home_dir()) {
        Some((rest, home)) => home.join(rest).to_string_lossy().into_owned(),
        None => path.to_owned(),
    }
}

/// Returns how `reader` has read plain text, if it has met any.
#[must_use]
pub fn plain_text_of(reader: &RowFiles) -> Option<&PlainText> {
    reader.plain_text.as_ref()
}

/// Returns how `options` read a file, if it is plain text.
///
/// # Errors
/// If its first row cannot be read.
pub fn plain_text_in(path: &Path, options: &FileOptions) -> Result<Option<PlainText>> {
    let mut reader = options.reader()?;
    if may_be_plain_text(path) {
        reader.for_each_row(path, |_| Ok(Next::Stop))?;
    }
    Ok(reader.plain_text)
}
