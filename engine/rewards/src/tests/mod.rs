//! Tests of rewards from the text of a recipe to their scores.

mod builtins;
mod command;
mod http;
mod judge;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod project;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod python;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod sandbox;
mod text_scores;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod tools;

use std::path::Path;

use fleetune_spec::recipe::settings::scorer::Scorer;
use fleetune_spec::recipe::{Objective, RecipeKeys};
use fleetune_spec::{Recipe, RewardInput, RewardRequest, Scores};
use serde_json::{Value, json};

use crate::Externals;

/// Returns the rewards of a recipe with this list.
fn rewards(list: &Value) -> Vec<Scorer> {
    let keys =
        json!({"task": "grpo", "model_name_or_path": "m", "dataset_name": "d", "rewards": list});
    let recipe = Recipe::try_from(RecipeKeys::from_value(keys).unwrap()).unwrap();
    let Objective::Online(online) = recipe.objective else { panic!("GRPO is online") };
    online.rewards
}

/// Returns a request with these answers to one row. Each byte is a token.
fn request(completions: &[&str], columns: &Value) -> RewardRequest {
    let answer = |completion: &&str| RewardInput {
        parts: None,
        prompt: json!("question"),
        completion: (*completion).into(),
        completion_ids: completion.bytes().map(u32::from).collect(),
        columns: columns.as_object().unwrap().clone(),
    };
    let answers = completions.iter().map(answer).collect();
    RewardRequest { step: 3, steps_total: 10, answers, ..RewardRequest::default() }
}

fn externals(list: &Value, folder: &Path) -> Externals {
    Externals::new(&rewards(list), folder).unwrap()
}

/// Returns the scores of all programs and servers, or the text of their error.
fn ask(externals: &mut Externals, request: &RewardRequest) -> Result<Vec<Scores>, String> {
    externals.score(request, &|| false).map(Option::unwrap).map_err(|error| error.to_string())
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, String>, part: &str) {
    let error = result.unwrap_err();
    assert!(error.starts_with("reward `") && error.contains(part), "no `{part}` in: {error}");
}
