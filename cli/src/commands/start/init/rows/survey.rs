//! First pass over the data, and the keys that say how its files are read.

use std::path::{Path, PathBuf};

use fleetune_data::rows::options::{FileOptions, plain_text_of};
use fleetune_data::rows::running_text::PlainText;
use fleetune_data::sources::image_search::image_folders_of;
use fleetune_data::{Next, RowFiles};
use fleetune_shared::Recipe;
use fleetune_shared::recipe::{FinetuningTask, Prompting, RecipeKeys, RowLayout};

use super::super::draft::Draft;
use super::super::images::ImageUse;
use super::super::question::Question;
use super::super::table::Table;
use super::super::{raw_data, readings};
use super::COUNTED_MAX;
use super::layout::tower;
use crate::Failure;
use crate::output::{Output, Progress};
use crate::recipe::{RecipeOnDisk, ResolvedRecipe};

/// The training files, as the draft reads them.
pub(super) struct Survey {
    pub(super) table: Table,
    /// The draft before any column has a role.
    pub(super) recipe: Recipe,
    pub(super) prompting: Prompting,
    pub(super) plain_text: Option<PlainText>,
    pub(super) image_use: ImageUse,
    /// Advice for images that lie beside the rows, if the model could see them.
    pub(super) image_remedy: Option<String>,
    /// Present if the folder of the images is uncertain.
    pub(super) open_folder: Option<Question>,
}

impl Survey {
    /// Surveys the training files, which the user has named as `data`. Also returns their reader, which has notes.
    pub(super) fn of(
        draft: &mut Draft,
        disk: &RecipeOnDisk,
        planned: &ResolvedRecipe,
        data: &Path,
        output: &Output,
    ) -> Result<(Self, RowFiles), Failure> {
        let files = planned.data.sets.concat();
        let folders = describe_image_folder(draft, planned, &files)?;
        let open_folder = readings::of_image_folder(&folders);
        let mut recipe = draft.recipe()?;
        let mut prompting = planned.prompting(Prompting::default())?;
        let mut reader = FileOptions::of(recipe.keys()).for_layout(&prompting.layout).reader()?;
        let most = recipe.data.rows_max.map_or(COUNTED_MAX, |most| most.min(COUNTED_MAX));
        let image_remedy = match raw_data::image_remedy(data, &disk.data.listings)? {
            Some(remedy) if tower(planned)?.is_ok() => Some(remedy),
            _ => None,
        };
        let mut table =
            survey(&mut reader, &files, most, output).map_err(|it| match &image_remedy {
                Some(remedy) if !draft.is_given(&["image_folder"]) && folders.is_empty() => {
                    it.hint(remedy)
                }
                _ => it,
            })?;
        if is_running_text(draft, recipe.keys(), &reader) {
            if matches!(&table.columns[..], [text] if raw_data::text_doubt(text).is_none()) {
                draft.put("sample_by", "document", "learn across the ends of lines");
            } else {
                draft.put("sample_by", "line", "the lines look like records");
            }
            recipe = draft.recipe()?;
            reader = FileOptions::of(recipe.keys()).for_layout(&prompting.layout).reader()?;
            table = survey(&mut reader, &files, most, output)?;
        }
        let plain_text = plain_text_of(&reader).cloned();
        let given = recipe.keys();
        let may_guess = given.dataset_columns.is_none()
            && given.prompt_template.is_none()
            && given.init_adapter.is_none();
        let survey_by = |layout: &RowLayout| -> Result<Table, Failure> {
            reader = FileOptions::of(given).for_layout(layout).reader()?;
            survey(&mut reader, &files, most, output)
        };
        let image_use = ImageUse::of(
            &mut table,
            &mut prompting.layout,
            may_guess,
            || tower(planned),
            survey_by,
        )?;
        table.mark_split();

        let found =
            Self { table, recipe, prompting, plain_text, image_use, image_remedy, open_folder };
        Ok((found, reader))
    }
}

/// Returns whether the rows are the lines of a continuous text, and no key asks for another reading.
fn is_running_text(draft: &Draft, keys: &RecipeKeys, reader: &RowFiles) -> bool {
    plain_text_of(reader).is_some_and(|it| it.running.is_some())
        && !draft.is_given(&["sample_by"])
        && keys.packing != Some(false)
        && keys.task.unwrap_or_default() == FinetuningTask::Sft
        && keys.prompt_template.is_none()
}

/// Adds `image_folder` if a model that sees needs it. Returns all folders that have the images.
fn describe_image_folder(
    draft: &mut Draft,
    planned: &ResolvedRecipe,
    files: &[PathBuf],
) -> Result<Vec<String>, Failure> {
    let Some(file) = files.first() else { return Ok(Vec::new()) };
    // The configuration rules out a text model, while `tower` loads the tokenizer.
    if planned.spec.features.wrapper.is_none() || draft.is_given(&["image_folder"]) {
        return Ok(Vec::new());
    }
    let folders = image_folders_of(file, &FileOptions::of(draft.recipe()?.keys()))?;
    if folders.is_empty() || tower(planned)?.is_err() {
        return Ok(Vec::new());
    }
    draft.put("image_folder", folders[0].as_str(), "relative to the file of the rows");
    Ok(folders)
}

/// Surveys up to `most` rows of some files.
pub(super) fn survey(
    reader: &mut RowFiles,
    files: &[PathBuf],
    most: u64,
    output: &Output,
) -> Result<Table, Failure> {
    let mut table = Table::default();
    let mut progress = None;
    for file in files {
        let next = reader.for_each_row(file, |row| {
            table.add(row.columns);
            let rows = table.rows;
            if rows.is_multiple_of(20_000) {
                let begin = || Progress::steps(output, "counting rows");
                progress.get_or_insert_with(begin).at(rows, most, "at most");
            }
            Ok(if rows < most { Next::Row } else { Next::Stop })
        })?;
        if next == Next::Stop {
            break;
        }
    }
    Ok(table)
}
