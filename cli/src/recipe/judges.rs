//! Judges among rewards and scorers: the numbers of their jobs, and the way to them from here.

use std::sync::Arc;

use fleetune_agent::fleet_models::FleetModels;
use fleetune_proto::client::judges::pinned_name_of_model;
use fleetune_rewards::externals::judge::ServedModels;
use fleetune_shared::JobRef;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::settings::scorer::{Scorer, judge_names};
use fleetune_shared::recipe::validate::scorers::ScorerList;

use crate::Failure;
use crate::context::{Context, build};
use crate::fleet::Selector;
use crate::output::sanitize_line;

/// Returns the model of each judge in a recipe.
pub(crate) fn judges_of(file: &mut RecipeKeys) -> Vec<&mut String> {
    judge_names(file.rewards.iter_mut().chain(&mut file.scorers).flatten()).collect()
}

/// Checks that the user may use each model, and gives its name the number of its job or version.
pub(crate) async fn pin_judges(context: &Context, names: Vec<&mut String>) -> Result<(), Failure> {
    for name in names {
        let client = context.client()?;
        let (pinned, job) =
            Box::pin(pinned_name_of_model(&client, name)).await.map_err(|error| {
                Failure::from(error).reworded(|why| format!("cannot use a judge: {why}"))
            })?;
        if pinned != *name {
            context.output.note(&sanitize_line(&format!("the judge `{name}` is {pinned}")));
            if let Some((reference, job)) = JobRef::prefixed(name).transpose()?.zip(job) {
                Selector::of_result(reference).tell_others(&client, job).await?;
            }
            *name = pinned;
        }
    }
    Ok(())
}

/// Returns a list after [`pin_judges`].
pub(crate) async fn pinned_scorers(
    context: &Context,
    list: &ScorerList,
) -> Result<ScorerList, Failure> {
    let mut entries = list.entries().to_vec();
    let names = Vec::from_iter(judge_names(&mut entries));
    pin_judges(context, names).await?;
    // Reading again would number repeated names anew, also where entries were left out.
    if entries == list.entries() { Ok(list.clone()) } else { Ok(ScorerList::read(entries)?) }
}

/// Returns the fleet's models under the user's own login, if one of `scorers` is a judge.
pub(crate) fn served_models<'a>(
    context: &Context,
    mut scorers: impl Iterator<Item = &'a Scorer>,
) -> Result<Option<Arc<dyn ServedModels>>, Failure> {
    if !scorers.any(|scorer| scorer.judge().is_some()) {
        return Ok(None);
    }
    // It lives as long as the command, because a runtime cannot be dropped inside another.
    let runtime = Box::leak(Box::new(build(tokio::runtime::Builder::new_multi_thread())?));
    let _entered = runtime.enter();
    Ok(Some(Arc::new(FleetModels::of_user(context.client()?, runtime.handle().clone()))))
}
