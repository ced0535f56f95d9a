//! Validation of `loss_type`.

use super::super::enums::OneOrMany;
use super::super::{RecipeError, RecipeKeys};
use super::range::refuse;

/// Returns the single loss that the recipe names, or the first of `all` by default.
pub(super) fn one_loss<T: Copy>(file: &RecipeKeys, all: &[(&str, T)]) -> Result<T, RecipeError> {
    match &file.loss_type {
        None => Ok(all[0].1),
        Some(OneOrMany::One(name)) => loss(name, all),
        Some(OneOrMany::Many(names)) => {
            refuse("loss_type", format!("a list of {}", names.len()), "one loss for this task")
        }
    }
}

pub(super) fn loss<T: Copy>(name: &str, all: &[(&str, T)]) -> Result<T, RecipeError> {
    match all.iter().find(|(known, _)| *known == name) {
        Some((_, loss)) => Ok(*loss),
        None => {
            let known: Vec<_> = all.iter().map(|(known, _)| *known).collect();
            refuse("loss_type", name, format!("one of {}", known.join(", ")))
        }
    }
}
