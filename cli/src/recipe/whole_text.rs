//! The keys that a recipe gets if its data is running text, such as a book or a folder of poems.
//!
//! They are written into the recipe, so that its job, its card and its evaluations read the text alike.

use fleetune_data::rows::running_text::BLOCK_TOKENS;
use fleetune_data::rows::trained_text::RunningText;
use fleetune_shared::recipe::sample_by::SampleBy;
use fleetune_shared::recipe::{DataFormat, PackingStrategy, RecipeKeys};
use fleetune_shared::{DataFiles, Recipe};

use super::{DataSets, slices_folder};
use crate::Failure;

/// Reading of each file as one document, in blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WholeText {
    block_tokens: u64,
}

impl WholeText {
    /// Returns the reading that a recipe, which is fitted to its model, needs for the `files` from `sets`.
    /// The preflight refuses running text for which there is none.
    pub(super) fn of(
        recipe: &Recipe,
        files: &DataFiles,
        sets: &DataSets,
    ) -> Result<Option<Self>, Failure> {
        let (keys, files) = (recipe.keys(), files.sets.concat());
        // A slice has counted lines, and its copy no longer shows the text.
        if let Some(path) = sets.copied_text().and_then(|text| text.running)
            && RunningText::needs_unit(keys)
            && files.iter().any(|file| file.starts_with(slices_folder()))
        {
            return Err(RunningText { path, is_all_data: false }.refusal().into());
        }
        let is_running = RunningText::learned_by_lines(keys, &files)?;
        let block_tokens =
            keys.max_length.unwrap_or(BLOCK_TOKENS.min(recipe.data.max_length as u64));
        let is_whole = is_running.is_some_and(|it| it.is_all_data) && allows_blocks(keys);
        Ok(is_whole.then_some(Self { block_tokens }))
    }

    /// Returns the one reading for the trials of a sweep, each of which has its `own`.
    pub(crate) fn of_trials(own: &[Option<Self>]) -> Result<Option<Self>, Failure> {
        let shortest = own.iter().flatten().min().copied();
        if shortest.is_some() && own.contains(&None) {
            return Err(Failure::new("recipe", "only some trials of the sweep learn running text")
                .hint("set `sample_by`, such as `document` with `packing_strategy: bfd_split`"));
        }
        Ok(shortest)
    }

    /// Returns `keys` with this reading.
    pub(super) fn apply(self, keys: RecipeKeys) -> RecipeKeys {
        RecipeKeys {
            sample_by: Some(SampleBy::Document),
            packing: Some(true),
            packing_strategy: keys.packing_strategy.or(Some(PackingStrategy::BfdSplit)),
            max_length: keys.max_length.or(Some(self.block_tokens)),
            ..keys
        }
    }

    /// Returns the line that tells the user.
    pub(crate) fn note(self) -> String {
        format!(
            "the data is running text, so each file is learned whole, in blocks of {} tokens; \
             `sample_by: line` makes each line a row",
            self.block_tokens
        )
    }
}

/// Returns whether no key asks for another use of the text.
fn allows_blocks(keys: &RecipeKeys) -> bool {
    keys.packing != Some(false)
        && keys.packing_strategy != Some(PackingStrategy::Bfd)
        && keys.prompt_template.is_none()
        && matches!(keys.dataset_format, None | Some(DataFormat::Auto | DataFormat::Text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_trials_of_a_sweep_read_their_text_alike() {
        let [short, long] = [128, 512].map(|block_tokens| Some(WholeText { block_tokens }));
        assert_eq!(WholeText::of_trials(&[long, short]).unwrap(), short);
        assert_eq!(WholeText::of_trials(&[None, None]).unwrap(), None);
        assert!(WholeText::of_trials(&[long, None]).is_err());
    }

    #[test]
    fn written_keys_stay() {
        let read = |text: &str| RecipeKeys::read(text).unwrap();
        let own = "packing_strategy: wrapped\nmax_length: 64\npacking: true";
        let whole = WholeText { block_tokens: 512 }.apply(read(own));
        assert_eq!(whole, read(&format!("{own}\nsample_by: document")));
        assert!(allows_blocks(&read(own)) && !allows_blocks(&read("packing: false")));
    }
}
