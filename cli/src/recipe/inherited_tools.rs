//! Tools that a recipe takes from the weights which it starts from, by the rule of [`super::own_tools`].

use fleetune_shared::inputs::TrainingTools;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer};
use fleetune_shared::{Input, InputSlot, Recipe};

use super::own_tools::OwnTools;
use super::tools::CodeSource;
use crate::Failure;

/// Tools that a recipe inherits if it names none.
#[derive(Clone, Debug, Default)]
pub(crate) struct InheritedTools {
    /// Tools of the initial weights, if the recipe only passes them on.
    pub(super) own: Option<OwnTools>,
    /// Their files, if the recipe has got them from the coordinator.
    pub(super) files: Vec<Input>,
}

impl InheritedTools {
    /// Returns whether the coordinator has the files of a slot.
    pub(super) fn fills(&self, slot: &InputSlot) -> bool {
        self.files.iter().any(|input| input.fills(slot))
    }

    /// Refuses a scorer of `recipe` whose file a stored one would replace.
    pub(super) fn require_other_files(&self, recipe: &Recipe) -> Result<(), Failure> {
        let mut files = recipe.all_scorers().filter_map(Scorer::python).map(|it| &it.file);
        match files.find(|file| self.fills(&InputSlot::RewardFile((*file).clone()))) {
            Some(file) => Err(Failure::new(
                "recipe",
                format!("the recipe and the tools that it inherits both have a file {file}"),
            )
            .hint("set `tools` or `environment_factory`, so that your file serves both")),
            None => Ok(()),
        }
    }

    /// Returns the tools of the result of `recipe`, whose own files are at `local`.
    pub(super) fn of_result(&self, recipe: &Recipe, local: CodeSource) -> Option<OwnTools> {
        let Some(TrainingTools { keys, max_new_tokens, .. }) = TrainingTools::of(recipe, &[])
        else {
            return self.own.clone();
        };
        let source =
            if self.files.is_empty() { local } else { CodeSource::Job(self.files.clone()) };
        Some(OwnTools {
            of: "the earlier stage".into(),
            keys,
            max_new_tokens,
            source: Some(source),
            trials_differ: false,
        })
    }
}

/// Returns the tools that stand for several weights with these tools. They have code only if all have the same.
pub(crate) fn common_tools(all: &[Option<OwnTools>]) -> Option<OwnTools> {
    let mut first = all.iter().flatten().next()?.clone();
    let is_alike = |own: &OwnTools| own.keys == first.keys && own.source == first.source;
    if !all.iter().all(|own| own.as_ref().is_some_and(is_alike)) {
        (first.source, first.trials_differ) = (None, true);
    }
    Some(first)
}
