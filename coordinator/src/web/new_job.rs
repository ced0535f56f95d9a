//! JSON requests that plan and submit a job with the files of an earlier one.

use axum::Json;
use fleetune_scheduler::state::{Refusal, Submitted};
use fleetune_shared::inputs::{derive, written_recipe};
use fleetune_shared::job::training_job;
use fleetune_shared::recipe::{RecipeError, RecipeKeys};
use fleetune_shared::trial_label::label_of_copy;
use fleetune_shared::{
    AnnotatedSubmission, Derived, InputSlot, JobId, JobSpec, Recipe, RequestId, Submission, Work,
};
use serde::Deserialize;
use serde_json::json;

use super::{JsonReply, Visit};
use crate::error::Error;
use crate::requests::submission;

const SWEEP_LEFT_OUT: &str =
    "this is one job, so the recipe's `sweep` is left out; `fleetune sweep` runs its trials";

/// Recipe for the model and data of an earlier job.
#[derive(Deserialize)]
pub(super) struct NewJob {
    from: JobId,
    recipe: String,
    /// Whether a recipe without `chat_template_path` gives up the job's template. Scripts
    /// begin with the job's `recipe_json`, which never has that key.
    #[serde(default)]
    as_written: bool,
    /// Tags in place of those of the earlier job.
    tags: Option<Vec<String>>,
    #[serde(default)]
    note: String,
}

impl NewJob {
    /// Returns the job, and a warning if a part of the recipe is left out.
    fn submission(&self, visit: &Visit) -> Result<(AnnotatedSubmission, Option<String>), Error> {
        let from = self.from;
        let (spec, mut annotation) = visit.coordinator.state(|state| {
            visit.caller.require_read(state, from, "use its model and data")?;
            let job = state.job(from).ok_or(Refusal::UnknownJob(from))?;
            Ok::<_, Error>((job.spec.to_spec(), job.annotation.for_clone()))
        })?;
        annotation.note.clone_from(&self.note);
        if let Some(tags) = &self.tags {
            annotation.tags = tags.iter().cloned().collect();
        }
        let JobSpec { user, work, mut inputs, model, sweep_keys, .. } = spec;
        let invalid = |error: RecipeError| Error::Invalid(error.to_string());
        let mut file = RecipeKeys::read(&self.recipe).map_err(invalid)?;
        let Work::Train { recipe: earlier } = work else {
            return Err(Error::Invalid(format!("job {from} trained no model")));
        };
        let original = written_recipe(earlier.keys(), &inputs);
        if !self.as_written && file.chat_template_path.is_none() {
            inputs.retain(|it| file.chat_template.is_none() || it.slot() != InputSlot::Template);
            file = written_recipe(&file, &inputs);
        }
        file.clone().into_stored().check_received().map_err(invalid)?;
        let warning = file.sweep.is_some().then(|| SWEEP_LEFT_OUT.to_owned());
        // Model and rows are those of the earlier job.
        let vision = earlier.keys().vision.as_deref().cloned();
        let earlier = written_recipe(earlier.keys(), &inputs);
        let sweep_keys = label_of_copy(sweep_keys, &original, &file);
        let recipe = Recipe::try_from(file).map_err(invalid)?.with_vision(vision);
        recipe.keys().require_standalone().map_err(|why| Error::Invalid(why.into()))?;
        let Derived { kept, missing } = derive(&earlier, &inputs, &recipe, |_| false);
        if let Some(slot) = missing.first() {
            return Err(Error::Invalid(format!(
                "the recipe needs other files of {slot} than job {from} has; \
                 `fleetune job clone {from} --set KEY=VALUE` or `fleetune submit` uploads them"
            )));
        }
        let user = visit.caller.user().map_or(user, ToString::to_string);
        let spec = training_job(recipe.into(), kept, model).map_err(invalid)?;
        let submission = Submission::Jobs(vec![JobSpec { user, sweep_keys, ..spec }]);
        Ok((AnnotatedSubmission { submission, annotations: vec![annotation] }, warning))
    }
}

/// Returns the verdict that [`submit`] would get now, and where the job would be placed.
pub(super) async fn plan(visit: Visit, Json(new): Json<NewJob>) -> JsonReply {
    let (submission, warning) = new.submission(&visit)?;
    let mut run = submission::dry_run(&visit.coordinator, &visit.caller, submission).await?;
    run.warnings.extend(warning);
    let job = run.jobs.first().ok_or_else(|| Error::Internal("a job has no plan".into()))?;
    let mut plan = json!(job.plan);
    plan["accepted"] = json!(!job.prospect.is_refusal());
    plan["prospect"] = json!(job.prospect);
    plan["warnings"] = json!(run.warnings);
    Ok(Json(plan))
}

pub(super) async fn submit(visit: Visit, Json(new): Json<NewJob>) -> JsonReply {
    let (submission, warning) = new.submission(&visit)?;
    let (ids, mut warnings) = submit_all(&visit, visit.caller.request_id(), submission).await?;
    warnings.extend(warning);
    Ok(Json(json!({"id": ids.first(), "warnings": warnings})))
}

/// Submits jobs and returns their ids and the warnings, or the first refusal.
pub(super) async fn submit_all(
    visit: &Visit,
    request: RequestId,
    submission: impl Into<AnnotatedSubmission>,
) -> Result<(Vec<JobId>, Vec<String>), Error> {
    let (outcomes, remarks) =
        submission::submit_jobs(&visit.coordinator, &visit.caller, request, submission.into())
            .await?;
    let id = |outcome| match outcome {
        Submitted::Accepted(id) => Ok(id),
        Submitted::Refused(why) => Err(Error::Invalid(why.summary)),
    };
    Ok((outcomes.into_iter().map(id).collect::<Result<_, _>>()?, remarks.warnings))
}
