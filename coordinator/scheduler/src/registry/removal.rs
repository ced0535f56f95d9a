//! Removal of versions. Unfinished work keeps the versions that it uses.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::pipeline::recipe_of_stage;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::registry::{
    ModelRef, ModelVersion, RemoveModelReply, VersionId, WeightsKey, weight_names,
};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{BlobHash, ByteSize, Input, StageWork};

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
    before.changed(change, state.clock_ms())?;
    for id in &versions {
        let (_, version) = before.find(&id.clone().into())?;
        let as_judge = || judges.user_of_model(&ModelOrigin::Version(id.clone()));
        if let Some(work) = uses.user_of(id, version).or_else(as_judge) {
            return Err(format!(
                "{id} is used by {work}, nothing was removed; wait for the end of that work, or \
                 cancel it"
            ));
        }
    }
    let bytes_freed = ByteSize(freed_blobs(state, &versions).values().sum());
    Ok(RemoveModelReply { versions, bytes_freed, ..RemoveModelReply::default() })
}

/// Returns the blobs that only `versions` need, with their sizes in bytes.
#[must_use]
pub fn freed_blobs(state: &State, versions: &[VersionId]) -> BTreeMap<BlobHash, u64> {
    let chosen = BTreeSet::from_iter(versions.iter().map(|id| (&id.name, id.number)));
    let files = |are_chosen: bool| {
        let (all, chosen) = (Registry::of(state).versions(), &chosen);
        all.filter(move |(name, number, _)| chosen.contains(&(*name, *number)) == are_chosen)
            .flat_map(|(.., version)| version.files())
    };
    let mut blobs = BTreeMap::from_iter(files(true).map(|file| (file.blob, file.bytes.0)));
    for file in state.files_of_work(&BTreeSet::new()).chain(files(false)) {
        blobs.remove(&file.blob);
    }
    blobs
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
            uses.add_recipe(sweep.spec.recipe.clone(), &Holder::Sweep(sweep).to_string());
        }
        for pipeline in state.running_pipelines() {
            let stages = pipeline.spec.stages.iter().zip(&pipeline.stages);
            let waiting = stages.filter(|(_, stage)| matches!(stage, Stage::Waiting));
            let work = Holder::Pipeline(pipeline).to_string();
            for (stage, _) in waiting {
                match (recipe_of_stage(stage), &stage.work) {
                    (Some(recipe), _) => uses.add_recipe(recipe, &work),
                    (None, StageWork::Job { spec }) => uses.add_inputs(&spec.inputs, &work),
                    (None, StageWork::Sweep { .. } | StageWork::Register { .. }) => {}
                }
            }
        }
        let phases = JobPhase::ALL.into_iter().filter(|phase| !phase.is_final());
        let jobs = phases.flat_map(|phase| state.in_phase(phase)).filter_map(|id| state.job(id));
        // A server belongs to no user, and ends when it is idle.
        for job in jobs.filter(|job| !job.is_worker() && !job.spec.kind().serves()) {
            let work = format!("job {}", job.id);
            match job.spec.to_recipe() {
                Some(recipe) => uses.add_recipe(recipe.keys().clone(), &work),
                None => uses.add_inputs(job.spec.inputs(), &work),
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

    fn add_inputs(&mut self, inputs: &[Input], work: &str) {
        self.read.entry(WeightsKey::of_inputs(inputs)).or_insert_with(|| work.to_owned());
    }

    fn user_of(&self, id: &VersionId, version: &ModelVersion) -> Option<String> {
        self.named.get(id).or_else(|| self.read.get(&version.weights.key())).cloned()
    }
}
