//! The way in which a planned run asks its model, read without a tokenizer.

use fleetune_data::saved_prompting;
use fleetune_shared::recipe::Prompting;
use fleetune_shared::recipe::asking::prompting_of_recipe;

use super::resolved::ResolvedRecipe;
use crate::Failure;

impl ResolvedRecipe {
    /// Returns the recipe's prompt keys over those that it inherits. `provided` are those of the
    /// stages of a pipeline that it continues.
    pub(crate) fn prompting(&self, provided: Prompting) -> Result<Prompting, Failure> {
        let mut inherited = Prompting::default();
        for folder in [&self.model.path].into_iter().chain(&self.init_adapter) {
            if !folder.is_file() {
                inherited = saved_prompting(folder)?.over(&inherited);
            }
        }
        Ok(prompting_of_recipe(&self.recipe).over(&provided.over(&inherited)))
    }
}
