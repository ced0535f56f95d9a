//! The private hashes of prompts that a new version keeps, and that an evaluation of a version gets.
//!
//! A job from the command line gets from a version only the hashes that match its own rows. So its result lacks the
//! others, and so does each result that is made from it. The coordinator reads no rows, so an evaluation over HTTP
//! gets whole files, which must all be its user's own.

use std::collections::{BTreeSet, VecDeque};

use fleetune_shared::registry::{
    ModelFileSet, ModelVersion, PrivatePrompts, number_prompt_files, tensors_of_role,
};
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::{Artifact, ArtifactFile, Input, InputRole};

use crate::state::registry::Registry;
use crate::state::{Job, Phase, State};

/// Most files with hashes of prompts that a version keeps.
const PROMPT_FILES_MAX: usize = 64;

/// Returns the hashes of the `weights` that a job of `user` has made from `inputs`, and then those of the versions
/// among its ancestors, the nearest first.
#[must_use]
pub fn private_prompts(
    state: &State,
    user: &str,
    inputs: &[Input],
    weights: &ModelFileSet,
) -> Vec<PrivatePrompts> {
    let mut all = Vec::from_iter(prompts_among(weights.own_files(), user));
    for prompts in ancestors(state, inputs).into_iter().flat_map(|it| prompts_of(state, it)) {
        if all.len() < PROMPT_FILES_MAX && !all.contains(&prompts) {
            all.push(prompts);
        }
    }
    all
}

/// Returns the files of a version as the inputs of an evaluation. They have all its hashes, so that the job leaves
/// out the rows that the version has learned. The job's readers get those too, so it returns `None` unless each
/// belongs to a user for whom `is_submitter` holds.
#[must_use]
pub fn inputs_with_prompts(
    state: &State,
    version: &ModelVersion,
    is_submitter: impl Fn(&str) -> bool,
) -> Option<Vec<Input>> {
    let (mut inputs, role) = (version.weights.inputs(), version.weights.artifact().input_role());
    let is_withheld = |it: &Input| it.role == role && it.file.name.as_str() == TRAINED_PROMPTS_FILE;
    let Some(at) = inputs.iter().position(is_withheld) else { return Some(inputs) };
    let (withheld, all) = (inputs.remove(at).file, prompts_of(state, version));
    if !all.iter().all(|it| is_submitter(&it.user)) {
        return None;
    }
    let mut files = Vec::from_iter(all.into_iter().map(|it| it.file));
    // That file tells the job that prompts are missing.
    if files.is_empty() {
        files.push(withheld);
    }
    number_prompt_files(&mut files);
    inputs.extend(files.into_iter().map(|file| Input { role, file }));
    Some(inputs)
}

/// Returns the versions whose weights are among `inputs`, or among those of the jobs that led to them. Only the
/// lineage of a merge names a parent, so the way leads along the tensors.
fn ancestors<'a>(state: &'a State, inputs: &'a [Input]) -> Vec<&'a ModelVersion> {
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    let mut waiting = VecDeque::from([inputs]);
    while let Some(inputs) = waiting.pop_front() {
        for role in [InputRole::Adapter, InputRole::Model] {
            let tensors = tensors_of_role(inputs, role);
            if tensors.is_empty() || !seen.insert(tensors.clone()) {
                continue;
            }
            let has_all = |files: &[ArtifactFile]| {
                tensors.iter().all(|blob| files.iter().any(|it| it.blob == *blob))
            };
            let versions = Registry::of(state).versions().map(|(.., version)| version);
            found.extend(versions.filter(|it| has_all(it.weights.own_files())));
            let makers =
                state.jobs().filter(|job| made_by(job).is_some_and(|it| has_all(&it.files)));
            waiting.extend(makers.map(|job| job.spec.inputs()));
        }
    }
    found
}

/// Returns the hashes of a version. A version from 0.8.0 keeps none, but its job may still have them.
fn prompts_of(state: &State, version: &ModelVersion) -> Vec<PrivatePrompts> {
    if !version.prompts.is_empty() {
        return version.prompts.clone();
    }
    let job = version.origin.job.and_then(|id| state.job(id));
    let job = job.filter(|it| it.files_removed_ms.is_none());
    Vec::from_iter(job.and_then(|job| prompts_among(&made_by(job)?.files, &job.spec.user)))
}

/// Returns the result of a job, or else its checkpoint.
fn made_by(job: &Job) -> Option<&Artifact> {
    match &job.phase {
        Phase::Succeeded { artifact, .. } => Some(artifact),
        _ => job.checkpoint.as_ref(),
    }
}

fn prompts_among(files: &[ArtifactFile], user: &str) -> Option<PrivatePrompts> {
    let file = files.iter().find(|it| it.name.as_str() == TRAINED_PROMPTS_FILE)?;
    Some(PrivatePrompts { user: user.to_owned(), file: file.clone() })
}
