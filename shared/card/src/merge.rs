//! Cards of merged models and combined adapters.

use std::collections::BTreeMap;

use fleetune_shared::{BlobHash, InputRole};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::card::{HashedFile, ModelCard};
use crate::reference::{Link, Reference};
use crate::source::{Source, is_weights};

/// Content of `origin.json`.
#[derive(Deserialize)]
struct Origin {
    method: String,
    parameters: Map<String, Value>,
    parents: Vec<Parent>,
}

#[derive(Deserialize)]
struct Parent {
    role: String,
    path: String,
    files: BTreeMap<String, BlobHash>,
}

impl Parent {
    fn link(&self) -> Link {
        let is_adapter = self.role == "adapter";
        let weights = self.files.iter().filter(|(name, _)| is_weights(name));
        Link {
            role: if is_adapter { InputRole::Adapter } else { InputRole::Model },
            content: weights.map(|(_, hash)| *hash).collect(),
            pointer: String::new(),
            is_result: is_adapter,
        }
    }
}

/// Returns the models and adapters in an `origin.json`, by their paths.
///
/// # Errors
/// If `origin` has another form.
pub fn parents(origin: &[u8]) -> serde_json::Result<Vec<Reference>> {
    let origin: Origin = serde_json::from_slice(origin)?;
    let reference = |parent: Parent| Reference { link: parent.link(), name: parent.path };
    Ok(origin.parents.into_iter().map(reference).collect())
}

impl ModelCard {
    /// Describes a merge by its `origin.json`, and by the card of its first adapter.
    ///
    /// # Errors
    /// If `origin` has another form.
    pub fn of_merge(origin: &[u8], adapter: Self) -> serde_json::Result<Self> {
        let Origin { method, mut parameters, parents } = serde_json::from_slice(origin)?;
        let models = Vec::from_iter(parents.iter().filter(|parent| parent.role != "adapter"));
        // A combination has neither the recipe nor the scores of any of its adapters.
        let mut card = if models.is_empty() {
            Self { bases: adapter.bases.clone(), has_images: adapter.has_images, ..Self::default() }
        } else {
            adapter.after_merge()
        };
        card.links = parents.iter().map(Parent::link).collect();
        if let Some(first) = card.links.iter().find(|it| it.role == InputRole::Adapter).cloned() {
            card.add_stage(&first.content, adapter);
        }
        if card.bases.is_empty() {
            card.bases.extend(models.iter().map(|parent| Source::path(&parent.path)));
        }
        let listed = parameters.get_mut("models").and_then(Value::as_array_mut);
        for path in listed.into_iter().flatten().filter_map(|model| model.get_mut("model")) {
            *path = Source::path(path.as_str().unwrap_or_default()).name.into();
        }
        card.merge.insert("method".into(), method.into());
        card.merge.extend(parameters.into_iter().filter(|(_, value)| !value.is_null()));
        for Parent { role, files, .. } in parents {
            for (name, hash) in files {
                if is_weights(&name) && card.inputs.iter().all(|known| known.hash != hash) {
                    card.inputs.push(HashedFile::new(&role, name, hash));
                }
            }
        }
        Ok(card)
    }
}
