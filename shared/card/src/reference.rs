//! Inputs of a stage that an earlier stage may have made.
//!
//! Names such as `job:last` move, so a result is identified by the hashes of its weights or rows.

use std::collections::BTreeSet;

use fleetune_shared::inputs::{InputKind, JobInputs};
use fleetune_shared::recipe::settings::encoder_score::EncoderScore;
use fleetune_shared::registry::names_stored_weights;
use fleetune_shared::{BlobHash, Input, InputRole, InputSlot, Recipe};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::source::is_weights;

/// Hashes of the files with the weights or rows of a result.
pub type Content = BTreeSet<BlobHash>;

/// Model, adapter, reward model or data set that a stage has read. It is not for publishing.
#[derive(Clone, Debug)]
pub struct Reference {
    /// Name or path as written, without a `#SPLIT` of rows.
    pub name: String,
    /// Its public part.
    pub link: Link,
}

/// Public part of a [`Reference`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Use that the stage made of it.
    pub role: InputRole,
    /// Files that the stage has read; none if they were not hashed.
    pub content: Content,
    /// JSON pointer to its name in the recipe; empty for a parent of a merge.
    pub(crate) pointer: String,
    /// Whether a stage must have made it. A base or a file of rows may be where the chain begins.
    pub(crate) is_result: bool,
}

/// Returns what a recipe names, with the hashes that `inputs` have of it.
#[must_use]
pub fn references(recipe: &Recipe, inputs: &[Input]) -> Vec<Reference> {
    let keys = recipe.keys().values_of(|_| true);
    let mut found = Vec::new();
    let mut add = |slot: InputSlot, role: InputRole, pointer: String, name: &str| {
        let is_rows = role == InputRole::Data;
        let files = JobInputs(inputs).files().filter(|input| input.fills(&slot));
        let files = files.filter(|input| is_rows || is_weights(input.file.name.as_str()));
        // The images of generated rows are no part of the result that has these rows.
        let files = files.filter(|input| InputKind::of(input) != InputKind::ImagePack);
        let is_result =
            matches!(role, InputRole::Adapter | InputRole::Reward) || names_stored_weights(name);
        let name = match name.rsplit_once('#') {
            Some((set, _)) if is_rows => set,
            _ => name,
        };
        let content = files.map(|input| input.file.blob).collect();
        found.push(Reference {
            name: name.into(),
            link: Link { role, content, pointer, is_result },
        });
    };
    for (slot, role) in [
        (InputSlot::Model, InputRole::Model),
        (InputSlot::Adapter, InputRole::Adapter),
        (InputSlot::Training(0), InputRole::Data),
        (InputSlot::HeldOut, InputRole::Data),
    ] {
        let key = slot.key();
        match keys.get(key) {
            Some(Value::String(name)) => add(slot, role, format!("/{key}"), name),
            Some(Value::Array(names)) => {
                for (set, name) in names.iter().filter_map(Value::as_str).enumerate() {
                    let own = match slot {
                        InputSlot::Training(_) => InputSlot::Training(set),
                        _ => slot.clone(),
                    };
                    add(own, role, format!("/{key}/{set}"), name);
                }
            }
            _ => {}
        }
    }
    for key in SCORER_KEYS {
        let entries = keys.get(key).and_then(Value::as_array).into_iter().flatten();
        for (index, entry) in entries.enumerate() {
            // No stage makes an encoder.
            if let (Some(name), None) = (entry["model"].as_str(), EncoderScore::name_in(entry)) {
                let pointer = format!("/{key}/{index}/model");
                add(InputSlot::RewardModel(name.into()), InputRole::Reward, pointer, name);
            }
        }
    }
    found
}

/// Recipe keys that list scorers.
pub(crate) const SCORER_KEYS: [&str; 2] = ["rewards", "scorers"];
