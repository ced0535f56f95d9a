//! Numbers of jobs in place of references that move, such as `job:last` or the name of a stage.
//!
//! A job stores the reference as it was written, so its source is found by the hashes of its inputs.

use fleetune_proto::Client;
use fleetune_proto::internal::ReadsJobs;
use fleetune_shared::internal::{JobDetails, RecipeKeys};
use fleetune_shared::recipe::keys::{Fact, Key, SlotKind};
use fleetune_shared::view::JobFilter;
use fleetune_shared::{Artifact, InputSlot, JobId, JobLookup, JobRef, RewardModelName};
use serde_json::Value;

use crate::Failure;
use crate::output::{Output, sanitize_line};

/// Makes the recipe of `job` name the results that it used by number, or warns where it cannot.
pub(crate) async fn pin_references(
    client: &Client,
    job: &JobDetails,
    file: &mut RecipeKeys,
    output: &Output,
) -> Result<(), Failure> {
    let mut keys = file.values_of(|_| true);
    let mut names = Vec::new();
    for (key, value) in &mut keys {
        let Some(key) = Key::named(key) else { continue };
        let values = match value {
            Value::Array(values) => values.as_mut_slice(),
            value => std::slice::from_mut(value),
        };
        names.extend((0..).zip(values).filter_map(|(index, value)| reference(key, index, value)));
    }
    names.retain(|(_, name)| moves(name));
    for (slot, name) in names {
        match source(client, job, &slot).await? {
            Some(id) => *name = format!("job:{id}"),
            None => output.warn(&sanitize_line(&format!(
                "`{name}` may now mean other weights than job {0} used, and no stored \
                 result has those; `fleetune job clone {0}` keeps them",
                job.id
            ))),
        }
    }
    *file = RecipeKeys::from_value(Value::Object(keys))?;
    Ok(())
}

/// Returns the name in a key's value at `index` and its slot, if the result of a job can fill that.
fn reference<'a>(
    key: &Key,
    index: usize,
    value: &'a mut Value,
) -> Option<(InputSlot, &'a mut String)> {
    let slot = match key.slots().first()? {
        SlotKind::RewardModel => {
            let Value::String(name) = value.get_mut("model")? else { return None };
            return Some((InputSlot::RewardModel(RewardModelName(name).folder()), name));
        }
        SlotKind::Model => InputSlot::Model,
        SlotKind::Adapter => InputSlot::Adapter,
        SlotKind::Training => InputSlot::Training(index),
        SlotKind::HeldOut => InputSlot::HeldOut,
        SlotKind::Template | SlotKind::Tasks => return None,
    };
    let Value::String(name) = value else { return None };
    key.has(Fact::Path).then_some((slot, name))
}

fn moves(name: &str) -> bool {
    let found = JobRef::unless_path(name, || false).and_then(Result::ok);
    found.is_some_and(|it| it.weights().is_some() || !matches!(it.target(), JobLookup::Number(_)))
}

/// Returns the newest job before `job` whose result has the files of its `slot`.
async fn source(
    client: &Client,
    job: &JobDetails,
    slot: &InputSlot,
) -> Result<Option<JobId>, Failure> {
    // The model's template may be the recipe's.
    let used = || job.inputs.iter().filter(|it| it.slot() == *slot && !it.is_model_template());
    let has_all = |result: &Artifact| {
        used().all(|input| result.files.iter().any(|file| file.blob == input.file.blob))
    };
    let mut after = used().next().map(|_| job.id);
    while after.is_some() {
        let page = client
            .views()
            .job_page(&JobFilter { results: true, after, ..JobFilter::default() })
            .await?;
        if let Some(found) = page.jobs.iter().find(|it| it.artifact.as_ref().is_some_and(has_all)) {
            return Ok(Some(found.id));
        }
        after = page.next;
    }
    Ok(None)
}
