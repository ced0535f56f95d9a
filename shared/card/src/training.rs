//! Card of trained weights.

use std::collections::BTreeMap;

use fleetune_shared::input_names::is_image_folder_rows;
use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::peft::has_classifier;
use fleetune_shared::recipe::asking::prompting_of_recipe;
use fleetune_shared::{
    Input, InputSlot, ModelSpec, Recipe, ResultScores, StepMetrics, TrainSummary,
};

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

    /// Records what the architecture of the trained `model` means for loading the result.
    #[must_use]
    pub fn with_architecture(self, model: &ModelSpec) -> Self {
        Self { lacks_classifier: self.scores_texts() && !has_classifier(model), ..self }
    }

    /// Records the rows that a run with these `inputs` has counted, and the program that trained.
    pub fn set_summary(&mut self, summary: &TrainSummary, inputs: &[Input]) {
        self.rows = (summary.rows > 0).then_some(summary.rows);
        self.trained_by = Some(summary.fleetune_version.clone()).filter(|it| !it.is_empty());
        let files = in_reading_order(inputs);
        // A run that continues one of an early release may have read only some of the files.
        if files.len() != summary.file_rows.len() {
            return;
        }
        for (file, rows) in files.iter().zip(&summary.file_rows) {
            if let Some(line) = self.inputs.iter_mut().find(|line| **line == *file) {
                line.rows = Some(*rows);
            }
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

/// Returns the lines of the files that [`TrainSummary::file_rows`] counts.
fn in_reading_order(inputs: &[Input]) -> Vec<HashedFile> {
    let placed = |input: &Input| match input.slot() {
        InputSlot::Training(set) => Some((set, hashed(input)?)),
        InputSlot::HeldOut => Some((usize::MAX, hashed(input)?)),
        _ => None,
    };
    let mut files = Vec::from_iter(inputs.iter().filter_map(placed));
    files.sort_by_key(|(set, _)| *set);
    files.into_iter().map(|(_, file)| file).collect()
}

/// Returns the line of an input, if it has rows, weights or a part of a Python scorer.
pub(crate) fn hashed(input: &Input) -> Option<HashedFile> {
    let kind = InputKind::of(input);
    if let InputKind::PythonPart(part) = kind {
        return Some(HashedFile::new("scorer", part.place, input.file.blob));
    }
    let name = match last_part(input.file.name.as_str()) {
        name if is_image_folder_rows(name) => "list of a folder of images",
        name => name,
    };
    let role = match input.slot() {
        // The rows have the hashes of their images.
        _ if kind == InputKind::ImagePack => return None,
        InputSlot::Training(_) => HashedFile::TRAINING,
        InputSlot::HeldOut | InputSlot::Tasks => HashedFile::VALIDATION,
        InputSlot::Model if is_weights(name) => "base",
        InputSlot::Adapter if is_weights(name) => "adapter",
        InputSlot::RewardModel(_) if is_weights(name) => "reward model",
        _ => return None,
    };
    Some(HashedFile::new(role, name.into(), input.file.blob))
}
