//! Numbers of jobs in place of references that move, such as `job:last` or the name of a stage.
//!
//! A job stores the reference as it was written, so its source is found by the hashes of its inputs.

use fleetune_proto::Client;
use fleetune_shared::recipe::{OneOrMany, RecipeKeys};
use fleetune_shared::view::JobView;
use fleetune_shared::{InputSlot, JobId, JobLookup, JobRef, RewardModelName};
use serde_json::Value;

use crate::Failure;
use crate::fleet::maker_of;
use crate::output::{Output, sanitize_line};

/// Makes the recipe of `job` name the results that it used by number, or warns where it cannot.
pub(crate) async fn pin_references(
    client: &Client,
    job: &JobView,
    file: &mut RecipeKeys,
    output: &Output,
) -> Result<(), Failure> {
    let mut names = Vec::new();
    names.extend(file.model_name_or_path.as_mut().map(|name| (InputSlot::Model, name)));
    names.extend(file.init_adapter.as_mut().map(|name| (InputSlot::Adapter, name)));
    for (sets, is_held_out) in [(&mut file.dataset_name, false), (&mut file.eval_dataset, true)] {
        let sets = sets.iter_mut().flat_map(|sets| match sets {
            OneOrMany::One(name) => std::slice::from_mut(name),
            OneOrMany::Many(names) => names,
        });
        let slot = |set| if is_held_out { InputSlot::HeldOut } else { InputSlot::Training(set) };
        names.extend((0..).map(slot).zip(sets));
    }
    for reward in file.rewards.iter_mut().flatten() {
        if let Some(Value::String(name)) = reward.get_mut("model") {
            names.push((InputSlot::RewardModel(RewardModelName(name).folder()), name));
        }
    }
    names.retain(|(_, name)| moves(name));
    for (slot, name) in names {
        match source(client, job, &slot).await? {
            Some(id) => *name = format!("job:{id}"),
            None => output.warn(&sanitize_line(&format!(
                "`{name}` may now mean other weights than job {0} used, and no stored result has \
                 the old weights; `fleetune job clone {0}` trains with the old weights",
                job.id
            ))),
        }
    }
    Ok(())
}

fn moves(name: &str) -> bool {
    let found = JobRef::unless_path(name, || false).and_then(Result::ok);
    found.is_some_and(|it| it.weights().is_some() || !matches!(it.target(), JobLookup::Number(_)))
}

/// Returns the newest job before `job` whose result has the files of its `slot`.
async fn source(
    client: &Client,
    job: &JobView,
    slot: &InputSlot,
) -> Result<Option<JobId>, Failure> {
    // The model's template may be the recipe's.
    let used = job.inputs.iter().filter(|it| it.slot() == *slot && !it.is_model_template());
    let files = Vec::from_iter(used.map(|input| input.file.blob));
    maker_of(client, &files, job.id).await
}
