//! Validation of `rewards`: the list, its weights and its names. `scorers` has the same entries.

mod kinds;
pub(crate) mod options;
mod placeholders;
#[cfg(test)]
mod tests;
mod text;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use self::kinds::MAGNITUDE_MAX;
pub(super) use self::kinds::python_with_files;
pub(in crate::recipe) use self::kinds::{is_extract_word, is_reward_text, usual_kind};
pub(in crate::recipe) use self::placeholders::{PROGRAM, URL, hide_reward_target};
use super::range::Rules;
use crate::ModelSpec;
use crate::recipe::settings::scorer::{Scorer, ScorerRole};
use crate::recipe::{FinetuningTask, RecipeError, RecipeKeys};

/// Most rewards of a recipe, and most scorers.
pub const REWARDS_MAX: usize = 32;
/// Maximum length of a reward's name.
pub const NAME_CHARS_MAX: usize = 64;

/// Returns the rewards; none for a task that has none.
pub(super) fn rewards(rules: Rules, file: &RecipeKeys) -> Result<Vec<Scorer>, RecipeError> {
    let task = file.task.unwrap_or_default();
    if !(task.is_online() || task == FinetuningTask::Generate && file.rewards.is_some()) {
        return Ok(Vec::new());
    }
    let entries = file.rewards.as_deref().unwrap_or_default();
    // Only a run can tell whether the class of the environments has `get_reward`.
    if entries.is_empty() && file.environment_factory.is_none() {
        let expected = "a list of functions that score answers";
        rules.waive::<()>(Err(RecipeError::Missing { key: "rewards", expected }))?;
    }
    let mut rewards = read_list(rules, ScorerRole::Reward, entries)?;
    if let Some(weights) = &file.reward_weights {
        if weights.len() != rewards.len() {
            let found = format!("a list of {}", weights.len());
            let expected = format!("a list of {}, one for each of `rewards`", rewards.len());
            rules.refuse("reward_weights", found, expected)?;
        }
        for (reward, &weight) in rewards.iter_mut().zip(weights) {
            reward.weight =
                rules.number("reward_weights", Some(weight), 1.0, -MAGNITUDE_MAX, MAGNITUDE_MAX)?;
        }
    }
    Ok(rewards)
}

/// Reads the entries of one list, and gives each its own name.
pub(super) fn read_list(
    rules: Rules,
    role: ScorerRole,
    entries: &[Value],
) -> Result<Vec<Scorer>, RecipeError> {
    if entries.len() > REWARDS_MAX {
        let found = format!("a list of {}", entries.len());
        rules.refuse(role.key(), found, format!("at most {REWARDS_MAX}"))?;
    }
    let read = entries.iter().enumerate().map(|(index, entry)| scorer(rules, role, index, entry));
    let mut scorers = read.collect::<Result<Vec<_>, _>>()?;
    number_repeated_names(&mut scorers);
    Ok(scorers)
}

fn scorer(
    rules: Rules,
    role: ScorerRole,
    index: usize,
    entry: &Value,
) -> Result<Scorer, RecipeError> {
    let (known, mut options) = kinds::split(rules, &format!("{}[{index}]", role.key()), entry)?;
    let kind = (known.read)(&mut options)?;
    let name = match options.text("name")? {
        Some(name) if !is_name(&name) => {
            let expected = format!("1 to {NAME_CHARS_MAX} of the characters A-Z a-z 0-9 _ . -");
            options.break_rule("name", format!("{name:?}"), expected)?;
            name
        }
        Some(name) => name,
        None => {
            let function = kinds::python_function(&kind).filter(|name| is_name(name));
            function.unwrap_or(known.names[0]).to_owned()
        }
    };
    let weight = options.number("weight", 1.0, -MAGNITUDE_MAX, MAGNITUDE_MAX)?;
    options.refuse_unread()?;
    Ok(Scorer { name, weight, kind, role })
}

/// Returns the `config` of each reward model that has one. The command line adds a whole model's
/// `config` to the job's recipe, for the memory estimate.
pub(super) fn whole_models(file: &RecipeKeys) -> BTreeMap<String, ModelSpec> {
    let whole = |it: &Value| Some((it["model"].as_str()?.into(), config_of(it.get("config")?)?));
    file.rewards.iter().flatten().filter_map(whole).collect()
}

fn config_of(value: &Value) -> Option<ModelSpec> {
    ModelSpec::deserialize(value).ok().filter(|spec| spec.check().is_ok())
}

/// Returns whether a text can be a part of a metric's name.
fn is_name(text: &str) -> bool {
    (1..=NAME_CHARS_MAX).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-'))
}

/// Appends `_2`, `_3` and so on to each name that an earlier reward has.
fn number_repeated_names(rewards: &mut [Scorer]) {
    let mut taken: BTreeSet<String> = rewards.iter().map(|reward| reward.name.clone()).collect();
    let mut seen = BTreeSet::new();
    for reward in rewards {
        if !seen.insert(reward.name.clone()) {
            let mut numbered = (2..).map(|number: u64| format!("{}_{number}", reward.name));
            reward.name = numbered.find(|name| taken.insert(name.clone())).unwrap_or_default();
        }
    }
}
