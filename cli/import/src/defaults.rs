//! Keys that keep the meaning of a config where a recipe has another default than all other tools.

use std::path::Path;

use fleetune_data::rows::options::{FileOptions, plain_text_in};
use fleetune_data::{files_of, is_data_file};
use fleetune_shared::recipe::sample_by::SampleBy;
use fleetune_shared::recipe::{DataFormat, FinetuningTask, OneOrMany, RecipeKeys};

/// Writes the other tools' defaults into the recipe of a config in `folder`, if they can have an effect.
pub(super) fn write_out(recipe: &mut RecipeKeys, folder: &Path) {
    if recipe.loads_best_model() {
        recipe.load_best_model_at_end.get_or_insert(false);
    }
    if recipe.test_split_size.is_some() {
        recipe.split_seed = recipe.split_seed.or(recipe.seed);
    }
    let is_sampled = matches!(recipe.task, Some(FinetuningTask::Grpo | FinetuningTask::Rloo));
    if is_sampled && recipe.lora_dropout.is_some_and(|it| it > 0.0) {
        recipe.disable_dropout.get_or_insert(false);
    }
    let names = recipe.dataset_name.as_ref().map(OneOrMany::to_vec).unwrap_or_default();
    let is_text = recipe.dataset_format == Some(DataFormat::Text);
    if names.iter().any(|name| may_have_lines(folder, name, is_text)) {
        recipe.sample_by.get_or_insert(SampleBy::Line);
    }
}

/// Returns whether a data set may be files of plain text, whose lines `datasets` reads as rows. The
/// command that trains reports files that cannot be read.
fn may_have_lines(folder: &Path, name: &str, is_text: bool) -> bool {
    let has_lines = |file: &Path| plain_text_in(file, &FileOptions::default());
    match files_of(&folder.join(name), None, "train") {
        Ok(files) if files.first().is_some_and(|file| file.exists()) => {
            !matches!(has_lines(&files[0]), Ok(None))
        }
        _ => name.contains(".txt") || is_text && !is_data_file(name),
    }
}
