//! A recipe's `chat_template_path` in a job.
//!
//! A trainer opens no path of a received recipe. The template therefore takes the place of the
//! model's own, and lies beside an `init_adapter`, which would otherwise pass on its own.

use fleetune_spec::recipe::RecipeKeys;

use super::job_inputs::JobInputs;
use super::record::Record;
use crate::recipe::RecipeError;
use crate::{ArtifactFile, FileName, Input, InputRole, InputSlot};

const MODEL_TEMPLATE: &str = "chat_template.jinja";

impl Input {
    /// Returns whether it is a template in the model's folder. In a job with a template of its
    /// recipe, it is that template.
    #[must_use]
    pub fn is_model_template(&self) -> bool {
        self.role == InputRole::Model && self.file.name.as_str().ends_with(".jinja")
    }
}

/// Returns a job's recipe as its user wrote it, and so without `vision`. Jobs of earlier releases lack
/// the template's name.
#[must_use]
pub fn written_recipe(stored: &RecipeKeys, inputs: &[Input]) -> RecipeKeys {
    let chat_template_path =
        JobInputs(inputs).template_name().or_else(|| stored.chat_template_path.clone());
    RecipeKeys { chat_template_path, vision: None, ..stored.clone() }
}

/// Returns the recipe and the inputs that a job stores; the inverse of [`written_recipe`].
///
/// `inputs` are those of a job, or uploads in any order of slots. An uploaded template has the role
/// of the model and the name [`InputSlot::TEMPLATE_FILE`].
///
/// # Errors
/// If the recipe's template is not among the inputs, or the model is one GGUF file.
pub fn stored_form(
    written: RecipeKeys,
    inputs: Vec<Input>,
) -> Result<(RecipeKeys, Vec<Input>), RecipeError> {
    let path = written.chat_template_path.clone();
    let mut inputs = if path.is_some() { as_uploaded(inputs) } else { inputs };
    // Reward models keep their order, which is that of their names.
    inputs.sort_by_cached_key(|input| input.slot().min(InputSlot::RewardModel(String::new())));
    let Some(path) = path else { return Ok((written, inputs)) };
    let refused = |why: &str| RecipeError::Type(format!("`chat_template_path` {why}"));
    let template = inputs.extract_if(.., |input| input.slot() == InputSlot::Template).last();
    let template = template.ok_or_else(|| refused("names a file that is not among the inputs"))?;
    let has_displaced = inputs.extract_if(.., |input| input.is_model_template()).count() > 0;
    let model_files = inputs.partition_point(|input| input.role == InputRole::Model);
    if model_files == 1 && inputs[0].file.name.as_str().ends_with(".gguf") {
        return Err(refused(&format!(
            "cannot be uploaded with {}, which is one GGUF file; train it here with `fleetune train`, \
             or submit a model folder",
            inputs[0].file.name
        )));
    }
    if written.init_adapter.is_some() {
        inputs.insert(model_files, copy(&template, InputRole::Adapter, InputSlot::TEMPLATE_FILE));
    }
    inputs.insert(model_files, copy(&template, InputRole::Model, MODEL_TEMPLATE));
    let name = Record { path, has_displaced }.name().map_err(|why| refused(&why.to_string()))?;
    inputs.push(Input { role: Record::ROLE, file: ArtifactFile { name, ..template.file } });
    Ok((written.into_stored(), inputs))
}

/// Returns the inputs of a job with its template as one upload. If the template has displaced the
/// model's own, its copy stays in that place, so that the next template displaces one too.
pub(super) fn as_uploaded(mut inputs: Vec<Input>) -> Vec<Input> {
    let found = inputs.iter().find_map(|input| Some((Record::of(input)?, input)));
    let Some((Record { has_displaced, .. }, record)) = found else { return inputs };
    let upload = copy(record, InputRole::Model, InputSlot::TEMPLATE_FILE);
    inputs.retain(|it| {
        it.slot() != InputSlot::Template && (has_displaced || !it.is_model_template())
    });
    inputs.push(upload);
    inputs
}

fn copy(template: &Input, role: InputRole, name: &'static str) -> Input {
    let name = FileName::try_from(name.to_owned()).expect("the names of templates are valid");
    Input { role, file: ArtifactFile { name, ..template.file } }
}
