//! Results of earlier stages in the recipe that extends the sweep of a pipeline.

use fleetune_proto::Client;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_shared::view_query::GroupFilter;
use fleetune_shared::{JobRef, StageView};
use serde_json::{Value, json};

use crate::Failure;
use crate::recipe::ValuesByKey;

/// Replaces each `job:STAGE` in `recipe` by the number of that stage's job, in the newest pipeline that has `sweep`.
pub(super) async fn name_by_jobs(
    client: &Client,
    sweep: &str,
    recipe: &mut RecipeKeys,
) -> Result<(), Failure> {
    let mut keys = json!(recipe);
    let mut references = Vec::new();
    for (name, value) in keys.as_object_mut().into_iter().flatten() {
        collect_of_key(name, value, &mut references);
    }
    if !references.is_empty() {
        replace(client, sweep, references).await?;
        *recipe = RecipeKeys::from_value(keys)?;
    }
    Ok(())
}

/// Replaces each `job:STAGE` in the `values` that are added to `sweep`, as [`name_by_jobs`] does in a recipe.
pub(super) async fn name_values_by_jobs(
    client: &Client,
    sweep: &str,
    values: &mut ValuesByKey,
) -> Result<(), Failure> {
    let mut references = Vec::new();
    for (name, listed) in values {
        listed.iter_mut().for_each(|value| collect_of_key(name, value, &mut references));
    }
    if references.is_empty() { Ok(()) } else { replace(client, sweep, references).await }
}

async fn replace(
    client: &Client,
    sweep: &str,
    references: Vec<&mut String>,
) -> Result<(), Failure> {
    let pipelines = client.pipeline_page(&GroupFilter::default()).await?.groups;
    let has_sweep = |stage: &StageView| stage.sweep.as_deref() == Some(sweep);
    let Some(pipeline) = pipelines.iter().find(|it| it.stages.iter().any(has_sweep)) else {
        return Ok(());
    };
    for reference in references {
        let stage = pipeline.stages.iter().find(|it| JobRef::stage(reference) == Some(&it.name));
        if let Some(job) = stage.and_then(|it| it.job) {
            *reference = format!("job:{job}");
        }
    }
    Ok(())
}

fn collect_of_key<'a>(name: &str, value: &'a mut Value, found: &mut Vec<&'a mut String>) {
    if name == "rewards" || Key::named(name).is_some_and(|key| key.has(Fact::Path)) {
        collect_references(value, found);
    }
}

fn collect_references<'a>(value: &'a mut Value, found: &mut Vec<&'a mut String>) {
    match value {
        Value::String(text) => found.extend(Some(text).filter(|it| JobRef::stage(it).is_some())),
        Value::Array(items) => items.iter_mut().for_each(|it| collect_references(it, found)),
        Value::Object(entry) => entry.values_mut().for_each(|it| collect_references(it, found)),
        _ => {}
    }
}
