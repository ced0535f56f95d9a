//! The recipe and the data with which an earlier job trained.

use std::path::Path;

use fleetune_shared::inputs::{InputKind, JobInputs, written_recipe};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::view::JobView;

use super::changes::Changes;
use super::inputs::InputFile;
use super::uploads::hash;
use crate::Failure;
use crate::output::{Output, sanitize_line};

/// Returns the recipe with which a job trained, without the sweep of a trial.
pub(crate) fn recipe_of(job: &JobView) -> Result<RecipeKeys, Failure> {
    if job.recipe_json.is_empty() {
        let (id, kind) = (job.id, &job.kind);
        let message = format!("job {id} is of the kind `{kind}` and has no recipe");
        return Err(Failure::new("refused", message).hint("name a job that trains"));
    }
    Ok(written_recipe(&RecipeKeys::read(&job.recipe_json)?, &job.inputs).without_sweep())
}

/// Notes each data file of `job` whose namesake in the current folder has other contents. `changes`
/// may replace the data, which is then read again anyway.
pub(crate) async fn note_changed_data(
    job: &JobView,
    changes: &Changes,
    output: &Output,
) -> Result<(), Failure> {
    let inputs = JobInputs(&job.inputs);
    // Rows with images are rewritten for a job.
    if inputs.has(InputKind::ImagePack) {
        return Ok(());
    }
    for (slot, name) in recipe_of(job)?.data_sets() {
        let stored = inputs.of_kind(InputKind::Rows).filter(|input| input.fills(&slot));
        for input in stored.filter(|_| !changes.touches(slot.key())) {
            let file_name = Path::new(input.file.name.as_str()).file_name().unwrap_or_default();
            let named = Path::new(&name);
            let path = if named.is_dir() { named.join(file_name) } else { named.to_owned() };
            if path.is_file() && path.file_name() == Some(file_name) {
                let file = InputFile::new(input.role, path.clone(), None)?;
                if hash(&path, &file, output).await?.0 != input.file.blob {
                    output.note(&sanitize_line(&format!(
                        "{} here differs from the file that job {} trained with; a clone uses the \
                         stored one, unless you add `--set {}={name}`",
                        path.display(),
                        job.id,
                        slot.key()
                    )));
                }
            }
        }
    }
    Ok(())
}
