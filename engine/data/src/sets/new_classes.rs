//! New classes in the rows of a later stage, which its system prompt must not contradict.

use fleetune_spec::labels::ClassList;
use fleetune_spec::recipe::{Objective, Prompting};
use fleetune_spec::{ModelSpec, Notice, Recipe};

use super::dataset::Dataset;
use crate::chat::model_format::ModelFormat;
use crate::chat::model_format::learnable::LearnableTokens;
use crate::{BasicError, Result};

/// Returns the format of a run whose inherited system prompt lists the classes of its rows too, with a note if it
/// has changed. `read` loads the training rows in a format, and is called only if the prompt may list classes.
///
/// # Errors
/// If the prompt lacks a class, and is the recipe's own or has no plain list.
pub fn with_new_classes(
    format: ModelFormat,
    (recipe, spec): (&Recipe, &ModelSpec),
    read: impl FnOnce(&ModelFormat) -> Result<Dataset>,
) -> Result<(ModelFormat, Option<Notice>)> {
    let prompt = format.prompting().system().unwrap_or_default().to_owned();
    let known = format.prompting().layout.classes.clone().unwrap_or_default();
    let is_own = recipe.data.system_prompt.is_some();
    let is_later = !is_own || recipe.init_adapter.is_some();
    let may_list = (!known.is_empty() && !prompt.is_empty())
        || (is_later && ClassList::is_instruction(&prompt));
    if !may_list || !recipe.keys().mends_rows() || !matches!(recipe.objective, Objective::Sft(_)) {
        return Ok((format, None));
    }
    let reading = LearnableTokens::of(&format, recipe, spec).apply(format.clone());
    let rows = match read(&reading) {
        // The reading of the run meets the same fault, and reports it.
        Err(BasicError::Input(_)) => return Ok((format, None)),
        rows => rows?,
    };
    let mut taught = rows.taught.classes.clone();
    taught.extend(rows.taught.single_class.clone());
    let lacking = |new: &[String], remedy: &str| {
        let new = new.join("`, `");
        BasicError::input(format!(
            "the rows teach `{new}`, which the system prompt does not name among its classes; {remedy}"
        ))
    };
    match ClassList::of(&prompt, &known, &taught) {
        ClassList::Fits => Ok((format, None)),
        ClassList::Lacks(new) => Err(lacking(&new, "set a `system_prompt` that names all classes")),
        ClassList::Extended { new, .. } if is_own => Err(lacking(
            &new,
            "complete `system_prompt`, or leave the key out, so that the inherited list grows with the rows",
        )),
        ClassList::Extended { new, prompt } => {
            let new = new.join("`, `");
            let note = format!("the inherited system prompt now also lists `{new}`");
            let longer = Prompting { system_prompt: Some(prompt), ..Prompting::default() };
            Ok((format.with(longer), Some(Notice::note(note))))
        }
    }
}
