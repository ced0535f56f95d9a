//! Views of registered models. Every user gets the same.

use fleetune_shared::registry::{ModelLine, ModelName, ModelView, VersionLine};

use crate::state::registry::Registry;
use crate::state::registry::change::Editor;
use crate::state::registry::model::RegisteredModel;

/// Returns all models, by name.
#[must_use]
pub fn lines(registry: &Registry) -> Vec<ModelLine> {
    registry.models().filter_map(|(name, model)| line(name, model)).collect()
}

fn line(name: &ModelName, model: &RegisteredModel) -> Option<ModelLine> {
    let (latest, newest) = model.versions().next_back()?;
    let moved_ms = model.history().next_back().map_or(0, |it| it.at_ms);
    Some(ModelLine {
        name: name.clone(),
        owner: model.owner.clone(),
        versions: model.count() as u64,
        latest,
        kind: newest.weights.kind(),
        base_name: newest.base_name.clone(),
        aliases: model.aliases.clone(),
        updated_ms: newest.created_ms.max(moved_ms),
    })
}

/// Returns a model with its versions and the scores that they keep. `reader` asks for it.
#[must_use]
pub fn view(name: &ModelName, model: &RegisteredModel, reader: &Editor) -> ModelView {
    let line = |(number, version)| VersionLine::new(number, version, model.aliases_of(number));
    ModelView {
        name: name.clone(),
        owner: model.owner.clone(),
        can_change: reader.may_change(model),
        aliases: model.aliases.clone(),
        versions: model.versions().rev().map(line).collect(),
        history: model.history().rev().cloned().collect(),
    }
}
