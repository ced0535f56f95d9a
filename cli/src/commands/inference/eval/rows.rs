//! The rows of `--data` or of a stage. They are found before any model, so that a wrong name is reported first.

use std::path::{Path, PathBuf};

use fleetune_data::rows::options::{FileOptions, plain_text_in};
use fleetune_data::rows::running_text::PlainText;

use crate::Failure;
use crate::context::Context;
use crate::recipe::{DataSets, slices_folder};

pub(super) struct Rows {
    name: PathBuf,
    sets: DataSets,
    options: FileOptions,
    /// File with the rows, as a model without a layout reads them.
    pub(super) file: PathBuf,
    /// Present if they come from files of plain text.
    pub(super) text: Option<PlainText>,
}

impl Rows {
    pub(super) async fn find(
        context: &Context,
        (folder, name): (&Path, &Path),
        options: FileOptions,
    ) -> Result<Self, Failure> {
        let mut sets = DataSets::new(folder, context.output);
        Box::pin(sets.fetch(context, &name.to_string_lossy())).await?;
        let file = sets.held_out(name, &options)?;
        let text = sets.copied_text().or(plain_text_in(&file, &options)?);
        Ok(Self { name: name.to_owned(), sets, options, file, text })
    }

    /// Returns the file for the options of a model. They decide what a copy has as images and as rows of text.
    pub(super) fn file_for(&self, options: &FileOptions) -> Result<PathBuf, Failure> {
        if *options == self.options || !self.file.starts_with(slices_folder()) {
            return Ok(self.file.clone());
        }
        self.sets.held_out(&self.name, options)
    }
}
