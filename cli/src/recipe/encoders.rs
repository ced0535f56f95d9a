//! Text encoders among rewards and scorers: their download, and their files as inputs of a job.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use fleetune_hub::model::{download_encoder, encoder_file_sizes};
use fleetune_model::encoder::Encoder;
use fleetune_model::encoder::files::encoder_files;
use fleetune_shared::inputs::{encoder_folder, memory_of_encoder_files};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::settings::encoder_score::EncoderScore;
use fleetune_shared::recipe::settings::scorer::{HasScorers, encoder_names};
use fleetune_shared::{ByteSize, InputRole, Recipe};
use fleetune_train::encoder_folders::EncoderFolders;
use fleetune_train::tasks::EvalOptions;
use fleetune_train::tasks::options::{encoders_of, set_encoders};
use serde_json::Value;

use super::folders::{is_there, path_in};
use super::inputs::InputFile;
use super::names::name_on_hub;
use crate::Failure;
use crate::hub::with_hub;
use crate::output::{Output, sanitize_line};

/// Returns the names of the encoders of a recipe and of its sweep.
pub(super) fn names(file: &RecipeKeys) -> BTreeSet<String> {
    let swept = ["rewards", "scorers"].into_iter().filter_map(|key| file.swept(key)?.choices());
    let lists = swept.flatten().filter_map(Value::as_array).chain(&file.rewards);
    let entries = lists.chain(&file.scorers).flatten();
    entries.filter_map(EncoderScore::name_in).map(str::to_owned).collect()
}

/// Returns the folder of an encoder whose name is relative to `folder`. Downloads one of the hub.
pub(super) fn fetch(output: &Output, folder: &Path, name: &str) -> Result<PathBuf, Failure> {
    if let Some(name) = name_on_hub(folder, name) {
        return with_hub(output, |hub, shown| {
            download_encoder(hub, &name, &Encoder::check_config, shown)
        });
    }
    let path = path_in(folder, name);
    if !is_there(&path) {
        return Err(Failure::new("input", sanitize_line(&format!("there is no encoder `{name}`")))
            .hint("name a folder relative to the recipe's, or a model of the hub as ORG/NAME"));
    }
    Ok(path)
}

/// Returns the host memory of the encoders of a recipe in `folder`. Downloads no weights.
pub(crate) fn memory_of_encoders(
    output: &Output,
    folder: &Path,
    recipe: &Recipe,
) -> Result<ByteSize, Failure> {
    let mut sizes = Vec::new();
    for name in encoder_names(recipe.all_scorers()) {
        if let Some(name) = name_on_hub(folder, name) {
            sizes.extend(with_hub(output, |hub, shown| encoder_file_sizes(hub, &name, shown))?);
        } else {
            for path in encoder_files(&fetch(output, folder, name)?)? {
                sizes.push(path.metadata().map_err(|error| Failure::io(&path, &error))?.len());
            }
        }
    }
    Ok(memory_of_encoder_files(sizes))
}

/// Gives an evaluation the folders of its encoders, after any download.
pub(crate) fn fetch_encoders(options: &mut EvalOptions, output: &Output) -> Result<(), Failure> {
    let mut folders = EncoderFolders::new();
    for name in encoder_names(options.all_scorers()) {
        folders.insert(name.to_owned(), fetch(output, &options.reward_folder, name)?);
    }
    Ok(set_encoders(options, folders)?)
}

/// Returns the files of the encoders that [`fetch_encoders`] has found.
pub(crate) fn encoder_inputs(options: &EvalOptions) -> Result<Vec<InputFile>, Failure> {
    let mut files = Vec::new();
    for (name, folder) in encoders_of(options) {
        files.extend(inputs(name, folder)?);
    }
    Ok(files)
}

/// Returns the files in `folder` of the encoder that a recipe calls `name`.
pub(super) fn inputs(name: &str, folder: &Path) -> Result<Vec<InputFile>, Failure> {
    let input = |path: PathBuf| {
        let file = path.strip_prefix(folder).unwrap_or(&path).display();
        let name = format!("{}/{file}", encoder_folder(name));
        InputFile::new(InputRole::Reward, path, Some(name))
    };
    encoder_files(folder)?.into_iter().map(input).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::Context;

    #[test]
    fn an_estimate_counts_each_encoder_once() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/encoders");
        let keys = "model_name_or_path: m\ndataset_name: d\ntest_split_size: 2\n\
                    scorers: [{model: bert, label: NEGATIVE}, {model: bert, label: POSITIVE}]";
        let recipe = Recipe::read(keys).unwrap();
        let files = folder.join("bert").read_dir().unwrap();
        let bytes: u64 = files.map(|it| it.unwrap().metadata().unwrap().len()).sum();
        let found = memory_of_encoders(&Context::local().output, &folder, &recipe).unwrap();
        assert_eq!(found, ByteSize(2 * bytes + (256 << 20)));
    }
}
