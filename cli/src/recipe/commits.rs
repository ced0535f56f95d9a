//! Commits that the names of a recipe stood for, which the model card pins.

use fleetune_data::is_data_file;
use fleetune_hub::{Kind, Name};
use fleetune_shared::inputs::JobInputs;
use fleetune_shared::recipe::HeldOut;
use fleetune_shared::{Input, InputSlot, Recipe};

use super::disk::RecipeOnDisk;
use super::folders::{is_there, path_in};

/// Names of the form `ORG/NAME`, each with its slot, and with its commit unless it is a folder.
#[derive(Clone, Debug)]
pub(super) struct Commits(Vec<(InputSlot, String, Option<String>)>);

impl Commits {
    /// Looks up the names of `slots`, whose files `disk` has found.
    pub(super) fn of(disk: &RecipeOnDisk, recipe: &Recipe, slots: &[InputSlot]) -> Self {
        let mut found = Vec::new();
        for slot in slots {
            let (kind, names) = match (slot, &recipe.data.held_out) {
                (InputSlot::Model, _) => (Kind::Model, std::slice::from_ref(&recipe.model)),
                (InputSlot::Adapter, _) => (Kind::Model, recipe.init_adapter.as_slice()),
                (InputSlot::Training(0), _) => (Kind::DataSet, &recipe.data.paths[..]),
                (InputSlot::HeldOut, HeldOut::Sets(names)) => (Kind::DataSet, &names[..]),
                _ => continue,
            };
            for name in names {
                let (id, commit) = match kind {
                    Kind::Model => (name.as_str(), disk.source(name).commit),
                    Kind::DataSet => disk.data.commit(name),
                };
                let is_local = !is_data_file(id) && is_there(&path_in(&disk.folder, id));
                if Name::parse(kind, id).is_some() && (commit.is_some() || is_local) {
                    found.push((slot.clone(), name.clone(), commit));
                }
            }
        }
        found.sort();
        found.dedup();
        Self(found)
    }

    /// Returns the inputs of a run with the records of its commits.
    pub(super) fn recorded_in(&self, mut inputs: Vec<Input>) -> Vec<Input> {
        for (slot, name, commit) in &self.0 {
            inputs = JobInputs(&inputs).with_commit(slot, name, commit.as_deref());
        }
        inputs
    }
}
