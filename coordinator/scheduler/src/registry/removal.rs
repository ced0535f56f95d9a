//! Removal of versions. Unfinished work keeps the versions that it uses.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::internal::registry::{
    ModelRef, ModelVersion, RemoveModelReply, VersionId, WeightsKey, weight_names,
};
use fleetune_shared::internal::{HasKeys, HasKind, RecipeKeys, recipe_of_stage, recipe_of_sweep};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{BlobHash, ByteSize};

use crate::retention::judges::JudgesInUse;
use crate::serving::model::ModelOrigin;
use crate::state::registry::Registry;
use crate::state::registry::change::{Editor, RegistryChange};
use crate::state::transitions::removal::in_use::Holder;
use crate::state::{Stage, State};

/// Returns the versions that references select, each once. One without `@` selects all of its model.
///
/// # Errors
/// A message for users if a reference selects nothing.
pub fn selected(registry: &Registry, references: &[ModelRef]) -> Result<Vec<VersionId>, String> {
    let mut versions = BTreeSet::new();
    for reference in references {
        if reference.choice.is_some() {
            versions.insert(registry.find(reference)?.0);
        } else {
            let id = |(number, _)| VersionId { name: reference.name.clone(), number };
            versions.extend(registry.model(&reference.name)?.versions().map(id));
        }
    }
    Ok(Vec::from_iter(versions))
}

/// Returns what the removal of `versions` would free.
///
/// # Errors
/// A message for users if the editor may not remove one, or if an alias or unfinished work uses one.
pub fn removal(
    state: &State,
    judges: &JudgesInUse,
    versions: Vec<VersionId>,
    editor: &Editor,
) -> Result<RemoveModelReply, String> {
    let change = RegistryChange::Remove { versions: versions.clone(), editor: editor.clone() };
    let (before, uses) = (Registry::of(state), Uses::of(state));
    let after = before.changed(change, state.clock_ms())?;
    let mut blobs: BTreeMap<BlobHash, u64> = BTreeMap::new();
    for id in &versions {
        let (_, version) = before.find(&id.clone().into())?;
        let as_judge = || judges.user_of_model(&ModelOrigin::Version(id.clone()));
        if let Some(work) = uses.user_of(id, version).or_else(as_judge) {
            return Err(format!(
                "{id} is used by {work}, nothing was removed; wait for the end of that work, or \
                 cancel it"
            ));
        }
        blobs.extend(version.files().map(|file| (file.blob, file.bytes.0)));
    }
    for file in state.files_of_work(&BTreeSet::new()).chain(after.files()) {
        blobs.remove(&file.blob);
    }
    Ok(RemoveModelReply { versions, bytes_freed: ByteSize(blobs.values().sum()) })
}

/// Weights that unfinished work has as inputs, each with one piece of that work, such as "job 7".
#[derive(Default)]
struct Uses {
    /// Versions that recipes name.
    named: BTreeMap<VersionId, String>,
    /// Weights of evaluations and merges, which have no recipe.
    read: BTreeMap<WeightsKey, String>,
}

impl Uses {
    fn of(state: &State) -> Self {
        let mut uses = Self::default();
        for sweep in state.unfinished_sweeps() {
            uses.add_recipe(recipe_of_sweep(&sweep.spec), &Holder::Sweep(sweep).to_string());
        }
        for pipeline in state.running_pipelines() {
            let stages = pipeline.spec.stages.iter().zip(&pipeline.stages);
            let waiting = stages.filter(|(_, stage)| matches!(stage, Stage::Waiting));
            for recipe in waiting.filter_map(|(stage, _)| recipe_of_stage(stage)) {
                uses.add_recipe(recipe, &Holder::Pipeline(pipeline).to_string());
            }
        }
        let phases = JobPhase::ALL.into_iter().filter(|phase| !phase.is_final());
        let jobs = phases.flat_map(|phase| state.in_phase(phase)).filter_map(|id| state.job(id));
        // A server belongs to no user, and ends when it is idle.
        for job in jobs.filter(|job| !job.is_worker() && !job.spec.kind().serves()) {
            let work = format!("job {}", job.id);
            match job.spec.to_recipe() {
                Some(recipe) => uses.add_recipe(recipe.keys().clone(), &work),
                None => {
                    _ = uses.read.entry(WeightsKey::of_inputs(job.spec.inputs())).or_insert(work)
                }
            }
        }
        uses
    }

    fn add_recipe(&mut self, mut recipe: RecipeKeys, work: &str) {
        for name in weight_names(&mut recipe) {
            if let Some(id) = ModelRef::prefixed(name).and_then(|it| it.ok()?.fixed()) {
                self.named.entry(id).or_insert_with(|| work.to_owned());
            }
        }
    }

    fn user_of(&self, id: &VersionId, version: &ModelVersion) -> Option<String> {
        self.named.get(id).or_else(|| self.read.get(&version.weights.key())).cloned()
    }
}
