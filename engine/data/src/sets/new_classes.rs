//! New classes in the rows of a later stage, which its system prompt must not contradict.

use fleetune_spec::labels::ClassList;
use fleetune_spec::recipe::{Objective, PromptStyle, Prompting};
use fleetune_spec::{ModelSpec, Notice, Recipe};

use super::datasets::Datasets;
use super::later_split::EarlierPrompts;
use super::overlap::RowIds;
use crate::chat::model_format::ModelFormat;
use crate::chat::model_format::learnable::LearnableTokens;
use crate::{BasicError, Result};

const HIDES_LEARNED_ROWS: &str = "with a longer list, the validation would take rows that an earlier stage has \
    learned for new ones; remove those rows from the data, or train the base on all rows with a `system_prompt` \
    that names all classes";

/// Returns the format of a run whose inherited system prompt lists the classes of its rows too, with a note if it
/// has changed. `read` loads the rows in a format, and is called only if the prompt may list classes.
///
/// # Errors
/// If the prompt lacks a class, and is the recipe's own or has no plain list. Also if the longer prompt
/// would hide that the `earlier` stages have learned some rows.
pub fn with_new_classes(
    format: ModelFormat,
    (recipe, spec): (&Recipe, &ModelSpec),
    earlier: Option<&dyn EarlierPrompts>,
    mut read: impl FnMut(&ModelFormat) -> Result<Datasets>,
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
    let mut read = |format: &ModelFormat| {
        read(&LearnableTokens::of(format, recipe, spec).apply(format.clone()))
    };
    let sets = match read(&format) {
        // The reading of the run meets the same fault, and reports it.
        Err(BasicError::Input(_)) => return Ok((format, None)),
        sets => sets?,
    };
    let mut taught = sets.train.taught.classes.clone();
    taught.extend(sets.train.taught.single_class.clone());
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
            let format =
                format.with(Prompting { system_prompt: Some(prompt), ..Prompting::default() });
            // Only outside a chat template can the list be a part of a prompt's identity.
            if let Some(earlier) = earlier.filter(|_| sets.train.style() != Some(PromptStyle::Chat))
            {
                let (learned, unlearned) = count_rows(&sets, earlier);
                if learned > 0 && count_rows(&read(&format)?, earlier).1 > unlearned {
                    return Err(lacking(&new, HIDES_LEARNED_ROWS));
                }
            }
            let new = new.join("`, `");
            let note = format!("the inherited system prompt now also lists `{new}`");
            Ok((format, Some(Notice::note(note))))
        }
    }
}

/// Returns the numbers of the rows that the `earlier` stages have learned, and of the others.
fn count_rows(sets: &Datasets, earlier: &dyn EarlierPrompts) -> (usize, usize) {
    let all = std::iter::once(&sets.train).chain(&sets.held_out);
    let are_learned = Vec::from_iter(
        all.flat_map(|rows| RowIds::of_loaded(rows).are_trained(|id| earlier.contains(id))),
    );
    let learned = are_learned.iter().filter(|it| **it).count();
    (learned, are_learned.len() - learned)
}
