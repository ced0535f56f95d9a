//! Registered models beside a study: the user's commands, and the promises about versions.
//!
//! The test keeps its own list of versions, and a disk that it cleans as a coordinator does.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::{Command, Job, Phase};
use fleetune_shared::registry::{ModelName, ModelRef, ModelVersion, VersionId};
use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{
    ArtifactKind, BlobHash, ByteSize, Input, InputRole, JobSelection, JobSpec, PipelinePhase,
};

use super::lab::Lab;
use super::study::file;
use crate::registry::{decision, evaluation, version_of};
use crate::scenario::{asks, of};

const NAMES: [&str; 2] = ["tone", "qtype"];
const ALIASES: [&str; 2] = ["prod", "next"];

/// Expected registry, from the replies to the user.
#[derive(Default)]
pub(super) struct Models {
    versions: BTreeMap<VersionId, ModelVersion>,
    aliases: BTreeMap<(ModelName, &'static str), u64>,
    last_numbers: BTreeMap<ModelName, u64>,
    /// Promotion whose tests run: the candidate, the alias, and its version when they began.
    promoting: Option<(VersionId, &'static str, Option<u64>)>,
    /// Stored files. Each has one byte.
    disk: BTreeSet<BlobHash>,
    pub(super) met: BTreeSet<Case>,
}

/// Situation in which a promise could break, so that the draws must reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Case {
    OutlivesFilesOfItsJob,
    NameIsUsedAgain,
    KeptByAlias,
    KeptByTraining,
    KeptByEvaluation,
    WeightsStayForVersion,
    WeightsStayForJob,
    WeightsAreFreed,
    Promoted,
    AliasMovesDuringTests,
}

pub(super) const CASES: [Case; 10] = {
    use Case::*;
    [
        OutlivesFilesOfItsJob,
        NameIsUsedAgain,
        KeptByAlias,
        KeptByTraining,
        KeptByEvaluation,
        WeightsStayForVersion,
        WeightsStayForJob,
        WeightsAreFreed,
        Promoted,
        AliasMovesDuringTests,
    ]
};

fn blobs(version: &ModelVersion) -> impl Iterator<Item = BlobHash> {
    let files = version.weights.model_files.iter().chain(&version.weights.adapter_files);
    files.chain(&version.card).map(|file| file.blob)
}

/// Returns the file with the tensors of a version's adapter.
fn tensors(version: &ModelVersion) -> BlobHash {
    let mut files = version.weights.adapter_files.iter();
    files.find(|it| it.name.as_str() == "adapter_model.safetensors").unwrap().blob
}

fn has_adapter(job: &Job) -> bool {
    matches!(&job.phase, Phase::Succeeded { artifact, .. }
        if artifact.kind == ArtifactKind::Adapter && job.has_result())
}

impl Lab {
    pub(super) fn draw_version(&mut self) -> Option<VersionId> {
        let at = self.draw(self.models.versions.len());
        self.models.versions.keys().nth(at).cloned()
    }

    /// Registers the result of a job, or one of two folders.
    pub(super) fn register(&mut self) {
        let (request, folder) = (self.request().0, format!("folder {}", self.draw(2)));
        let job = self.draw_job(has_adapter).filter(|_| self.draw(4) > 0);
        let adapter = match job.map(|id| &self.state().job(id).unwrap().phase) {
            Some(Phase::Succeeded { artifact, .. }) => artifact.files.clone(),
            _ => vec![file("adapter_model.safetensors", &folder)],
        };
        let mut version = version_of(file("model.safetensors", "base"), adapter);
        (version.origin.job, version.card) = (job, Some(file("card.json", &request)));
        let name: ModelName = NAMES[self.draw(NAMES.len())].parse().unwrap();
        let number = self.fleet().register_as("ann", &request, name.as_str(), &version, &[]);

        let models = &mut self.models;
        let last = models.last_numbers.entry(name.clone()).or_default();
        *last += 1;
        assert_eq!(number, Ok(*last), "a number is never used again");
        if *last > 1 && models.versions.keys().all(|it| it.name != name) {
            models.met.insert(Case::NameIsUsedAgain);
        }
        models.disk.extend(blobs(&version));
        models.versions.insert(VersionId { name, number: *last }, version);
    }

    /// Moves an alias to a version, or removes it.
    pub(super) fn change_alias(&mut self) -> Option<()> {
        let VersionId { name, number } = self.draw_version()?;
        let key = (name, ALIASES[self.draw(ALIASES.len())]);
        let is_removal = self.models.aliases.contains_key(&key) && self.draw(2) == 0;
        let number = (!is_removal).then_some(number);
        self.fleet().set_alias("ann", key.0.as_str(), key.1, number).unwrap();
        match number {
            Some(number) => self.models.aliases.insert(key, number),
            None => self.models.aliases.remove(&key),
        };
        Some(())
    }

    /// Begins a promotion, or ends the one that has begun. Any other actions come between.
    pub(super) fn promote(&mut self) -> Option<()> {
        let Some((id, alias, from)) = self.models.promoting.take() else {
            let (id, alias) = (self.draw_version()?, ALIASES[self.draw(ALIASES.len())]);
            let from = self.models.aliases.get(&(id.name.clone(), alias)).copied();
            self.models.promoting = Some((id, alias, from));
            return Some(());
        };
        let (key, passed) = ((id.name.clone(), alias), self.draw(4) > 0);
        let now = self.models.aliases.get(&key).copied();
        let is_possible = self.models.versions.contains_key(&id) && now != Some(id.number);
        let outcome = self.fleet().promote("ann", id.clone(), decision(alias, from, passed));
        assert_eq!(outcome.is_ok(), is_possible && passed && now == from, "{id}: {outcome:?}");
        self.models.met.extend((now != from).then_some(Case::AliasMovesDuringTests));
        outcome.ok()?;
        self.models.met.insert(Case::Promoted);
        self.models.aliases.insert(key, id.number);
        Some(())
    }

    /// Submits a training or an evaluation that has a version as its name, and rows of its own.
    pub(super) fn use_version(&mut self) -> Option<()> {
        let id = self.draw_version()?;
        let rows = Input { role: InputRole::Data, file: file("rows.jsonl", &self.request().0) };
        let trains = self.draw(2) == 0;
        let version = &self.models.versions[&id];
        let spec = match trains {
            true => asks(1.0, &format!("max_length: 64\ninit_adapter: '{id}'")),
            false => evaluation(version),
        };
        let inputs = version.weights.inputs().into_iter().chain([rows]).collect();
        self.fleet().submit(of("ann", JobSpec { name: id.to_string(), inputs, ..spec }));
        Some(())
    }

    /// Returns why a version may not be removed.
    fn keeper_of(&self, id: &VersionId) -> Option<Case> {
        let mut aliases = self.models.aliases.iter();
        if aliases.any(|((name, _), number)| (name, *number) == (&id.name, id.number)) {
            return Some(Case::KeptByAlias);
        }
        let weights = tensors(&self.models.versions[id]);
        self.state().jobs().filter(|job| !job.is_final()).find_map(|job| {
            if job.spec.kind().trains() {
                return (job.spec.name == id.to_string()).then_some(Case::KeptByTraining);
            }
            // An evaluation measures weights, by whichever name it has found them.
            let inputs = job.spec.to_spec().inputs;
            inputs.iter().any(|it| it.file.blob == weights).then_some(Case::KeptByEvaluation)
        })
    }

    /// Does what `model remove` does, and checks the refusal or the freed bytes.
    pub(super) fn remove_versions(&mut self, reference: &ModelRef) -> Option<()> {
        let is_chosen = |id: &&VersionId| {
            id.name == reference.name && reference.fixed().is_none_or(|it| it == **id)
        };
        let chosen = Vec::from_iter(self.models.versions.keys().filter(is_chosen).cloned());
        let keeper = chosen.iter().find_map(|id| self.keeper_of(id));
        self.collect_garbage();
        let bytes_before = self.models.disk.len();
        let outcome = self.fleet().remove_models("ann", &[&reference.to_string()]);
        assert_eq!(outcome.is_err(), keeper.is_some(), "{reference}: {outcome:?}, {keeper:?}");
        self.models.met.extend(keeper);
        let reply = outcome.ok()?;
        assert_eq!(reply.versions, chosen);
        self.collect_garbage();
        assert_eq!(reply.bytes_freed, ByteSize((bytes_before - self.models.disk.len()) as u64));

        let removed = Vec::from_iter(chosen.iter().flat_map(|id| self.models.versions.remove(id)));
        for version in removed {
            assert!(!self.models.disk.contains(&version.card.as_ref().unwrap().blob));
            let weights = tensors(&version);
            let case = if self.models.versions.values().any(|it| tensors(it) == weights) {
                Case::WeightsStayForVersion
            } else if self.files_of_work().contains(&weights) {
                Case::WeightsStayForJob
            } else {
                Case::WeightsAreFreed
            };
            assert_eq!(self.models.disk.contains(&weights), case != Case::WeightsAreFreed);
            self.models.met.insert(case);
        }
        Some(())
    }

    /// Returns the files of all jobs, and those with which unfinished sweeps begin trials.
    fn files_of_work(&self) -> BTreeSet<BlobHash> {
        let sweeps = self.state().sweeps().filter(|sweep| sweep.ended_ms.is_none());
        let inputs = sweeps.flat_map(|sweep| &sweep.spec.inputs).flat_map(|it| &it.files);
        let files = self.state().jobs().flat_map(Job::files).chain(inputs.map(|it| &it.file));
        files.map(|file| file.blob).collect()
    }

    /// Stores the files that agents and users have sent, and deletes those that the fleet does not ask to keep.
    fn collect_garbage(&mut self) {
        let (sent, none) = (self.files_of_work(), BTreeSet::new());
        let needed = BTreeSet::from_iter(self.state().files_needed(&none).map(|it| it.blob));
        self.models.disk.extend(sent);
        self.models.disk.retain(|blob| needed.contains(blob));
    }
}

/// Each version has the files that it was registered with, and they are stored. Each alias is where it was put.
pub(super) fn no_version_loses_a_file(lab: &mut Lab) {
    lab.collect_garbage();
    let (registry, of_work) = (Registry::of(lab.state()).clone(), lab.files_of_work());
    let Models { versions, aliases, disk, met, .. } = &mut lab.models;
    assert_eq!(registry.versions().count(), versions.len());
    for (id, version) in versions {
        let (_, found) = registry.find(&id.clone().into()).unwrap();
        assert_eq!((&found.weights, &found.card), (&version.weights, &version.card), "{id}");
        assert!(blobs(version).all(|blob| disk.contains(&blob)), "{id} has lost a file");
        if version.origin.job.is_some() && !of_work.contains(&tensors(version)) {
            met.insert(Case::OutlivesFilesOfItsJob);
        }
    }
    for ((name, alias), number) in aliases {
        let found = registry.find(&format!("{name}@{alias}").parse().unwrap());
        assert_eq!(found.unwrap().0.number, *number, "{name}@{alias}");
    }
}

/// Without jobs, the disk has exactly the files of the versions, and without versions it is empty.
pub(super) fn the_last_removal_frees_everything(lab: &mut Lab) {
    let state = lab.state().clone();
    assert!(state.pipelines().all(|it| it.phase != PipelinePhase::Running));
    for sweep in state.sweeps().filter(|sweep| sweep.ended_ms.is_none()) {
        lab.cancel(GroupKind::Sweep, &sweep.spec.name).unwrap();
    }
    lab.work_until(|lab| lab.state().jobs().all(Job::is_final));
    let jobs = lab.state().removal(&JobSelection::default()).unwrap().jobs;
    lab.command(Command::RemoveJobs { jobs }).unwrap();
    no_version_loses_a_file(lab);
    assert_eq!(lab.models.disk, lab.models.versions.values().flat_map(blobs).collect());
    for (name, alias) in std::mem::take(&mut lab.models.aliases).into_keys() {
        lab.fleet().set_alias("ann", name.as_str(), alias, None).unwrap();
    }
    while let Some(version) = lab.draw_version() {
        lab.remove_versions(&version.into()).unwrap();
        no_version_loses_a_file(lab);
    }
    assert_eq!(lab.models.disk, BTreeSet::new());
}
