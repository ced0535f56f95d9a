//! The rows of `--data` or of a stage. They are found before any model, so that a wrong name is reported first.

use std::path::{Path, PathBuf};

use fleetune_data::internal::FileOptions;
use fleetune_shared::recipe::RowLayout;

use crate::Failure;
use crate::context::Context;
use crate::recipe::{DataSets, slices_folder};

pub(super) struct Rows {
    name: PathBuf,
    sets: DataSets,
    options: FileOptions,
    /// File with the rows, as a model without a layout reads them.
    pub(super) file: PathBuf,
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
        Ok(Self { name: name.to_owned(), sets, options, file })
    }

    /// Returns the file for a model with this layout, which decides what a slice has as images.
    pub(super) fn file_for(&self, layout: &RowLayout) -> Result<PathBuf, Failure> {
        let options = self.options.for_layout(layout);
        if options == self.options || !self.file.starts_with(slices_folder()) {
            return Ok(self.file.clone());
        }
        self.sets.held_out(&self.name, &options)
    }
}
