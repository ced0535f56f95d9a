//! `fleetune sweep extend NAME --set …`: the stored recipe of a sweep with more values.

use fleetune_scheduler::sweep::trials::expand;
use fleetune_shared::SweepSpec;
use fleetune_shared::recipe::keys::Key;
use fleetune_shared::recipe::{RecipeKeys, SweepStrategy};
use fleetune_shared::view_query::Importances;
use serde_json::Value;

use super::added_files::{choices_mut, with_inputs};
use super::stage_results::name_values_by_jobs;
use super::submission::refused;
use crate::Failure;
use crate::commands::submission::{Submitter, TrainingArgs};
use crate::context::Context;
use crate::output::{Output, sanitize_line};
use crate::recipe::{Changes, ValuesByKey};

/// Returns the `stored` sweep `name` with the values that `changes` add, and the uploads of those values.
pub(super) async fn with_added_values(
    context: &Context,
    name: &str,
    stored: &SweepSpec,
    changes: Changes,
) -> Result<(Submitter, SweepSpec), Failure> {
    let client = context.client()?;
    let earlier = stored.recipe.clone();
    let (mut values, others) = changes.split_searched(&earlier, &context.output)?;
    Box::pin(name_values_by_jobs(&client, name, &mut values)).await?;
    let view = Box::pin(client.sweep_with(name, Importances::Omitted)).await?;
    let name = view.name_in_command();
    let recipe = wider_recipe(name, earlier, (values, others), &context.output)?;
    let mut submitter = Submitter::new(&TrainingArgs::default().send, &context.output);
    submitter.leave_check_to_coordinator();
    let spec = Box::pin(with_inputs(context, &mut submitter, name, stored, recipe)).await?;
    Ok((submitter, spec))
}

/// Returns the `stored` recipe of the sweep `name` with more `values`, and the `max_trials` of the `others` changes.
fn wider_recipe(
    name: &str,
    stored: RecipeKeys,
    (values, others): (ValuesByKey, Changes),
    output: &Output,
) -> Result<RecipeKeys, Failure> {
    if let Some(key) = others.first_listed_key() {
        return Err(not_searched(name, &stored, key));
    }
    let changed = others.apply(&stored)?.file;
    let limit = max_trials(&changed);
    let mut wider = with_max_trials(stored.clone(), limit);
    let is_changed = |key: &&Key| others.touches(key.name()) && wider.differs_in(&changed, key);
    if let Some(key) = Key::all().find(is_changed) {
        return Err(not_searched(name, &stored, key.name()));
    }
    add_values(name, &mut wider, values, output)?;
    if !others.touches("sweep") {
        let raised = limit_with_added(&stored, &wider)?;
        wider = with_max_trials(wider, raised);
    }
    // The sweep keeps its priority, which may be higher than its owner could ask for.
    Ok(RecipeKeys { priority: None, ..wider })
}

/// Returns the error for a change of a key in which the trials do not differ.
fn not_searched(name: &str, stored: &RecipeKeys, key: &str) -> Failure {
    let searched = stored.sweep.iter().flat_map(|sweep| sweep.parameters.keys());
    let searched = Vec::from_iter(searched.map(String::as_str)).join("`, `");
    let message = format!(
        "sweep `{name}` cannot get another `{key}`; --set adds values of `{searched}`, or raises \
         `sweep.max_trials`"
    );
    Failure::new("refused", message).hint("`fleetune sweep RECIPE` starts a sweep with other keys")
}

fn add_values(
    name: &str,
    recipe: &mut RecipeKeys,
    added: ValuesByKey,
    output: &Output,
) -> Result<(), Failure> {
    for (key, values) in added {
        let Some(listed) = choices_mut(recipe, &key) else {
            let message = format!("sweep `{name}` draws `{key}` from a range, not from a list");
            return Err(Failure::new("refused", message)
                .hint(format!("`fleetune sweep extend {name} --trials 4` draws more values")));
        };
        for value in values {
            if listed.iter().any(|known| is_same(known, &value)) {
                output.note(&sanitize_line(&format!("`{key}` already has the value {value}")));
            } else {
                listed.push(value);
            }
        }
    }
    Ok(())
}

/// Returns whether two values are equal, as 1 and 1.0 are.
fn is_same(a: &Value, b: &Value) -> bool {
    a == b || (a.is_f64() != b.is_f64() && a.is_number() && a.as_f64() == b.as_f64())
}

fn max_trials(recipe: &RecipeKeys) -> Option<u64> {
    recipe.sweep.as_ref()?.max_trials
}

fn with_max_trials(mut recipe: RecipeKeys, limit: Option<u64>) -> RecipeKeys {
    recipe.sweep.iter_mut().for_each(|sweep| sweep.max_trials = limit);
    recipe
}

/// Returns the `max_trials` that has room for the combinations which `wider` adds. A limit that left
/// combinations of the `stored` grid out stays, because those would take the new places.
fn limit_with_added(stored: &RecipeKeys, wider: &RecipeKeys) -> Result<Option<u64>, Failure> {
    let Some(limit) = max_trials(stored) else { return Ok(None) };
    Ok(Some(match grid_size(stored)?.zip(grid_size(wider)?) {
        Some((before, after)) if before <= limit => limit + (after - before),
        _ => limit,
    }))
}

/// Returns the number of combinations; `None` if the search is no grid.
fn grid_size(recipe: &RecipeKeys) -> Result<Option<u64>, Failure> {
    let is_grid = recipe.sweep.as_ref().is_some_and(|sweep| {
        matches!(sweep.strategy, None | Some(SweepStrategy::Grid))
            && sweep.parameters.values().all(|values| values.choices().is_some())
    });
    if !is_grid {
        return Ok(None);
    }
    Ok(Some(expand(&with_max_trials(recipe.clone(), None)).map_err(refused)?.len() as u64))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::Mode;

    /// Returns the `sweep` after the changes, or their error.
    fn extended(sweep: &str, pairs: &[&str]) -> Result<Value, String> {
        let text = format!("model_name_or_path: m\ndataset_name: d\nmax_steps: 4\nsweep: {sweep}");
        let changes = Changes::parse(pairs.iter().copied()).unwrap();
        let output = Output::new(Mode::Quiet);
        let stored = RecipeKeys::read(&text).unwrap();
        let split = changes.split_searched(&stored, &output);
        match split.and_then(|split| wider_recipe("s", stored, split, &output)) {
            Ok(recipe) => Ok(json!(recipe.sweep)),
            Err(Failure::Error(report)) => Err(report.message),
            Err(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn new_values_follow_the_earlier_ones() {
        let sweep = "{parameters: {r: [4, 8], lora_alpha: {values: [1.0], when: {r: 4}}}}";
        let wider = extended(sweep, &["r=[8, 2]", "r=16", "lora_alpha=[1, 2]", "max_steps=4"]);
        let alpha = json!({"values": [1.0, 2], "when": {"r": 4}});
        assert_eq!(
            wider.unwrap(),
            json!({"parameters": {"r": [4, 8, 2, 16], "lora_alpha": alpha}})
        );
    }

    #[test]
    fn the_limit_of_a_whole_grid_grows_with_the_grid() {
        for (settings, pairs, expected) in [
            ("max_trials: 4", &["r=2"][..], 6),
            ("max_trials: 9", &["r=2"], 11),
            ("max_trials: 3", &["r=2"], 3),
            ("max_trials: 4", &["r=2", "sweep.max_trials=5"], 5),
            ("max_trials: 4", &["r=2", "sweep.max_trials=4"], 4),
            ("max_trials: 4, strategy: random", &["r=2"], 4),
        ] {
            let sweep = format!("{{{settings}, parameters: {{r: [4, 8], save_steps: [1, 2]}}}}");
            assert_eq!(extended(&sweep, pairs).unwrap()["max_trials"], expected, "{settings}");
        }
    }

    #[test]
    fn only_the_listed_keys_of_the_search_take_values() {
        let sweep = "{parameters: {r: [4], learning_rate: {min: 0.1, max: 0.2}}}";
        for (pair, part) in [
            ("epochs=2", "another `num_train_epochs`; --set adds values of `learning_rate`, `r`"),
            ("dataset_name=e", "another `dataset_name`"),
            ("seed=[1, 2]", "another `seed`"),
            ("sweep.max_concurrent=2", "another `sweep`"),
            ("r=2,16", "need brackets, as in `--set 'r=[2, 16]'`"),
            ("lr=0.3", "draws `learning_rate` from a range"),
        ] {
            let message = extended(sweep, &[pair]).unwrap_err();
            assert!(message.contains(part), "{message}");
        }
    }
}
