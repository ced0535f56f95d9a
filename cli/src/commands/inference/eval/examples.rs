//! Training rows from which the examples of `--num-fewshot` are drawn.

use std::path::{Path, PathBuf};

use fleetune_data::rows::options::{FileOptions, MarkedSplits};
use fleetune_shared::Recipe;

use crate::Failure;
use crate::context::Context;
use crate::recipe::DataSets;

/// Data sets with their split, as a recipe or `--fewshot-data` names them.
pub(super) struct TrainingSets {
    /// Folder that the names are relative to.
    folder: PathBuf,
    names: Vec<String>,
    config: Option<String>,
    split: String,
    options: FileOptions,
}

impl TrainingSets {
    pub(super) fn named((folder, name): (&Path, &str), options: FileOptions) -> Self {
        Self {
            folder: folder.into(),
            names: vec![name.into()],
            config: None,
            split: "train".into(),
            options,
        }
    }

    pub(super) fn of_recipe(recipe: &Recipe, folder: &Path) -> Self {
        let data = &recipe.data;
        let (names, config, split) = (data.paths.clone(), data.config.clone(), data.split.clone());
        Self {
            folder: folder.into(),
            names,
            config,
            split,
            // An evaluation is new work, also with the recipe of an old job.
            options: FileOptions {
                marked_splits: MarkedSplits::Separated,
                ..FileOptions::of(recipe.keys()).without_guess()
            },
        }
    }

    /// Returns the files of the sets and how they are read, after any download from the hub.
    pub(super) async fn files(
        self,
        context: &Context,
    ) -> Result<(Vec<PathBuf>, FileOptions), Failure> {
        let (mut sets, mut files) = (DataSets::new(&self.folder, context.output), Vec::new());
        for name in &self.names {
            Box::pin(sets.fetch(context, name)).await?;
            files.extend(sets.training(
                name,
                (self.config.as_deref(), &self.split),
                &self.options,
            )?);
        }
        Ok((files, self.options))
    }
}
