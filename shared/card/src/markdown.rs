//! A card as text.

use crate::card::ModelCard;
use crate::metadata::metadata;
use crate::quoting::{code, yaml_block};
use crate::reference::SCORER_KEYS;
use crate::stages::{Chain, run_facts};
use crate::usage::usage;
use crate::{provenance, tables};

const LOOP_NOTE: &str = "A script under `fleetune loop` chose the data, the losses and the \
    learning rates. These are the settings of its job.";
const RECIPE_NOTE: &str = "Save this as `recipe.yaml` beside the files that it names, and run \
    `fleetune train recipe.yaml --out DIR`. Local files appear without their folders.";
const PIPELINE_NOTE: &str = "Save this as `pipeline.yaml` beside the files that it names, and run \
    `fleetune pipeline pipeline.yaml --wait`. Local files appear without their folders. A sweep \
    appears as the trial that was used.";
const REWARDS_NOTE: &str =
    "Commands and addresses of rewards and scorers are left out; fill in your own.";
const WARNINGS_NOTE: &str = "The check at the end of the training has found these faults:";
const HASHES_NOTE: &str = "`b3sum FILE` prints these hashes. For a slice of a split, the file has \
    only the rows of the slice.";

impl ModelCard {
    /// Returns the content of `README.md`.
    #[must_use]
    pub fn markdown(&self) -> String {
        let kind = if self.is_adapter() { "adapter" } else { "model" };
        let title = if self.name.is_empty() { kind } else { &self.name };
        let mut parts = vec![metadata(self, title), format!("# {}", code(title)), self.origin()];
        if !self.warnings.is_empty() {
            parts.extend(["## Warnings".into(), WARNINGS_NOTE.into()]);
            // A warning can name a user's scorer.
            let lines = self.warnings.iter().map(|it| format!("- {}", code(&it.replace('`', ""))));
            parts.push(Vec::from_iter(lines).join("\n"));
        }
        for (heading, evaluations) in [
            ("## Scores", &self.evaluations),
            ("## Scores of the adapter, before the merge", &self.adapter_evaluations),
            ("## Scores of the merged model", &self.merged_evaluations),
        ] {
            parts.extend((!evaluations.is_empty()).then(|| heading.into()));
            parts.extend(evaluations.iter().map(|it| tables::scores(self, it)));
        }
        parts.extend(usage(self));
        parts.extend(provenance::section(self));
        let chain = Chain::of(self);
        parts.extend(chain.paragraphs());
        parts.extend(self.recipes(&chain));
        if self.merge.len() > 1 {
            parts.extend(["## Merge".into(), yaml_block(&self.merge)]);
        }
        if let Some(files) = tables::files(&self.inputs) {
            parts.extend(["## Inputs".into(), HASHES_NOTE.into(), files]);
        }
        parts.push(format!("Written by Fleetune {}.\n", env!("CARGO_PKG_VERSION")));
        parts.join("\n\n")
    }

    /// Returns the section with the recipe, or with the pipeline of all stages.
    fn recipes(&self, chain: &Chain<'_>) -> Vec<String> {
        let (note, block) = if !self.stages.is_empty() {
            (PIPELINE_NOTE, chain.pipeline())
        } else if self.recipe.is_empty() {
            (RECIPE_NOTE, None)
        } else {
            let note = if self.is_scripted() { LOOP_NOTE } else { RECIPE_NOTE };
            (note, Some(yaml_block(&self.recipe)))
        };
        let Some(block) = block else { return Vec::new() };
        let mut parts = vec!["## Recipe".into(), note.into(), block];
        let cards = self.stages.iter().map(|stage| &stage.card).chain([self]);
        if cards.clone().any(Self::hides_a_scorer) {
            parts.push(REWARDS_NOTE.into());
        }
        // A merge has the recipe of its adapter, which is a stage too.
        parts.extend(cards.filter(|it| it.merge.is_empty()).filter_map(Self::length_note));
        parts
    }

    /// Says where the weights were kept, if the length in the recipe does not decide that.
    fn length_note(&self) -> Option<String> {
        let (name, step) = (code(&self.name), self.step?);
        let loads_best = self.recipe.get("load_best_model_at_end").is_some_and(|it| it == true);
        if self.stop_cause.is_some() {
            Some(format!(
                "The weights of {name} are those of step {step}; its recipe trains longer."
            ))
        } else if loads_best || self.recipe.contains_key("early_stopping_patience") {
            Some(format!(
                "Validation chose step {step} for {name}; without a validation set, its recipe keeps \
                 the weights of its last step."
            ))
        } else {
            None
        }
    }

    /// Returns whether the recipe has a reward or scorer whose command or address is a placeholder.
    fn hides_a_scorer(&self) -> bool {
        let lists = SCORER_KEYS.into_iter().filter_map(|key| self.recipe.get(key)?.as_array());
        lists.flatten().any(|entry| !entry["command"].is_null() || !entry["http"].is_null())
    }

    fn origin(&self) -> String {
        let bases = Vec::from_iter(self.bases.iter().map(|base| code(&base.name))).join(", ");
        let bases = if bases.is_empty() { "the base among its inputs" } else { &bases };
        let kind = match (self.is_adapter(), self.merge.is_empty()) {
            (true, true) => "An adapter for",
            (true, false) => "A combination of adapters for",
            (false, true) => "A model fine-tuned from",
            (false, false) if self.bases.len() > 1 => "A merge of",
            (false, false) => "An adapter merged into",
        };
        format!("{kind} {bases}.{}", run_facts(self))
    }
}
