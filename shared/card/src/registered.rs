//! The card and the files of a registered version, which every user of a fleet may read.
//!
//! Within a fleet, the hash of a file lets a job read that file. So this card has fewer hashes than
//! the one for publishing.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::registry::is_tensor_file;
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::tool_use::is_tool_metric;
use fleetune_shared::{BlobHash, InputRole};

use crate::card::ModelCard;
use crate::publishing::PublicFile;
use crate::reference::Content;

/// Returns whether a version keeps a file of its adapter or of its model. The shards of a model can
/// have any name. The registry replaces the content of `trained_prompts.hashes`.
#[must_use]
pub fn is_kept_in_version(role: InputRole, name: &str) -> bool {
    PublicFile::of(name).is_some_and(|kind| kind != PublicFile::Document)
        || name == TRAINED_PROMPTS_FILE
        || (role == InputRole::Model && is_tensor_file(name))
}

/// Returns a card that has the hashes of no other files than the version's `own`. Its stages still
/// link to each other, and its data files have digests.
#[must_use]
pub fn without_other_hashes(mut card: ModelCard, own: &BTreeSet<BlobHash>) -> ModelCard {
    let conceal = |content: &Content| -> Content {
        let other = |hash: &BlobHash| BlobHash(blake3::derive_key("fleetune stage", &hash.0));
        content.iter().map(|hash| if own.contains(hash) { *hash } else { other(hash) }).collect()
    };
    card.inputs.retain(|input| input.is_data() || own.contains(&input.hash));
    for input in card.inputs.iter_mut().filter(|input| input.is_data()) {
        (input.hash, input.is_digest) = (input.digest(), true);
    }
    for link in &mut card.links {
        link.content = conceal(&link.content);
    }
    for stage in &mut card.stages {
        stage.content = conceal(&stage.content);
        stage.card = without_other_hashes(std::mem::take(&mut stage.card), own);
    }
    card
}

/// Returns the validation scores of a card's own training, by their names without `eval_`.
#[must_use]
pub fn validation_scores(card: &ModelCard) -> BTreeMap<String, f64> {
    let found = card.evaluations.iter().find(|it| it.is_of_training());
    let mut scores = found.map(|it| it.result.clone()).unwrap_or_default();
    scores.retain(|name, _| !is_tool_metric(name));
    scores
}

/// Returns the public names of the models that a card's weights were made from.
#[must_use]
pub fn base_names(card: &ModelCard) -> String {
    Vec::from_iter(card.bases.iter().map(|base| base.name_and_revision().0)).join(", ")
}

/// Returns whether the weights of a card were trained on images.
#[must_use]
pub fn has_images(card: &ModelCard) -> bool {
    card.has_images
}

#[cfg(test)]
mod tests {
    use fleetune_shared::{ArtifactFile, ByteSize, Input, Recipe};

    use super::*;

    #[test]
    fn a_version_keeps_weights_and_formats_but_no_rows_or_reports() {
        let kept = |role, names: &str| names.split(' ').all(|it| is_kept_in_version(role, it));
        let files =
            "adapter_config.json adapter_model.safetensors prompt_format.json tokenizer.json";
        assert!(kept(InputRole::Adapter, files));
        assert!(kept(InputRole::Model, "config.json part-1.safetensors m.gguf"));
        for name in ["eval_answers.jsonl", "completions.jsonl", "origin.json", "README.md", "x"] {
            assert!(!kept(InputRole::Adapter, name) && !kept(InputRole::Model, name), "{name}");
        }
        assert!(!kept(InputRole::Adapter, "optimizer.safetensors"));
    }

    #[test]
    fn the_card_of_a_version_names_no_private_file_by_its_hash() {
        let [base, rows, earlier] = [1, 2, 3].map(|byte| BlobHash([byte; 32]));
        let input = |role, name: &str, blob| {
            let name = name.to_owned().try_into().unwrap();
            Input { role, file: ArtifactFile { name, blob, bytes: ByteSize(1) } }
        };
        let mut inputs = vec![
            input(InputRole::Model, "model.safetensors", base),
            input(InputRole::Data, "rows.jsonl", rows),
        ];
        let card = |keys: &str, inputs: &[Input]| {
            let text = format!("model_name_or_path: m\ndataset_name: rows.jsonl\n{keys}");
            ModelCard::of_training(&Recipe::read(&text).unwrap(), inputs)
        };
        let first = card("", &inputs);
        inputs.push(input(InputRole::Adapter, "adapter_model.safetensors", earlier));
        let mut second = card("init_adapter: first", &inputs);
        second.add_stage(&[earlier].into(), first);

        let public = without_other_hashes(second, &[base].into());
        let all = format!("{} {}", serde_json::json!(public), public.markdown());
        assert_eq!(
            [base, rows, earlier].map(|it| all.contains(&it.to_string())),
            [true, false, false]
        );
        assert!(all.contains("is the result of stage 1"), "{all}");
    }
}
