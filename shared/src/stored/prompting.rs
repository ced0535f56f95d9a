//! Prompt format of the weights that versions up to 0.3 have stored. Those versions saved no
//! [`PROMPTING`] file, so each evaluation job of such weights gets one that is made from their recipe.

use fleetune_spec::model_files::PROMPTING;
use fleetune_spec::recipe::asking::prompting_of_recipe;
use fleetune_spec::recipe::{Prompting, RecipeError, RecipeKeys};

use crate::inputs::written_recipe;
use crate::{Artifact, Input, Recipe};

/// Returns the content of the file that `weights` lack. `recipe_json` and `inputs` are those of the job
/// that made them. It is `None` if they have the file, or were trained with the default format.
///
/// # Errors
/// If the file is missing and the recipe is not valid.
pub fn unsaved_prompting(
    weights: &Artifact,
    recipe_json: &str,
    inputs: &[Input],
) -> Result<Option<Prompting>, RecipeError> {
    if weights.file(PROMPTING).is_some() || recipe_json.is_empty() {
        return Ok(None);
    }
    let keys = written_recipe(&RecipeKeys::read(recipe_json)?, inputs).without_sweep();
    let prompting = prompting_of_recipe(&Recipe::try_from(keys)?);
    Ok((prompting != Prompting::default()).then_some(prompting))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{ArtifactFile, ArtifactKind, BlobHash, ByteSize, FileName};

    #[test]
    fn only_weights_without_the_file_get_the_format_of_their_recipe() {
        let mut weights = Artifact { kind: ArtifactKind::Adapter, step: 1, files: Vec::new() };
        let recipe = r#"{"model_name_or_path": "m", "dataset_name": "d", "system_prompt": "Hi."}"#;
        let found = unsaved_prompting(&weights, recipe, &[]).unwrap().unwrap();
        assert!(json!(found).to_string().contains("Hi."), "{found:?}");
        assert_eq!(unsaved_prompting(&weights, "", &[]).unwrap(), None);
        assert!(unsaved_prompting(&weights, "{", &[]).is_err());

        let name = FileName::try_from(PROMPTING.to_owned()).unwrap();
        weights.files.push(ArtifactFile { name, blob: BlobHash([0; 32]), bytes: ByteSize(2) });
        assert_eq!(unsaved_prompting(&weights, recipe, &[]).unwrap(), None);
    }
}
