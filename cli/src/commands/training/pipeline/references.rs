//! Results of other stages that a recipe uses.

use std::collections::BTreeSet;

use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{InputRole, JobRef};

use crate::recipe::RewardModels;

/// Returns the stages whose results a recipe uses. Numbers and `last` are jobs that exist.
pub(super) fn references(recipe: &RecipeKeys) -> Vec<(String, InputRole)> {
    let model = recipe.model_name_or_path.iter().map(|name| (name, InputRole::Model));
    let adapter = recipe.init_adapter.iter().map(|name| (name, InputRole::Adapter));
    let rewards = RewardModels::names(recipe);
    let rewards = rewards.iter().map(|name| (name, InputRole::Reward));
    let stage = |(name, role): (&String, InputRole)| Some((JobRef::stage(name)?.to_owned(), role));
    let sets = BTreeSet::from_iter(recipe.data_sets().into_iter().map(|(_, name)| name));
    let sets = sets.iter().filter_map(|name| Some((stage_of_rows(name)?.into(), InputRole::Data)));
    model.chain(adapter).chain(rewards).filter_map(stage).chain(sets).collect()
}

/// Iterates over the names in a sweep's lists of models, adapters and data sets that look like stages. Such a name means
/// a job of the user, since a stage cannot wait for another in only some of its trials.
pub(super) fn swept_job_names(recipe: &RecipeKeys) -> impl Iterator<Item = &str> {
    let keys = ["model_name_or_path", "init_adapter", "dataset_name"].into_iter();
    let values = keys.filter_map(|key| recipe.swept(key)?.choices()).flatten();
    values.filter_map(|value| JobRef::stage(value.as_str()?))
}

/// Returns the stage that the name of a data set refers to, with any `#SPLIT`. `job:7#SPLIT` is a
/// job that exists.
pub(super) fn stage_of_rows(name: &str) -> Option<&str> {
    let set = name.rsplit_once('#').map_or(name, |(set, _)| set);
    JobRef::stage(set).and(JobRef::stage(name))
}

/// Returns the stage that a judge's `job:NAME` or `base:NAME` would refer to.
pub(super) fn stage_of_judge(name: &str) -> Option<String> {
    let job = name.strip_prefix("base:").map_or_else(|| name.to_owned(), |it| format!("job:{it}"));
    JobRef::stage(&job).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_judge_with_a_name_means_a_stage() {
        let names = ["job:sft", "base:sft", "job:7@best", "base:7", "job:last", "sweep:tone"];
        let is_stage = names.map(|name| stage_of_judge(name).is_some());
        assert_eq!(is_stage, [true, true, false, false, false, false]);
    }

    #[test]
    fn each_stage_with_a_reward_model_is_needed_once_also_by_a_sweep() {
        let recipe = RecipeKeys::read(
            "model_name_or_path: base\ninit_adapter: job:sft\n\
             rewards: [{model: 'job:a'}, {model: 'job:7'}, {model: 'job:last'}, {model: here}]\n\
             sweep: {parameters: {rewards: [[{model: 'job:a'}], [{model: 'job:b'}]]}}",
        );
        let expected =
            [("sft", InputRole::Adapter), ("a", InputRole::Reward), ("b", InputRole::Reward)];
        assert_eq!(
            references(&recipe.unwrap()),
            expected.map(|(name, role)| (name.to_owned(), role))
        );
    }
}
