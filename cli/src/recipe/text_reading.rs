//! How a training has read plain text, so that an evaluation can read it alike.

use fleetune_shared::recipe::sample_by::SampleBy;
use fleetune_shared::recipe::{Packing, RecipeKeys};

/// `max_length` of a recipe of SFT that names none.
const LENGTH_DEFAULT: usize = 1024;

/// Unit and block size of plain text, from a recipe or from flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct TextReading {
    /// Part of a text file that is a row.
    pub(crate) sample_by: Option<SampleBy>,
    /// Tokens of the blocks into which longer texts are cut.
    pub(crate) block_tokens: Option<usize>,
}

impl TextReading {
    /// Takes only the keys, since those of a model card make no whole recipe.
    pub(crate) fn of(keys: &RecipeKeys) -> Self {
        let splits = keys.packing == Some(true) && Packing(keys.packing_strategy).splits();
        let length = keys.max_length.map_or(LENGTH_DEFAULT, |tokens| tokens as usize);
        Self { sample_by: keys.sample_by, block_tokens: splits.then_some(length) }
    }

    /// Completes it by `other`.
    pub(crate) fn over(self, other: Self) -> Self {
        Self {
            sample_by: self.sample_by.or(other.sample_by),
            block_tokens: self.block_tokens.or(other.block_tokens),
        }
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::Recipe;

    use super::*;

    #[test]
    fn blocks_are_those_of_the_validated_recipe() {
        for keys in [
            "max_length: 64",
            "packing: true",
            "packing: true\npacking_strategy: bfd_split",
            "packing: true\npacking_strategy: wrapped\nmax_length: 64",
        ] {
            let recipe = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"));
            let recipe = recipe.unwrap();
            let expected = recipe.data.packing.splits().then_some(recipe.data.max_length);
            assert_eq!(TextReading::of(recipe.keys()).block_tokens, expected, "{keys}");
        }
    }
}
