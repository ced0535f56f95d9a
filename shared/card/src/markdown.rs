//! A card as text.

use crate::card::{Evaluation, HashedFile, ModelCard};
use crate::metadata::metadata;
use crate::quoting::{code, yaml_block};
use crate::usage::usage;

const LOOP_NOTE: &str = "A script under `fleetune loop` chose the data, the losses and the \
    learning rates. These are the settings of its job.";
const RECIPE_NOTE: &str = "Save this as `recipe.yaml` beside the files that it names, and run \
    `fleetune train recipe.yaml --out DIR`. Local files appear without their folders.";
const REWARDS_NOTE: &str = "Commands and addresses of rewards are left out; fill in your own.";
const HASHES_NOTE: &str = "`b3sum FILE` prints these hashes. For a slice of a split, the file has \
    only the rows of the slice.";

impl ModelCard {
    /// Returns the content of `README.md`.
    #[must_use]
    pub fn markdown(&self) -> String {
        let kind = if self.is_adapter() { "adapter" } else { "model" };
        let title = if self.name.is_empty() { kind } else { &self.name };
        let mut parts = vec![metadata(self, title), format!("# {}", code(title)), self.origin()];
        for (heading, evaluations) in [
            ("## Scores", &self.evaluations),
            ("## Scores of the adapter, before the merge", &self.adapter_evaluations),
        ] {
            parts.extend((!evaluations.is_empty()).then(|| heading.into()));
            parts.extend(evaluations.iter().map(scores));
        }
        parts.extend(usage(self));
        if !self.recipe.is_empty() {
            let note = if self.is_scripted() { LOOP_NOTE } else { RECIPE_NOTE };
            parts.extend(["## Recipe".into(), note.into(), yaml_block(&self.recipe)]);
            parts.extend(self.recipe.get("rewards").map(|_| REWARDS_NOTE.into()));
        }
        if self.merge.len() > 1 {
            parts.extend(["## Merge".into(), yaml_block(&self.merge)]);
        }
        if !self.inputs.is_empty() {
            let row = |HashedFile { role, name, hash }: &_| {
                format!("| {} | {} | `{hash}` |", code(role), code(name))
            };
            let files = table("| role | file | BLAKE3 |", self.inputs.iter().map(row));
            parts.extend(["## Inputs".into(), HASHES_NOTE.into(), files]);
        }
        parts.push(format!("Written by Fleetune {}.\n", env!("CARGO_PKG_VERSION")));
        parts.join("\n\n")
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
        let step = self.step.map(|step| format!(" Its weights are those after step {step}."));
        format!("{kind} {bases}.{}", step.unwrap_or_default())
    }
}

fn scores(Evaluation { rows, result, before, is_continued }: &Evaluation) -> String {
    let row = |(name, value): (&String, &f64)| {
        let before =
            before.get(name).map_or_else(|| "not measured".into(), |it| format!("{it:.4}"));
        format!("| {} | {before} | {value:.4} |", code(name))
    };
    let start = if *is_continued { "initial adapter" } else { "base" };
    table(&format!("| on {} | {start} | result |", code(rows)), result.iter().map(row))
}

fn table(heading: &str, rows: impl Iterator<Item = String>) -> String {
    format!("{heading}\n|---|---|---|\n{}", Vec::from_iter(rows).join("\n"))
}
