//! Weights of other users that a registration would disclose.

use fleetune_shared::pipeline::recipe_of_stage;
use fleetune_shared::registry::{ModelFileSet, is_tensor_file};
use fleetune_shared::{ArtifactFile, InputRole, JobId, StageSpec, StageWork};

use crate::state::registry::Registry;
use crate::state::{Job, Phase, State};

/// Returns the job whose result is the base of job `id`'s adapter, if another user owns that job and no
/// version has the result. Sharing a job with one user must not let that user give it to all.
#[must_use]
pub fn private_base<'a>(state: &'a State, id: JobId, weights: &ModelFileSet) -> Option<&'a Job> {
    let user = &state.job(id).filter(|_| !weights.adapter_files.is_empty())?.spec.user;
    private_maker(state, user, weights.model_files.iter())
}

/// Does the same for the adapter that a stage of `user`'s pipeline will train. Any trial of a sweep can win.
#[must_use]
pub fn private_base_of_stage<'a>(
    state: &'a State,
    user: &str,
    stage: &StageSpec,
) -> Option<&'a Job> {
    let recipe = recipe_of_stage(stage)?.without_sweep().into_accepted();
    if recipe.is_ok_and(|it| !it.method.makes_adapter()) {
        return None;
    }
    let inputs = match &stage.work {
        StageWork::Job { spec } => vec![&spec.inputs],
        StageWork::Sweep { spec } => spec.inputs.iter().map(|it| &it.files).collect(),
        StageWork::Register { .. } => Vec::new(),
    };
    inputs.into_iter().find_map(|inputs| {
        let base = inputs.iter().filter(|input| input.role == InputRole::Model);
        private_maker(state, user, base.map(|input| &input.file))
    })
}

/// Says why the result `of` a job or a stage cannot be registered while its `base` is private.
#[must_use]
pub fn refusal(of: &str, base: &Job) -> String {
    let (id, user) = (base.id, &base.spec.user);
    format!(
        "the base of {of} is the result of job {id}, and every user could load it; ask `{user}` to \
         register job {id} first"
    )
}

fn private_maker<'a, 'b>(
    state: &'a State,
    user: &str,
    base: impl Iterator<Item = &'b ArtifactFile>,
) -> Option<&'a Job> {
    let is_tensors = |file: &&ArtifactFile| is_tensor_file(file.name.as_str());
    let is_registered =
        |file: &&ArtifactFile| Registry::of(state).files().any(|it| it.blob == file.blob);
    let private = base.filter(is_tensors).find(|it| !is_registered(it))?;
    let has_made = |job: &&Job| match &job.phase {
        Phase::Succeeded { artifact, .. } => {
            artifact.files.iter().any(|it| it.blob == private.blob)
        }
        _ => false,
    };
    let makers = Vec::from_iter(state.jobs().filter(has_made));
    makers.first().copied().filter(|_| makers.iter().all(|job| job.spec.user != user))
}
