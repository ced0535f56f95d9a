//! Card of trained weights.

use std::collections::BTreeMap;

use fleetune_shared::input_names::is_image_folder_rows;
use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::recipe::asking::prompting_of_recipe;
use fleetune_shared::{Input, InputSlot, Recipe, ResultScores, StepMetrics};

use crate::card::{Evaluation, HashedFile, ModelCard};
use crate::recipe::{assumes_lines, public_recipe};
use crate::reference::references;
use crate::source::{Source, is_weights, last_part};

impl ModelCard {
    /// Describes a training, without scores.
    #[must_use]
    pub fn of_training(recipe: &Recipe, inputs: &[Input]) -> Self {
        let dataset = |name: &String| Source::of_slot(&InputSlot::Training(0), name, inputs).repo;
        // With added tokens, the run reads a changed copy of the base.
        let is_original =
            |it: &&Input| it.slot() != InputSlot::Model || !recipe.keys().adds_tokens();
        Self {
            name: last_part(&recipe.name).into(),
            bases: vec![Source::of_slot(&InputSlot::Model, &recipe.model, inputs)],
            datasets: recipe.data.paths.iter().filter_map(dataset).collect(),
            recipe: public_recipe(recipe, inputs),
            assumes_lines: assumes_lines(recipe.keys(), inputs),
            inputs: inputs.iter().filter(is_original).filter_map(hashed).collect(),
            links: references(recipe, inputs).into_iter().map(|it| it.link).collect(),
            prompting: prompting_of_recipe(recipe),
            has_images: recipe.vision().is_some() || JobInputs(inputs).has(InputKind::ImagePack),
            ..Self::default()
        }
    }

    /// Adds the scores of the weights, beside those that `steps` have from before the training.
    #[must_use]
    pub fn with_scores(mut self, scores: ResultScores, steps: &[StepMetrics]) -> Self {
        fn named(values: &BTreeMap<String, f64>, prefix: &str) -> BTreeMap<String, f64> {
            values
                .iter()
                .filter_map(|(name, it)| Some((name.strip_prefix(prefix)?.into(), *it)))
                .collect()
        }
        self.step = Some(scores.step);
        let evaluation = Evaluation {
            rows: Evaluation::OF_TRAINING.into(),
            result: named(&scores.with_steps(steps).metrics, "eval_"),
            before: steps.iter().flat_map(|step| named(&step.extra, "initial_eval_")).collect(),
            is_continued: self.recipe.contains_key("init_adapter"),
            functions: BTreeMap::new(),
            main: None,
            before_mark: None,
            result_mark: None,
        };
        self.evaluations.extend(evaluation.finite());
        self
    }
}

/// Returns the line of an input, if it has rows, weights or a part of a Python scorer.
pub(crate) fn hashed(input: &Input) -> Option<HashedFile> {
    let kind = InputKind::of(input);
    if let InputKind::PythonPart(part) = kind {
        return Some(HashedFile { role: "scorer".into(), name: part.place, hash: input.file.blob });
    }
    let name = match last_part(input.file.name.as_str()) {
        name if is_image_folder_rows(name) => "list of a folder of images",
        name => name,
    };
    let role = match input.slot() {
        // The rows have the hashes of their images.
        _ if kind == InputKind::ImagePack => return None,
        InputSlot::Training(_) => "training",
        InputSlot::HeldOut | InputSlot::Tasks => "validation",
        InputSlot::Model if is_weights(name) => "base",
        InputSlot::Adapter if is_weights(name) => "adapter",
        InputSlot::RewardModel(_) if is_weights(name) => "reward model",
        _ => return None,
    };
    Some(HashedFile { role: role.into(), name: name.into(), hash: input.file.blob })
}
